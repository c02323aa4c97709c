//! The lock on a store's database, which a running node holds.
//!
//! A reader must not keep a node from starting. So it takes the lock only for an instant, to see
//! whether a node has it, and a node waits out that instant.

use std::path::Path;
use std::time::Duration;

use rivven_core_types::{OpenMode, Vfs, VfsFile};

use crate::error::RaftStoreError;

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(5);
/// A node waits for a second, in case a reader is descheduled. A reader waits only for other readers.
const NODE_ATTEMPTS: u32 = 200;
const READER_ATTEMPTS: u32 = 4;

/// Locks the database at `path` until `file` is closed. Blocks.
pub(crate) fn acquire(file: &dyn VfsFile, path: &Path) -> Result<(), RaftStoreError> {
    attempt(file, path, NODE_ATTEMPTS)
}

/// Fails if a node uses the database at `path`. Blocks.
pub(crate) fn check_unused(vfs: &dyn Vfs, path: &Path) -> Result<(), RaftStoreError> {
    let file = vfs.open(path, OpenMode::Read);
    let file = file.map_err(RaftStoreError::io("open", path))?;
    attempt(&*file, path, READER_ATTEMPTS)
}

fn attempt(file: &dyn VfsFile, path: &Path, attempts: u32) -> Result<(), RaftStoreError> {
    for _ in 0..attempts {
        if file.try_lock().map_err(RaftStoreError::io("lock", path))? {
            return Ok(());
        }
        #[allow(
            clippy::disallowed_methods,
            reason = "a wait for a file lock cannot have a deadline"
        )]
        std::thread::sleep(PAUSE);
    }
    let path = path.to_owned();
    Err(RaftStoreError::AlreadyOpen { path })
}
