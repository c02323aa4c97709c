//! What lets an opening begin where an earlier one, or this one, has already been: the indexes of the
//! segments, and the producers as they were at some offset.
//!
//! The `producers-0` and `producers-1` files are overwritten in turn, so that one of them is whole after
//! a crash, and one is of committed records alone, which no truncation removes. As the indexes they are hints: never synced, and used only if the log has the same record
//! before their offset as when they were written.

use std::io;
use std::path::PathBuf;

use rivven_core_types::{LeaderEpoch, Offset, Vfs};

use crate::files::{self, Fields, FileKind};
use crate::log::SegmentLog;

/// Names of the files with the producers.
const PRODUCERS: [&str; 2] = ["producers-0", "producers-1"];

/// The producers of a log.
struct Producers {
    /// They are those of the records below.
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
        let store = |vfs: &dyn Vfs| files::write_hint(vfs, &path, FileKind::Producers, &body);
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

    /// Leaves the indexes of the first `count` segments to their files.
    pub(crate) fn file_indexes(&mut self, count: usize) {
        let mut stored = Ok(());
        let first = self.segments.iter_mut().take(count);
        for segment in first.filter(|s| s.length > 0) {
            // Records that are all deleted have no epoch any more; no opening takes their index.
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

    /// After an opening: a log that ends at its checkpoint needs no other.
    pub(crate) fn resume_checkpoint(&mut self) {
        self.file_indexes(self.segments.len().saturating_sub(1));
        if self
            .stored_producers()
            .is_some_and(|(end, _)| end == self.end())
        {
            self.checkpoint = self.written();
        }
    }

    /// The newest table of producers of records that the log still has, and the number of its file.
    fn newest_producers(&self) -> Option<(usize, Producers)> {
        let mut newest: Option<(usize, Producers)> = None;
        for slot in 0..PRODUCERS.len() {
            let path = self.producers_path(slot);
            let read = |vfs: &dyn Vfs| files::read_hint(vfs, &path, FileKind::Producers);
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

    /// Nothing relies on a hint: without it the next opening reads more.
    fn lament(&self, stored: io::Result<()>) {
        if let Err(error) = stored {
            tracing::warn!(partition = %self.meta.partition, %error, "a hint for the next start was not written");
        }
    }
}
