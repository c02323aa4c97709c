//! Logs that are set aside, truncated records, and the evidence of a rollback.

use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{LogStore, OpenMode, Rng, UnixMillis};

use crate::KeptReason;
use crate::tests::*;

fn written(vfs: &MemVfs) -> (SegmentLogStore, Vec<u8>) {
    let logs = store(vfs);
    logs.remember_stored().unwrap();
    let mut log = logs.open(partition()).unwrap().log;
    fill(&mut *log, 0, 9);
    flush(&mut *log);
    (logs, everything(&*log))
}

#[test]
fn a_log_that_is_set_aside_returns_whole_at_the_next_start_unless_it_has_a_time() {
    for since in [None, Some(UnixMillis(7))] {
        let vfs = MemVfs::new();
        let (logs, records) = written(&vfs);
        let path = logs.kept().set_aside(partition(), since).unwrap().unwrap();
        assert_eq!(logs.list().unwrap(), []);
        assert_eq!(logs.remembered().unwrap().unwrap().len(), 0);
        let [kept] = &logs.kept().list().unwrap()[..] else {
            panic!("one log was set aside");
        };
        let found = (kept.partition, kept.reason, kept.since, &kept.path);
        assert_eq!(found, (partition(), KeptReason::SetAside, since, &path));

        let vfs = vfs.lose_power(&mut Rng::new(1));
        let left = store(&vfs).kept().list().unwrap();
        assert_eq!(left.len(), usize::from(since.is_some()));
        if since.is_some() {
            let original = Path::new(DIR).join(partition().to_string());
            vfs.rename(&path, &original).unwrap();
        }
        assert_eq!(everything(&open(&vfs).0), records);
    }
}

#[test]
fn truncated_records_survive_a_power_loss_and_the_removal_of_their_log() {
    let vfs = MemVfs::new();
    let (logs, records) = written(&vfs);
    let is_kept = logs.keep_truncated(partition(), UnixMillis(7), o(4), &records);
    assert!(is_kept.unwrap());
    logs.remove(partition()).unwrap();
    let vfs = vfs.lose_power(&mut Rng::new(1));
    let logs = store(&vfs);
    let kept = logs.kept().list().unwrap().remove(0);
    let expected = (KeptReason::Truncated, Some(UnixMillis(7)));
    assert_eq!((kept.reason, kept.since), expected);
    let file = kept.path.join("00000000000000000004.log");
    assert_eq!(vfs.read_file(&file, 1 << 20).unwrap(), records);
    logs.kept().delete(&kept).unwrap();
    assert_eq!(logs.kept().list().unwrap(), []);
}

#[test]
fn the_committed_offsets_are_not_rolled_back_with_the_directory_of_the_logs() {
    let vfs = MemVfs::new();
    let (logs, _) = written(&vfs);
    let checkpoint = Path::new(DIR).join("high-watermarks");
    logs.save_checkpoint(&[(partition(), o(2))]).unwrap();
    let older = vfs.read_file(&checkpoint, 1 << 20).unwrap();
    logs.save_checkpoint(&[(partition(), o(18))]).unwrap();
    vfs.write_file_atomically(&checkpoint, &older).unwrap();
    let logs = store(&vfs.restart_process());
    assert_eq!(logs.load_checkpoint().unwrap(), [(partition(), o(2))]);
    assert_eq!(logs.committed_offsets().unwrap()[&partition()], o(18));
}

#[test]
fn a_corrupt_log_is_kept_beside_its_replacement() {
    let vfs = MemVfs::new();
    let (logs, records) = written(&vfs);
    let half_cleaned = "00000000000000000000.tmp";
    let dir = Path::new(DIR).join(partition().to_string());
    drop(
        vfs.open(&dir.join(half_cleaned), OpenMode::CreateNew)
            .unwrap(),
    );
    vfs.sync_dir(&dir).unwrap();
    logs.kept()
        .keep_corrupt(partition(), UnixMillis(7))
        .unwrap();
    logs.remove(partition()).unwrap();
    let vfs = vfs.lose_power(&mut Rng::new(1));
    assert_eq!(open(&vfs).0.log_end(), o(0));
    let [kept] = store(&vfs).kept().list().unwrap().try_into().unwrap();
    assert_eq!(kept.reason, KeptReason::Corrupt);
    assert!(!vfs.exists(&kept.path.join(half_cleaned)).unwrap());
    let segments = crate::segment::Segment::list(&vfs, &kept.path).unwrap();
    let bytes = segments
        .iter()
        .flat_map(|(_, path)| vfs.read_file(path, 1 << 20).unwrap());
    assert!(bytes.eq(records));
}

/// Truncates the log of [`written`] to its saved high watermark.
fn truncate(logs: &SegmentLogStore) {
    let mut log = logs.open(partition()).unwrap().log;
    logs.save_checkpoint(&[(partition(), o(4))]).unwrap();
    log.truncate_to(o(4)).unwrap();
}

#[test]
fn a_longer_copy_from_before_a_truncation_is_reported_until_the_next_checkpoint() {
    let whole = Path::new(DIR);
    for path in [whole.to_owned(), whole.join(partition().to_string())] {
        let vfs = MemVfs::new();
        let (logs, _) = written(&vfs);
        let older = vfs.copy();
        truncate(&logs);
        let mut vfs = vfs.lose_power(&mut Rng::new(1));
        assert_eq!(store(&vfs).committed_offsets().unwrap()[&partition()], o(4));
        vfs.restore_directory(&path, &older);
        for _restart in 0..2 {
            vfs = vfs.restart_process();
            let logs = store(&vfs);
            assert_eq!(logs.committed_offsets().unwrap()[&partition()], Offset::MAX);
            assert_eq!(logs.load_checkpoint().unwrap(), []);
        }
        let logs = store(&vfs);
        logs.remember_stored().unwrap();
        logs.save_checkpoint(&[(partition(), o(2))]).unwrap();
        let logs = store(&vfs.restart_process());
        assert_eq!(logs.committed_offsets().unwrap()[&partition()], o(2));
    }
}

#[test]
fn the_successor_of_a_truncated_log_is_no_older_copy() {
    for restarts in [false, true] {
        let mut vfs = MemVfs::new();
        let (mut logs, _) = written(&vfs);
        truncate(&logs);
        logs.remove(partition()).unwrap();
        if restarts {
            vfs = vfs.restart_process();
            logs = store(&vfs);
            logs.remember_stored().unwrap();
        }
        let mut log = logs.open(partition()).unwrap().log;
        fill(&mut *log, 0, 9);
        flush(&mut *log);
        let logs = store(&vfs.lose_power(&mut Rng::new(1)));
        assert_eq!(logs.committed_offsets().unwrap()[&partition()], o(4));
    }
}

#[test]
fn neither_a_crash_nor_a_full_disk_leaves_a_truncation_uncounted() {
    let changes: [fn(&mut dyn ReplicaLog) -> bool; 3] = [
        |log| log.truncate_to(o(4)).is_ok(),
        |log| log.reset_to(o(0)).is_ok(),
        |log| log.reset_for_copy(o(0), o(18)).is_ok(),
    ];
    for change in changes {
        for syncs in std::iter::once(None).chain((0..).map(Some)) {
            let vfs = MemVfs::new();
            let (logs, records) = written(&vfs);
            let older = vfs.copy();
            let mut log = logs.open(partition()).unwrap().log;
            match syncs {
                Some(syncs) => vfs.blow_after_syncs(syncs),
                None => vfs.limit_space(Some(0)),
            }
            let is_complete = change(&mut *log) && syncs.is_some();
            vfs.limit_space(None);
            let vfs = vfs.lose_power(&mut Rng::new(1));
            if everything(&open(&vfs).0) == records {
                assert!(!is_complete);
                continue;
            }
            vfs.restore_directory(Path::new(DIR), &older);
            let committed = store(&vfs.restart_process()).committed_offsets().unwrap();
            assert_eq!(committed.get(&partition()), Some(&Offset::MAX), "{syncs:?}");
            if is_complete {
                break;
            }
        }
    }
}

/// A restarted store whose log is a copy from before a truncation. Also returns that copy and its records.
fn rolled_back() -> (MemVfs, SegmentLogStore, MemVfs, Vec<u8>) {
    let vfs = MemVfs::new();
    let (logs, records) = written(&vfs);
    let older = vfs.copy();
    truncate(&logs);
    vfs.restore_directory(Path::new(DIR), &older);
    let vfs = vfs.restart_process();
    let logs = store(&vfs);
    logs.remember_stored().unwrap();
    (vfs, logs, older, records)
}

#[test]
fn a_rollback_stays_reported_if_a_crash_prevents_the_truncation_of_its_tail() {
    for syncs in 0.. {
        let (vfs, logs, _older, records) = rolled_back();
        let mut log = logs.open(partition()).unwrap().log;
        vfs.blow_after_syncs(syncs);
        let is_complete = log.truncate_to(o(4)).is_ok() && !vfs.is_blown();
        let vfs = vfs.lose_power(&mut Rng::new(1));
        let committed = store(&vfs).committed_offsets().unwrap();
        let is_reported = committed.get(&partition()) == Some(&Offset::MAX);
        assert!(is_reported || everything(&open(&vfs).0) != records);
        if is_complete {
            assert!(!is_reported);
            break;
        }
    }
}

#[test]
fn a_rolled_back_log_is_not_truncated_while_the_count_cannot_be_saved() {
    let (vfs, logs, older, records) = rolled_back();
    let mut log = logs.open(partition()).unwrap().log;
    vfs.limit_space(Some(0));
    assert!(log.truncate_to(o(4)).is_err());
    assert_eq!(everything(&*log), records);
    vfs.limit_space(None);
    assert_eq!(log.truncate_to(o(4)).unwrap(), o(4));
    logs.save_checkpoint(&[(partition(), o(4))]).unwrap();
    vfs.restore_directory(Path::new(DIR), &older);
    assert_eq!(committed(&vfs), Some(Offset::MAX));
}

/// What a start after a power loss would find.
fn committed(vfs: &MemVfs) -> Option<Offset> {
    let logs = store(&vfs.copy().lose_power(&mut Rng::new(1)));
    logs.committed_offsets().unwrap().get(&partition()).copied()
}

#[test]
fn a_catch_up_outlasts_restarts_and_older_checkpoints_until_one_covers_it() {
    let vfs = MemVfs::new();
    let (logs, _) = written(&vfs);
    let older = vfs.copy();
    logs.record_catch_up(partition(), o(16), o(18));
    logs.sync_catch_ups();
    let vfs = vfs.lose_power(&mut Rng::new(1));
    let logs = store(&vfs);
    logs.remember_stored().unwrap();
    logs.record_catch_up(partition(), o(0), o(18));
    logs.save_checkpoint(&[(partition(), o(4))]).unwrap();
    assert_eq!(committed(&vfs), Some(o(16)));
    assert_eq!(logs.load_checkpoint().unwrap(), [(partition(), o(4))]);

    logs.save_checkpoint(&[(partition(), o(16))]).unwrap();
    let file = Path::new(DIR).with_file_name("CATCH-UPS");
    assert!(vfs.read_file(&file, 1 << 20).unwrap().is_empty());
    let vfs = vfs.lose_power(&mut Rng::new(1));
    vfs.restore_directory(Path::new(DIR), &older);
    assert_eq!(committed(&vfs), Some(o(16)));
}

#[test]
fn a_catch_up_ends_with_its_records_and_a_corrupt_one_affects_no_other() {
    let vfs = MemVfs::new();
    let (logs, _) = written(&vfs);
    logs.record_catch_up(PartitionId::new(partition().topic, 77), o(5), o(5));
    logs.record_catch_up(partition(), o(16), o(18));
    logs.record_catch_up(partition(), o(2), o(6));
    let file = Path::new(DIR).with_file_name("CATCH-UPS");
    let file = vfs.open(&file, OpenMode::ReadWrite).unwrap();
    file.write_all_at(b"corrupt", 30).unwrap();
    assert_eq!(
        logs.committed_offsets().unwrap(),
        [(partition(), o(6))].into()
    );
    logs.remove(partition()).unwrap();
    assert!(logs.committed_offsets().unwrap().is_empty());
}

#[test]
fn the_next_checkpoint_covers_a_catch_up_that_could_not_be_synced() {
    let vfs = MemVfs::new();
    let (logs, _) = written(&vfs);
    let older = vfs.copy();
    vfs.inject("CATCH-UPS", DiskFault::FailSync);
    logs.record_catch_up(partition(), o(16), o(18));
    logs.sync_catch_ups();
    logs.save_checkpoint(&[(partition(), o(17))]).unwrap();
    let vfs = vfs.lose_power(&mut Rng::new(1));
    vfs.heal();
    vfs.restore_directory(Path::new(DIR), &older);
    assert_eq!(committed(&vfs), Some(o(17)));
}
