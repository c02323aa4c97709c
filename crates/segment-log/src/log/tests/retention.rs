//! Retention by size and by age.

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{Durability, LogConfig, ReplicaLog, UnixMillis};

use crate::SegmentLog;
use crate::tests::{batch, e, everything, fill, filled, flush, o, open, segment_files};

fn kept(retention_ms: Option<u64>, retention_bytes: Option<u64>) -> LogConfig {
    LogConfig {
        retention_ms,
        retention_bytes,
        segment_bytes: 400,
        ..LogConfig::default()
    }
}

fn configured(log: &mut SegmentLog, config: LogConfig) {
    log.configure(&config, Durability::Fsync).unwrap();
}

#[test]
fn whole_segments_go_by_size_and_the_rest_stays_at_least_as_long_as_asked() {
    let (vfs, mut log) = filled(0, 20);
    flush(&mut log);
    let files = segment_files(&vfs).len();
    assert!(files >= 4);
    configured(&mut log, kept(None, Some(500)));
    let start = log.apply_retention(UnixMillis(0), log.log_end()).unwrap();
    assert!(start > o(0));
    assert!(everything(&log).len() >= 500);
    assert!(segment_files(&vfs).len() < files);
    // Again: nothing more to do.
    assert_eq!(
        log.apply_retention(UnixMillis(0), log.log_end()).unwrap(),
        start
    );
    let bytes = everything(&log);
    drop(log);
    let (log, cut) = open(&vfs);
    assert_eq!((log.log_start(), cut), (start, 0));
    assert_eq!(everything(&log), bytes);
}

#[test]
fn nothing_above_the_limit_or_not_yet_durable_goes() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    configured(&mut log, kept(Some(0), Some(0)));
    fill(&mut log, 0, 20);
    let end = log.log_end();
    assert_eq!(
        log.apply_retention(UnixMillis(i64::MAX), end).unwrap(),
        o(0)
    );
    flush(&mut log);
    let start = log.apply_retention(UnixMillis(i64::MAX), o(9)).unwrap();
    assert!(start > o(0) && start <= o(9));
    assert_eq!(log.apply_retention(UnixMillis(i64::MAX), end).unwrap(), end);
    assert_eq!(segment_files(&vfs).len(), 1);
    fill(&mut log, 1, 1);
    drop(log);
    assert_eq!(open(&vfs).0.log_start(), end);
}

#[test]
fn a_segment_goes_once_its_newest_record_is_too_old_and_the_active_one_is_closed_for_it() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    configured(&mut log, kept(Some(1_000), None));
    log.assign_epoch(e(0), o(0)).unwrap();
    for timestamp in [10_000, 20_000] {
        log.append_as_leader(e(0), &batch(2, b"v", timestamp))
            .unwrap();
    }
    flush(&mut log);
    let keep = |log: &mut SegmentLog, now| log.apply_retention(UnixMillis(now), o(4)).unwrap();
    assert_eq!(keep(&mut log, 21_001), o(0));
    assert_eq!(keep(&mut log, 21_002), o(4));
    // Records without a timestamp are as old as their arrival.
    log.append_as_leader(e(0), &batch(1, b"v", -1)).unwrap();
    flush(&mut log);
    assert_eq!(
        log.apply_retention(UnixMillis(i64::MAX), o(5)).unwrap(),
        o(4)
    );
}

#[test]
fn a_trickle_does_not_keep_an_active_segment_open_for_ever() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    let config = LogConfig {
        segment_ms: 5_000,
        ..kept(None, None)
    };
    configured(&mut log, config);
    log.assign_epoch(e(0), o(0)).unwrap();
    // A topic may be filled with records from long ago: their age closes nothing.
    for (timestamp, segments) in [(10_000, 1), (15_000, 1), (15_001, 2), (15_002, 2)] {
        log.append_as_leader(e(0), &batch(1, b"v", timestamp))
            .unwrap();
        flush(&mut log);
        let end = log.log_end();
        log.apply_retention(UnixMillis(i64::MAX), end).unwrap();
        assert_eq!(segment_files(&vfs).len(), segments, "{timestamp}");
    }
    drop(log);
    assert_eq!(open(&vfs).0.log_end(), o(4));
}

/// A follower deletes what its leader has deleted. It must roll its active segment to free space.
#[test]
fn a_follower_closes_segments_so_that_it_can_drop_what_its_leader_drops() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    let config = LogConfig {
        segment_ms: 5_000,
        ..kept(Some(10_000), None)
    };
    configured(&mut log, config);
    log.assign_epoch(e(0), o(0)).unwrap();
    for timestamp in [10_000, 16_000, 22_000] {
        log.append_as_leader(e(0), &batch(1, b"v", timestamp))
            .unwrap();
        flush(&mut log);
        let start = log.log_start();
        let kept = log.apply_retention(UnixMillis(30_000), start).unwrap();
        assert_eq!(kept, start, "the leader decides");
    }
    let before = log.size_bytes();
    log.trim_start(o(2)).unwrap();
    assert!(log.size_bytes() < before);
}

#[test]
fn a_replica_that_catches_up_does_not_keep_old_records_as_long_as_new_ones() {
    const HOUR: u32 = 3_600_000;
    for (value_bytes, segments, start) in [(200_000, 5, 6), (100, 1, 0)] {
        let vfs = MemVfs::new();
        let (mut log, _) = open(&vfs);
        let config = LogConfig {
            retention_ms: Some((3 * HOUR).into()),
            segment_ms: HOUR.into(),
            ..LogConfig::default()
        };
        configured(&mut log, config);
        let value = vec![0; value_bytes];
        let hourly = |n| batch(1, &value, n * i64::from(HOUR)).restamped(o(n), e(0));
        let batches: Vec<_> = (0..10).map(hourly).collect();
        log.append_replicated_batches(&batches).unwrap();
        flush(&mut log);
        assert_eq!(segment_files(&vfs).len(), segments);
        let now = UnixMillis((9 * HOUR).into());
        assert_eq!(log.apply_retention(now, o(10)).unwrap(), o(start));
    }
}
