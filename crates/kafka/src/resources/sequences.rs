//! Keeps the order of a connection's idempotent batches after a refusal.
//!
//! The connection remembers the earliest unconfirmed batch of each producer and partition. A later
//! batch is stored only if the partition has all earlier ones. Otherwise its error depends on what
//! happens to the earliest batch:
//!
//! - If the client will retry the earliest batch, it is told to retry this one too. Kafka reports a
//!   gap in the sequence numbers. librdkafka then raises its epoch, and sends all unconfirmed batches
//!   as new ones, also those that a dead leader had stored.
//! - If the earliest batch was refused for good, the gap is real and is reported.
//!
//! A client retries its earliest batch first. So if a batch arrives twice while an earlier one is
//! unconfirmed, it has become the earliest: the client has given up the earlier batch, or has
//! stored it on another broker.
//!
//! A partition that has no state for a producer must accept any sequence number, because its topic
//! may have been re-created. It does so only for the producer's earliest batch. If the partition
//! has had another leader, an earlier batch may have gone to that leader. The partition then
//! accepts the batch, or reports a gap, only when the client retries it.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use rivven_core_types::{BatchHeader, Unpoisoned};
use tokio::time::Instant;

/// Maximum number of entries. Further batches are treated as Kafka treats them.
const MAX_ENTRIES: usize = 1_024;
/// In a full table, a batch that has not been sent again for this long is forgotten.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// Minimum time between two searches for entries to forget.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Where a batch stands among its producer's unconfirmed batches for the partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    /// The connection has carried no earlier unconfirmed batch.
    First,
    /// The connection has carried no earlier unconfirmed batch, and this batch is a retry.
    FirstAgain,
    /// An earlier batch is in flight or was refused.
    Later,
}

/// What a client does with a batch that is not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    Retried,
    GivenUp,
}

/// An idempotent batch that has arrived.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sent {
    key: u64,
    sequence: i32,
    pub(crate) place: Place,
}

/// The earliest unconfirmed batch of one producer and partition.
#[derive(Debug, Clone, Copy)]
struct Earliest {
    sequence: i32,
    fate: Fate,
    /// The first batch that has arrived behind it.
    next: Option<i32>,
    arrived: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct Sequences {
    hasher: RandomState,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// The key is a hash of the partition, the producer id and the producer epoch.
    earliest: BTreeMap<u64, Earliest>,
    swept: Option<Instant>,
}

/// Whether `sequence` comes after `other`. Sequence numbers wrap from `i32::MAX` to 0.
const fn is_behind(sequence: i32, other: i32) -> bool {
    let ahead = sequence.wrapping_sub(other) & i32::MAX;
    ahead > 0 && ahead <= i32::MAX / 2
}

impl Sequences {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unpoisoned()
    }

    /// Records a batch for `partition`, which is given as the request names it because it may not
    /// exist yet. Returns `None` if the batch is not idempotent.
    pub(crate) fn sent(&self, partition: impl Hash, header: &BatchHeader) -> Option<Sent> {
        let (id, epoch, sequence) = header.producer()?;
        let key = self.hasher.hash_one((partition, id.get(), epoch.get()));
        let mut table = self.table();
        let mut place = match table.earliest.get_mut(&key) {
            Some(known) if known.sequence == sequence || known.next == Some(sequence) => {
                Place::FirstAgain
            }
            Some(known) if is_behind(sequence, known.sequence) => {
                known.next.get_or_insert(sequence);
                Place::Later
            }
            _ => Place::First,
        };
        if place != Place::Later && !table.set(key, sequence, Fate::Retried) {
            place = Place::FirstAgain;
        }
        Some(Sent {
            key,
            sequence,
            place,
        })
    }

    /// Records that the partition has stored the batch, and so has all earlier ones.
    pub(crate) fn stored(&self, sent: Sent) {
        let earliest = &mut self.table().earliest;
        if (earliest.get(&sent.key)).is_some_and(|known| !is_behind(known.sequence, sent.sequence))
        {
            earliest.remove(&sent.key);
        }
    }

    /// The fate of the unconfirmed batch before this one, if there is one.
    pub(crate) fn earlier(&self, sent: Sent) -> Option<Fate> {
        let known = *self.table().earliest.get(&sent.key)?;
        is_behind(sent.sequence, known.sequence).then_some(known.fate)
    }

    /// Records a refusal. Call it in the order of the batches.
    pub(crate) fn refused(&self, sent: Sent, fate: Fate) {
        let mut table = self.table();
        match table.earliest.get_mut(&sent.key) {
            Some(known) if known.sequence == sent.sequence => known.fate = fate,
            Some(known) if is_behind(sent.sequence, known.sequence) => {}
            _ => drop(table.set(sent.key, sent.sequence, fate)),
        }
    }
}

impl Table {
    /// Makes a batch the earliest one. Returns `false` if the table has no room.
    fn set(&mut self, key: u64, sequence: i32, fate: Fate) -> bool {
        let arrived = Instant::now();
        let has_room = self.earliest.contains_key(&key) || self.make_room(arrived);
        if has_room {
            let earliest = Earliest {
                sequence,
                fate,
                next: None,
                arrived,
            };
            self.earliest.insert(key, earliest);
        }
        has_room
    }

    /// Whether there is room for another entry.
    fn make_room(&mut self, now: Instant) -> bool {
        let is_due = self.swept.is_none_or(|at| now - at >= SWEEP_INTERVAL);
        if self.earliest.len() >= MAX_ENTRIES && is_due {
            self.earliest
                .retain(|_, known| now - known.arrived < FORGET_AFTER);
            self.swept = Some(now);
        }
        self.earliest.len() < MAX_ENTRIES
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{BatchBuilder, ProducerEpoch, ProducerId};

    use super::Place::{First, FirstAgain, Later};
    use super::*;

    fn send(sequences: &Sequences, partition: usize, first: i32) -> Sent {
        let batch = BatchBuilder::new(0).producer(ProducerId::new(1), ProducerEpoch::new(0), first);
        let batch = batch.record(0, None, None).build().unwrap();
        sequences.sent(partition, batch.header()).unwrap()
    }

    #[test]
    fn a_batch_is_later_until_the_earliest_is_stored_or_no_longer_retried() {
        let sequences = Sequences::default();
        let place = |first| send(&sequences, 0, first).place;
        assert_eq!(
            [i32::MAX, 0, i32::MAX, 0, 9].map(place),
            [First, Later, FirstAgain, Later, Later]
        );
        sequences.stored(send(&sequences, 0, i32::MAX));
        assert_eq!([9, 8, 9, 10].map(place), [First, First, Later, Later]);
        assert_eq!([10, 9, 10].map(place), [Later, FirstAgain, Later]);
    }

    #[test]
    fn a_batch_shares_the_fate_of_the_earliest_refusal_before_it() {
        for fate in [Fate::Retried, Fate::GivenUp] {
            let sequences = Sequences::default();
            let [stored, refused, behind] = [0, 1, 2].map(|first| send(&sequences, 0, first));
            sequences.stored(stored);
            let newest = send(&sequences, 0, 3);
            assert_eq!(sequences.earlier(refused), None);
            sequences.refused(refused, fate);
            assert_eq!(sequences.earlier(behind), Some(fate));
            sequences.refused(behind, Fate::Retried);
            assert_eq!(sequences.earlier(newest), Some(fate));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_forgets_old_batches() {
        let sequences = Sequences::default();
        for partition in 0..2 * MAX_ENTRIES {
            send(&sequences, partition, 0);
        }
        assert_eq!(sequences.table().earliest.len(), MAX_ENTRIES);
        tokio::time::advance(FORGET_AFTER).await;
        assert_eq!(send(&sequences, 2 * MAX_ENTRIES, 9).place, First);
        assert_eq!(sequences.table().earliest.len(), 1);
    }
}
