//! Reading transactions from a [`ReplicaLog`].
//!
//! All of it derives from the batches. A transactional batch opens a transaction if its producer has
//! none open, and the producer's next marker ends it.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::replica_log::{LogError, ReplicaLog};
use crate::batch::{BatchError, BatchHeader, RecordBatch};
use crate::cluster::epochs::Offset;
use crate::transaction::{AbortedTransaction, Marker};

/// The size of one read while scanning for markers, in bytes.
const SCAN_BYTES: usize = 256 << 10;

/// A log's index of its aborted transactions. The log maintains it from the batches that it stores.
pub trait AbortedIndex {
    /// Implements [`aborted_transactions`].
    fn aborted(&self, from: Offset, to: Offset) -> Result<Vec<AbortedTransaction>, LogError>;
}

/// The aborted transactions that a `read_committed` consumer needs to filter the batches of
/// `from..to`, ordered by first offset. Their markers may lie anywhere up to the log end.
///
/// The result has each aborted transaction with records in these batches, once. It may have others
/// that start below `to` and whose marker is at or after `from`. If a transaction starts before
/// `from`, its `first_offset` may be that of a later batch, up to its first one in the range.
///
/// A log without an [`AbortedIndex`] is scanned from `from` to the last marker that matters.
pub fn aborted_transactions(
    log: &dyn ReplicaLog,
    from: Offset,
    to: Offset,
) -> Result<Vec<AbortedTransaction>, LogError> {
    let from = from.max(log.log_start());
    if from >= to.min(log.log_end()) {
        return Ok(Vec::new());
    }
    if let Some(index) = log.aborted_index() {
        return index.aborted(from, to);
    }
    let (mut open, mut aborted) = (BTreeMap::new(), Vec::new());
    scan_with_markers(log, from, &mut |header, marker| {
        if let (Some((id, ..)), Some(base)) = (header.producer(), header.base()) {
            if let Some(marker) = marker {
                let first = open.remove(&id).filter(|_| !marker.outcome.is_commit());
                aborted.extend(first.map(|first| AbortedTransaction::new(id, first, base)));
            } else if header.is_transactional() && !header.is_control() && base < to {
                let _first = open.entry(id).or_insert(base);
            }
        }
        if open.is_empty() && header.end_offset() >= Some(to) {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    aborted.sort_unstable_by_key(|transaction| transaction.first_offset);
    Ok(aborted)
}

/// Like [`ReplicaLog::scan`], and passes the marker of each control batch along with its header.
/// Up to the first control batch, it reads only headers.
///
/// A control batch that holds something else is passed without a marker.
///
/// # Errors
/// The log cannot be read, or a batch is corrupt.
pub fn scan_with_markers(
    log: &dyn ReplicaLog,
    from: Offset,
    visit: &mut dyn FnMut(&BatchHeader, Option<Marker>) -> ControlFlow<()>,
) -> Result<(), LogError> {
    let mut first_control = None;
    log.scan(from, &mut |header| {
        if header.is_control() {
            first_control = header.base();
            return ControlFlow::Break(());
        }
        visit(header, None)
    })?;
    let Some(mut at) = first_control else {
        return Ok(());
    };
    let end = log.log_end();
    while at < end {
        let corrupt = |error: BatchError| LogError::Corrupt {
            at,
            what: error.to_string(),
        };
        let slice = log.read(at, end, SCAN_BYTES)?;
        let mut bytes = slice.bytes;
        // An empty read fails to parse, so the loop cannot stall.
        loop {
            let batch = RecordBatch::split_stored(&mut bytes).map_err(corrupt)?;
            // The checksum has matched, so a batch that does not parse as a marker is an
            // application's own control batch.
            let marker = Marker::from_batch(&batch).ok().flatten();
            if visit(batch.header(), marker).is_break() {
                return Ok(());
            }
            if bytes.is_empty() {
                break;
            }
        }
        at = slice.next;
    }
    Ok(())
}
