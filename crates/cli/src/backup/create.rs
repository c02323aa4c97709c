//! `backup create`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use rivven_cluster::raft::Identity;
use rivven_cluster::types::{OsVfs, Vfs};

use super::files::{self, Target, cannot};
use super::manifest::{DATA, FORMAT, FileEntry, MANIFEST, Manifest};
use crate::console::Console;
use crate::failure::Failure;

pub(super) fn run(data_dir: &Path, backup: &Path, console: Console) -> Result<(), Failure> {
    let vfs: Arc<dyn Vfs> = Arc::new(OsVfs);
    let identity = Identity::read(&vfs, data_dir).map_err(|error| {
        let dir = data_dir.display();
        Failure::BadInput(format!("{dir} is not a node's data directory: {error}"))
    })?;
    // The locks are not kept: if the node starts meanwhile, it is the backup that fails.
    let snapshot = ", or back up a file system snapshot";
    let check_stopped = || lock_stores(data_dir, &identity, snapshot).map(drop);
    check_stopped()?;
    let mut manifest = plan(data_dir, &identity)?;
    let target = Target::open(backup, data_dir)?;
    if !target.is_empty()? {
        return Err(Failure::BadInput(format!(
            "{} is not empty; each backup needs a directory of its own",
            backup.display()
        )));
    }
    target.fill(|| {
        let copied = copy(&mut manifest, data_dir, backup);
        check_stopped().and(copied)?;
        write_manifest(&manifest, backup)
    })?;
    let summary = manifest.summary();
    console.print(&summary, || {
        format!("Backed up {summary}, to {}", backup.display())
    });
    Ok(())
}

/// Locks the Raft stores. That fails while the node runs, and keeps it from starting.
/// `alternative` ends the advice to stop the node.
pub(crate) fn lock_stores(
    data_dir: &Path,
    identity: &Identity,
    alternative: &str,
) -> Result<Vec<File>, Failure> {
    let in_use = || {
        Failure::BadInput(format!(
            "{} is in use; stop {} first{alternative}",
            data_dir.display(),
            identity.node_name
        ))
    };
    let raft = data_dir.join("raft");
    let files = files::list(&raft)?.into_keys();
    files
        .filter(|name| name.extension().is_some_and(|end| end == "redb"))
        .map(|name| files::try_lock(&raft.join(name))?.ok_or_else(in_use))
        .collect()
}

/// The manifest without the checksums, which the copy computes.
fn plan(data_dir: &Path, identity: &Identity) -> Result<Manifest, Failure> {
    let cluster = identity.cluster_id.ok_or_else(|| {
        let node = &identity.node_name;
        Failure::BadInput(format!("{node} has not joined a cluster and has no data"))
    })?;
    let root = fs::metadata(data_dir).map_err(cannot("read", data_dir))?;
    let mut manifest = Manifest {
        format: FORMAT,
        cluster_id: cluster.to_string(),
        node_id: identity.node_name.to_string(),
        incarnation: identity.incarnation.to_string(),
        created: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        uid: root.uid(),
        gid: root.gid(),
        mode: files::mode(&root),
        directories: BTreeMap::new(),
        files: BTreeMap::new(),
    };
    for (path, metadata) in files::list(data_dir)? {
        let mode = files::mode(&metadata);
        if metadata.is_dir() {
            manifest.directories.insert(path, mode);
            continue;
        }
        let entry = FileEntry {
            bytes: metadata.len(),
            sha256: String::new(),
            mode,
            modified: metadata.modified().map_err(cannot("read", &path))?,
        };
        manifest.files.insert(path, entry);
    }
    Ok(manifest)
}

fn copy(manifest: &mut Manifest, data_dir: &Path, backup: &Path) -> Result<(), Failure> {
    let data = backup.join(DATA);
    files::create_dir(&data)?;
    let mut checksums = Vec::new();
    files::copy(manifest, (data_dir, &data), None, |_, sha256| {
        checksums.push(sha256);
        Ok(())
    })?;
    files::complete(&data)?;
    check_unchanged(manifest, data_dir)?;
    for (entry, sha256) in manifest.files.values_mut().zip(checksums) {
        entry.sha256 = sha256;
    }
    Ok(())
}

fn write_manifest(manifest: &Manifest, backup: &Path) -> Result<(), Failure> {
    let unfinished = backup.join(MANIFEST).with_extension("tmp");
    let mut file = BufWriter::new(files::create_file(&unfinished)?);
    let written = serde_json::to_writer_pretty(&mut file, manifest).map_err(Into::into);
    let written = written.and_then(|()| file.flush());
    written.map_err(cannot("write", &unfinished))?;
    files::sync(&unfinished)?;
    fs::rename(&unfinished, backup.join(MANIFEST)).map_err(cannot("rename", &unfinished))?;
    files::sync(backup)
}

/// Detects a writer that does not hold the lock, such as a node on another host of a network mount.
fn check_unchanged(manifest: &Manifest, data_dir: &Path) -> Result<(), Failure> {
    let now = files::list(data_dir)?;
    let changed = now.iter().find(|(path, now)| {
        let is_same = |entry: &FileEntry| {
            entry.bytes == now.len() && now.modified().is_ok_and(|at| at == entry.modified)
        };
        now.is_file() && !manifest.files.get(*path).is_some_and(is_same)
    });
    changed.map_or(Ok(()), |(path, _)| {
        Err(Failure::Failed(format!(
            "{} changed during the copy; stop the node first",
            data_dir.join(path).display()
        )))
    })
}
