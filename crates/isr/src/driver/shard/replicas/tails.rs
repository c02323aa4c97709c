//! A cache of the batches that a leader has appended but not yet committed. Caught-up followers get
//! these bytes as the producer sent them, without a log read or a second validation.
//!
//! # Invariants
//! - A cached batch equals the log's batch at that offset. A leader never truncates its log, and a
//!   role change clears the cache.
//! - Nothing depends on a batch being cached, because the log has it.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{LeaderEpoch, MonoTime, Offset, PartitionId, RecordBatch};
use rustc_hash::FxHashMap;

/// Maximum bytes cached per shard.
const MAX_BYTES: usize = 16 << 20;
/// A batch is evicted after up to twice this time, committed or not, because it pins the memory of
/// its whole request.
const MAX_AGE: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(crate) struct Tails {
    /// Each partition's batches in offset order, with gaps where the cache was full. No queue is
    /// empty.
    tails: FxHashMap<PartitionId, VecDeque<CachedBatch>>,
    bytes: usize,
    next_expiry: MonoTime,
}

#[derive(Debug)]
struct CachedBatch {
    base: Offset,
    end: Offset,
    since: MonoTime,
    /// The header with offset and epoch filled in, and the rest of the batch.
    chunks: [Bytes; 2],
}

impl CachedBatch {
    const fn len(&self) -> usize {
        self.chunks[0].len() + self.chunks[1].len()
    }
}

impl Tails {
    /// Caches consecutive batches that were appended at `base`, as far as capacity allows.
    pub(crate) fn keep<'a>(
        &mut self,
        now: MonoTime,
        partition: PartitionId,
        (mut base, epoch): (Offset, LeaderEpoch),
        batches: impl IntoIterator<Item = &'a RecordBatch>,
    ) {
        self.expire(now);
        for batch in batches {
            let bytes = self.bytes + batch.bytes().len();
            let end = base.checked_add(batch.record_count());
            let Some(end) = end.filter(|_| bytes <= MAX_BYTES) else {
                return;
            };
            let (head, rest) = batch.stamped(base, epoch);
            self.tails
                .entry(partition)
                .or_default()
                .push_back(CachedBatch {
                    base,
                    end,
                    since: now,
                    chunks: [Bytes::from_owner(head), rest],
                });
            (self.bytes, base) = (bytes, end);
        }
    }

    /// Returns the chunks of whole batches, starting with the batch at `from`, up to `max_bytes`.
    /// The first batch is returned even if it is larger, unless `max_bytes` is 0.
    pub(crate) fn read(
        &self,
        partition: PartitionId,
        mut from: Offset,
        max_bytes: usize,
    ) -> Vec<Bytes> {
        let mut chunks = Vec::new();
        let Some(tail) = self.tails.get(&partition).filter(|_| max_bytes > 0) else {
            return chunks;
        };
        let mut bytes = 0;
        for cached in tail.range(tail.partition_point(|cached| cached.base < from)..) {
            bytes += cached.len();
            if cached.base != from || bytes > max_bytes && !chunks.is_empty() {
                break;
            }
            chunks.extend_from_slice(&cached.chunks);
            from = cached.end;
        }
        chunks
    }

    /// Evicts the batches below `end`.
    pub(crate) fn drop_below(&mut self, partition: PartitionId, end: Offset) {
        if let Some(tail) = self.tails.get_mut(&partition) {
            self.bytes -= drop_first(tail, |cached| cached.end <= end);
            if tail.is_empty() {
                self.tails.remove(&partition);
            }
        }
    }

    /// When [`Self::expire`] may next evict a batch.
    pub(crate) fn next_expiry(&self) -> Option<MonoTime> {
        (!self.tails.is_empty()).then_some(self.next_expiry)
    }

    pub(super) fn shrink(&mut self) {
        self.tails.shrink_to_fit();
    }

    /// Evicts expired batches.
    pub(crate) fn expire(&mut self, now: MonoTime) {
        if now < self.next_expiry {
            return;
        }
        self.next_expiry = now + MAX_AGE;
        self.tails.retain(|_, tail| {
            self.bytes -= drop_first(tail, |cached| cached.since + MAX_AGE <= now);
            !tail.is_empty()
        });
    }
}

/// Removes the leading batches that match, and returns their size in bytes.
fn drop_first(
    tail: &mut VecDeque<CachedBatch>,
    is_evicted: impl Fn(&CachedBatch) -> bool,
) -> usize {
    let evicted = tail.drain(..tail.partition_point(is_evicted));
    evicted.map(|cached| cached.len()).sum()
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{BatchBuilder, TopicId};

    use super::*;

    const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
    const EPOCH: LeaderEpoch = LeaderEpoch::new(3);

    fn o(offset: i64) -> Offset {
        Offset::new(offset).unwrap()
    }

    fn two_records(bytes: usize) -> RecordBatch {
        let batch = BatchBuilder::new(0).record(0, None, None);
        batch
            .record(0, None, Some(&vec![7; bytes]))
            .build()
            .unwrap()
    }

    #[test]
    fn a_read_is_of_whole_stamped_batches_in_a_row() {
        let (mut tails, now, batch) = (Tails::default(), MonoTime::default(), two_records(9));
        tails.keep(now, ID, (o(10), EPOCH), [&batch; 3]);
        tails.keep(now, ID, (o(18), EPOCH), [&batch]);
        let one = batch.bytes().len();
        let check = |tails: &Tails, from, max_bytes, bases: &[i64]| {
            let stored = |base: &i64| batch.restamped(o(*base), EPOCH).bytes().to_vec();
            let stored: Vec<u8> = bases.iter().flat_map(stored).collect();
            assert_eq!(tails.read(ID, o(from), max_bytes).concat(), stored);
        };
        check(&tails, 10, usize::MAX, &[10, 12, 14]);
        check(&tails, 10, 2 * one, &[10, 12]);
        check(&tails, 12, 1, &[12]);
        check(&tails, 12, 0, &[]);
        for elsewhere in [8, 11, 16, 20] {
            check(&tails, elsewhere, one, &[]);
        }
        tails.drop_below(ID, o(12));
        check(&tails, 10, one, &[]);
        check(&tails, 12, one, &[12]);
        tails.drop_below(ID, Offset::MAX);
        assert_eq!((tails.bytes, tails.tails.len()), (0, 0));
    }

    #[test]
    fn what_is_never_committed_is_bounded_in_bytes_and_in_time() {
        let (mut tails, now) = (Tails::default(), MonoTime::default());
        tails.keep(now, ID, (o(0), EPOCH), [&two_records(512 << 10); 40]);
        tails.expire(now);
        assert_eq!(tails.tails[&ID].len(), 31);
        tails.expire(now + MAX_AGE);
        assert_eq!((tails.bytes, tails.tails.len()), (0, 0));
    }
}
