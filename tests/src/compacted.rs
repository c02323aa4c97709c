//! The workload and the checker for compacted topics, which the simulator and chaos runs share.

mod checker;
mod codecs;

use rivven_core_types::Rng;

pub use checker::{Broken, CompactedLog, Removable, Summary};
pub use codecs::{Codecs, compressed, decompressed};

/// Keys that are overwritten throughout a run.
const HOT_KEYS: u64 = 4;
/// The other keys come from a window of this size, which moves by one every few records.
const WINDOW_KEYS: u64 = 32;
const RECORDS_PER_KEY: u64 = 4;

/// Draws the key of a partition's next record, and returns it with `value` or, for a third of the
/// records, a tombstone. Most keys are soon left alone, so that a lost or resurrected value stays
/// visible.
pub fn draw_write<'a>(rng: &mut Rng, sent: usize, value: &'a [u8]) -> (String, Option<&'a [u8]>) {
    let window = sent as u64 / RECORDS_PER_KEY;
    let key = match rng.below(8) {
        0 | 1 => rng.below(HOT_KEYS),
        2 => rng.below(window + 1),
        _ => window + rng.below(WINDOW_KEYS),
    };
    (format!("key-{key}"), (rng.below(3) > 0).then_some(value))
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{
        BatchBuilder, LeaderEpoch, Offset, ProducerEpoch, ProducerId, RecordBatch,
    };

    use super::*;

    /// The uncompacted log. Each record's timestamp is its offset.
    const LOG: [(&str, Option<&str>); 5] = [
        ("a", Some("1")),
        ("b", Some("2")),
        ("a", None),
        ("b", Some("3")),
        ("c", Some("4")),
    ];

    /// Record number `n` of [`LOG`], at `offset`. Each record has another codec.
    fn batch(n: usize, offset: usize) -> RecordBatch {
        let ((key, value), sequence) = (LOG[n], i32::try_from(n).unwrap());
        let batch = BatchBuilder::new(sequence.into())
            .producer(ProducerId::new(1), ProducerEpoch::new(0), sequence)
            .record(
                sequence.into(),
                Some(key.as_bytes()),
                value.map(str::as_bytes),
            );
        let batch = compressed(&batch.build().unwrap(), Codecs::ALL[n]).unwrap();
        let base = Offset::new(offset.try_into().unwrap()).unwrap();
        batch.restamped(base, LeaderEpoch::new(0))
    }

    fn acked_at(offsets: [i64; 5]) -> CompactedLog {
        let mut log = CompactedLog::default();
        for (n, offset) in offsets.into_iter().enumerate() {
            log.on_ack(offset, &batch(n, 0)).unwrap();
        }
        log
    }

    fn judge(kept: &[usize], removable: Removable) -> Result<Summary, &'static str> {
        let mut log = acked_at([0, 1, 2, 3, 4]);
        let batches: Vec<_> = kept.iter().map(|n| batch(*n, *n)).collect();
        let observed = log.on_replica("node 1", &batches, removable);
        observed
            .and_then(|()| log.check())
            .map_err(|(name, _)| name)
    }

    #[test]
    fn a_correct_cleaning_passes_and_is_counted() {
        let summary = Summary {
            acked: 5,
            removed: 3,
            dropped_tombstones: 1,
        };
        assert_eq!(judge(&[3, 4], Removable::ALL), Ok(summary));
        assert_eq!(acked_at([0, 1, 2, 3, 4]).survivors(), 2);
    }

    #[test]
    fn each_wrong_cleaning_is_named() {
        let all = Removable::ALL;
        let uncommitted = Removable {
            superseded_below: 3,
            ..all
        };
        let early = Removable {
            expired_at: 1,
            ..all
        };
        let cases: [(&[usize], _, _); 5] = [
            (&[0, 3, 4], all, "a deleted key never comes back"),
            (&[1, 4], all, "the latest value of each key survives"),
            (
                &[2, 3],
                uncommitted,
                "the latest value of each key survives",
            ),
            (&[3, 4], early, "a tombstone stays for delete.retention.ms"),
            (&[4, 3], all, "offsets and order never change"),
        ];
        for (kept, removable, invariant) in cases {
            assert_eq!(judge(kept, removable), Err(invariant), "{kept:?}");
        }
    }

    #[test]
    fn moved_repeated_and_reordered_writes_are_named() {
        let moved = acked_at([0, 1, 2, 3, 4]).on_fetch(0, &[batch(3, 0)], Removable::ALL);
        assert_eq!(moved.unwrap_err().0, "offsets and order never change");
        let broken = |offsets| acked_at(offsets).check().unwrap_err().0;
        assert_eq!(broken([0, 1, 3, 4, 5]), "each record is written once");
        assert_eq!(broken([0, 2, 1, 3, 4]), "order per producer");
    }
}
