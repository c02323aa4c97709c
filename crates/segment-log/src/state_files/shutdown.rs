//! The store's `shutdown` file. It records whether the last process shut down cleanly (KIP-966),
//! and the operating system's boot id at the time.
//!
//! A log with `durability=replicated` acknowledges records that are only in the page cache. A power
//! loss can drop whole batches without leaving a trace in the log, so only this file reveals the
//! possible loss. A process crash without a reboot loses nothing, because the page cache keeps the
//! completed writes.

use std::io;
use std::path::Path;

use rivven_core_types::Vfs;

use crate::disk::frame::{self, Fields, FileKind};

const SHUTDOWN: &str = "shutdown";
const STOPPED: u8 = 0;
const RUNNING: u8 = 1;
/// The last byte of the file's body. Builds without journal support do not write it.
const SUPPORTS_JOURNAL: u8 = 1;
/// The boot id used when the operating system provides none.
const UNKNOWN_BOOT: [u8; 16] = [0; 16];

/// Whether completed writes of the previous process may have been lost. Returns `true` if the file
/// is missing or unreadable. That is harmless for a new store, which has no logs.
pub(crate) fn may_have_lost_writes(vfs: &dyn Vfs, dir: &Path) -> io::Result<bool> {
    let Some((state, boot)) = load(vfs, dir)? else {
        return Ok(true);
    };
    let same_boot = boot != UNKNOWN_BOOT && vfs.boot_id() == Some(boot);
    Ok(state != STOPPED && !same_boot)
}

/// Whether the previous process has shut down cleanly.
pub(crate) fn was_clean(vfs: &dyn Vfs, dir: &Path) -> io::Result<bool> {
    Ok(load(vfs, dir)?.is_some_and(|(state, _)| state == STOPPED))
}

/// Returns the state and the boot id, or `None` if the file is missing or corrupt.
fn load(vfs: &dyn Vfs, dir: &Path) -> io::Result<Option<(u8, [u8; 16])>> {
    let path = dir.join(SHUTDOWN);
    let read = frame::read(vfs, &path, FileKind::Shutdown, frame::MAX_SMALL_FILE_BYTES)?;
    let Some(Ok(body)) = read else {
        return Ok(None);
    };
    let mut fields = Fields(&body);
    let state = fields.array().map(|[state]| state);
    Ok(state.zip(fields.array()))
}

/// Whether the store was last used by a build without journal support.
pub(crate) fn was_used_without_journal(vfs: &dyn Vfs, dir: &Path) -> io::Result<bool> {
    let bytes = match vfs.read_file(&dir.join(SHUTDOWN), frame::MAX_SMALL_FILE_BYTES) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(false),
        bytes => bytes?,
    };
    let body = frame::decode(FileKind::Shutdown, &bytes).unwrap_or_default();
    Ok(body.len() == 1 + UNKNOWN_BOOT.len())
}

/// Durably records that logs are being written.
pub(crate) fn mark_running(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    save(vfs, dir, RUNNING)
}

/// Durably records a clean shutdown: everything is flushed and all writes have stopped.
pub(crate) fn mark_stopped(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    save(vfs, dir, STOPPED)
}

fn save(vfs: &dyn Vfs, dir: &Path, state: u8) -> io::Result<()> {
    let mut body = vec![state];
    body.extend_from_slice(&vfs.boot_id().unwrap_or(UNKNOWN_BOOT));
    body.push(SUPPORTS_JOURNAL);
    vfs.write_file_atomically(
        &dir.join(SHUTDOWN),
        &frame::encode(FileKind::Shutdown, &body),
    )
}
