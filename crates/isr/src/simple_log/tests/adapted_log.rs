//! The adapter's own rules, and its equivalence to `MemLog`.

use proptest::prelude::*;
use rivven_core_types::{BatchBuilder, Durability, LogConfig, ReplicaLog, UnixMillis};

use super::*;
use crate::MemLog;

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
