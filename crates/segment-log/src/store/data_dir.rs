//! Prepares and locks a data directory that a store has to itself.

use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{OpenMode, OsVfs, Vfs, VfsFile};

use crate::config::SegmentLogError;
use crate::disk::layout::make_directory;

const LOCK: &str = "logs.lock";
/// The subdirectory that holds the store. The store writes `STORED-LOGS` beside its own directory,
/// so using a subdirectory keeps that file inside the data directory. A node's data directory has
/// the same layout.
const LOGS: &str = "logs";

/// Creates and locks the data directory `dir`. Returns the store's directory and the locked file.
pub(super) fn lock(dir: &Path) -> Result<(Arc<Path>, Arc<dyn VfsFile>), SegmentLogError> {
    let unusable = |source| SegmentLogError::DataDir {
        dir: dir.to_owned(),
        source,
    };
    // An absolute path stays valid if the process changes its working directory.
    let absolute = std::path::absolute(dir).map_err(unusable)?;
    make_directory(&OsVfs, &absolute).map_err(unusable)?;
    let lock = OsVfs.open(&absolute.join(LOCK), OpenMode::Create);
    let lock = lock.map_err(unusable)?;
    if !lock.try_lock().map_err(unusable)? {
        let dir = dir.to_owned();
        return Err(SegmentLogError::Locked { dir });
    }
    Ok((absolute.join(LOGS).into(), lock))
}
