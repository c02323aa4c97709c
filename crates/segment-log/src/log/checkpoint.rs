//! Checkpoints, which let recovery skip data that has already been scanned. They consist of the
//! segment indexes and a snapshot of the producer state at some offset.
//!
//! The files `producers-0` and `producers-1` are overwritten alternately. One of them is therefore
//! intact after a crash, and one covers only committed records, which truncation never removes.
//! Like the indexes, they are hints. They are never synced, and are used only if the record before
//! their offset is the same as when they were written.

use std::io;
use std::path::PathBuf;

use rivven_core_types::{LeaderEpoch, Offset, Vfs};

use crate::disk::frame::{self, Fields, FileKind};
use crate::log::SegmentLog;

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

impl SegmentLog {
    /// See [`rivven_core_types::ReplicaLog::bytes_since_checkpoint`].
    pub(crate) fn written_since_checkpoint(&self) -> u64 {
        self.written().saturating_sub(self.checkpoint)
    }

    /// See [`rivven_core_types::ReplicaLog::checkpoint`].
    pub(crate) fn write_checkpoint(&mut self, committed: Offset, producers: &[u8]) {
        self.checkpoint = self.written();
        let end = self.end();
        let Some(last_epoch) = self.epochs.before(end) else {
            return;
        };
        if self.poisoned().is_some() {
            return;
        }
        let mut body = Vec::with_capacity(12 + producers.len());
        body.extend_from_slice(&end.get().to_be_bytes());
        body.extend_from_slice(&last_epoch.get().to_be_bytes());
        body.extend_from_slice(producers);
        let slot = match self.newest_producers() {
            Some((slot, newest)) if newest.end > committed => slot,
            Some((slot, _)) => 1 - slot,
            None => 0,
        };
        let path = self.producers_path(slot);
        let store = |vfs: &dyn Vfs| frame::write_hint(vfs, &path, FileKind::Producers, &body);
        let mut stored = self.open_files.with_descriptors(store);
        if let Some(active) = self.segments.last_mut().filter(|s| s.length > 0) {
            stored = stored.and_then(|()| active.store_index(&self.open_files, last_epoch));
        }
        self.lament(stored);
    }

    /// See [`rivven_core_types::ReplicaLog::producers`].
    pub(crate) fn stored_producers(&self) -> Option<(Offset, Vec<u8>)> {
        let (_, newest) = self.newest_producers()?;
        Some((newest.end, newest.table))
    }

    /// Moves the indexes of the first `count` segments from memory to their files.
    pub(crate) fn file_indexes(&mut self, count: usize) {
        let mut stored = Ok(());
        let first = self.segments.iter_mut().take(count);
        for segment in first.filter(|s| s.length > 0) {
            // A segment entirely below the log start has no epoch entry, and recovery does not use
            // its index.
            let last_epoch = self
                .epochs
                .before(segment.end)
                .unwrap_or(LeaderEpoch::new(-1));
            match segment.store_index(&self.open_files, last_epoch) {
                Ok(()) => segment.thin_index(),
                Err(error) => stored = Err(error),
            }
        }
        self.lament(stored);
    }

    /// Restores the checkpoint state after recovery. A log that ends at its checkpoint needs no new
    /// one.
    pub(crate) fn resume_checkpoint(&mut self) {
        self.file_indexes(self.segments.len().saturating_sub(1));
        if self
            .stored_producers()
            .is_some_and(|(end, _)| end == self.end())
        {
            self.checkpoint = self.written();
        }
    }

    /// Returns the newest producer snapshot that still matches the log, and the number of its file.
    fn newest_producers(&self) -> Option<(usize, Producers)> {
        let mut newest: Option<(usize, Producers)> = None;
        for slot in 0..PRODUCERS.len() {
            let path = self.producers_path(slot);
            let read = |vfs: &dyn Vfs| frame::read_hint(vfs, &path, FileKind::Producers);
            let body = self.open_files.with_descriptors(read).ok().flatten();
            let found = body.and_then(|body| Producers::decode(&body));
            let fitting = found.filter(|found| {
                found.end > self.meta.log_start
                    && found.end <= self.end()
                    && self.epochs.still_has(found.end, found.last_epoch)
            });
            if let Some(found) = fitting
                && newest.as_ref().is_none_or(|(_, n)| n.end < found.end)
            {
                newest = Some((slot, found));
            }
        }
        newest
    }

    fn producers_path(&self, slot: usize) -> PathBuf {
        self.dir
            .join(PRODUCERS.get(slot).copied().unwrap_or_default())
    }

    /// Logs a failure to write a hint. The only consequence is that the next recovery reads more.
    fn lament(&self, stored: io::Result<()>) {
        if let Err(error) = stored {
            tracing::warn!(partition = %self.meta.partition, %error, "a hint for the next start was not written");
        }
    }
}
