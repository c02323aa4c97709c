//! Hides the batches without records that keep a compacted log contiguous. Kafka deletes nearly all
//! of them, and kafka-go panics on two in a row.

use bytes::Bytes;
use rivven_core_types::BatchHeader;

/// Returns `batches` without the empty ones. If all are empty the last stays, so that the consumer
/// moves past them. It copies nothing if none is empty.
///
/// A gap for lost offsets stays, and begins a response, because a mirror must stop there if a transaction is open.
pub(super) fn removed(mut batches: Bytes) -> Bytes {
    let mut has_sent = false;
    let (mut kept, mut copied, mut last, mut at) = (Vec::new(), 0, 0, 0);
    while let Ok(header) = BatchHeader::parse(&batches[at..])
        && header.total_bytes <= batches.len() - at
    {
        if header.is_lost() && has_sent {
            batches.truncate(at);
            break;
        }
        (last, at) = (at, at + header.total_bytes);
        if header.record_count > 0 || header.is_lost() {
            has_sent = true;
        } else {
            kept.extend_from_slice(&batches[copied..last]);
            copied = at;
        }
    }
    if copied == 0 {
        return batches;
    }
    if kept.is_empty() {
        return batches.slice(copied.min(last)..);
    }
    kept.extend_from_slice(&batches[copied..]);
    kept.into()
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{HEADER_BYTES, Offset, RecordBatch};

    use super::*;
    use crate::tests::fake::batch;

    /// A letter is a batch with that record, and a digit an empty batch at that offset. A dash is a lost offset.
    fn log(shape: &str) -> Bytes {
        let one = |name: char| {
            if name == '-' {
                let lost = RecordBatch::lost(Offset::ZERO, Offset::new(1).unwrap());
                return lost.unwrap().bytes().to_vec();
            }
            let mut bytes = batch(&name.to_string()).bytes().to_vec();
            if let Some(offset) = name.to_digit(10) {
                bytes.truncate(HEADER_BYTES);
                bytes[4..8].copy_from_slice(&offset.to_be_bytes());
                bytes[8..12].copy_from_slice(&49_i32.to_be_bytes());
                bytes[HEADER_BYTES - 4..].fill(0);
            }
            bytes
        };
        shape.chars().flat_map(one).collect()
    }

    #[test]
    fn lost_offsets_begin_a_response() {
        for (stored, sent) in [
            ("a-b", "a"),
            ("a1-b", "a"),
            ("1-2b", "-b"),
            ("1-", "-"),
            ("--a", "-"),
        ] {
            assert_eq!(removed(log(stored)), log(sent), "{stored}");
        }
    }

    #[test]
    fn an_empty_batch_is_sent_only_if_there_is_nothing_else() {
        for (stored, sent) in [
            ("", ""),
            ("ab", "ab"),
            ("a12b3cd", "abcd"),
            ("12ab", "ab"),
            ("a12", "a"),
            ("123", "3"),
        ] {
            assert_eq!(removed(log(stored)), log(sent), "{stored}");
        }
    }
}
