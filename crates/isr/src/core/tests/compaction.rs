//! Replication of compacted logs.

mod transactions;

use rivven_core_types::{
    BatchBuilder, CleaningProgress, CleanupConfig, Durability, Offset, PartitionState,
    ProducerEpoch, ProducerId, RecordBatch, ReplicaLog, Rng, UnixMillis, split_stored_batches,
};

use super::support::*;
use crate::core::compaction::copy_horizon;
use crate::core::{Acks, ReplicaFetch};

/// A batch with one record per letter. A capital is a tombstone.
fn keyed(mut builder: BatchBuilder, word: &str) -> RecordBatch {
    for letter in word.bytes() {
        let value = letter.is_ascii_lowercase().then_some(&b"v"[..]);
        builder = builder.record(0, Some(&[letter.to_ascii_lowercase()]), value);
    }
    builder.build().unwrap()
}

/// The records in the notation of [`keyed`].
fn letters(bytes: bytes::Bytes) -> String {
    let mut text = String::new();
    for batch in split_stored_batches(bytes).unwrap() {
        for record in batch.records().map(Result::unwrap) {
            let letter = char::from(record.key.unwrap()[0]);
            text.push(
                record
                    .value
                    .map_or_else(|| letter.to_ascii_uppercase(), |_| letter),
            );
        }
    }
    text
}

/// One fetch of at most one batch.
fn step(leader: &mut Node, follower: &mut Node) {
    follower.flush();
    let fetch = ReplicaFetch {
        max_bytes: 1,
        ..follower.fetch()
    };
    let sent = (&fetch, copy_horizon(&follower.log));
    let (now, view) = (leader.now, &leader.view);
    let response = leader
        .core
        .serve_follower(now, sent, view, &leader.log, &mut leader.out);
    follower.take(&fetch, response);
}

fn catch_up(leader: &mut Node, follower: &mut Node) {
    for _ in 0..leader.end().get() + 4 {
        step(leader, follower);
    }
    assert_eq!(follower.end(), leader.end());
}

/// Commits one batch per word.
fn write(leader: &mut Node, follower: &mut Node, words: &str) {
    for word in words.split(' ') {
        let _id = leader.produce(&keyed(BatchBuilder::new(0), word), Acks::All);
    }
    leader.flush();
    catch_up(leader, follower);
}

/// Cleans twice, which drops the tombstones that may be dropped.
fn clean(node: &mut Node) {
    let mut config = CleanupConfig::compacted().with_min_dirty_ratio(0.0);
    config.delete_retention_ms = 0;
    for _ in 0..2 {
        let request = node
            .core
            .cleaning_request(config, UnixMillis(0), &node.view, &node.log);
        if let Some(mut job) = node.log.begin_cleaning(&request.unwrap()) {
            while job.step(1).is_some() {}
            let progress = node.log.install_cleaned(&mut *job, UnixMillis(0));
            assert_eq!(progress.unwrap(), CleaningProgress::Done);
        }
    }
}

/// Three replicas of `words`, of which the third then leaves the ISR and is fenced.
fn with_absent_replica(words: &str) -> ([Node; 3], PartitionState) {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 0);
    write(&mut a, &mut b, words);
    catch_up(&mut a, &mut c);
    let state = with_isr(&record(Durability::Fsync), &[1, 2]);
    for node in [&mut a, &mut b, &mut c] {
        node.view.ineligible.insert(broker(3));
        node.apply(&state);
    }
    ([a, b, c], state)
}

#[test]
fn a_follower_whose_log_ends_inside_a_gap_continues_it() {
    let ([mut a, mut b, mut c], _) = with_absent_replica("a b");
    write(&mut a, &mut b, "a b ab");
    clean(&mut a);
    catch_up(&mut a, &mut c);
    assert_eq!(letters(c.log.contents()), "abab");
    assert_eq!(c.log.epochs(), a.log.epochs());
}

#[test]
pub(super) fn a_replica_that_missed_a_dropped_tombstone_copies_the_log_again() {
    let ([mut a, mut b, mut c], state) = with_absent_replica("a b");
    write(&mut a, &mut b, "A c");
    clean(&mut a);
    assert_eq!(letters(a.log.contents()), "bc");
    step(&mut a, &mut c);
    assert_eq!((c.end(), c.log.tombstone_horizon()), (at(0), at(3)));
    // A restart does not start the copy over.
    step(&mut a, &mut c);
    c.flush();
    let (session, mut c) = (c.session, c.crash(Offset::MAX));
    c.session = session;
    c.apply(&state);
    step(&mut a, &mut c);
    assert_eq!(c.end(), at(2));
    catch_up(&mut a, &mut c);
    assert_eq!(letters(c.log.contents()), "bc");
}

#[test]
fn tombstones_wait_for_a_follower_that_is_alive() {
    let ([mut a, mut b, mut c], _) = with_absent_replica("a b");
    a.view.ineligible.clear();
    a.advance(2 * LAG);
    write(&mut a, &mut b, "A c");
    clean(&mut a);
    assert_eq!(letters(a.log.contents()), "bAc");
    catch_up(&mut a, &mut c);
    clean(&mut a);
    assert_eq!(letters(a.log.contents()), "bc");
    assert_eq!(letters(c.log.contents()), "abAc");
}

/// The third replica copies in small steps, while the others write, clean and take turns to lead.
#[test]
fn no_order_of_cleanings_and_elections_brings_a_deleted_key_back() {
    let live = |node: &Node| {
        let mut keys = std::collections::BTreeSet::new();
        for letter in letters(node.log.contents()).chars() {
            keys.remove(&letter.to_ascii_lowercase());
            keys.extend(Some(letter).filter(char::is_ascii_lowercase));
        }
        keys
    };
    for seed in 0..100 {
        let rng = &mut Rng::new(seed);
        let ([mut a, mut b, mut c], mut state) = with_absent_replica("a b c d");
        let mut history = String::from("abcd");
        for _ in 0..30 {
            match rng.below(10) {
                0..3 => {
                    let at = usize::try_from(rng.below(8)).unwrap();
                    history += &"abcdABCD"[at..=at];
                    write(&mut a, &mut b, &history[history.len() - 1..]);
                }
                3 => clean(&mut a),
                4 => clean(&mut b),
                5 => clean(&mut c),
                6 => {
                    std::mem::swap(&mut a, &mut b);
                    state = led_by(&state, a.core.me.get(), &[1, 2]);
                    [&mut a, &mut b, &mut c]
                        .into_iter()
                        .for_each(|n| n.apply(&state));
                }
                _ => step(&mut a, &mut c),
            }
        }
        catch_up(&mut a, &mut c);
        let is_live = |key: &char| history.rfind(*key) > history.rfind(key.to_ascii_uppercase());
        let expected = "abcd".chars().filter(is_live).collect();
        for node in [&a, &b, &c] {
            assert_eq!(live(node), expected, "seed {seed}");
        }
    }
}

#[test]
fn a_replica_that_loses_cleaned_records_in_an_unclean_election_gets_the_older_ones_back() {
    let ([mut a, mut b, mut c], state) = with_absent_replica("a b");
    write(&mut a, &mut b, "a");
    clean(&mut b);
    let state = led_by(&state, 3, &[3]);
    b.apply(&state);
    c.apply(&state);
    catch_up(&mut c, &mut b);
    assert_eq!(letters(b.log.contents()), "ab");
}

#[test]
fn an_incomplete_copy_that_is_elected_uncleanly_lowers_its_horizon() {
    let ([mut a, mut b, mut c], state) = with_absent_replica("b a");
    write(&mut a, &mut b, "A c");
    clean(&mut a);
    step(&mut a, &mut c);
    step(&mut a, &mut c);
    c.apply(&led_by(&state, 3, &[3]));
    assert_eq!((c.end(), c.log.tombstone_horizon()), (at(1), at(1)));
}

#[test]
fn a_copy_of_a_compacted_log_recognises_a_retry_of_a_removed_batch() {
    let ([mut a, mut b, mut c], state) = with_absent_replica("b");
    let sent = |sequence| {
        let (id, epoch) = (ProducerId::new(9), ProducerEpoch::new(0));
        keyed(BatchBuilder::new(0).producer(id, epoch, sequence), "a")
    };
    for sequence in 0..8 {
        let _id = a.produce(&sent(sequence), Acks::All);
    }
    write(&mut a, &mut b, "a");
    clean(&mut a);
    catch_up(&mut a, &mut c);
    assert_eq!(letters(c.log.contents()), "ba");
    let producers = c.core.active_producers(&c.log);
    assert_eq!((producers.len(), producers[0].last_sequence), (1, 7));
    c.apply(&led_by(&state, 3, &[1, 3]));
    let (retry, next) = (
        c.produce(&sent(3), Acks::None),
        c.produce(&sent(8), Acks::None),
    );
    let base = |id| c.acks()[&id].as_ref().unwrap().base;
    assert_eq!((base(retry), base(next)), (at(4), at(10)));
}

#[test]
fn every_consumer_read_has_a_record_at_or_after_its_offset() {
    let ([mut a, mut b, _], _) = with_absent_replica("a bcd d c cd");
    clean(&mut a);
    write(&mut a, &mut b, "e");
    for offset in 0..a.end().get() {
        let read = Consumer {
            offset: at(offset),
            epoch: None,
            max_bytes: 1,
            rack_brokers: &[],
            contact: true,
        };
        let batches = split_stored_batches(a.read_as(&read).unwrap().bytes).unwrap();
        let records = batches.iter().flat_map(RecordBatch::records);
        let first = records.map(|r| r.unwrap().offset).find(|at| *at >= offset);
        assert_eq!(first, [0, 1, 6, 7, 8].into_iter().find(|at| *at >= offset));
    }
    // A compacted batch is no valid write.
    let sparse = &split_stored_batches(a.log.contents()).unwrap()[1];
    let id = a.produce(sparse, Acks::All);
    assert!(a.acks()[&id].is_err());
}
