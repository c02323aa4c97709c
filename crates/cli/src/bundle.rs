//! `rivven-node debug bundle`: collects what is needed to diagnose a cluster into one archive.

mod archive;
mod remote;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use serde_json::json;

use self::archive::Archive;
use crate::admin_client::AdminArgs;
use crate::console::{Console, counted, or_dash};
use crate::failure::Failure;

/// How much of the end of a log is kept, in bytes.
const MAX_LOG_BYTES: u64 = 16 << 20;
/// The files below /proc that describe this host.
const HOST_FILES: [&str; 7] = [
    "version",
    "meminfo",
    "loadavg",
    "diskstats",
    "pressure/cpu",
    "pressure/io",
    "pressure/memory",
];

/// Collect a support bundle, without secrets or records
///
/// The archive has the status and the metrics of each node that --admin names. It also has the cluster's
/// topics, partitions, groups, transactions, moves, mirror links and bucket state. On a node's host, it adds
/// the effective configuration from --config or the variables, and the load of the host.
///
/// It has no passwords, keys, tokens or records. It does show addresses and the names of topics, groups and
/// clients, and a finding may name a user. Logs are included as they are.
///
/// manifest.json lists what could not be collected. If no node responds, the command still writes the
/// archive, and its exit status is 1.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  rivven-node debug bundle --admin node-1:9094,node-2:9094,node-3:9094
  rivven-node debug bundle --config node.yaml --log node.log --out bundle.tar.gz")]
pub(super) struct BundleArgs {
    /// The archive to write; it must not exist [default: rivven-bundle-TIME.tar.gz]
    #[arg(short, long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Add the last 16 MiB of this file with a node's log lines; repeat it for several
    #[arg(long, value_name = "FILE")]
    log: Vec<PathBuf>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn run(args: &BundleArgs, console: Console) -> Result<(), Failure> {
    let client = args.admin.client()?;
    let now = jiff::Timestamp::now();
    let name = format!("rivven-bundle-{}", now.strftime("%Y%m%d-%H%M%S"));
    let path = args
        .out
        .clone()
        .unwrap_or_else(|| format!("{name}.tar.gz").into());
    let unwritable = |error: io::Error| format!("cannot write {}: {error}", path.display());
    let failed = |error| Failure::Failed(unwritable(error));
    let mut archive =
        Archive::create(&path, name, now).map_err(|e| Failure::BadInput(unwritable(e)))?;
    for (index, log) in args.log.iter().enumerate() {
        let lines = tail(log)
            .map_err(|e| Failure::BadInput(format!("cannot read {}: {e}", log.display())))?;
        let name = log.file_name().unwrap_or_default().to_string_lossy();
        archive
            .add(&format!("logs/{}-{name}", index + 1), &lines)
            .map_err(failed)?;
    }
    add_host(&mut archive, args.admin.target().node_file).map_err(failed)?;
    let nodes = remote::collect(&mut archive, &client).map_err(failed)?;
    let missing = archive.finish().map_err(failed)?;
    let result = json!({"file": path.to_string_lossy(), "nodes": nodes, "missing": missing});
    console.print(&result, || {
        let gaps: String = missing
            .iter()
            .map(|gap| format!("\nLeft out: {}", or_dash(gap)))
            .collect();
        format!(
            "Wrote {}, from {}.{gaps}",
            path.display(),
            counted(nodes, "node")
        )
    });
    match nodes {
        0 => Err(Failure::Status(1)),
        _ => Ok(()),
    }
}

fn add_host(archive: &mut Archive, node_file: Option<&Path>) -> io::Result<()> {
    // An error may quote the file, and so a secret that someone has put there by mistake.
    let Ok(yaml) = crate::config::effective_yaml(node_file.map(PathBuf::from)) else {
        archive.lacks(
            "the node's configuration and host",
            "they need a valid --config",
        );
        return Ok(());
    };
    archive.add("host/node.yaml", without_keys(&yaml).as_bytes())?;
    for name in HOST_FILES {
        // Not every kernel has all of them.
        if let Ok(content) = std::fs::read(Path::new("/proc").join(name)) {
            archive.add(&format!("host/{name}"), &content)?;
        }
    }
    Ok(())
}

/// Leaves out the id of the bucket's key, and the query of each URL.
fn without_keys(yaml: &str) -> String {
    let mut kept = String::new();
    for line in yaml.lines().filter(|line| !line.contains("access_key_id:")) {
        match line.split_once('?') {
            Some((url, _)) if url.contains("://") => kept.extend(["# ", url, "?..."]),
            _ => kept.push_str(line),
        }
        kept.push('\n');
    }
    kept
}

fn tail(path: &Path) -> io::Result<Vec<u8>> {
    let metadata = std::fs::metadata(path)?;
    if !metadata.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(
        metadata.len().saturating_sub(MAX_LOG_BYTES),
    ))?;
    let mut bytes = Vec::new();
    file.take(MAX_LOG_BYTES).read_to_end(&mut bytes)?;
    // A partition's files are called logs too.
    if bytes.contains(&0) {
        return Err(io::Error::other("it is not text, and may hold records"));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_query_of_a_url_is_left_out() {
        let yaml = "a: why?\naccess_key_id: id\njwks_url: https://idp/keys?key=secret\n";
        assert_eq!(
            super::without_keys(yaml),
            "a: why?\n# jwks_url: https://idp/keys?...\n"
        );
    }
}
