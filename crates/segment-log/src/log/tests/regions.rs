//! Reads without a copy, on real files.

use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

use rivven_core_types::{LogRegion, LogStore, OsVfs, RegionReader, UnixMillis};
use tempfile::TempDir;

use crate::tests::*;

const ALL: usize = 1 << 20;

fn open_in(dir: &TempDir) -> SegmentLog {
    let store = SegmentLogStore::open(dir.path(), Arc::new(OsVfs), SegmentLogConfig::default());
    store.unwrap().open_log(partition()).unwrap().0
}

/// A log with ten batches of two records and about 40 kB.
fn written() -> (TempDir, SegmentLog) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open_in(&dir);
    for value in 0..10 {
        log.append_batch(&batch(2, &vec![value; 20_000], 0))
            .unwrap();
    }
    log.flush().unwrap();
    (dir, log)
}

fn segment(log: &SegmentLog) -> std::fs::File {
    let path = log.segments()[0].file.path();
    std::fs::File::options().write(true).open(path).unwrap()
}

fn sent(mut region: LogRegion) -> io::Result<Vec<u8>> {
    let (mut sink, mut bytes) = (tempfile::tempfile()?, Vec::new());
    while region.remaining() > 0 {
        region.send_to(sink.as_fd())?;
    }
    sink.rewind()?;
    sink.read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[test]
fn a_region_has_the_bytes_of_the_same_read() {
    let (_dir, log) = written();
    for (from, limit, max_bytes) in [(0, 20, ALL), (3, 20, ALL), (2, 9, ALL), (4, 20, 130_000)] {
        let region = log.region(o(from), o(limit), max_bytes).unwrap();
        let slice = log.read(o(from), o(limit), max_bytes).unwrap();
        assert_eq!(region.next, slice.next);
        assert!(sent(region).unwrap() == slice.bytes, "from {from}");
    }
    for from in [18, 20, 21] {
        assert_eq!(log.region(o(from), o(20), ALL), None);
    }
}

#[test]
fn stored_bytes_are_lent_only_while_their_check_is_recent() {
    let (dir, log) = written();
    drop(log);
    let mut log = open_in(&dir);
    assert_eq!(log.region(o(0), o(20), ALL), None);
    log.read(o(0), o(8), ALL).unwrap();
    log.apply_retention(UnixMillis(0), o(0)).unwrap();
    assert_eq!(log.region(o(0), o(20), ALL).unwrap().next, o(8));
    segment(&log).write_all_at(b"rot", 1_000).unwrap();
    log.apply_retention(UnixMillis(600_000), o(0)).unwrap();
    assert_eq!(log.region(o(0), o(20), ALL), None);
    let read = log.read(o(0), o(20), ALL);
    assert!(matches!(read, Err(LogError::Corrupt { .. })), "{read:?}");
}

#[test]
fn what_the_page_cache_has_dropped_must_be_checked_again() {
    for from in [0, 3] {
        let (vfs, mut log) = filled(0, 20);
        flush(&mut log);
        assert_eq!(log.hints.checked.bytes_at(0), log.size_bytes());
        vfs.drop_caches();
        log.read_ahead(o(from), 300).unwrap()();
        assert_eq!(log.hints.checked.bytes_at(log.size_bytes() - 1), 0);
    }
}

#[test]
fn a_read_ahead_vouches_for_no_corrupt_or_truncated_batch() {
    for (is_corrupt, is_truncated) in [(false, false), (true, false), (false, true)] {
        let (vfs, mut log) = filled(0, 20);
        flush(&mut log);
        let (first, whole) = (log.batch_bytes(o(0)).unwrap(), log.segments()[0].length);
        if is_corrupt {
            vfs.flip_bit(log.segments()[0].file.path(), first + 62, 0)
                .unwrap();
        }
        vfs.drop_caches();
        log.read_ahead(o(0), ALL).unwrap()();
        let mut expected = if is_corrupt { first as u64 } else { whole };
        if is_truncated {
            log.truncate_to(o(0)).unwrap();
            expected = 0;
        }
        assert_eq!(log.hints.checked.bytes_at(0), expected);
    }
}

#[test]
fn a_region_outlives_a_deletion_and_ends_with_a_truncation() {
    let (_dir, mut log) = written();
    let region = log.region(o(0), o(20), ALL).unwrap();
    log.truncate_to(o(10)).unwrap();
    log.append_batch(&batch(1, &vec![99; 300_000], 0)).unwrap();
    assert!(sent(region).is_err());
    let expected = everything(&log);
    let region = log.region(o(0), o(11), ALL).unwrap();
    log.trim_start(o(11)).unwrap();
    assert!(sent(region).unwrap() == expected);
}

#[test]
fn a_file_that_shrinks_fails_its_region_and_lends_no_further_one() {
    let (_dir, log) = written();
    let region = log.region(o(0), o(20), ALL).unwrap();
    segment(&log).set_len(log.size_bytes() - 1).unwrap();
    assert_eq!(log.region(o(0), o(20), ALL), None);
    assert!(sent(region).is_err());
    assert_eq!(log.region(o(0), o(8), ALL), None);
}

#[test]
fn the_removal_job_and_not_a_region_closes_a_deleted_segment() {
    let dir = tempfile::tempdir().unwrap();
    let store = SegmentLogStore::open_dir(dir.path()).unwrap();
    let run_job = || store.removal_job().map(|job| job().unwrap()).is_some();
    assert!(!run_job());
    let (mut log, _) = store.open_log(partition()).unwrap();
    log.append_batch(&batch(1, &vec![1; 300_000], 0)).unwrap();
    let file = Arc::downgrade(&log.segments()[0].file.opened().unwrap());
    let region = log.region(o(0), o(1), ALL).unwrap();
    log.trim_start(o(1)).unwrap();
    assert!(run_job() && !run_job());
    sent(region).unwrap();
    assert_eq!(file.strong_count(), 1);
    assert!(run_job());
    assert_eq!(file.strong_count(), 0);
}

#[test]
fn a_deleted_segment_shrinks_in_steps_unless_it_is_lent_or_has_another_link() {
    for (is_lent, is_linked) in [(false, false), (true, false), (false, true)] {
        let dir = tempfile::tempdir().unwrap();
        let store = SegmentLogStore::open_dir(dir.path()).unwrap();
        assert!(store.removal_job().is_none());
        let (mut log, _) = store.open_log(partition()).unwrap();
        let batch = batch(1, &vec![1; 900_000], 0);
        for _ in 0..5 {
            log.append_batch(&batch).unwrap();
        }
        let (file, whole) = (segment(&log), log.size_bytes());
        let _region = is_lent.then(|| log.region(o(0), o(1), ALL).unwrap());
        if is_linked {
            std::fs::hard_link(log.segments()[0].file.path(), dir.path().join("copy")).unwrap();
        }
        log.trim_start(o(5)).unwrap();
        let room = store.room().unwrap().unwrap();
        store.removal_job().unwrap()().unwrap();
        let stays_whole = is_lent || is_linked || room.free < room.total / 10 + whole;
        let expected = if stays_whole { whole } else { 4 << 20 };
        assert_eq!(file.metadata().unwrap().len(), expected);
    }
}

#[test]
fn a_socket_keeps_what_it_has_taken_of_a_segment_that_then_shrinks() {
    let dir = tempfile::tempdir().unwrap();
    let store = SegmentLogStore::open_dir(dir.path()).unwrap();
    assert!(store.removal_job().is_none());
    let (mut log, _) = store.open_log(partition()).unwrap();
    // The last batch lies on both sides of the first step.
    for bytes in [1_040_000, 1_040_000, 1_040_000, 1_040_000, 70_000] {
        log.append_batch(&batch(1, &vec![1; bytes], 0)).unwrap();
    }
    let (file, whole) = (segment(&log), log.size_bytes());
    let expected = log.read(o(4), o(5), ALL).unwrap().bytes;
    let (socket, mut consumer) = std::os::unix::net::UnixStream::pair().unwrap();
    let mut region = log.region(o(4), o(5), ALL).unwrap();
    assert_eq!(region.send_to(socket.as_fd()).unwrap(), expected.len());
    drop((region, socket));
    log.trim_start(o(5)).unwrap();
    let room = store.room().unwrap().unwrap();
    store.removal_job().unwrap()().unwrap();
    let shrinks = LogRegion::outlasts_truncation(4 << 20) && room.free >= room.total / 10 + whole;
    assert_eq!(file.metadata().unwrap().len() < whole, shrinks);
    let mut received = Vec::new();
    consumer.read_to_end(&mut received).unwrap();
    assert!(received == expected);
}

#[test]
fn regions_keep_at_most_half_of_the_allowed_files_open() {
    let dir = tempfile::tempdir().unwrap();
    let config = SegmentLogConfig {
        max_open_files: 16,
        ..SegmentLogConfig::default()
    };
    let store = SegmentLogStore::open(dir.path(), Arc::new(OsVfs), config).unwrap();
    let write = |index| {
        let id = PartitionId::new(partition().topic, index);
        let mut log = store.open_log(id).unwrap().0;
        log.append_batch(&batch(2, &[7; 100_000], 0)).unwrap();
        log.flush().unwrap();
        log
    };
    let logs: Vec<_> = (0..12).map(write).collect();
    let region = |log: &SegmentLog| log.region(o(0), o(2), ALL);
    let mut regions: Vec<_> = logs.iter().filter_map(region).collect();
    assert_eq!(regions.len(), 8);
    assert!(region(&logs[11]).is_none());
    regions.pop();
    let (first, second) = (region(&logs[11]), region(&logs[11]));
    assert!(first.is_some() && first == second, "they share one file");
}
