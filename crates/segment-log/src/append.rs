//! The way of batches to the end of the log.

use std::io::{self, IoSlice};

use bytes::Bytes;
use rivven_core_types::{
    BatchHeader, LeaderEpoch, LogError, Offset, RecordBatch, ReplicaLog, VfsFile,
};

use crate::log::SegmentLog;
use crate::open_files::lacks_descriptor;
use crate::segment::Segment;

/// Batches up to this length are copied one behind the other; a longer one is written from where it is.
/// In bytes.
const COALESCE_BYTES: usize = 16 << 10;
/// Most that is copied for one write, in bytes.
const GATHER_BYTES: usize = 64 << 10;

/// Batches to be written together at the end of the active segment.
struct Gathered {
    bytes: Vec<u8>,
    /// What is not copied, each with the place in `bytes` where it belongs.
    long: Vec<(usize, Bytes)>,
    /// Bytes of both.
    length: usize,
    headers: Vec<BatchHeader>,
}

impl Gathered {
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

impl SegmentLog {
    /// Writes batches one behind the other, the first at `base`, and moves the end over those that are
    /// written. Offsets and epoch have been checked.
    pub(crate) fn write(
        &mut self,
        base: Offset,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        match self.write_batches(base, epoch, batches) {
            // A file that has taken a part of a batch stays open, so that no batch is half there.
            Err(error) if lacks_descriptor(&error) => Err(LogError::NoDescriptor(error)),
            written => {
                let end = self.end();
                self.guard(written, end)
            }
        }
    }

    fn write_batches(
        &mut self,
        mut base: Offset,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> io::Result<()> {
        self.check_active_segment()?;
        if self.has_unsaved_epoch {
            let files = &self.open_files;
            files.with_descriptors(|vfs| self.epochs.save(vfs, &self.dir))?;
            self.has_unsaved_epoch = false;
        }
        let lengths = batches.iter().map(|batch| batch.bytes().len());
        let length: usize = lengths.filter(|length| *length <= COALESCE_BYTES).sum();
        let mut gathered = Gathered {
            bytes: Vec::with_capacity(length.min(GATHER_BYTES)),
            long: Vec::new(),
            length: 0,
            headers: Vec::with_capacity(batches.len()),
        };
        for batch in batches {
            let header = BatchHeader {
                base_offset: base.get(),
                leader_epoch: epoch.get(),
                ..*batch.header()
            };
            let total = header.total_bytes;
            let is_long = total > COALESCE_BYTES;
            let is_full = self.is_full(gathered.length, total);
            if is_full || !is_long && gathered.bytes.len() + total > GATHER_BYTES {
                self.write_gathered(&mut gathered)?;
            }
            if is_full {
                let next = Segment::create(&self.open_files, &self.dir, self.end())?;
                self.begin_segment(next);
            }
            let (head, rest) = batch.stamped(base, epoch);
            gathered.bytes.extend_from_slice(&head);
            if is_long {
                gathered.long.push((gathered.bytes.len(), rest));
            } else {
                gathered.bytes.extend_from_slice(&rest);
            }
            gathered.length += total;
            gathered.headers.push(header);
            base = header.end_offset().ok_or(io::ErrorKind::InvalidInput)?;
        }
        self.write_gathered(&mut gathered)
    }

    /// Whether the active segment, with `ahead` bytes that have yet to be written, has batches and no room
    /// for so many bytes more.
    fn is_full(&self, ahead: usize, more: usize) -> bool {
        self.segments.last().is_none_or(|segment| {
            let length = segment.length + ahead as u64;
            length > 0 && length + more as u64 > self.config.segment_bytes
        })
    }

    fn write_gathered(&mut self, gathered: &mut Gathered) -> io::Result<()> {
        if gathered.headers.is_empty() {
            return Ok(());
        }
        self.preallocate(gathered.length);
        let segment = self.segments.last_mut().ok_or(io::ErrorKind::NotFound)?;
        segment
            .file
            .write_all_vectored_at(&mut gathered.slices(), segment.length)?;
        for header in gathered.headers.drain(..) {
            segment.note(&header, self.config.index_interval_bytes);
        }
        gathered.bytes.clear();
        gathered.long.clear();
        gathered.length = 0;
        Ok(())
    }

    /// How many of a leader's batches continue the log and each other in the epoch that the log is in, so
    /// that there is nothing to do but to write them.
    pub(crate) fn continuing(&self, batches: &[RecordBatch]) -> usize {
        let Some(last) = self.last_epoch() else {
            return 0;
        };
        let mut expected = Some(self.end());
        let continues = |batch: &&RecordBatch| {
            let header = batch.header();
            let here = expected.is_some() && header.base() == expected;
            expected = header.end_offset();
            here && expected.is_some() && header.epoch() == Some(last)
        };
        batches.iter().take_while(continues).count()
    }
}
