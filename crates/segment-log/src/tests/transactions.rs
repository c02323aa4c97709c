//! The aborted index and compaction against a model: all records and markers that were appended.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{
    CleaningJob, CleaningProgress, CleaningRequest, LogStore, ProducerEpoch, ProducerId, Rng,
    UnixMillis, aborted_transactions, scan_with_markers, split_stored_batches,
};

use super::compaction::{Row, request, table};
use super::*;

/// The key of every test record is as long as a marker's, and keys 0 and 1 equal a marker's.
pub(crate) fn data(producer: Option<i64>, records: &[(u8, Option<u8>)]) -> RecordBatch {
    let mut builder = BatchBuilder::new(0);
    if let Some(id) = producer {
        builder = builder.producer(ProducerId::new(id), ProducerEpoch::new(0), 0);
        builder = builder.transactional();
    }
    for (key, value) in records {
        let value = value.map(|value| [value; 20]);
        builder = builder.record(0, Some(&[0, 0, 0, *key]), value.as_ref().map(|v| &v[..]));
    }
    builder.build().unwrap()
}

pub(crate) fn marker(id: i64, outcome: Outcome, now: i64) -> RecordBatch {
    let producer = Producer::new(ProducerId::new(id), ProducerEpoch::new(0));
    let marker = Marker::new(producer, TransactionNumber::new(1), outcome);
    marker.to_batch(UnixMillis(now)).unwrap()
}

/// What a `read_committed` consumer gets below `limit`. It filters each fetch as Kafka's does.
pub(crate) fn committed_rows(log: &dyn ReplicaLog, limit: Offset, max_bytes: usize) -> Vec<Row> {
    let (mut from, mut rows) = (log.log_start(), Vec::new());
    while from < limit {
        let slice = log.read(from, limit, max_bytes).unwrap();
        assert!(slice.next > from);
        let listed = aborted_transactions(log, from, slice.next).unwrap();
        let (mut listed, mut aborting) = (listed.iter().peekable(), BTreeSet::new());
        for batch in split_stored_batches(slice.bytes).unwrap() {
            let header = batch.header();
            while let Some(next) = listed.next_if(|t| Some(t.first_offset) < header.end_offset()) {
                assert!(aborting.insert(next.producer_id.get()), "listed twice");
            }
            if let Some(marker) = Marker::from_batch(&batch).unwrap() {
                if !marker.outcome.is_commit() {
                    aborting.remove(&header.producer_id);
                }
            } else if !(header.is_transactional() && aborting.contains(&header.producer_id)) {
                let records = batch.records().map(Result::unwrap);
                let records = records.filter(|r| r.offset >= from.get());
                rows.extend(records.map(|r| (r.offset, r.key.unwrap()[3], r.value.map(|v| v[0]))));
            }
        }
        from = slice.next;
    }
    rows
}

/// The first offset of each open transaction, as a replica derives it.
fn open_transactions(log: &dyn ReplicaLog) -> BTreeMap<i64, i64> {
    let mut open = BTreeMap::new();
    scan_with_markers(log, log.log_start(), &mut |header, marker| {
        if marker.is_some() {
            open.remove(&header.producer_id);
        } else if header.is_transactional() {
            open.entry(header.producer_id).or_insert(header.base_offset);
        }
        ControlFlow::Continue(())
    })
    .unwrap();
    open
}

/// What one offset holds.
#[derive(Clone, Copy)]
enum Entry {
    Record(Option<i64>, u8, Option<u8>),
    Marker(i64, Outcome),
}

/// The open transactions, the last stable offset, and the committed records below it.
fn replay(history: &[Entry]) -> (BTreeMap<i64, i64>, Offset, Vec<Row>) {
    let (mut staged, mut rows) = (BTreeMap::<i64, Vec<Row>>::new(), Vec::new());
    for (at, entry) in (0..).zip(history) {
        match *entry {
            Entry::Record(None, key, value) => rows.push((at, key, value)),
            Entry::Record(Some(id), k, v) => staged.entry(id).or_default().push((at, k, v)),
            Entry::Marker(id, outcome) => {
                let ended = staged.remove(&id).filter(|_| outcome.is_commit());
                rows.extend(ended.unwrap_or_default());
            }
        }
    }
    let open: BTreeMap<_, _> = staged.iter().map(|(id, rows)| (*id, rows[0].0)).collect();
    let end = i64::try_from(history.len()).unwrap();
    let stable = open.values().copied().fold(end, i64::min);
    rows.retain(|row| row.0 < stable);
    rows.sort_unstable();
    (open, o(stable), rows)
}

struct World {
    vfs: MemVfs,
    logs: SegmentLogStore,
    log: SegmentLog,
    history: Vec<Entry>,
    committed: Offset,
    epoch: i32,
    job: Option<Box<dyn CleaningJob>>,
}

impl World {
    fn on(vfs: MemVfs, history: Vec<Entry>, committed: Offset, epoch: i32) -> Self {
        let logs = store(&vfs);
        let (log, _) = logs.open_log(partition()).unwrap();
        assert!(log.log_end() >= committed);
        let mut world = Self {
            vfs,
            logs,
            log,
            history,
            committed,
            epoch,
            job: None,
        };
        world.forget_lost();
        world
    }

    fn forget_lost(&mut self) {
        let end = usize::try_from(self.log.log_end().get()).unwrap();
        self.history.truncate(end);
        self.epoch += 1;
        self.check(&self.log, 1);
    }

    fn check(&self, log: &SegmentLog, max_bytes: usize) {
        let (open, stable, mut expected) = replay(&self.history);
        expected.retain(|row| row.0 >= log.log_start().get());
        let found = committed_rows(log, stable, max_bytes);
        let mut rest = expected.iter();
        assert!(found.iter().all(|row| rest.any(|known| known == row)));
        assert_eq!(table(&found), table(&expected));
        assert_eq!(open_transactions(log), open);
        // No record depends on a marker that a log with this horizon may lack.
        let settled = self.log.cleaned_to().max(self.log.tombstone_horizon());
        let batches = split_stored_batches(everything(log).into()).unwrap();
        for header in batches.iter().map(RecordBatch::header) {
            let depends = header.is_transactional() && !header.is_control();
            assert!(!depends || header.base() >= Some(settled));
            // Only transactions have a producer here.
            let was_transactional = header.producer().is_some() && header.record_count > 0;
            let has_lost_bit = was_transactional && !header.is_transactional();
            assert_eq!(header.is_settled(), has_lost_bit);
        }
    }

    fn check_a_copy(&self) {
        let (mut copy, _) = open(&MemVfs::new());
        copy.reset_to(self.log.log_start()).unwrap();
        let batches = split_stored_batches(everything(&self.log).into()).unwrap();
        copy.append_replicated_batches(&batches).unwrap();
        self.check(&copy, 1_000);
    }

    fn append(&mut self, batch: &RecordBatch, entries: impl IntoIterator<Item = Entry>) {
        let epoch = e(self.epoch);
        self.log.assign_epoch(epoch, self.log.log_end()).unwrap();
        self.log.append_as_leader(epoch, batch).unwrap();
        self.history.extend(entries);
    }

    fn produce(&mut self, producer: Option<i64>, rng: &mut Rng) {
        let byte = |rng: &mut Rng, bound| u8::try_from(rng.below(bound)).unwrap();
        let records: Vec<_> = (0..=rng.below(3))
            .map(|_| (byte(rng, 12), (rng.below(4) > 0).then(|| byte(rng, 256))))
            .collect();
        let entries = records.iter().map(|(k, v)| Entry::Record(producer, *k, *v));
        self.append(&data(producer, &records), entries);
    }

    fn end(&mut self, id: i64, outcome: Outcome) {
        self.append(&marker(id, outcome, 0), [Entry::Marker(id, outcome)]);
    }

    /// Flushes through the journal where possible, and commits what is durable.
    fn commit(&mut self) {
        if let Some(mut ticket) = self.log.begin_flush() {
            let is_done = ticket.job.join_journal() && self.logs.commit_journal();
            let result = if is_done { Ok(()) } else { ticket.job.run() };
            let finished = self.log.finish_flush(ticket.end, ticket.generation, result);
            finished.unwrap();
            if !is_done && let Some(job) = self.logs.journal_job(false) {
                job().unwrap();
            }
        }
        self.committed = self.log.durable_end();
    }

    fn stable(&self) -> Offset {
        replay(&self.history[..usize::try_from(self.committed.get()).unwrap()]).1
    }

    /// Producer 0 is live.
    fn request(&self, now: i64, key_map_bytes: usize) -> CleaningRequest {
        let mut request = request(&self.log, now);
        (request.committed, request.key_map_bytes) = (self.stable(), key_map_bytes);
        request.producers.insert(ProducerId::new(0), None);
        request
    }

    fn clean_a_little(&mut self, now: i64, rng: &mut Rng) {
        let Some(job) = &mut self.job else {
            let request = self.request(now, [0, 1 << 10][usize::from(rng.below(3) > 0)]);
            self.job = self.log.begin_cleaning(&request);
            return;
        };
        if job.step(3_000).is_none() {
            match self.log.install_cleaned(&mut **job, UnixMillis(now)) {
                Ok(CleaningProgress::Running) => {}
                Ok(CleaningProgress::Failed(reason)) => panic!("{reason}"),
                ended => self.job = ended.map(|_| None).unwrap(),
            }
            self.check(&self.log, 200);
        }
    }

    fn lose_an_index(&self, rng: &mut Rng) {
        let segments = segment_files(&self.vfs);
        let chosen = usize::try_from(rng.below(segments.len() as u64)).unwrap();
        let index = segments[chosen].with_extension("index");
        let _absent = match rng.below(2) {
            0 => self.vfs.remove_file(&index),
            _ => self.vfs.flip_bit(&index, 45, 0),
        };
    }
}

fn run(seed: u64, cleans: bool) {
    let rng = &mut Rng::new(seed);
    let mut world = World::on(MemVfs::new(), Vec::new(), o(0), 0);
    for now in (0..250).map(|step| step * 5) {
        let id = i64::try_from(rng.below(3)).unwrap();
        match rng.below(60) {
            0..14 => world.produce(Some(id), rng),
            14..16 => world.produce(None, rng),
            16..21 => world.end(id, Outcome::Commit),
            21..26 => world.end(id, Outcome::Abort),
            26..32 => world.commit(),
            32..50 if cleans => world.clean_a_little(now, rng),
            32..50 => {}
            50..52 => world.log.checkpoint(world.committed, b"producers"),
            52 => world.log.prepare_for_idle(),
            53..55 => {
                let tail = world.log.log_end().since(world.committed);
                let end = world.committed.checked_add(rng.below(tail + 1)).unwrap();
                world.log.truncate_to(end).unwrap();
                world.forget_lost();
            }
            55 => {
                let start = world.log.log_start().checked_add(rng.below(12)).unwrap();
                world.log.trim_start(start.min(world.stable())).unwrap();
            }
            56 => world.lose_an_index(rng),
            57 => world.check_a_copy(),
            _ => {
                world.job = None;
                if cleans {
                    world.vfs.blow_after(rng.below(30));
                    let _interrupted = world.log.compact(&world.request(now, 1 << 10));
                }
                let vfs = match rng.below(2) {
                    0 => world.vfs.lose_power(rng),
                    _ => world.vfs.restart_process(),
                };
                world = World::on(vfs, world.history, world.committed, world.epoch);
            }
        }
    }
    world.job = None;
    (0..3).for_each(|id| world.end(id, Outcome::Abort));
    world.commit();
    let found = committed_rows(&world.log, world.committed, 300);
    if !cleans {
        let mut expected = replay(&world.history).2;
        expected.retain(|row| row.0 >= world.log.log_start().get());
        assert_eq!(found, expected);
        return;
    }
    for now in [2_000, 3_000] {
        let mut request = world.request(now, 0);
        request.config.max_compaction_lag_ms = 1;
        while world.log.compact(&request).unwrap() == CleaningProgress::KeyMapFull {}
    }
    world.check(&world.log, 300);
    world.check_a_copy();
    let found = committed_rows(&world.log, world.committed, 300);
    let keys: BTreeSet<_> = found.iter().map(|row| row.1).collect();
    assert_eq!(found.len(), keys.len(), "a superseded record is left");
    assert!(world.log.tombstone_horizon() > o(0));
}

#[test]
fn a_consumer_gets_exactly_the_committed_records_through_truncations_crashes_and_lost_indexes() {
    for seed in 0..15 {
        run(seed, false);
    }
}

#[test]
fn cleanings_keep_the_last_committed_value_of_each_key_and_the_open_transactions() {
    for seed in 0..15 {
        run(seed, true);
    }
}
