//! Idle logs.

use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{Durability, LogConfig, LogStore, UnixMillis};

use crate::journal::tests::faults::flush_through;
use crate::tests::*;

/// A durable log with the given number of batches.
fn written(batches: usize) -> (MemVfs, SegmentLogStore, Box<dyn ReplicaLog>) {
    let vfs = MemVfs::new();
    let logs = store(&vfs);
    let mut log = logs.open(partition()).unwrap().log;
    fill(&mut *log, 0, batches);
    flush(&mut *log);
    (vfs, logs, log)
}

fn make_idle(log: &mut dyn ReplicaLog) {
    log.close_if_idle();
    log.close_if_idle();
}

#[test]
#[allow(deprecated, reason = "tests the older names")]
fn the_older_names_close_an_idle_log_too() {
    let (vfs, _, mut log) = written(9);
    assert!(!log.is_resting());
    log.rest();
    log.rest();
    assert!(log.is_resting());
    assert_eq!(vfs.descriptors(), 0);
}

#[test]
fn only_appends_and_reads_keep_a_log_loaded() {
    let (vfs, _, mut log) = written(9);
    let end = log.log_end();
    log.close_if_idle();
    assert_ne!(vfs.descriptors(), 0, "just written");
    let before = everything(&*log);
    log.close_if_idle();
    assert_ne!(vfs.descriptors(), 0, "just read");
    assert!(log.read(end, end, 100).unwrap().bytes.is_empty());
    log.close_if_idle();
    log.assign_epoch(e(1), end).unwrap();
    let found = log.offset_for_timestamp(41, end).unwrap();
    assert_eq!(found.map(|found| found.offset), Some(o(5)));
    assert_eq!(vfs.descriptors(), 0);
    assert_eq!(everything(&*log), before);
}

#[test]
fn a_log_with_journal_entries_stays_loaded_to_notice_a_lost_write() {
    let (vfs, logs, mut log) = written(1);
    fill(&mut *log, 0, 1);
    assert!(!flush_through(&logs, &mut *log), "there is no journal yet");
    logs.journal_job(false).unwrap()().unwrap();
    fill(&mut *log, 0, 1);
    assert!(flush_through(&logs, &mut *log));
    make_idle(&mut *log);
    vfs.inject(".log", DiskFault::FailSync);
    logs.journal_job(true).unwrap()().unwrap_err();
    vfs.heal();
    make_idle(&mut *log);
    let refused = log.append_as_leader(e(0), &batch(1, b"x", 0));
    assert!(matches!(refused, Err(LogError::Io(_))), "{refused:?}");
}

#[test]
fn a_flush_from_before_a_truncation_does_not_count_after_the_log_was_idle() {
    let (vfs, _, mut log) = written(1);
    fill(&mut *log, 0, 1);
    let late = log.begin_flush().unwrap();
    let result = late.job.run();
    log.truncate_to(o(2)).unwrap();
    make_idle(&mut *log);
    assert_eq!(vfs.descriptors(), 0);
    fill(&mut *log, 1, 1);
    log.finish_flush(late.end, late.generation, result).unwrap();
    assert_eq!(log.durable_end(), o(2));
}

#[test]
fn records_expire_while_their_log_is_idle() {
    let (vfs, _, mut log) = written(9);
    make_idle(&mut *log);
    let config = LogConfig {
        retention_ms: Some(1_000),
        ..LogConfig::default()
    };
    log.configure(&config, Durability::Fsync).unwrap();
    let end = log.log_end();
    assert_eq!(log.apply_retention(UnixMillis(500), end).unwrap(), o(0));
    assert_eq!(log.apply_retention(UnixMillis(2_000), end).unwrap(), end);
    assert_eq!((log.size_bytes(), vfs.descriptors()), (0, 0));
}

#[test]
fn the_scrubber_covers_an_idle_log() {
    let (vfs, _, mut log) = written(9);
    make_idle(&mut *log);
    vfs.flip_bit(&segment_files(&vfs)[1], 80, 0).unwrap();
    let found = (0..8).find_map(|_| {
        let piece = log.begin_scrub(1).unwrap();
        log.finish_scrub(piece.generation, (piece.job)()).err()
    });
    assert!(matches!(found, Some(LogError::Corrupt { .. })), "{found:?}");
    assert_eq!(vfs.descriptors(), 0);
}

#[test]
fn loading_an_idle_log_without_a_descriptor_leaves_it_intact() {
    let (vfs, _, mut log) = written(1);
    make_idle(&mut *log);
    vfs.limit_descriptors(Some(0));
    let refused = log.append_as_leader(e(0), &batch(1, b"x", 0));
    assert!(
        matches!(refused, Err(LogError::NoDescriptor(_))),
        "{refused:?}"
    );
    vfs.limit_descriptors(None);
    fill(&mut *log, 0, 1);
    assert_eq!(log.log_end(), o(4));
}

#[test]
fn retention_by_size_applies_to_an_idle_log() {
    let (_, _, mut log) = written(9);
    make_idle(&mut *log);
    let config = LogConfig {
        retention_bytes: Some(1),
        ..LogConfig::default()
    };
    log.configure(&config, Durability::Fsync).unwrap();
    assert!(log.append_may_block());
    assert_eq!(log.apply_retention(UnixMillis(0), o(18)).unwrap(), o(16));
}

#[test]
fn an_index_that_cannot_be_read_for_a_while_loses_no_entry() {
    let index = |is_disturbed| {
        let (vfs, _, mut log) = written(0);
        log.configure(&LogConfig::default(), Durability::Fsync)
            .unwrap();
        for round in 0..3 {
            if is_disturbed && round == 1 {
                vfs.inject(".index", DiskFault::FailRead);
            }
            fill(&mut *log, 0, 9);
            flush(&mut *log);
            if is_disturbed || round == 2 {
                make_idle(&mut *log);
            }
            vfs.heal();
        }
        let path = segment_files(&vfs)[0].with_extension("index");
        vfs.read_file(&path, 4_096).unwrap()
    };
    assert_eq!(index(true), index(false));
}

#[test]
fn the_matched_epoch_takes_no_space_and_survives_a_truncation_and_a_power_loss() {
    let (vfs, _, mut log) = written(9);
    assert_eq!(log.matched_epoch().unwrap(), None);
    make_idle(&mut *log);
    for epoch in [9, 10, 10] {
        log.save_matched_epoch(e(epoch)).unwrap();
        let path = file(&format!("matched-epoch-{epoch}"));
        assert!(vfs.read_file(&path, 100).unwrap().is_empty());
        let after = vfs.copy().lose_power(&mut rivven_core_types::Rng::new(1));
        let reopened = store(&after).open(partition()).unwrap().log;
        assert_eq!(reopened.matched_epoch().unwrap(), Some(e(epoch)));
    }
    assert!(!vfs.exists(&file("matched-epoch-9")).unwrap());
    assert_eq!(vfs.descriptors(), 0);
    log.truncate_to(o(4)).unwrap();
    assert_eq!(log.matched_epoch().unwrap(), Some(e(10)));
}
