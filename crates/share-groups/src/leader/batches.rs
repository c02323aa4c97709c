//! Finds the offsets that have records in what was read from a log.

use std::ops::Range;

use bytes::Bytes;
use rivven_core_types::{BatchHeader, Compression, RecordBatch};

use crate::ports::PartitionLogs;
use crate::window::{Acquired, LogBatch};

#[derive(Default)]
pub(super) struct Batches {
    /// The batches as a window takes them. One that has lost records is split at its holes, because
    /// a member would otherwise acquire offsets without records, and spend a poll on each few.
    pub(super) parts: Vec<LogBatch>,
    whole: Vec<(Range<i64>, Bytes)>,
    records: usize,
    read_bytes: usize,
}

impl Batches {
    /// Ends early rather than decode records far beyond the `wanted` ones. `None` if a batch is malformed.
    pub(super) fn parse(mut rest: Bytes, wanted: i64, logs: &dyn PartitionLogs) -> Option<Self> {
        let (mut this, mut decoded) = (
            Self {
                read_bytes: rest.len(),
                ..Self::default()
            },
            0,
        );
        while !rest.is_empty() && decoded < wanted {
            let header = BatchHeader::parse(&rest)
                .ok()
                .filter(|h| h.total_bytes <= rest.len())?;
            let (batch, bytes) = (LogBatch::of(&header)?, rest.split_to(header.total_bytes));
            this.records += usize::try_from(header.record_count).unwrap_or(0);
            this.whole.push((batch.offsets.clone(), bytes.clone()));
            if batch.has_records && !header.is_dense() {
                decoded += i64::from(header.record_count);
                this.parts
                    .extend(split(&batch, bytes, logs).unwrap_or_else(|| vec![batch]));
            } else {
                this.parts.push(batch);
            }
        }
        Some(this)
    }

    /// The bytes per record, and of the largest batch.
    pub(super) fn sizes(&self) -> Option<(usize, usize)> {
        let sizes = self.whole.iter().map(|(_, bytes)| bytes.len());
        Some((
            sizes.clone().sum::<usize>().checked_div(self.records)? + 1,
            sizes.max()?,
        ))
    }

    /// The batches that hold acquired records.
    pub(super) fn with(mut self, acquired: &[Acquired]) -> Vec<Bytes> {
        self.whole.retain(|(offsets, _)| {
            let next = acquired.partition_point(|a| a.offsets.end <= offsets.start);
            acquired
                .get(next)
                .is_some_and(|a| a.offsets.start < offsets.end)
        });
        // Copy the batches if they are a small part of the read, so that they do not keep the whole
        // read in memory.
        let is_small = self.whole.iter().map(|(_, b)| b.len()).sum::<usize>() < self.read_bytes / 4;
        let batches = self.whole.into_iter().map(|(_, bytes)| bytes);
        batches
            .map(|bytes| {
                if is_small {
                    Bytes::copy_from_slice(&bytes)
                } else {
                    bytes
                }
            })
            .collect()
    }
}

/// The runs of records in a batch, and then the hole at its end. `None` if it cannot be decoded.
fn split(batch: &LogBatch, mut bytes: Bytes, logs: &dyn PartitionLogs) -> Option<Vec<LogBatch>> {
    let stored = RecordBatch::split_stored(&mut bytes).ok()?;
    let plain = match stored.header().compression() {
        Compression::None => None,
        _ => Some(logs.decompress(&stored)?),
    };
    let mut parts: Vec<LogBatch> = Vec::new();
    for record in stored.records_of(plain.as_deref().unwrap_or_else(|| stored.payload())) {
        let at = record.ok()?.offset;
        match parts.last_mut() {
            Some(last) if last.offsets.end == at => last.offsets.end += 1,
            _ => parts.push(LogBatch {
                offsets: at..at + 1,
                ..*batch
            }),
        }
    }
    parts.push(LogBatch {
        has_records: false,
        ..batch.clone()
    });
    Some(parts)
}
