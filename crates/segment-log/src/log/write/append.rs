//! Writes batches to the end of the log.

use std::io::{self, IoSlice};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rivven_core_types::transaction::Outcome;
use rivven_core_types::{BatchHeader, LeaderEpoch, Offset, RecordBatch, Shortage, VfsFile};

use super::preallocation;
use crate::disk::open_files::PooledFile;
use crate::disk::sync_gate::SyncGate;
use crate::segment::{Segment, transactions};

/// Batches of up to this many bytes are copied into one write buffer. Larger batches are written
/// from their own memory.
const COALESCE_BYTES: usize = 16 << 10;
/// Maximum number of bytes copied for one write.
const MAX_COPIED_BYTES: usize = 64 << 10;

/// Batches to be written together at the end of the active segment.
pub(crate) struct WriteBuffer {
    bytes: Vec<u8>,
    /// The batch bodies that are not copied, each with its insertion point in `bytes`.
    long: Vec<(usize, Bytes)>,
    /// Total number of bytes in `bytes` and `long`.
    length: usize,
    /// Each batch's header, and the outcome of its marker.
    headers: Vec<(BatchHeader, Option<Outcome>)>,
    /// Set if the batches may stay in memory: the byte position up to which the log is durable.
    held_above: Option<u64>,
}

impl WriteBuffer {
    /// Creates an empty buffer with capacity for `batches`.
    pub(crate) fn new(batches: &[RecordBatch], held_above: Option<u64>) -> Self {
        let lengths = batches.iter().map(|batch| batch.bytes().len());
        let length: usize = lengths.filter(|length| *length <= COALESCE_BYTES).sum();
        Self {
            bytes: Vec::with_capacity(length.min(MAX_COPIED_BYTES)),
            long: Vec::new(),
            length: 0,
            headers: Vec::with_capacity(batches.len()),
            held_above,
        }
    }

    /// Whether a batch of `bytes` bytes can be added before the buffer is written.
    pub(crate) const fn has_space_for(&self, bytes: usize) -> bool {
        bytes > COALESCE_BYTES || self.bytes.len() + bytes <= MAX_COPIED_BYTES
    }

    /// Adds a batch with this base offset and leader epoch. Returns the offset after it.
    pub(crate) fn push(
        &mut self,
        batch: &RecordBatch,
        base: Offset,
        epoch: LeaderEpoch,
    ) -> Option<Offset> {
        let header = BatchHeader {
            base_offset: base.get(),
            leader_epoch: epoch.get(),
            ..*batch.header()
        };
        let (head, rest) = batch.stamped(base, epoch);
        self.bytes.extend_from_slice(&head);
        if header.total_bytes > COALESCE_BYTES {
            self.long.push((self.bytes.len(), rest));
        } else {
            self.bytes.extend_from_slice(&rest);
        }
        self.length += header.total_bytes;
        let marker = header.is_control().then_some(batch);
        self.headers
            .push((header, marker.and_then(transactions::outcome_of)));
        header.end_offset()
    }

    fn slices(&self) -> Vec<IoSlice<'_>> {
        let mut slices = Vec::with_capacity(2 * self.long.len() + 1);
        let mut from = 0;
        for (at, long) in &self.long {
            slices.extend([IoSlice::new(&self.bytes[from..*at]), IoSlice::new(long)]);
            from = *at;
        }
        slices.push(IoSlice::new(&self.bytes[from..]));
        slices
    }
}

/// Writes to the active segment, and decides when that segment is full.
pub(crate) struct Appender {
    segment_bytes: u64,
    index_interval_bytes: u64,
    /// Position in the active segment up to which disk blocks are preallocated.
    preallocated: u64,
    /// The last file that has had a tail in memory.
    with_tail: Weak<PooledFile>,
}

impl Drop for Appender {
    fn drop(&mut self) {
        if let Some(file) = self.with_tail.upgrade() {
            file.close_tail();
        }
    }
}

impl Appender {
    pub(crate) const fn new(segment_bytes: u64, index_interval_bytes: u64) -> Self {
        Self {
            segment_bytes,
            index_interval_bytes,
            preallocated: 0,
            with_tail: Weak::new(),
        }
    }

    pub(crate) const fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    pub(crate) const fn index_interval_bytes(&self) -> u64 {
        self.index_interval_bytes
    }

    pub(crate) const fn set_segment_bytes(&mut self, bytes: u64) {
        self.segment_bytes = bytes;
    }

    /// Whether a new segment is needed: the active one, including `buffer`, is not empty and has no
    /// space for `more` bytes, or its index has no space for more transactions.
    pub(crate) fn is_full(&self, segments: &[Segment], buffer: &WriteBuffer, more: usize) -> bool {
        segments.last().is_none_or(|segment| {
            let length = segment.length + buffer.length as u64;
            length > 0 && length + more as u64 > self.segment_bytes
                || segment.transactions.is_full()
        })
    }

    /// Writes `buffer` to the active segment, and empties it. A write that finds the disk full is
    /// undone.
    pub(crate) fn write(
        &mut self,
        segments: &mut [Segment],
        buffer: &mut WriteBuffer,
        gate: &SyncGate,
    ) -> io::Result<()> {
        if buffer.headers.is_empty() {
            return Ok(());
        }
        let active = segments.last_mut().ok_or(io::ErrorKind::NotFound)?;
        let write = active.length..active.length + buffer.length as u64;
        if let Some(ahead) = preallocation::ahead_of(write, self.preallocated, self.segment_bytes)
            && let Ok(file) = active.file.opened()
        {
            self.preallocated = ahead.end;
            file.preallocate(ahead);
        }
        let written = if let Some(flushed) = buffer.held_above {
            self.with_tail = Arc::downgrade(&active.file);
            active.file.append_to_tail(
                &buffer.bytes,
                active.length,
                flushed.saturating_sub(active.before),
            )
        } else {
            active
                .file
                .write_records_at(&mut buffer.slices(), active.length)
        };
        if let Err(error) = written {
            if Shortage::of(&error) == Some(Shortage::Space) {
                self.forget_preallocated();
                undo_write(active, gate).map_err(io::Error::other)?;
            }
            return Err(error);
        }
        for (header, outcome) in buffer.headers.drain(..) {
            active.record_batch(&header, outcome, self.index_interval_bytes);
        }
        buffer.bytes.clear();
        buffer.long.clear();
        buffer.length = 0;
        Ok(())
    }

    /// Releases unused blocks, before the active segment is closed or the log becomes idle.
    pub(crate) fn release_preallocated(&mut self, segments: &[Segment]) {
        let until = std::mem::take(&mut self.preallocated);
        if let Some(active) = segments.last()
            && until >= active.length + preallocation::MIN_RELEASED_BYTES
            && let Ok(file) = active.file.opened()
        {
            file.release_preallocated();
        }
    }

    /// Forgets the preallocated blocks, which a truncation of the log frees.
    pub(crate) const fn forget_preallocated(&mut self) {
        self.preallocated = 0;
    }
}

/// Durably removes what a failed write has left after the segment's last batch. Without the sync, a
/// power loss could bring back refused batches, or mix them with the next ones.
fn undo_write(active: &Segment, gate: &SyncGate) -> io::Result<()> {
    if active.file.len()? > active.length {
        active.file.set_len(active.length)?;
    }
    if active.file.write_tail().is_err() {
        // The file still counts as unsynced, so the next sync meets that error again.
        return gate.run(|| active.file.opened()?.sync_data());
    }
    gate.run(|| active.file.sync_data())
}

/// Counts how many batches at the front of `batches` continue a follower's log from offset `end`
/// without a gap, in leader epoch `epoch`. They can be written without further checks.
pub(crate) fn count_contiguous(batches: &[RecordBatch], end: Offset, epoch: LeaderEpoch) -> usize {
    let mut expected = Some(end);
    let continues = |batch: &&RecordBatch| {
        let header = batch.header();
        let here = expected.is_some() && header.base() == expected;
        expected = header.end_offset();
        here && expected.is_some() && header.epoch() == Some(epoch)
    };
    batches.iter().take_while(continues).count()
}
