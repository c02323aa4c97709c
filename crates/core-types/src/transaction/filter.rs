//! Removes from fetched batches what an application must not see.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::marker::AbortedTransaction;
use crate::batch::{BatchHeader, RecordBatch};

/// Replaces the markers, and the batches of the `aborted` transactions, with batches that have the same
/// offsets and no records. It copies nothing if there are none. Malformed bytes are left for the
/// decoder to report.
pub fn without_markers_and_aborted(batches: Bytes, aborted: &[AbortedTransaction]) -> Bytes {
    let range = |a: &AbortedTransaction| {
        let start = (a.producer_id.get(), a.first_offset.get());
        (start, a.last_offset.get())
    };
    let ranges: BTreeMap<_, _> = aborted.iter().map(range).collect();
    let is_aborted = |header: &BatchHeader| {
        let (id, base) = (header.producer_id, header.base_offset);
        let latest = ranges.range((id, i64::MIN)..=(id, base)).next_back();
        latest.is_some_and(|(_, last)| base <= *last)
    };
    let (mut kept, mut copied, mut at) = (BytesMut::new(), 0, 0);
    while let Ok(header) = BatchHeader::parse(&batches[at..])
        && header.total_bytes <= batches.len() - at
    {
        if header.is_control() || header.is_transactional() && is_aborted(&header) {
            kept.extend_from_slice(&batches[copied..at]);
            kept.extend_from_slice(RecordBatch::empty(&header.as_gap()).bytes());
            copied = at + header.total_bytes;
        }
        at += header.total_bytes;
    }
    if copied == 0 {
        return batches;
    }
    kept.extend_from_slice(&batches[copied..]);
    kept.freeze()
}
