//! The conformance test against broken logs, and the adapter against `MemLog`.

use std::collections::BTreeMap;
use std::sync::Mutex;

use proptest::prelude::*;
use rivven_core_types::{BatchBuilder, Durability, LeaderEpoch, LogConfig, ReplicaLog, TopicId};
use rivven_core_types::{UnixMillis, split_batches};

use super::*;
use crate::MemLog;

const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 0);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Flaw {
    #[default]
    None,
    DropsEpochs,
    SkipsContainingBatch,
    IgnoresMaxBytes,
    NeverSyncs,
    TruncatesTooLittle,
    TruncatesInMemory,
    StartsAtZero,
    StateInMemory,
    DiscardsTooMuch,
    IgnoresTopics,
    ListsNothing,
    RemoveKeepsState,
    SyncFailsOnce,
}

#[derive(Debug, Default)]
struct Files {
    batches: Vec<RecordBatch>,
    synced: Vec<RecordBatch>,
    state: Option<Vec<u8>>,
}

/// A store in memory that loses unsynced batches when it loses power. Clones share the data.
#[derive(Debug, Clone, Default)]
pub(crate) struct TestStore(Arc<Mutex<BTreeMap<PartitionId, Files>>>, Flaw);

pub(crate) struct TestLog(TestStore, PartitionId, bool);

impl TestStore {
    pub(crate) fn lose_power(&self) {
        for files in self.0.lock().unwrap().values_mut() {
            files.batches.clone_from(&files.synced);
            files.state.take_if(|_| self.1 == Flaw::StateInMemory);
        }
    }

    /// The values of the synced records.
    pub(crate) fn values(&self, partition: PartitionId) -> Vec<String> {
        let all = self.0.lock().unwrap();
        let batches = all.get(&partition).into_iter().flat_map(|f| &f.synced);
        let values = batches.flat_map(|b| b.records().map(|r| r.unwrap().value.unwrap()));
        values.map(|v| String::from_utf8_lossy(v).into()).collect()
    }
}

impl TestLog {
    fn with<T>(&self, step: impl FnOnce(&mut Files, Flaw) -> T) -> io::Result<T> {
        let mut all = self.0.0.lock().unwrap();
        Ok(step(all.entry(self.1).or_default(), self.0.1))
    }
}

fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

fn base(batch: &RecordBatch) -> Offset {
    batch.header().base().unwrap()
}

impl SimpleLog for TestLog {
    fn append_replicated_batch(&mut self, batch: &RecordBatch) -> io::Result<()> {
        self.with(|files, flaw| {
            let batch = match flaw {
                Flaw::DropsEpochs => batch.restamped(base(batch), LeaderEpoch::new(0)),
                Flaw::StartsAtZero if files.batches.is_empty() => {
                    batch.restamped(Offset::ZERO, batch.header().epoch().unwrap())
                }
                _ => batch.clone(),
            };
            files.batches.push(batch);
        })
    }

    fn read(&mut self, from: Offset, max_bytes: usize) -> io::Result<Vec<RecordBatch>> {
        self.with(|files, flaw| {
            let is_wanted = |b: &&RecordBatch| match flaw {
                Flaw::SkipsContainingBatch => base(b) >= from,
                _ => b.header().end_offset() > Some(from),
            };
            let mut bytes = 0;
            let fits = |b: &&RecordBatch| {
                let fits = bytes < max_bytes || flaw == Flaw::IgnoresMaxBytes;
                bytes += b.bytes().len();
                fits
            };
            let wanted = files.batches.iter().filter(is_wanted);
            wanted.take_while(fits).cloned().collect()
        })
    }

    fn truncate(&mut self, from: Offset) -> io::Result<()> {
        self.with(|files, flaw| {
            let stays = |b: &RecordBatch| {
                base(b) < from || flaw == Flaw::TruncatesTooLittle && base(b) == from
            };
            files.batches.retain(stays);
            if flaw != Flaw::TruncatesInMemory {
                files.synced.retain(stays);
            }
        })
    }

    fn sync(&mut self) -> io::Result<()> {
        if self.0.1 == Flaw::SyncFailsOnce && !std::mem::replace(&mut self.2, true) {
            return Err(io::Error::other("the disk failed"));
        }
        self.with(|files, flaw| {
            if flaw != Flaw::NeverSyncs {
                files.synced.clone_from(&files.batches);
            }
        })
    }

    fn save_state(&mut self, state: &[u8]) -> io::Result<()> {
        self.with(|files, _| files.state = Some(state.to_vec()))
    }

    fn load_state(&mut self) -> io::Result<Option<Vec<u8>>> {
        self.with(|files, _| files.state.clone())
    }

    fn discard_before(&mut self, offset: Offset) -> io::Result<()> {
        self.with(|files, flaw| {
            files.batches.retain(|b| match flaw {
                Flaw::DiscardsTooMuch => base(b) >= offset,
                _ => b.header().end_offset() > Some(offset),
            });
        })
    }
}

impl SimpleLogStore for TestStore {
    type Log = TestLog;

    fn open(&self, mut partition: PartitionId) -> io::Result<TestLog> {
        if self.1 == Flaw::IgnoresTopics {
            partition.topic = ID.topic;
        }
        Ok(TestLog(self.clone(), partition, false))
    }

    fn list(&self) -> io::Result<Vec<PartitionId>> {
        let all = self.0.lock().unwrap();
        let listed = all.keys().filter(|_| self.1 != Flaw::ListsNothing);
        Ok(listed.copied().collect())
    }

    fn remove(&self, partition: PartitionId) -> io::Result<()> {
        let mut all = self.0.lock().unwrap();
        let state = all.remove(&partition).and_then(|files| files.state);
        if self.1 == Flaw::RemoveKeepsState {
            all.entry(partition).or_default().state = state;
        }
        Ok(())
    }
}

#[test]
fn the_conformance_test_names_the_rule_that_a_log_breaks() {
    for (flaw, rule) in [
        (Flaw::None, None),
        (Flaw::DropsEpochs, Some("read-after-append")),
        (Flaw::SkipsContainingBatch, Some("read-from-offset")),
        (Flaw::IgnoresMaxBytes, Some("read-size")),
        (Flaw::NeverSyncs, Some("sync-is-durable")),
        (Flaw::TruncatesTooLittle, Some("truncate")),
        (Flaw::TruncatesInMemory, Some("truncate-is-durable")),
        (Flaw::StartsAtZero, Some("start-anywhere")),
        (Flaw::StateInMemory, Some("state-is-durable")),
        (Flaw::DiscardsTooMuch, Some("discard")),
        (Flaw::IgnoresTopics, Some("partitions-are-separate")),
        (Flaw::ListsNothing, Some("list")),
        (Flaw::RemoveKeepsState, Some("remove")),
    ] {
        let store = TestStore(Arc::default(), flaw);
        let result =
            conformance::check_with_power_loss(|| Ok(store.clone()), || store.lose_power());
        assert_eq!(result.err().map(|broken| broken.rule), rule, "{flaw:?}");
    }
}

fn open(store: &TestStore) -> Box<dyn ReplicaLog> {
    SimpleLogAdapter::new(store.clone()).open(ID).unwrap().log
}

fn two_records(timestamp: i64) -> RecordBatch {
    let builder = BatchBuilder::new(timestamp).record(timestamp, None, Some(b"a"));
    builder.record(timestamp, None, Some(b"b")).build().unwrap()
}

/// A log whose leader has appended three batches in epoch 3, with the timestamps 0, 100 and 200.
fn led(store: &TestStore) -> Box<dyn ReplicaLog> {
    let (mut log, epoch) = (open(store), LeaderEpoch::new(3));
    log.assign_epoch(epoch, Offset::ZERO).unwrap();
    let batches = [0, 100, 200].map(two_records);
    log.append_batches_as_leader(epoch, &batches).unwrap();
    log
}

#[test]
fn a_leader_remembers_its_epoch_when_it_loses_the_records() {
    let store = TestStore::default();
    assert_eq!(led(&store).durable_end(), at(0));
    store.lose_power();
    let log = open(&store);
    assert_eq!(log.log_end(), at(0));
    assert_eq!(log.last_epoch(), Some(LeaderEpoch::new(3)));
}

#[test]
fn a_failed_sync_is_not_undone_by_a_later_one() {
    let mut log = led(&TestStore(Arc::default(), Flaw::SyncFailsOnce));
    for _attempt in 0..2 {
        let ticket = log.begin_flush().unwrap();
        let finished = log.finish_flush(ticket.end, ticket.generation, ticket.job.run());
        assert!(finished.is_err());
    }
    assert_eq!(log.durable_end(), at(0));
}

#[test]
fn a_gap_in_the_stored_batches_is_corruption() {
    let store = TestStore::default();
    let log = led(&store);
    let stored = split_batches(log.read(at(0), at(6), 1 << 20).unwrap().bytes);
    assert_eq!(stored.unwrap().len(), 3);
    let mut all = store.0.lock().unwrap();
    all.get_mut(&ID).unwrap().batches.remove(1);
    drop(all);
    let read = log.read(at(0), at(6), 1 << 20);
    assert!(matches!(read, Err(LogError::Corrupt { .. })));
    let opened = SimpleLogAdapter::new(store).open(ID);
    assert!(matches!(opened, Err(LogError::Corrupt { .. })));
}

#[test]
fn timestamps_drive_lookups_and_retention() {
    let store = TestStore::default();
    drop(led(&store));
    let mut log = open(&store);
    assert_eq!(store.values(ID).len(), 6, "opening syncs the log");
    let found = log.offset_for_timestamp(50, at(6)).unwrap();
    assert_eq!(found.map(|found| found.offset), Some(at(2)));
    let config = LogConfig {
        retention_ms: Some(100),
        ..LogConfig::default()
    };
    log.configure(&config, Durability::Fsync).unwrap();
    assert_eq!(log.apply_retention(UnixMillis(250), at(2)).unwrap(), at(2));
    assert_eq!(log.apply_retention(UnixMillis(250), at(6)).unwrap(), at(4));
}

fn observe(log: &dyn ReplicaLog) -> impl PartialEq + Debug + use<> {
    let (start, end) = (log.log_start(), log.log_end());
    let ends: Vec<_> = (0..32)
        .map(|e| log.epoch_end(LeaderEpoch::new(e)))
        .collect();
    let reads = [1, 1 << 20].map(|max| log.read(start, end, max).unwrap());
    (start, end, log.size_bytes(), log.last_epoch(), ends, reads)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn the_adapter_behaves_like_the_memory_log_across_reopening(
        steps in proptest::collection::vec((0..8_u8, 0..100_u64), 1..30),
    ) {
        let store = TestStore::default();
        let (mut adapted, mut model) = (open(&store), MemLog::default());
        for (step, number) in steps {
            let (start, end) = (model.log_start(), model.log_end());
            // All batches have two records, so even offsets are batch boundaries.
            let inside = start.checked_add(number % (end.since(start) + 1) / 2 * 2).unwrap();
            let last = model.last_epoch().unwrap_or_default();
            let next = last.next().unwrap();
            for log in [&mut *adapted, &mut model] {
                match step {
                    0..=2 => {
                        let epoch = if step == 0 { next } else { last };
                        let batch = two_records(0).restamped(end, epoch);
                        log.append_replicated_batch(&batch).unwrap();
                    }
                    3 => log.assign_epoch(next, end).unwrap(),
                    4 => assert_eq!(log.truncate_to(inside).unwrap(), inside),
                    5 => log.trim_start(inside).unwrap(),
                    6 => log.reset_to(Offset::ZERO.checked_add(number * 2).unwrap()).unwrap(),
                    _ => {}
                }
            }
            if step == 7 {
                adapted = open(&store);
            }
            prop_assert_eq!(observe(&*adapted), observe(&model));
        }
    }
}
