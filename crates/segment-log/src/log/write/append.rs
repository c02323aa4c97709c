//! Writes batches to the end of the log.

use std::io::{self, IoSlice};

use bytes::Bytes;
use rivven_core_types::{
    BatchHeader, LeaderEpoch, LogError, Offset, RecordBatch, ReplicaLog, VfsFile,
};

use crate::disk::open_files::lacks_descriptor;
use crate::log::SegmentLog;
use crate::segment::Segment;

/// Batches of up to this many bytes are copied into one write buffer. Larger batches are written
/// from their own memory.
const COALESCE_BYTES: usize = 16 << 10;
/// Maximum number of bytes copied for one write.
const GATHER_BYTES: usize = 64 << 10;

/// Batches to be written together at the end of the active segment.
struct Gathered {
    bytes: Vec<u8>,
    /// The batch bodies that are not copied, each with its insertion point in `bytes`.
    long: Vec<(usize, Bytes)>,
    /// Total number of bytes in `bytes` and `long`.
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
    /// Writes consecutive batches, starting at offset `base`, and advances the log end past those
    /// that were written. The caller has validated the offsets and the epoch.
    pub(crate) fn write(
        &mut self,
        base: Offset,
        epoch: LeaderEpoch,
        batches: &[RecordBatch],
    ) -> Result<(), LogError> {
        match self.write_batches(base, epoch, batches) {
            // A file stays open once it holds part of a batch, so running out of file descriptors
            // cannot leave a partial batch.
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

    /// Whether a new segment is needed: the active one, including `ahead` buffered bytes, is not
    /// empty and has no space for `more` bytes.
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

    /// Counts the leading replicated batches that are contiguous with the log and belong to its
    /// current epoch. They can be written without further checks.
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
