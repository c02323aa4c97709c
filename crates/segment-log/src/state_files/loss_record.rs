//! The `cut` file: the number of bytes that recovery has truncated since the broker last reported
//! to the controller that this replica has lost records. It is written before the truncation, so
//! that a crash in between cannot hide the loss.

use std::io;
use std::path::Path;

use rivven_core_types::Vfs;

use crate::disk::frame::{self, Fields, FileKind};

const CUT: &str = "cut";

/// Returns the recorded number of bytes, or 0 if the file does not exist. An unreadable file counts
/// as one byte.
pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> io::Result<u64> {
    let (path, max) = (dir.join(CUT), frame::MAX_SMALL_FILE_BYTES);
    let Some(body) = frame::read(vfs, &path, FileKind::Cut, max)? else {
        return Ok(0);
    };
    let body = body.unwrap_or_default();
    let bytes = Fields(&body).array().map_or(1, u64::from_be_bytes);
    Ok(bytes.max(1))
}

/// Durably adds `bytes` to the recorded number, and returns the sum.
pub(crate) fn add(vfs: &dyn Vfs, dir: &Path, bytes: u64) -> io::Result<u64> {
    let sum = load(vfs, dir)?.saturating_add(bytes.max(1));
    let content = frame::encode(FileKind::Cut, &sum.to_be_bytes());
    vfs.write_file_atomically(&dir.join(CUT), &content)?;
    Ok(sum)
}

/// Durably deletes the file.
pub(crate) fn clear(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let path = dir.join(CUT);
    if !vfs.exists(&path)? {
        return Ok(());
    }
    vfs.remove_file(&path)?;
    vfs.sync_dir(dir)
}
