//! Lets one frame make the `meta` and `epochs` files of many new logs durable.
//!
//! A file is an entry of records for a segment that cannot exist, so a build that does not know such entries skips them.
//! The directories are durable beforehand. A replay therefore never brings back one that was removed.

use std::convert::Infallible;
use std::io;
use std::path::Path;
use std::sync::Arc;

use rivven_core_types::{Offset, OpenMode, PartitionId, Vfs, VfsFile};

use super::entries::{Piece, put_records};
use super::{Journal, Unsettled};
use crate::disk::frame::{self, FileKind};
use crate::state_files::epoch_table::EPOCHS;
use crate::state_files::meta::META;

pub(super) const NO_SEGMENT: Offset = Offset::MAX;
/// Each file, after the number that its entry has in place of a position.
const FILES: [(u64, &str, FileKind); 2] =
    [(1, META, FileKind::Meta), (2, EPOCHS, FileKind::Epochs)];

/// A new log whose files are written, and not synced.
pub(crate) struct Creation {
    pub(crate) log: Unsettled,
    /// The contents of `meta`, and of `epochs` if there is any.
    pub(crate) contents: Vec<Vec<u8>>,
}

impl Journal {
    /// Durably stores these files, and then lets `rename` give them their names. Returns `false`, without that call, if
    /// the caller has to sync them.
    pub(crate) fn create_logs(
        &self,
        logs: &[Creation],
        rename: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<bool> {
        let mut frame = Vec::new();
        for Creation { log, contents } in logs {
            for ((number, ..), bytes) in FILES.into_iter().zip(contents) {
                let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
                let copy = |out: &mut [u8]| {
                    out.copy_from_slice(bytes);
                    Ok::<(), Infallible>(())
                };
                let Ok(()) = put_records(
                    &mut frame,
                    log.partition,
                    NO_SEGMENT,
                    (number, length),
                    copy,
                );
            }
        }
        // The lock keeps the frame from being settled before the renames.
        let mut state = self.state();
        let has_room = state.current.files + FILES.len() * logs.len() <= self.0.max_files
            && frame.len() <= self.record_capacity() / 2;
        if state.is_disabled || !has_room {
            return Ok(false);
        }
        let written = self.write(&mut state, &frame, self.record_capacity());
        if matches!(written, Ok(false)) {
            return Ok(false);
        }
        for Creation { log, .. } in logs {
            state.current.add(log);
        }
        if let Err(error) = written {
            self.disable(&mut state, &error);
            return Ok(false);
        }
        rename()?;
        Ok(true)
    }

    /// Notes that the log's `meta` has been durably replaced. A replay could otherwise take damage to that file for a torn
    /// creation, and undo the change. The change itself does not depend on this note, so a failure is no error.
    pub(crate) fn supersede_meta(&self, partition: PartitionId) {
        let mut state = self.state();
        if state.is_disabled || state.unsettled(partition).is_empty() {
            return;
        }
        let mut frame = Vec::new();
        let Ok(()) = put_records(&mut frame, partition, NO_SEGMENT, (FILES[0].0, 0), |_| {
            Ok::<(), Infallible>(())
        });
        if let Err(error) = self.write(&mut state, &frame, usize::MAX) {
            self.disable(&mut state, &error);
        }
    }
}

/// Writes a log's first files again, and returns those that need a sync.
pub(super) fn replay(
    vfs: &dyn Vfs,
    log: &Path,
    pieces: &[Piece],
) -> io::Result<Vec<Arc<dyn VfsFile>>> {
    let mut files = Vec::new();
    for (number, name, kind) in FILES {
        let Some((_, first)) = pieces.iter().rfind(|(position, _)| *position == number) else {
            continue;
        };
        let is_superseded = first.is_empty();
        if is_superseded {
            continue;
        }
        let file = vfs.open(&log.join(name), OpenMode::Create)?;
        // A later version was synced before it replaced the first one.
        if file.len()? > first.len() as u64 {
            continue;
        }
        let found = vfs.read_file(&log.join(name), first.len())?;
        if found == *first || frame::decode(kind, &found).is_err() {
            file.write_all_at(first, 0)?;
            files.push(file);
        }
    }
    Ok(files)
}
