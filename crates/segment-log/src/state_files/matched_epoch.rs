//! The empty file `matched-epoch-<epoch>`. See [`rivven_core_types::ReplicaLog::save_matched_epoch`].
//!
//! The epoch is in the name, so that the file takes no block. After a crash, thousands of logs may
//! need one on a disk that is full.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{LeaderEpoch, OpenMode, Vfs};

const PREFIX: &str = "matched-epoch-";

fn epoch_of(path: &Path) -> Option<LeaderEpoch> {
    let digits = path.file_name()?.to_str()?.strip_prefix(PREFIX)?;
    digits.parse().ok().map(LeaderEpoch::new)
}

fn find(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<(LeaderEpoch, PathBuf)>> {
    let paths = vfs.read_dir(dir)?.into_iter();
    Ok(paths.filter_map(|it| Some((epoch_of(&it)?, it))).max())
}

pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<LeaderEpoch>> {
    Ok(find(vfs, dir)?.map(|(epoch, _)| epoch))
}

/// Durably creates or renames the file.
pub(crate) fn save(vfs: &dyn Vfs, dir: &Path, epoch: LeaderEpoch) -> io::Result<()> {
    let path = dir.join(format!("{PREFIX}{}", epoch.get()));
    match find(vfs, dir)? {
        Some((saved, _)) if saved == epoch => {}
        Some((_, old)) => vfs.rename(&old, &path)?,
        None => drop(vfs.open(&path, OpenMode::Create)?),
    }
    vfs.sync_dir(dir)
}
