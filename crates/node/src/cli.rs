//! The command line of `rivven-node`.

pub(crate) mod admin_client;
mod backup;
pub mod cluster;
mod config;
pub(crate) mod console;
mod dev;
pub(crate) mod failure;
pub mod group;
mod kafka_client;
pub mod placement;
pub mod raft;
mod reach;
pub mod recover;
mod status;
mod topic;

use std::path::PathBuf;

use crate::certs::CertsOptions;

/// What `--help` prints.
pub const HELP: &str = "\
rivven-node - one node of a Rivven cluster; Kafka clients are its clients

Usage: rivven-node --config FILE [--check]
       rivven-node cluster COMMAND ...   Show and change a running cluster; see `cluster --help`
       rivven-node raft COMMAND ...      Inspect the Raft store of a stopped node; see `raft --help`
       rivven-node recover-quorum ...    Recover from the loss of most voters; see `recover-quorum --help`
       rivven-node group COMMAND ...     Consumer groups: members, lag, resets; see `group --help`
       rivven-node certs --out DIR --cluster NAME --node NAME [--node NAME]... [--days N]
       rivven-node log inspect|verify DATA_DIR
       rivven-node COMMAND --admin HOST:PORT [--json]

Commands about replicas and leaders, served by any running node on its admin port:
  plan                         Show what a rebalance would move, and how even the cluster is
  placement                    Show what is in progress: draining, rebalancing, reassignments
  rebalance [--stop]           Balance replicas and leaders in waves; --stop starts no more moves
  drain NODE [--stop]          Move everything off a node (or replace it, if the node is dead)
  reassign TOPIC N NODE...     Move partition N to these nodes, the preferred leader first
  reassign TOPIC N --cancel    Cancel the partition's reassignment
  elect-preferred              Elect the preferred replicas that are in sync
  add-partitions TOPIC TOTAL   Add partitions to a topic

Options:
  --config FILE  The YAML configuration (docs/configuration.md describes every key)
  --check        Validate the configuration and exit; changes nothing
  --version      Print the version and exit
  --help         Print this and exit

certs creates the files for mode: mutual_tls: DIR/ca.pem with ca.key (unless they exist), a certificate
<node>.pem with <node>.key for each --node (valid for N days, default 365), and gossip.secret. Nothing is
overwritten. Keep ca.key away from the nodes.

Commands:
  log inspect DATA_DIR  Show the partition logs of a stopped node; changes nothing
  log verify DATA_DIR   The same, and check every record; exit status 1 if one is corrupt

Environment:
  RUST_LOG       Log filter, for example `info,rivven_isr=debug` (default: info,openraft=error)

Signals: SIGTERM and SIGINT hand the leaderships over, flush and stop; a second one stops at once.

Exit status: 0 clean shutdown, 1 cannot run (the reason is the last line), 2 wrong usage.
";

/// The default validity of certificates, in days.
const DEFAULT_DAYS: u32 = 365;

/// A parsed command line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// Run a node.
    Run(PathBuf),
    /// Validate a configuration.
    Check(PathBuf),
    /// Inspect the partition logs in a data directory.
    Log {
        /// The data directory.
        data_dir: PathBuf,
        /// Whether to check every record.
        verify: bool,
    },
    /// Show or change a running cluster.
    Cluster(cluster::ClusterCommand),
    /// Inspect the Raft store of a stopped node.
    Raft(raft::RaftCommand),
    /// Show or change consumer groups.
    Group(group::GroupCommand),
    /// Create certificates.
    Certs(CertsOptions),
    /// Show or move replicas and leaders through a running node.
    Placement(placement::Call),
    /// Print this help.
    Help(&'static str),
    /// Print the version.
    Version,
}

/// Returns the help text for the command named by the first argument.
pub fn help(command: Option<&str>) -> &'static str {
    match command {
        Some("cluster") => cluster::HELP,
        Some("raft") => raft::HELP,
        Some("group") => group::HELP,
        Some(recover::NAME) => recover::HELP,
        _ => HELP,
    }
}

/// Parses the arguments after the program name. The error describes the mistake.
pub fn parse(arguments: impl IntoIterator<Item = String>) -> Result<Request, String> {
    let mut config = None;
    let mut check = false;
    let mut arguments = arguments.into_iter().peekable();
    if arguments.next_if_eq("cluster").is_some() {
        let command = cluster::parse(arguments)?;
        return Ok(command.map_or(Request::Help(cluster::HELP), Request::Cluster));
    }
    if arguments.next_if_eq("raft").is_some() {
        let command = raft::parse(arguments)?;
        return Ok(command.map_or(Request::Help(raft::HELP), Request::Raft));
    }
    if arguments.next_if_eq("group").is_some() {
        let command = group::parse(arguments)?;
        return Ok(command.map_or(Request::Help(group::HELP), Request::Group));
    }
    if arguments.next_if(|word| word == "certs").is_some() {
        return certs(arguments);
    }
    if arguments.next_if_eq("log").is_some() {
        return parse_log(arguments);
    }
    if let Some(command) = arguments.next_if(|word| placement::COMMANDS.contains(&word.as_str())) {
        let rest: Vec<String> = arguments.collect();
        if rest.iter().any(|word| word == "--help" || word == "-h") {
            return Ok(Request::Help(HELP));
        }
        return placement::parse(&command, rest.into_iter()).map(Request::Placement);
    }
    while let Some(argument) = arguments.next() {
        match argument.as_str() {
            "--help" | "-h" => return Ok(Request::Help(HELP)),
            "--version" | "-V" => return Ok(Request::Version),
            "--check" => check = true,
            "--config" | "-c" => {
                config = Some(
                    arguments
                        .next()
                        .ok_or("--config needs the path of a file")?,
                );
            }
            other => match other.strip_prefix("--config=") {
                Some(path) => config = Some(path.to_owned()),
                None => return Err(format!("unknown argument {other:?}")),
            },
        }
    }
    let path = PathBuf::from(config.ok_or("--config FILE is required")?);
    Ok(if check {
        Request::Check(path)
    } else {
        Request::Run(path)
    })
}

fn certs(mut arguments: impl Iterator<Item = String>) -> Result<Request, String> {
    let (mut out, mut cluster, mut nodes, mut days) = (None, None, Vec::new(), DEFAULT_DAYS);
    while let Some(argument) = arguments.next() {
        if matches!(argument.as_str(), "--help" | "-h") {
            return Ok(Request::Help(HELP));
        }
        let value = arguments.next();
        let value = value.ok_or_else(|| format!("{argument} needs a value, or is unknown"))?;
        match argument.as_str() {
            "--out" => out = Some(PathBuf::from(value)),
            "--cluster" => cluster = Some(value),
            "--node" => nodes.push(value),
            "--days" => {
                days = value
                    .parse()
                    .map_err(|_| format!("--days {value:?} is not a number"))?;
            }
            other => return Err(format!("unknown argument {other:?}")),
        }
    }
    if nodes.is_empty() {
        return Err("certs needs at least one --node NAME".to_owned());
    }
    Ok(Request::Certs(CertsOptions {
        out: out.ok_or("certs needs --out DIR")?,
        cluster: cluster.ok_or("certs needs --cluster NAME")?,
        nodes,
        days,
    }))
}

fn parse_log(mut arguments: impl Iterator<Item = String>) -> Result<Request, String> {
    let verify = match arguments.next().as_deref() {
        Some("inspect") => false,
        Some("verify") => true,
        Some("--help" | "-h") => return Ok(Request::Help(HELP)),
        Some(other) => return Err(format!("unknown command log {other:?}")),
        None => return Err("log needs inspect or verify".to_owned()),
    };
    let data_dir = arguments
        .next()
        .ok_or("the data directory is missing")?
        .into();
    match arguments.next() {
        None => Ok(Request::Log { data_dir, verify }),
        Some(extra) => Err(format!("unknown argument {extra:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Request, String> {
        parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn arguments_are_understood_or_named() {
        assert_eq!(parsed("--config a.yaml"), Ok(Request::Run("a.yaml".into())));
        assert_eq!(
            parsed("--check --config=a.yaml"),
            Ok(Request::Check("a.yaml".into()))
        );
        assert_eq!(parsed("--config a --help"), Ok(Request::Help(HELP)));
        assert!(parsed("").unwrap_err().contains("--config FILE"));
        assert!(parsed("--config").unwrap_err().contains("path"));
        assert!(parsed("--frob").unwrap_err().contains("--frob"));
        let certs = parsed("certs --out d --cluster c --node a --node b --days 7");
        let Ok(Request::Certs(options)) = certs else {
            panic!("{certs:?}");
        };
        assert_eq!((options.nodes.len(), options.days), (2, 7));
        assert!(
            parsed("certs --out d --cluster c")
                .unwrap_err()
                .contains("--node")
        );
        assert!(
            parsed("certs --node a --out")
                .unwrap_err()
                .contains("--out")
        );
        let (data_dir, verify) = ("d".into(), true);
        assert_eq!(
            parsed("log verify d"),
            Ok(Request::Log { data_dir, verify })
        );
        assert!(parsed("log mend d").unwrap_err().contains("mend"));
        assert!(parsed("log inspect").unwrap_err().contains("directory"));
        assert!(parsed("log inspect d e").unwrap_err().contains('e'));
    }
}
