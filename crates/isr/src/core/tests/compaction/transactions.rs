//! Replication of compacted logs with transactions.

use std::collections::BTreeMap;

use rivven_core_types::aborted_transactions;
use rivven_core_types::transaction::Outcome::{self, Abort, Commit};
use rivven_core_types::transaction::{Inquiry, Marker, Producer, TransactionNumber};

use super::*;

/// Commits a batch that the leader has admitted.
fn append(leader: &mut Node, follower: &mut Node, batch: &RecordBatch) {
    let epoch = leader.core.record().leader_epoch;
    let base = leader.log.append_as_leader(epoch, batch).unwrap().base;
    leader.core.producers.record_batch(batch, base);
    leader.flush();
    for _ in 0..4 {
        step(leader, follower);
    }
    assert_eq!(follower.high_watermark(), leader.end());
}

/// The records of producer `id` in its transaction `number`.
fn records(id: i64, number: i16, word: &str) -> RecordBatch {
    let builder = BatchBuilder::new(0).producer(ProducerId::new(id), ProducerEpoch::new(number), 0);
    keyed(builder.transactional(), word)
}

fn marker(id: i64, number: i16, outcome: Outcome) -> RecordBatch {
    let producer = Producer::new(ProducerId::new(id), ProducerEpoch::new(number + 1));
    let marker = Marker::new(producer, TransactionNumber::new(number.into()), outcome);
    marker.to_batch(UnixMillis(0)).unwrap()
}

/// The offset of each key's value for a `read_committed` consumer.
fn values(node: &Node) -> BTreeMap<char, i64> {
    let stable = node.core.last_stable_offset(&node.log);
    let aborted = aborted_transactions(&node.log, at(0), stable).unwrap();
    let mut values = BTreeMap::new();
    for batch in split_stored_batches(node.log.contents()).unwrap() {
        let (header, base) = (batch.header(), at(batch.header().base_offset));
        let is_aborted = aborted.iter().any(|t| {
            t.producer_id.get() == header.producer_id
                && (t.first_offset..t.last_offset).contains(&base)
        });
        if base < stable && !header.is_control() && !(header.is_transactional() && is_aborted) {
            let records = batch.records().map(Result::unwrap);
            values.extend(records.map(|r| (char::from(r.key.unwrap()[0]), r.offset)));
        }
    }
    values
}

#[test]
fn a_cleaning_stays_below_the_last_stable_record() {
    let ([mut a, mut b, _], _) = with_absent_replica("a a b");
    for batch in [records(1, 1, "a"), records(2, 1, "b"), marker(1, 1, Abort)] {
        append(&mut a, &mut b, &batch);
    }
    for node in [&mut a, &mut b] {
        clean(node);
        assert_eq!(node.core.last_stable_offset(&node.log), at(4));
        assert_eq!(node.log.cleaned_to(), at(3));
    }
    append(&mut a, &mut b, &marker(2, 1, Abort));
    clean(&mut a);
    assert_eq!(a.log.cleaned_to(), at(7));
    assert_eq!(values(&a), [('a', 1), ('b', 2)].into());
}

#[test]
fn a_replica_that_missed_a_dropped_marker_neither_changes_the_outcome_nor_hangs() {
    for (missed, next) in [(Commit, Abort), (Abort, Commit)] {
        let ([mut a, mut b, mut c], state) = with_absent_replica("a b");
        append(&mut a, &mut b, &records(1, 1, "a"));
        catch_up(&mut a, &mut c);
        for batch in [marker(1, 1, missed), records(1, 2, "b"), marker(1, 2, next)] {
            append(&mut a, &mut b, &batch);
        }
        write(&mut a, &mut b, "c");
        let expected = values(&a);
        assert_eq!(expected[&'a'], if missed == Commit { 2 } else { 0 });
        clean(&mut a);
        assert_eq!(a.log.tombstone_horizon(), at(4));
        catch_up(&mut a, &mut c);
        c.apply(&led_by(&state, 3, &[1, 3]));
        assert_eq!(c.core.last_stable_offset(&c.log), c.end());
        assert_eq!(values(&c), expected);
        let producer = c.core.active_producers(&c.log)[0];
        assert_eq!(producer.epoch, ProducerEpoch::new(3));
        assert_eq!(producer.last_marker, Some(TransactionNumber::new(2)));
    }
}

#[test]
fn a_replica_that_has_copied_a_log_without_a_dropped_marker_reports_the_gap() {
    // Above the ids that the third replica evicts.
    const ID: i64 = 900;
    let ([mut a, mut b, mut c], _) = with_absent_replica("a");
    append(&mut a, &mut b, &marker(ID, 0, Commit));
    for other in 100..200 {
        let builder =
            BatchBuilder::new(0).producer(ProducerId::new(other), ProducerEpoch::new(0), 0);
        append(&mut a, &mut b, &keyed(builder, "a"));
    }
    clean(&mut a);
    append(&mut a, &mut b, &records(ID, 1, "b"));
    catch_up(&mut a, &mut c);
    let transactions = c.core.producers.transactions();
    assert!(transactions.last_marker(ProducerId::new(ID)).is_none());
    assert_eq!((c.log.log_start(), c.log.cleaned_to()), (at(0), at(0)));
    let open = c.core.open_transaction(ProducerId::new(ID)).unwrap();
    let inquiry = Inquiry::new(open.producer, partition());
    assert!(c.core.locate(inquiry, open, &c.log).whole_from.is_some());
}

/// The third replica copies in small steps, while the others write, clean and take turns to lead.
#[test]
fn no_order_of_cleanings_and_elections_changes_the_outcome_of_a_transaction() {
    for seed in 0..60 {
        let rng = &mut Rng::new(seed);
        let ([mut a, mut b, mut c], mut state) = with_absent_replica("a");
        let mut expected = BTreeMap::from([('a', 0)]);
        // Each producer's transaction number, and its record in that transaction.
        let mut producers = [(1, None::<(char, i64)>); 2];
        for round in 0..62 {
            let is_last = round >= 60;
            let id = if is_last { round % 2 } else { rng.below(2) };
            let (number, open) = &mut producers[usize::try_from(id).unwrap()];
            let id = i64::try_from(id).unwrap();
            match if is_last { 0 } else { rng.below(14) } {
                0..5 if open.is_some() || is_last => {
                    let outcome = [Abort, Commit][usize::from(rng.below(2) == 0)];
                    append(&mut a, &mut b, &marker(id, *number, outcome));
                    *number += 1;
                    if let Some((key, offset)) = open.take().filter(|_| outcome.is_commit()) {
                        let latest = expected.entry(key).or_default();
                        *latest = offset.max(*latest);
                    }
                }
                0..5 => {
                    let key = char::from(b'a' + u8::try_from(rng.below(6)).unwrap());
                    *open = Some((key, a.end().get()));
                    append(&mut a, &mut b, &records(id, *number, &key.to_string()));
                }
                5 => clean(&mut a),
                6 => clean(&mut b),
                7 => clean(&mut c),
                8 => {
                    std::mem::swap(&mut a, &mut b);
                    state = led_by(&state, a.core.me.get(), &[1, 2]);
                    for node in [&mut a, &mut b, &mut c] {
                        node.apply(&state);
                    }
                }
                _ => step(&mut a, &mut c),
            }
        }
        catch_up(&mut a, &mut c);
        for node in [&a, &b, &c] {
            let stable = node.core.last_stable_offset(&node.log);
            assert_eq!((stable, &values(node)), (a.end(), &expected), "seed {seed}");
        }
    }
}
