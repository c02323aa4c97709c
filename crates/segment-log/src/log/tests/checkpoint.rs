//! Checkpoints: the indexes and producer snapshots that an earlier process wrote.

use rivven_core_types::OpenMode;
use rivven_core_types::test_util::DiskFault;

use crate::tests::*;

fn index_files(vfs: &MemVfs) -> Vec<PathBuf> {
    let dir = Path::new(DIR).join(partition().to_string());
    let mut paths = vfs.read_dir(&dir).unwrap();
    paths.retain(|path| path.extension().is_some_and(|e| e == "index"));
    paths
}

#[test]
fn recovery_does_not_scan_what_a_checkpoint_covers() {
    let (vfs, mut log) = filled(0, 20);
    flush(&mut log);
    log.checkpoint(log.log_end(), b"producers");
    assert_eq!(log.bytes_since_checkpoint(), 0);
    let segments = segment_files(&vfs);
    assert_eq!(index_files(&vfs).len(), segments.len());
    fill(&mut log, 0, 1);
    flush(&mut log);
    assert!(log.bytes_since_checkpoint() > 0);
    let before = everything(&log);
    // A scan would find every batch header corrupt.
    let vfs = vfs.restart_process();
    for segment in &segments {
        vfs.flip_bit(segment, 16, 0).unwrap();
    }
    let (log, cut) = open(&vfs);
    assert_eq!((log.log_end(), cut), (o(42), 0));
    assert_eq!(log.producers(), Some((o(40), b"producers".to_vec())));
    assert!(matches!(log.verify(), Err(LogError::Corrupt { .. })));
    for segment in &segments {
        vfs.flip_bit(segment, 16, 0).unwrap();
    }
    log.verify().unwrap();
    assert_eq!(everything(&log), before);
}

#[test]
fn each_new_segment_calls_for_a_checkpoint() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    let mut checkpoints = 0;
    for _ in 0..20 {
        fill(&mut log, 0, 1);
        if log.has_rolled_since_checkpoint() {
            log.checkpoint(log.log_end(), b"producers");
            checkpoints += 1;
        }
        assert_eq!(checkpoints + 1, segment_files(&vfs).len());
    }
    assert!(checkpoints > 2);
}

#[test]
fn a_missing_or_corrupt_index_only_costs_time() {
    let (vfs, mut log) = filled(0, 20);
    flush(&mut log);
    let before = everything(&log);
    let files = index_files(&vfs);
    vfs.flip_bit(&files[0], 30, 2).unwrap();
    vfs.remove_file(&files[1]).unwrap();
    // While the log is open.
    assert_eq!(everything(&log), before);
    assert_eq!(
        log.offset_for_timestamp(70, o(40)).unwrap().unwrap().offset,
        o(8)
    );
    let end = log.truncate_to(o(9)).unwrap();
    assert_eq!(end, o(8));
    fill(&mut log, 1, 16);
    let before = everything(&log);
    for index in index_files(&vfs) {
        vfs.flip_bit(&index, 30, 2).unwrap();
    }
    let (log, cut) = open(&vfs.restart_process());
    assert_eq!((everything(&log), cut), (before, 0));
}

/// A power loss may bring a removed index back, beside other records of the same length.
#[test]
fn an_index_of_records_that_were_replaced_is_not_used() {
    let (vfs, mut log) = filled(0, 20);
    flush(&mut log);
    log.checkpoint(log.log_end(), b"of epoch 0");
    let stale: Vec<_> = index_files(&vfs)
        .into_iter()
        .map(|path| (vfs.read_file(&path, 1 << 20).unwrap(), path))
        .collect();
    log.truncate_to(o(0)).unwrap();
    log.assign_epoch(e(1), o(0)).unwrap();
    for _ in 0..20 {
        log.append_as_leader(e(1), &batch(2, b"some value", 77))
            .unwrap();
    }
    flush(&mut log);
    assert_eq!(log.producers(), None);
    for (bytes, path) in stale {
        let file = vfs.open(&path, OpenMode::Create).unwrap();
        file.set_len(0).unwrap();
        file.write_all_at(&bytes, 0).unwrap();
    }
    let (log, _) = open(&vfs.restart_process());
    assert_eq!((log.log_end(), log.producers()), (o(40), None));
    assert_eq!(log.max_timestamp(o(40)).unwrap(), Some(78));
    log.verify().unwrap();
}

#[test]
fn a_truncation_of_what_was_never_committed_leaves_a_table_of_producers() {
    let (_, mut log) = filled(0, 4);
    log.checkpoint(o(8), b"committed");
    // An isolated leader keeps appending for a long time.
    for _ in 0..3 {
        fill(&mut log, 0, 4);
        log.checkpoint(o(8), b"lost");
    }
    log.truncate_to(o(9)).unwrap();
    assert_eq!(log.producers(), Some((o(8), b"committed".to_vec())));
}

#[test]
fn an_unreadable_index_is_not_needed() {
    let (vfs, mut log) = filled(0, 20);
    flush(&mut log);
    let before = everything(&log);
    vfs.inject("index", DiskFault::FailRead);
    let (log, cut) = open(&vfs.restart_process());
    assert_eq!((everything(&log), cut), (before, 0));
}

#[test]
fn a_full_disk_for_hints_stops_nothing() {
    let vfs = MemVfs::new();
    let (mut log, _) = open(&vfs);
    vfs.inject("index", DiskFault::Full);
    vfs.inject("producers", DiskFault::Full);
    fill(&mut log, 0, 20);
    log.checkpoint(log.log_end(), b"lost");
    flush(&mut log);
    assert_eq!(log.producers(), None);
    let before = everything(&log);
    assert_eq!(everything(&open(&vfs.restart_process()).0), before);
}
