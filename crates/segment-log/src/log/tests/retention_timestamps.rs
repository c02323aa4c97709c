//! Retention of records whose timestamps are missing or wrong.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{
    Durability, LogConfig, LogStore, OsVfs, RecordBatch, ReplicaLog, UnixMillis,
};

use crate::SegmentLogStore;
use crate::log::checkpoint::offload_indexes;
use crate::tests::compaction::{keyed, request, rows};
use crate::tests::{batch, config, e, flush, o, open, partition, segment_files, store};

const HOUR: i64 = 3_600_000;
const NOW: i64 = 1_000 * HOUR;

fn keep_for_an_hour(log: &mut dyn ReplicaLog) {
    let config = LogConfig {
        retention_ms: Some(HOUR.unsigned_abs()),
        segment_ms: HOUR.unsigned_abs(),
        ..LogConfig::default()
    };
    log.configure(&config, Durability::Fsync).unwrap();
}

fn append(log: &mut dyn ReplicaLog, batch: &RecordBatch) {
    if log.last_epoch().is_none() {
        log.assign_epoch(e(0), o(0)).unwrap();
    }
    log.append_as_leader(e(0), batch).unwrap();
    flush(log);
}

/// The log start after a round of retention at `now`.
fn start_at(log: &mut dyn ReplicaLog, now: i64) -> i64 {
    let start = log.apply_retention(UnixMillis(now), log.log_end()).unwrap();
    log.close_if_idle();
    start.get()
}

/// Fresh records under a header whose greatest timestamp is -1.
fn undated(records: usize) -> RecordBatch {
    batch(records, b"v", NOW).with_max_timestamp(-1)
}

#[test]
fn undated_records_do_not_expire_with_an_old_neighbour() {
    for reopen in [false, true] {
        let vfs = MemVfs::new();
        let (mut log, _) = open(&vfs);
        append(&mut log, &batch(1, b"v", NOW - 2 * HOUR));
        append(&mut log, &undated(5));
        log.roll().unwrap();
        append(&mut log, &batch(1, b"v", NOW + HOUR / 2));
        offload_indexes(&log.dir, &mut log.segments[..1], log.epochs.table());
        if reopen {
            drop(log);
            log = open(&vfs).0;
            assert_eq!(log.segments[0].age.has_undated_batch, None);
        }
        keep_for_an_hour(&mut log);
        assert_eq!(start_at(&mut log, NOW + HOUR / 2), 0);
        assert_eq!(start_at(&mut log, NOW + HOUR * 3 / 2), 0);
        assert_eq!(start_at(&mut log, NOW + HOUR * 3 / 2 + 1), 7);
    }
}

#[test]
fn old_records_expire_at_once_however_recently_they_arrived() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    append(&mut log, &batch(3, b"v", NOW - 2 * HOUR));
    log.roll().unwrap();
    append(&mut log, &batch(1, b"v", NOW));
    offload_indexes(&log.dir, &mut log.segments[..1], log.epochs.table());
    drop(log);
    let (mut log, _) = open(&vfs);
    assert_eq!(log.segments[0].age.has_undated_batch, None);
    keep_for_an_hour(&mut log);
    assert_eq!(start_at(&mut log, NOW), 3);
}

#[test]
fn missing_and_future_timestamps_expire_by_arrival_also_in_an_idle_log() {
    for timestamp in [-1, NOW * 1_000, i64::MAX] {
        let store = store(&MemVfs::new());
        let mut log = store.open(partition()).unwrap().log;
        let log = log.as_mut();
        keep_for_an_hour(log);
        append(log, &batch(1, b"v", timestamp));
        for now in [NOW, NOW + 1, NOW + HOUR] {
            assert_eq!(start_at(log, now), 0, "{timestamp}");
        }
        assert_eq!(start_at(log, NOW + HOUR + 1), 1, "{timestamp}");
    }
}

#[test]
fn a_wrong_first_timestamp_does_not_keep_a_busy_segment_open() {
    for timestamp in [-1, NOW * 1_000] {
        let vfs = MemVfs::new();
        let (mut log, _) = open(&vfs);
        keep_for_an_hour(&mut log);
        append(&mut log, &batch(1, b"v", timestamp));
        for (now, segments) in [(NOW, 1), (NOW + HOUR, 1), (NOW + HOUR + 1, 2)] {
            append(&mut log, &batch(1, b"v", now));
            assert_eq!(start_at(&mut log, now), 0);
            assert_eq!(segment_files(&vfs).len(), segments, "{timestamp} {now}");
        }
    }
}

#[test]
fn the_arrival_time_survives_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let store = SegmentLogStore::open(dir.path(), Arc::new(OsVfs), config()).unwrap();
        store.open_log(partition()).unwrap().0
    };
    append(&mut open(), &batch(1, b"v", i64::MAX));
    let mut log = open();
    let segment = dir.path().join(format!("{}/{:020}.log", partition(), 0));
    let arrived = SystemTime::UNIX_EPOCH + Duration::from_millis(NOW.unsigned_abs());
    let file = std::fs::File::options().write(true).open(segment).unwrap();
    file.set_modified(arrived).unwrap();
    keep_for_an_hour(&mut log);
    let start = log.apply_retention(UnixMillis(NOW + HOUR + 1), log.log_end());
    assert_eq!(start.unwrap(), o(1));
}

/// Keeps updating one key of a compacted log on a real file system, for five hours. Every record with
/// a key of its own must stay for an hour, and then expire.
fn check_expiry_under_compaction(stamp: fn(i64, i64) -> i64, restarts: bool) {
    const STEP: i64 = HOUR / 3;
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        let store = SegmentLogStore::open_dir(dir.path()).unwrap();
        let (mut log, _) = store.open_log(partition()).unwrap();
        keep_for_an_hour(&mut log);
        log
    };
    let mut log = open();
    for step in 0..15 {
        let now = NOW + i64::from(step) * STEP;
        append(
            &mut log,
            &keyed(stamp(step.into(), now), &[(step, Some(1)), (99, Some(1))]),
        );
        let active = log.segments().last().unwrap().file.opened().unwrap();
        active.set_modified(UnixMillis(now)).unwrap();
        let mut request = request(&log, now + 2);
        (request.config.delete, request.config.max_compaction_lag_ms) = (true, 1);
        log.compact(&request).unwrap();
        if restarts {
            drop(log);
            log = open();
        }
        start_at(&mut log, now + 2);
        let oldest = rows(&log).first().unwrap().1;
        let age = i64::from(step - oldest) * STEP;
        assert!(
            age <= 2 * HOUR && (oldest == 0 || age + STEP >= HOUR),
            "{oldest} at {step}"
        );
    }
}

#[test]
fn cleanings_and_restarts_do_not_renew_the_age_of_records_with_odd_timestamps() {
    for restarts in [false, true] {
        check_expiry_under_compaction(
            |step, now| if step == 0 { 1_000 * NOW } else { now },
            restarts,
        );
        check_expiry_under_compaction(|_, _| -1, restarts);
    }
}

#[test]
fn a_restart_does_not_renew_the_age_of_an_active_segment_without_timestamps() {
    let dir = tempfile::tempdir().unwrap();
    let store = SegmentLogStore::open_dir(dir.path()).unwrap();
    let (mut log, _) = store.open_log(partition()).unwrap();
    append(&mut log, &batch(1, b"v", -1));
    drop(log);
    let (mut log, _) = store.open_log(partition()).unwrap();
    keep_for_an_hour(&mut log);
    append(&mut log, &batch(1, b"v", -1));
    let active = log.segments()[0].file.opened().unwrap();
    let later = active.modified().unwrap().0 + 2 * HOUR;
    active.set_modified(UnixMillis(later)).unwrap();
    start_at(&mut log, later);
    // Not every file system knows when a file was created.
    assert_eq!(
        log.segments().len(),
        1 + usize::from(active.created().is_some())
    );
}

#[test]
fn a_record_does_not_inherit_the_age_of_the_truncated_one_of_its_size() {
    let (mut log, _) = open(&MemVfs::new());
    keep_for_an_hour(&mut log);
    let append_at = |log: &mut crate::SegmentLog, now| {
        append(log, &undated(1));
        let active = log.segments().last().unwrap().file.opened().unwrap();
        active.set_modified(UnixMillis(now)).unwrap();
    };
    append_at(&mut log, NOW);
    append_at(&mut log, NOW);
    assert_eq!(start_at(&mut log, NOW + 1), 0);

    log.truncate_to(o(1)).unwrap();
    append_at(&mut log, NOW + HOUR);
    assert_eq!(start_at(&mut log, NOW + HOUR + 2), 0);
    assert_eq!(start_at(&mut log, NOW + 2 * HOUR + 2), 2);
}
