//! The `compaction` file, which exists only in a log that has been compacted. It holds the log's
//! [`CompactionState`].

use std::io;
use std::path::Path;

use rivven_core_types::{CompactionState, LogError, Offset, Vfs, wire};

use crate::disk::errors::corrupt;
use crate::disk::frame::{self, FileKind, MAX_SMALL_FILE_BYTES};

const COMPACTION: &str = "compaction";
const VERSION: u8 = 1;

/// Reads the file. Returns `None` if it does not exist. A damaged file makes the log corrupt,
/// because without its tombstone horizon it could let a follower keep deleted values.
pub(crate) fn load(vfs: &dyn Vfs, dir: &Path) -> Result<Option<CompactionState>, LogError> {
    let path = dir.join(COMPACTION);
    let Some(body) = frame::read(vfs, &path, FileKind::Compaction, MAX_SMALL_FILE_BYTES)? else {
        return Ok(None);
    };
    let state = body.and_then(|body| {
        wire::decode(VERSION, &body, MAX_SMALL_FILE_BYTES).map_err(|error| error.to_string())
    });
    let damaged = |what| {
        corrupt(
            Offset::ZERO,
            &format!("partition file `{COMPACTION}`: {what}"),
        )
    };
    state.map(Some).map_err(damaged)
}

/// Durably replaces the file.
pub(crate) fn save(vfs: &dyn Vfs, dir: &Path, state: &CompactionState) -> io::Result<()> {
    let body = wire::encode(VERSION, state, MAX_SMALL_FILE_BYTES).map_err(io::Error::other)?;
    let bytes = frame::encode(FileKind::Compaction, &body);
    vfs.write_file_atomically(&dir.join(COMPACTION), &bytes)
}

/// Removes the file, if there is one. The removal is durable once the directory is synced.
pub(crate) fn remove(vfs: &dyn Vfs, dir: &Path) -> io::Result<()> {
    let path = dir.join(COMPACTION);
    if vfs.exists(&path)? {
        vfs.remove_file(&path)?;
    }
    Ok(())
}
