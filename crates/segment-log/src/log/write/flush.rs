//! Flushing. A log becomes durable through a copy in the store's shared journal, or through a sync
//! of its own files.

use std::io;
use std::sync::Arc;

use rivven_core_types::{FlushJob, Offset, PartitionId, VfsFile as _};

use crate::disk::sync_gate::SyncGate;
use crate::journal::{ENTRY_HEADER_BYTES, Journal, Unsettled, put_records};
use crate::log::directory::LogDir;
use crate::log::write::eviction::{Eviction, Evictor};
use crate::segment::list::SegmentList;

/// Maximum number of unflushed bytes that a log copies to the journal. Above this, syncing its own
/// files is cheaper than the copy.
const MAX_JOURNALED_BYTES: u64 = 32 << 10;
/// A log syncs its own files whenever it has grown by this many bytes. Otherwise the journal's
/// settling would write megabytes at once, and every flush would wait behind them.
const OWN_SYNC_BYTES: u64 = 512 << 10;

/// The blocking part of a flush.
struct Flush {
    partition: PartitionId,
    journal: Journal,
    /// The value of `Journal::departures` when the flush started. The journal uses it to detect
    /// that the log has since been truncated, reset or removed.
    departures: u64,
    unsettled: io::Result<Arc<Unsettled>>,
    /// The unflushed byte range of each file in `unsettled`.
    pieces: Vec<Piece>,
    eviction: Eviction,
}

struct Piece {
    segment: Offset,
    position: u64,
    length: u64,
}

impl Flush {
    fn is_own_sync_due(&self) -> bool {
        // A topic's partitions grow in step, and should not all sync at the same moment.
        let phase = u64::from(self.partition.index.get() % 16) * (OWN_SYNC_BYTES / 32);
        let step = |position| (position + phase) / OWN_SYNC_BYTES;
        self.pieces
            .iter()
            .any(|piece| step(piece.position) != step(piece.position + piece.length))
    }
}

impl FlushJob for Flush {
    fn join_journal(&mut self) -> bool {
        let length: u64 = self.pieces.iter().map(|piece| piece.length).sum();
        let Ok(unsettled) = &self.unsettled else {
            return false;
        };
        if length > MAX_JOURNALED_BYTES || self.is_own_sync_due() || unsettled.gate.has_failed() {
            return false;
        }
        let mut entry =
            Vec::with_capacity(ENTRY_HEADER_BYTES + usize::try_from(length).unwrap_or(0));
        for (piece, file) in self.pieces.iter().zip(&unsettled.files) {
            let Ok(length) = u32::try_from(piece.length) else {
                return false;
            };
            let place = (piece.position, length);
            let read = |bytes: &mut [u8]| file.pooled().read_exact_at(bytes, piece.position);
            if put_records(&mut entry, self.partition, piece.segment, place, read).is_err() {
                return false;
            }
        }
        self.eviction.run();
        self.journal.stage(self.departures, &entry, unsettled)
    }

    fn run(mut self: Box<Self>) -> io::Result<()> {
        self.unsettled?.sync(self.journal.open_files())?;
        self.eviction.run();
        Ok(())
    }
}

/// Tracks how much of a log is durable, and creates the jobs that flush it.
pub(crate) struct Flusher {
    durable_end: Offset,
    /// Byte position in the log below which everything is durable. It is never ahead of
    /// `durable_end`.
    durable_position: u64,
    /// The log end when the last flush started, as an offset and as a byte position.
    flushing: (Offset, u64),
    /// Changes with every truncation, reset or replacement of segments, so that the result of a
    /// flush, scrub or cleaning that started earlier is ignored.
    generation: u64,
    gate: SyncGate,
    /// The journal shared by all logs of the store.
    journal: Journal,
}

impl Flusher {
    /// Creates the flusher of a log whose records are all durable.
    pub(crate) fn new(
        journal: Journal,
        segments: &SegmentList,
        generation: u64,
        gate: SyncGate,
    ) -> Self {
        Self {
            durable_end: segments.end(),
            durable_position: segments.end_position(),
            flushing: (Offset::ZERO, 0),
            generation,
            gate,
            journal,
        }
    }

    pub(crate) const fn durable_end(&self) -> Offset {
        self.durable_end
    }

    pub(crate) const fn durable_position(&self) -> u64 {
        self.durable_position
    }

    pub(crate) const fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) const fn gate(&self) -> &SyncGate {
        &self.gate
    }

    /// Returns the blocking job that makes all appended records durable.
    pub(crate) fn job(
        &mut self,
        dir: &LogDir,
        segments: &SegmentList,
        evictor: &Evictor,
    ) -> Box<dyn FlushJob> {
        self.flushing = (segments.end(), segments.end_position());
        let flushed = self.durable_position;
        let dirty = &segments[segments.partition_point(|s| s.before + s.length <= flushed)..];
        let mut pieces = Vec::with_capacity(dirty.len());
        let mut files = Ok(Vec::with_capacity(dirty.len()));
        for segment in dirty {
            let position = flushed.saturating_sub(segment.before);
            pieces.push(Piece {
                segment: segment.base,
                position,
                length: segment.length - position,
            });
            files = files.and_then(|mut files| {
                files.push(segment.file.unsynced()?);
                Ok(files)
            });
        }
        let unsettled = files.map(|files| Unsettled {
            partition: dir.meta().partition,
            is_lazy: dir.meta().lazy,
            dir: dir.path().clone(),
            files,
            dir_entries: self.gate.dir_entries(),
            gate: self.gate.clone(),
        });
        Box::new(Flush {
            partition: dir.meta().partition,
            journal: self.journal.clone(),
            departures: self.journal.departures(),
            unsettled: unsettled.map(Arc::new),
            pieces,
            eviction: evictor.begin_eviction(segments),
        })
    }

    /// Records that everything below `end` is durable, and returns the new durable end.
    pub(crate) fn advance(&mut self, end: Offset, log_end: Offset) -> Offset {
        self.durable_end = self.durable_end.max(end.min(log_end));
        if self.flushing.0 == end {
            self.durable_position = self.durable_position.max(self.flushing.1);
        }
        self.durable_end
    }

    pub(crate) const fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Syncs the log's own files and cancels its journal entries, so that no entry is replayed over
    /// a truncation or reset.
    pub(crate) fn leave_journal(&self, dir: &LogDir) -> io::Result<()> {
        self.journal.leave(dir.meta().partition, false)
    }

    /// Invalidates the flush and scrub jobs in flight, before the log is truncated at `end`.
    pub(crate) fn begin_truncation(&mut self, end: Offset) {
        self.generation += 1;
        self.durable_end = self.durable_end.min(end);
    }

    /// Records that the log was durably truncated to `segments`.
    pub(crate) fn finish_truncation(&mut self, segments: &SegmentList) {
        self.durable_position = self.durable_position.min(segments.end_position());
    }

    /// Invalidates the flush and scrub jobs in flight, before the log is reset.
    pub(crate) const fn begin_reset(&mut self) {
        self.generation += 1;
    }

    /// Converts the byte positions after a cleaning has replaced segments, and invalidates the flush
    /// and scrub jobs in flight.
    pub(crate) fn relocate(&mut self, moved: impl Fn(u64) -> u64) {
        self.durable_position = moved(self.durable_position);
        self.flushing.1 = moved(self.flushing.1);
        self.generation += 1;
    }

    /// Records that the log is durably empty, and restarts at `start`.
    pub(crate) const fn finish_reset(&mut self, start: Offset) {
        self.durable_end = start;
        self.durable_position = 0;
    }
}
