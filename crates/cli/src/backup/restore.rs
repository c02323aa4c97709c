//! `backup restore`.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rivven_cluster::coordinator::restore::mark_restored;
use rivven_cluster::types::{NodeName, OsVfs};

use super::files::{self, Target, cannot};
use super::manifest::{DATA, Manifest};
use super::verify;
use crate::console::Console;
use crate::failure::Failure;

/// Restores `backup` into `data_dir`. With `node`, the backup must be that node's.
pub(super) fn run(
    backup: &Path,
    data_dir: &Path,
    node: Option<&NodeName>,
    console: Console,
) -> Result<(), Failure> {
    let refuse = |reason: String| Failure::BadInput(format!("{}: {reason}", backup.display()));
    let manifest = Manifest::read(backup)?.map_err(refuse)?;
    if let Some(node) = node.filter(|node| node.as_str() != manifest.node_id) {
        return Err(refuse(format!(
            "this is a backup of {}, but the configuration is that of {node}",
            manifest.node_id
        )));
    }
    let data = backup.join(DATA);
    if let Some(problem) = verify::compare_listing(&manifest, &data)?.pop() {
        return Err(refuse(problem));
    }
    let target = Target::open(data_dir, backup)?;
    if target.is_unfinished(&manifest)? {
        console.note("An earlier restore was interrupted. Starting again.");
        target.clear()?;
    } else if !target.is_empty()? {
        return Err(Failure::BadInput(format!(
            "{} is not empty; stop the node and move its data away first",
            data_dir.display()
        )));
    }
    target.fill(|| {
        let owner = owner(&manifest, &target)?;
        files::set_owner(data_dir, owner)?;
        if target.is_new() {
            files::set_mode(data_dir, manifest.mode)?;
        }
        files::copy(&manifest, (&data, data_dir), owner, |path, sha256| {
            verify::compare_checksum(&manifest, path, &sha256).map_err(refuse)
        })?;
        mark_restored(&OsVfs, data_dir).map_err(|error| Failure::Failed(error.to_string()))?;
        files::give_mark_to_owner(data_dir)?;
        files::complete(data_dir)
    })?;
    let summary = manifest.summary();
    console.print(&summary, || {
        format!("Restored {summary}, to {}", data_dir.display())
    });
    Ok(())
}

/// Who gets the files if root restores them: the owner of the data directory, or else of the original.
/// A node that runs as an ordinary user could not open root's files.
fn owner(manifest: &Manifest, target: &Target) -> Result<Option<(u32, u32)>, Failure> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let dir = fs::metadata(&target.path).map_err(cannot("read", &target.path))?;
    Ok(Some(match dir.uid() {
        0 => (manifest.uid, manifest.gid),
        uid => (uid, dir.gid()),
    }))
}
