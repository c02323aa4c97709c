//! Transactions that are open in the copy while the source compacts what follows them.

use std::collections::BTreeSet;

use rivven_core_types::Rng;

use super::*;

const A: i64 = 1;
const B: i64 = 2;
const SEEDS: u64 = 120;

fn producer(id: i64) -> Producer {
    Producer::new(ProducerId::new(id), ProducerEpoch::new(0))
}

impl World {
    fn send(&self, id: i64, key: u8, value: Option<&str>) {
        let Producer { id, epoch, .. } = producer(id);
        let batch = keyed(key, value).producer(id, epoch, 0);
        self.write(TABLE, batch.transactional());
    }

    fn end(&self, id: i64, outcome: Outcome) {
        let marker = Marker::new(producer(id), TransactionNumber::new(0), outcome);
        let marker = marker.to_batch(UnixMillis(0)).unwrap();
        self.source.produce(TABLE, &marker).unwrap();
    }

    fn remove(&self, offsets: &[i64]) {
        let is_kept = |batch: &RecordBatch| !offsets.contains(&batch.header().base_offset);
        self.source.compact(TABLE, is_kept).unwrap();
    }

    /// What `read_committed` returns from the copy.
    fn copied(&self) -> Vec<i64> {
        Reading::of(&self.sink.batches(TABLE).unwrap()).offsets()
    }
}

/// A log as a consumer sees it. Each batch has one record.
#[derive(Default)]
struct Reading {
    committed: BTreeMap<i64, RecordBatch>,
    /// The offsets of the batches that each marker ends.
    ended: BTreeMap<i64, Vec<i64>>,
    stable: i64,
}

impl Reading {
    fn of(log: &[RecordBatch]) -> Self {
        let mut reading = Self::default();
        let mut open = BTreeMap::<i64, Vec<_>>::new();
        for batch in log.iter().filter(|batch| batch.record_count() > 0) {
            let header = batch.header();
            let entry = (header.base_offset, batch.clone());
            if let Some(marker) = Marker::from_batch(batch).unwrap() {
                let ended = open.remove(&header.producer_id).unwrap_or_default();
                let offsets = ended.iter().map(|(offset, _)| *offset).collect();
                reading.ended.insert(header.base_offset, offsets);
                if marker.outcome.is_commit() {
                    reading.committed.extend(ended);
                }
            } else if header.is_transactional() {
                open.entry(header.producer_id).or_default().push(entry);
            } else {
                reading.committed.extend([entry]);
            }
        }
        let end = log
            .last()
            .map_or(0, |last| last.header().end_offset().unwrap().get());
        reading.stable = open.values().map(|it| it[0].0).min().unwrap_or(end);
        reading.committed.split_off(&reading.stable);
        reading
    }

    fn offsets(&self) -> Vec<i64> {
        self.committed.keys().copied().collect()
    }

    fn latest(&self) -> BTreeMap<u8, (i64, bool)> {
        latest(&Vec::from_iter(self.committed.values().cloned()))
    }

    fn values(&self) -> BTreeMap<u8, (i64, bool)> {
        let mut values = self.latest();
        values.retain(|_, (_, has_value)| *has_value);
        values
    }
}

fn is_stale(notices: &[Notice]) -> bool {
    matches!(notices, [Notice::Stale { .. }])
}

#[test]
fn the_next_commit_does_not_commit_a_transaction_whose_abort_was_dropped() {
    let w = World::new();
    let keyless = records(1, "aborted").producer(producer(A).id, producer(A).epoch, 0);
    w.write(TABLE, keyless.transactional());
    w.start().settle();
    w.end(A, Outcome::Abort);
    w.send(A, 1, Some("a"));
    w.end(A, Outcome::Commit);
    w.remove(&[0, 1]);
    assert_eq!(w.start().settle(), []);
    assert_eq!(w.copied(), [2]);
}

#[test]
fn the_next_abort_does_not_abort_a_transaction_whose_commit_was_dropped() {
    let w = World::new();
    w.send(A, 1, Some("a"));
    w.start().settle();
    w.end(A, Outcome::Commit);
    w.send(A, 2, Some("aborted"));
    w.end(A, Outcome::Abort);
    let first = &w.source.batches(TABLE).unwrap()[0];
    w.source.rewrite(TABLE, at(0), &settle(first));
    w.remove(&[1]);
    assert_eq!(w.start().settle(), []);
    assert_eq!(w.copied(), [0]);
}

#[test]
fn a_transaction_that_still_depends_on_its_marker_gets_no_stand_in() {
    let w = World::new();
    w.send(A, 1, Some("a"));
    w.start().settle();
    w.send(A, 2, Some("replaced"));
    w.send(A, 2, Some("b"));
    w.end(A, Outcome::Commit);
    w.remove(&[1]);
    assert_eq!(w.start().settle(), []);
    let sides = [w.source.batches(TABLE), w.sink.batches(TABLE)].map(Result::unwrap);
    assert_eq!(content(&sides[0]), content(&sides[1]));
}

/// The aborted records of two producers are open in the copy, and one offset follows them that the source lacks.
fn two_open_and_one_offset() -> World {
    let w = World::new();
    w.send(A, 1, Some("replaced"));
    w.send(B, 2, Some("aborted"));
    w.start().settle();
    w.end(B, Outcome::Abort);
    w
}

fn copy_once(w: &World) {
    let mut link = w.start();
    let topics = link.sync().topics;
    link.copier.assign(&topics, |id| id == TABLE);
    run(link.copier.round());
}

/// The hole has room only for the stand-in of A, so B stays open.
fn cross_the_hole(w: &World) {
    copy_once(w);
    assert_eq!((w.log(TABLE).stable, w.log(TABLE).end), (at(1), at(4)));
}

#[test]
fn a_new_leader_that_still_has_a_dropped_marker_gives_its_outcome() {
    let w = two_open_and_one_offset();
    w.write(TABLE, keyed(1, Some("a")));
    let uncleaned = w.source.batches(TABLE).unwrap();
    w.remove(&[0, 1, 2]);
    cross_the_hole(&w);

    w.source.elect_with(TABLE, uncleaned);
    w.end(A, Outcome::Commit);
    w.end(B, Outcome::Commit);
    assert_eq!(w.start().settle(), []);
    assert_eq!(w.copied(), [3]);
}

#[test]
fn a_tombstone_that_only_the_new_leader_has_is_a_missed_deletion() {
    let w = World::new();
    w.write(TABLE, keyed(1, Some("deleted")));
    w.start().settle();
    w.write(TABLE, keyed(1, None));
    w.write(TABLE, keyed(2, Some("b")));
    w.remove(&[0]);
    let with_tombstone = w.source.batches(TABLE).unwrap();
    w.remove(&[1]);
    copy_once(&w);
    assert_eq!(w.copied(), [0, 2]);

    w.source.elect_with(TABLE, with_tombstone);
    assert!(is_stale(&w.start().settle()));
}

#[test]
fn a_stand_in_that_replaces_the_last_marker_is_no_divergence() {
    let w = two_open_and_one_offset();
    w.send(B, 1, Some("b"));
    w.end(B, Outcome::Commit);
    w.end(A, Outcome::Commit);
    w.remove(&[0, 1, 2]);
    for _ in 0..2 {
        assert_eq!(w.start().settle(), []);
        assert_eq!(w.copied(), [3]);
    }
}

#[test]
fn a_later_settled_batch_does_not_commit_a_transaction_after_a_restart() {
    let w = two_open_and_one_offset();
    w.send(B, 1, Some("b"));
    let later = &w.source.batches(TABLE).unwrap()[3];
    w.source.rewrite(TABLE, at(3), &settle(later));
    w.remove(&[0, 1, 2]);
    cross_the_hole(&w);

    w.end(B, Outcome::Commit);
    assert_eq!(w.start().settle(), []);
    assert_eq!(w.copied(), [3]);
}

#[test]
fn a_copy_stops_in_front_of_a_hole_that_has_no_room_for_its_stand_ins() {
    let w = two_open_and_one_offset();
    w.send(B, 3, Some("b"));
    w.send(A, 1, Some("a"));
    w.end(B, Outcome::Commit);
    w.end(A, Outcome::Commit);
    w.remove(&[0, 1, 2]);
    let mut link = w.start();
    assert!(is_stale(&link.settle()));
    assert_eq!(w.log(TABLE).end, at(2));

    run(link.link.resync("table", 0)).unwrap();
    assert_eq!(link.settle(), []);
    assert_eq!(w.copied(), [3, 4]);
}

#[test]
fn a_copy_stops_if_a_stand_in_aborts_a_deletion() {
    let w = World::new();
    w.write(TABLE, keyed(1, Some("deleted")));
    w.send(A, 1, None);
    w.start().settle();
    w.send(A, 2, Some("replaced"));
    w.end(A, Outcome::Commit);
    w.write(TABLE, keyed(2, Some("b")));
    w.remove(&[0, 1, 2]);
    assert!(is_stale(&w.start().settle()));
}

#[test]
fn a_copy_stops_if_a_new_leader_still_has_the_latest_record_that_a_stand_in_has_aborted() {
    for (is_settled, value) in [(false, None), (true, None), (false, Some("new"))] {
        let w = World::new();
        w.write(TABLE, keyed(1, Some("old")));
        w.send(A, 1, value);
        w.start().settle();
        w.end(A, Outcome::Commit);
        w.write(TABLE, keyed(2, Some("b")));
        let mut uncleaned = w.source.batches(TABLE).unwrap();
        if is_settled {
            uncleaned[1] = settle(&uncleaned[1]);
        }
        w.remove(&[0, 1, 2]);
        copy_once(&w);
        w.source.elect_with(TABLE, uncleaned);
        assert!(is_stale(&w.start().settle()));
    }
}

#[test]
fn a_copy_stops_if_the_marker_was_the_last_batch_of_the_source() {
    let w = World::new();
    w.send(A, 1, Some("aborted"));
    w.start().settle();
    w.end(A, Outcome::Abort);
    w.source.remove_batches(TABLE, at(0)).unwrap();
    assert!(is_stale(&w.start().settle()));
    assert_eq!(w.copied(), []);
}

/// Producers, and a cleaner that drops each tombstone at once, and markers in any order.
struct History {
    world: World,
    rng: Rng,
    producers: u64,
    /// With more keys, the holes are smaller.
    keys: u8,
    has_tombstones: bool,
    has_elections: bool,
    /// Whether the cleaner takes committed batches out of their transactions. Kafka's does not.
    settles: bool,
    /// All records that have ever been readable at the source.
    committed: BTreeSet<i64>,
    /// The log of a replica that no cleaner has worked on.
    uncleaned: BTreeMap<i64, RecordBatch>,
}

impl History {
    fn source(&mut self) -> Reading {
        let log = self.world.source.batches(TABLE).unwrap();
        let reading = Reading::of(&log);
        for batch in log {
            let offset = batch.header().base_offset;
            self.uncleaned.entry(offset).or_insert(batch);
        }
        self.committed.extend(reading.offsets());
        reading
    }

    fn event(&mut self) {
        let id = self.rng.below(self.producers).cast_signed();
        let key = self.rng.next_u64().to_le_bytes()[0] % self.keys;
        match self.rng.below(20) {
            0 | 7 => self.clean(),
            8 if self.has_elections => self.elect(),
            1 if self.has_tombstones => self.world.send(id, key, None),
            2..5 => self.world.end(id, Outcome::Commit),
            5..7 => self.world.end(id, Outcome::Abort),
            _ => self.world.send(id, key, Some("value")),
        }
    }

    fn elect(&mut self) {
        self.source();
        let log = self.uncleaned.values().cloned().collect();
        self.world.source.elect_with(TABLE, log);
    }

    fn clean(&mut self) {
        let log = self.source();
        let mut kept = BTreeSet::from_iter(log.values().into_values().map(|(offset, _)| offset));
        for (marker, ended) in &log.ended {
            if self.rng.below(3) > 0 {
                kept.insert(*marker);
            }
            if self.settles && *marker < log.stable {
                for offset in ended.iter().filter(|offset| kept.contains(offset)) {
                    let settled = settle(&log.committed[offset]);
                    self.world.source.rewrite(TABLE, at(*offset), &settled);
                }
            } else if ended.iter().any(|offset| kept.contains(offset)) {
                kept.insert(*marker);
            }
        }
        let is_kept = |batch: &RecordBatch| {
            let offset = batch.header().base_offset;
            offset >= log.stable || kept.contains(&offset)
        };
        self.world.source.compact(TABLE, is_kept).unwrap();
    }

    /// The copy returns nothing that has aborted, and all that the source returns below its last stable offset.
    fn check(&mut self) {
        let ours = Reading::of(&self.world.sink.batches(TABLE).unwrap());
        let theirs = self.source();
        for offset in ours.offsets() {
            assert!(self.committed.contains(&offset), "{offset} has aborted");
        }
        let mut kept = theirs.offsets();
        if self.has_elections {
            // An earlier leader may have removed the others.
            kept = Vec::from_iter(theirs.values().into_values().map(|(offset, _)| offset));
        }
        for offset in kept.iter().filter(|offset| **offset < ours.stable) {
            assert!(ours.committed.contains_key(offset), "{offset} is lost");
        }
    }

    fn new_copier(&mut self) -> Copier {
        let mut sizes = [170, 250, 1 << 20];
        self.rng.shuffle(&mut sizes);
        let config = CopierConfig {
            max_bytes: sizes[0],
            ..CopierConfig::default()
        };
        Copier::new(config, self.world.ports())
    }

    fn round(&mut self, copier: &mut Copier) {
        let mut round = pin!(copier.round());
        while self.rng.below(100) > 0 && poll(round.as_mut()).is_pending() {
            if self.rng.below(4) == 0 {
                self.event();
            }
        }
    }
}

/// Returns whether the copy has stopped. In a rough history calls fail, and some have tombstones or elections.
fn play(seed: u64, producers: u64, is_rough: bool) -> bool {
    let w = World::new();
    let mut history = History {
        world: w.clone(),
        rng: Rng::new(seed),
        producers,
        keys: if seed % 4 < 2 { 6 } else { 60 },
        has_tombstones: is_rough && seed.is_multiple_of(5),
        has_elections: is_rough && seed.is_multiple_of(3),
        settles: seed.is_multiple_of(2),
        committed: BTreeSet::new(),
        uncleaned: BTreeMap::new(),
    };
    let topics = w.start().sync().topics;
    let mut copier = history.new_copier();
    if is_rough {
        w.source.fail(5, seed);
        w.sink.fail(10, seed);
    }
    for _ in 0..40 {
        for _ in 0..history.rng.below(8) {
            history.event();
        }
        w.clock.advance(5 * SECOND);
        if history.rng.below(2) == 0 {
            copier = history.new_copier();
        }
        copier.assign(&topics, |id| id == TABLE);
        history.round(&mut copier);
        history.check();
    }
    w.source.fail(0, 0);
    w.sink.fail(0, 0);
    for id in 0..producers {
        w.end(id.cast_signed(), Outcome::Commit);
    }
    let mut running = w.start();
    running.settle();
    let notices = running.settle();
    history.check();
    if !is_stale(&notices) {
        assert_eq!(notices, []);
        let ours = Reading::of(&w.sink.batches(TABLE).unwrap());
        assert_eq!(ours.values(), history.source().values());
    }
    is_stale(&notices)
}

fn count_stops(producers: u64, is_rough: bool) -> u64 {
    let has_stopped = |seed| {
        let played = std::panic::catch_unwind(|| play(seed, producers, is_rough));
        u64::from(played.unwrap_or_else(|_| panic!("seed {seed}")))
    };
    (0..SEEDS).map(has_stopped).sum()
}

#[test]
fn a_copy_of_one_producer_goes_on_whatever_the_cleaner_drops() {
    assert_eq!(count_stops(1, false), 0);
}

#[test]
fn no_history_gives_a_transaction_the_wrong_outcome() {
    assert!(count_stops(3, true) < SEEDS / 4);
}
