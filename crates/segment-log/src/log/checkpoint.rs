//! Checkpoints, which let recovery skip data that has already been scanned. They consist of the
//! segment indexes and a snapshot of the idempotent producer state at some offset.
//!
//! The snapshot files `producers-0` and `producers-1` are overwritten alternately. One of them is
//! therefore intact after a crash, and one covers only committed records, which truncation never
//! removes. Like the indexes, they are only an optimization and are never synced. A snapshot is
//! used only if the last record that it covers still has the same leader epoch.

use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{LeaderEpoch, Offset, Vfs};
use serde::{Deserialize, Serialize};

use crate::disk::frame::{self, Fields, FileKind};
use crate::log::directory::LogDir;
use crate::segment::Segment;
use crate::segment::list::SegmentList;
use crate::state_files::epoch_table::EpochTable;

/// The names of the producer snapshot files.
const PRODUCERS: [&str; 2] = ["producers-0", "producers-1"];

/// A snapshot of a log's producer state.
struct Producers {
    /// The snapshot covers the records below this offset.
    end: Offset,
    /// The leader epoch of the last of these records.
    last_epoch: LeaderEpoch,
    table: Vec<u8>,
}

impl Producers {
    fn decode(body: &[u8]) -> Option<Self> {
        let mut fields = Fields(body);
        Some(Self {
            end: fields.offset()?,
            last_epoch: LeaderEpoch::new(i32::from_be_bytes(fields.array()?)),
            table: fields.0.to_vec(),
        })
    }
}

/// The byte position of the log end at the last checkpoint.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint(u64);

impl Checkpoint {
    /// A checkpoint at the log end.
    pub(super) fn at_end(segments: &SegmentList) -> Self {
        Self(segments.end_position())
    }

    /// Restores the checkpoint after recovery. A log that ends at its checkpoint needs no new one.
    pub(super) fn recover(dir: &LogDir, segments: &SegmentList, epochs: &EpochTable) -> Self {
        match load_producers(dir, segments, epochs) {
            Some((end, _)) if end == segments.end() => Self::at_end(segments),
            _ => Self::default(),
        }
    }

    /// See [`rivven_core_types::ReplicaLog::bytes_since_checkpoint`].
    pub(super) fn bytes_since(self, segments: &SegmentList) -> u64 {
        segments.end_position().saturating_sub(self.0)
    }

    /// See [`rivven_core_types::ReplicaLog::has_rolled_since_checkpoint`].
    pub(super) fn has_rolled_since(self, segments: &SegmentList) -> bool {
        segments.last().is_some_and(|active| active.before > self.0)
    }

    /// Converts the byte position after a cleaning has replaced segments.
    pub(super) fn relocate(&mut self, moved: impl Fn(u64) -> u64) {
        self.0 = moved(self.0);
    }

    /// Records that the log was truncated to `segments`.
    pub(super) fn truncate(&mut self, segments: &SegmentList) {
        self.0 = self.0.min(segments.end_position());
    }
}

/// Writes a producer snapshot at the log end, and the index of the active segment. See
/// [`rivven_core_types::ReplicaLog::checkpoint`].
pub(super) fn write(
    dir: &LogDir,
    segments: &mut SegmentList,
    epochs: &EpochTable,
    committed: Offset,
    producers: &[u8],
) {
    let end = segments.end();
    let Some(last_epoch) = epochs.before(end) else {
        return;
    };
    let mut body = Vec::with_capacity(12 + producers.len());
    body.extend_from_slice(&end.get().to_be_bytes());
    body.extend_from_slice(&last_epoch.get().to_be_bytes());
    body.extend_from_slice(producers);
    let slot = match newest_producers(dir, segments, epochs) {
        Some((slot, newest)) if newest.end > committed => slot,
        Some((slot, _)) => 1 - slot,
        None => 0,
    };
    let path = producers_path(dir, slot);
    let store = |vfs: &dyn Vfs| frame::write_hint(vfs, &path, FileKind::Producers, &body);
    let mut stored = dir.files().with_descriptors(store);
    if let Some(active) = segments.last_mut().filter(|s| s.length > 0) {
        stored = stored.and_then(|()| active.store_index(dir.files(), last_epoch));
    }
    warn_on_error(dir, stored);
}

/// See [`rivven_core_types::ReplicaLog::producers`].
pub(super) fn load_producers(
    dir: &LogDir,
    segments: &SegmentList,
    epochs: &EpochTable,
) -> Option<(Offset, Vec<u8>)> {
    let (_, newest) = newest_producers(dir, segments, epochs)?;
    Some((newest.end, newest.table))
}

/// Durably removes the producer snapshots of a closed log that end below `end`.
pub(crate) fn remove_producers_below(vfs: &dyn Vfs, dir: &Path, end: Offset) -> io::Result<()> {
    for path in PRODUCERS.map(|name| dir.join(name)) {
        let body = frame::read_hint(vfs, &path, FileKind::Producers)?;
        let found = body.and_then(|body| Producers::decode(&body));
        if found.is_some_and(|found| found.end < end) {
            vfs.remove_file(&path)?;
        }
    }
    vfs.sync_dir(dir)
}

/// Moves the indexes of `segments` from memory to their files.
pub(super) fn offload_indexes(dir: &LogDir, segments: &mut [Segment], epochs: &EpochTable) {
    let mut stored = Ok(());
    for segment in segments.iter_mut().filter(|s| s.length > 0) {
        // A segment entirely below the log start has no epoch entry, and recovery does not use
        // its index.
        let last_epoch = epochs.before(segment.end).unwrap_or(LeaderEpoch::new(-1));
        match segment.store_index(dir.files(), last_epoch) {
            Ok(()) => segment.thin_index(),
            Err(error) => stored = Err(error),
        }
    }
    warn_on_error(dir, stored);
}

/// Returns the newest producer snapshot that still matches the log, and the number of its file.
fn newest_producers(
    dir: &LogDir,
    segments: &SegmentList,
    epochs: &EpochTable,
) -> Option<(usize, Producers)> {
    let mut newest: Option<(usize, Producers)> = None;
    for slot in 0..PRODUCERS.len() {
        let path = producers_path(dir, slot);
        let read = |vfs: &dyn Vfs| frame::read_hint(vfs, &path, FileKind::Producers);
        let body = dir.files().with_descriptors(read).ok().flatten();
        let found = body.and_then(|body| Producers::decode(&body));
        let fitting = found.filter(|found| {
            found.end > dir.meta().log_start
                && found.end <= segments.end()
                && epochs.is_unchanged_below(found.end, found.last_epoch)
        });
        if let Some(found) = fitting
            && newest.as_ref().is_none_or(|(_, n)| n.end < found.end)
        {
            newest = Some((slot, found));
        }
    }
    newest
}

fn producers_path(dir: &LogDir, slot: usize) -> PathBuf {
    dir.path()
        .join(PRODUCERS.get(slot).copied().unwrap_or_default())
}

/// Logs a failure to write an index or a producer snapshot. The only consequence is that the next
/// recovery reads more.
fn warn_on_error(dir: &LogDir, stored: io::Result<()>) {
    if let Err(error) = stored {
        tracing::warn!(partition = %dir.meta().partition, %error, "cannot write an index or producer snapshot; the next recovery will be slower");
    }
}
