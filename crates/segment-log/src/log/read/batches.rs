//! Iterates over stored batches, and checks the fields that their CRC does not cover.

use rivven_core_types::transaction::Outcome;
use rivven_core_types::{BatchHeader, LogError, Offset};

use crate::disk::errors::corrupt;
use crate::segment::batch_reader::{BatchReader, window_bytes};
use crate::segment::{Boundary, Segment};
use crate::state_files::epoch_table::EpochTable;

/// Checks the base offset and leader epoch of stored batches, which their CRC does not cover.
#[derive(Clone, Copy)]
pub(crate) struct BatchChecker<'a> {
    epochs: &'a EpochTable,
    log_start: Offset,
}

impl<'a> BatchChecker<'a> {
    pub(crate) const fn new(epochs: &'a EpochTable, log_start: Offset) -> Self {
        Self { epochs, log_start }
    }

    /// Checks that the batch starts at `expected` and agrees with the epoch table. Returns the
    /// offset after the batch.
    pub(crate) fn check(self, header: &BatchHeader, expected: Offset) -> Result<Offset, String> {
        if header.base() != Some(expected) {
            let found = header.base_offset;
            return Err(format!(
                "expected a batch with base offset {expected}, found {found}"
            ));
        }
        if !self.epochs.agrees_with(header, self.log_start) {
            let epoch = header.leader_epoch;
            return Err(format!("leader epoch {epoch} contradicts the epoch table"));
        }
        header
            .end_offset()
            .ok_or_else(|| "the batch has no end".to_owned())
    }

    /// Iterates over the batches of `segment`. Also checks their CRC if `crc` is set.
    pub(crate) fn batches(self, segment: &'a Segment, from: Boundary, crc: bool) -> Batches<'a> {
        Batches {
            checker: self,
            reader: BatchReader::new(segment.file.as_ref(), segment.length, window_bytes(crc)),
            position: from.position,
            expected: from.offset,
            crc,
        }
    }
}

/// Iterates over the batches of one segment, and checks each for contiguity and against the epoch
/// table.
pub(crate) struct Batches<'a> {
    checker: BatchChecker<'a>,
    reader: BatchReader<'a>,
    position: u64,
    expected: Offset,
    crc: bool,
}

impl Batches<'_> {
    /// The offset after the batch that was returned last.
    pub(crate) const fn end(&self) -> Offset {
        self.expected
    }

    /// The outcome of the marker in a batch that [`Batches::next`] has returned.
    pub(crate) fn outcome(
        &mut self,
        position: u64,
        header: &BatchHeader,
    ) -> Result<Option<Outcome>, LogError> {
        Ok(self.reader.outcome(position, header)?)
    }

    /// The next batch and its position.
    pub(crate) fn next(&mut self) -> Result<Option<(u64, BatchHeader)>, LogError> {
        let position = self.position;
        let found = self.reader.batch(position, self.crc)?;
        let Some(header) = found.map_err(|what| corrupt(self.expected, &what))? else {
            return Ok(None);
        };
        let checked = self.checker.check(&header, self.expected);
        self.expected = checked.map_err(|what| corrupt(self.expected, &what))?;
        self.position += header.total_bytes as u64;
        Ok(Some((position, header)))
    }
}
