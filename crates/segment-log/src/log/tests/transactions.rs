//! The aborted index, and the compaction of transactions.

use rivven_core_types::transaction::Outcome::{Abort, Commit};
use rivven_core_types::{
    CleaningProgress, Durability, LogConfig, LogStore, ProducerId, aborted_transactions,
    split_stored_batches,
};

use crate::disk::frame::{self, FileKind};
use crate::tests::compaction::request;
use crate::tests::transactions::{committed_rows, data, marker};
use crate::tests::*;

/// Appends one batch per word. `1k5` is key 5 from producer 1, `-k5` the same without a transaction,
/// and `1c` and `1a` are markers. Four batches fill a segment.
fn write(log: &mut dyn ReplicaLog, words: &str) {
    log.assign_epoch(e(0), log.log_end()).unwrap();
    for word in words.split(' ') {
        let id = word[..1].parse().ok();
        let batch = match &word[1..2] {
            "c" => marker(id.unwrap(), Commit, 50),
            "a" => marker(id.unwrap(), Abort, 50),
            _ => data(id, &[(word[2..].parse().unwrap(), Some(1))]),
        };
        log.append_as_leader(e(0), &batch).unwrap();
    }
    flush(log);
}

fn log_of(vfs: &MemVfs, words: &str) -> SegmentLog {
    let (mut log, _) = open(vfs);
    write(&mut log, words);
    log
}

fn aborted(log: &dyn ReplicaLog, from: i64, to: i64) -> Vec<[i64; 3]> {
    let all = aborted_transactions(log, o(from), o(to))
        .unwrap()
        .into_iter();
    all.map(|t| {
        [
            t.producer_id.get(),
            t.first_offset.get(),
            t.last_offset.get(),
        ]
    })
    .collect()
}

fn visible(log: &dyn ReplicaLog) -> Vec<i64> {
    let rows = committed_rows(log, log.log_end(), 1);
    rows.iter().map(|row| row.0).collect()
}

fn markers(log: &dyn ReplicaLog) -> Vec<i64> {
    let batches = split_stored_batches(everything(log).into()).unwrap();
    let headers = batches.iter().map(RecordBatch::header);
    headers
        .filter(|h| h.is_control())
        .map(|h| h.base_offset)
        .collect()
}

const SPANNING: &str = "1k1 2k2 2a 2k3 -k4 -k5 -k6 -k7 1k8 2c 1a 1k9 1c";

#[test]
fn an_aborted_transaction_is_listed_once_although_its_marker_is_segments_away() {
    let log = log_of(&MemVfs::new(), SPANNING);
    assert_eq!(log.segments().len(), 4);
    assert_eq!(aborted(&log, 0, 1), [[1, 0, 10]]);
    assert_eq!(aborted(&log, 0, 13), [[1, 0, 10], [2, 1, 2]]);
    assert_eq!(aborted(&log, 8, 9), [[1, 8, 10]]);
    assert!(aborted(&log, 11, 13).is_empty());
    assert_eq!(visible(&log), [3, 4, 5, 6, 7, 11]);
}

#[test]
fn an_entry_lives_as_long_as_its_marker() {
    let mut log = log_of(&MemVfs::new(), SPANNING);
    assert_eq!(aborted(&log, 0, 1), [[1, 0, 10]]);
    log.truncate_to(o(10)).unwrap();
    assert!(aborted(&log, 0, 1).is_empty());
    write(&mut log, "-k1 1a");
    assert_eq!(aborted(&log, 0, 1), [[1, 0, 11]]);
    log.trim_start(o(8)).unwrap();
    assert_eq!(aborted(&log, 8, 12), [[1, 8, 11]]);
    log.reset_to(o(0)).unwrap();
    write(&mut log, "1k1 1c");
    assert!(aborted(&log, 0, 2).is_empty());
}

#[test]
fn a_lost_index_is_rebuilt_and_never_taken_as_empty() {
    let vfs = MemVfs::new();
    let log = log_of(&vfs, SPANNING);
    let segments = segment_files(&vfs);
    vfs.remove_file(&segments[0].with_extension("index"))
        .unwrap();
    vfs.flip_bit(&segments[2].with_extension("index"), 45, 0)
        .unwrap();
    assert_eq!(aborted(&log, 0, 4), [[1, 0, 10], [2, 1, 2]]);
    let (log, _) = open(&vfs.restart_process());
    assert_eq!(aborted(&log, 0, 4), [[1, 0, 10], [2, 1, 2]]);
}

#[test]
fn a_damaged_marker_is_corruption_and_not_another_outcome() {
    let vfs = MemVfs::new();
    let log = log_of(&vfs, "1k1 -k2 -k3 -k4 1a 1k5 1c -k6 -k7");
    let segment = &segment_files(&vfs)[1];
    vfs.remove_file(&segment.with_extension("index")).unwrap();
    // The control bit.
    vfs.flip_bit(segment, 22, 5).unwrap();
    let found = aborted_transactions(&log, o(0), o(1));
    assert!(matches!(found, Err(LogError::Corrupt { .. })));
    let reopened = open_error(&vfs.restart_process());
    assert!(matches!(reopened, LogError::Corrupt { .. }));
}

#[test]
fn an_idle_log_keeps_its_open_transactions() {
    let vfs = MemVfs::new();
    let mut log = store(&vfs).open(partition()).unwrap().log;
    for words in ["1k1", "-k2", "1a"] {
        write(&mut *log, words);
        log.close_if_idle();
        log.close_if_idle();
        assert!(log.append_may_block() && vfs.descriptors() == 0);
    }
    assert!(log.aborted_index().is_some());
    assert_eq!(aborted(&*log, 0, 1), [[1, 0, 2]]);
}

#[test]
fn only_the_index_of_a_segment_with_transactions_has_a_section_for_them() {
    let vfs = MemVfs::new();
    let _log = log_of(&vfs, "1k1 1a 2c 3k1 -k1 -k1 -k1 -k1 -k1");
    let body = |i: usize| {
        let path = segment_files(&vfs)[i].with_extension("index");
        frame::read_hint(&vfs, &path, FileKind::SegmentIndex)
            .unwrap()
            .unwrap()
    };
    let words = |words: &[i64]| words.iter().flat_map(|w| w.to_be_bytes()).collect();
    let section: [Vec<u8>; 5] = [
        words(&[0, 1, 1, 2, 1, 0, 1, 3, 3, 1, 1]),
        vec![0],
        words(&[2, 2]),
        vec![1],
        words(&[340, 4]),
    ];
    assert!(body(0).starts_with(&section.concat()));
    assert!(body(1).starts_with(&words(&[368, 8])));
}

#[test]
fn a_segment_is_closed_before_its_transactions_outgrow_the_index_file() {
    let (mut log, _) = open(&MemVfs::new());
    log.configure(&LogConfig::default(), Durability::Fsync)
        .unwrap();
    log.assign_epoch(e(0), o(0)).unwrap();
    let pair = [data(Some(1), &[(1, None)]), marker(1, Abort, 0)];
    let batches: Vec<_> = pair.iter().cycle().take(132_000).cloned().collect();
    log.append_batches_as_leader(e(0), &batches).unwrap();
    assert_eq!(log.segments().len(), 2);
    assert_eq!(aborted(&log, 2, 4), [[1, 2, 3]]);
}

#[test]
fn a_search_by_timestamp_counts_markers_and_stops_at_its_limit() {
    let log = log_of(&MemVfs::new(), "1k1 1c 2k1 -k2");
    let find = |limit| log.offset_for_timestamp(1, o(limit)).unwrap();
    assert_eq!((find(1), find(2).unwrap().offset), (None, o(1)));
    let max = |limit| log.max_timestamp(o(limit)).unwrap();
    assert_eq!([max(0), max(1), max(2)], [None, Some(0), Some(50)]);
}

#[test]
fn kafka_8351_aborted_records_across_segments_are_removed_and_supersede_nothing() {
    // The smallest key map fills up inside the transactions (KAFKA-13727).
    for key_map_bytes in [0, 1 << 10] {
        let words = "-k2 -k3 2k4 2k5 1k2 2k6 2k7 1k3 1k4 2k3 2c -k8 1a";
        let mut log = log_of(&MemVfs::new(), words);
        let mut request = request(&log, 0);
        request.key_map_bytes = key_map_bytes;
        let mut cleanings = 1;
        while log.compact(&request).unwrap() == CleaningProgress::KeyMapFull {
            cleanings += 1;
        }
        assert_eq!(cleanings > 1, key_map_bytes == 0);
        assert_eq!(visible(&log), [0, 2, 3, 5, 6, 9, 11]);
        assert_eq!(log.records(o(0)).count(), 7 + markers(&log).len());
    }
}

#[test]
fn kafka_14055_a_marker_and_a_record_with_its_key_do_not_supersede_each_other() {
    let mut log = log_of(&MemVfs::new(), "-k0 1k1 1c 1a 2c 2a -k2 -k3 -k4");
    log.compact(&request(&log, 0)).unwrap();
    assert_eq!(visible(&log), [0, 1, 6, 7, 8]);
    write(&mut log, "-k0 -k1 -k5 -k6");
    log.compact(&request(&log, 0)).unwrap();
    assert_eq!((log.cleaned_to(), markers(&log)), (o(12), vec![2, 3, 4, 5]));
}

#[test]
fn a_cleaning_stops_before_a_transaction_without_a_marker() {
    let mut log = log_of(&MemVfs::new(), "-k1 -k1 -k2 -k3 1k1 -k2 -k4 -k5 -k6");
    log.compact(&request(&log, 0)).unwrap();
    assert_eq!(log.cleaned_to(), o(4));
    write(&mut log, "1a");
    assert_eq!(visible(&log), [1, 2, 3, 5, 6, 7, 8]);
}

#[test]
fn markers_expire_like_tombstones_except_the_last_of_a_live_producer() {
    let mut log = log_of(&MemVfs::new(), "1k1 1c 1k2 1a 2k3 2c 3k4 3a -k5");
    for (now, left, horizon) in [
        (0, &[1, 3, 5, 7][..], 0),
        (99, &[1, 3, 5, 7], 0),
        (100, &[3], 8),
    ] {
        let mut request = request(&log, now);
        request.producers.insert(ProducerId::new(1), None);
        request.last_markers.insert(ProducerId::new(1), o(3));
        log.compact(&request).unwrap();
        assert_eq!(
            (&markers(&log)[..], log.tombstone_horizon()),
            (left, o(horizon))
        );
        assert_eq!(visible(&log), [0, 4, 8]);
    }
}
