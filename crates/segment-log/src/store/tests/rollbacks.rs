//! Older copies of a log, and of the whole directory.

use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{LogStore, OpenMode, Rng};

use crate::disk::frame::{self, FileKind};
use crate::tests::*;

/// A store that keeps positions, and its log with 18 records of epoch 0.
fn written(vfs: &MemVfs) -> (SegmentLogStore, Box<dyn ReplicaLog>) {
    let logs = store(vfs);
    logs.remember_stored().unwrap();
    let mut log = logs.open(partition()).unwrap().log;
    fill(&mut *log, 0, 9);
    flush(&mut *log);
    (logs, log)
}

fn save(logs: &SegmentLogStore, high_watermark: i64) {
    let checkpoint = [(partition(), o(high_watermark))];
    logs.save_checkpoint(&checkpoint).unwrap();
}

/// What a start after a power loss would find.
fn after_power_loss(vfs: &MemVfs) -> SegmentLogStore {
    let vfs = vfs.copy().lose_power(&mut Rng::new(1));
    vfs.heal();
    store(&vfs)
}

fn committed(vfs: &MemVfs) -> Option<Offset> {
    let offsets = after_power_loss(vfs).committed_offsets().unwrap();
    offsets.get(&partition()).copied()
}

fn log_dir() -> PathBuf {
    Path::new(DIR).join(partition().to_string())
}

fn beside(name: &str) -> PathBuf {
    Path::new(DIR).with_file_name(name)
}

/// Replaces the log's records from offset 4 on by four of epoch 1, which are committed.
fn rewrite_tail(logs: &SegmentLogStore, log: &mut dyn ReplicaLog) {
    log.truncate_to(o(4)).unwrap();
    fill(log, 1, 2);
    flush(log);
    save(logs, 8);
}

#[test]
fn the_committed_offsets_are_not_rolled_back_with_the_directory_of_the_logs() {
    let vfs = MemVfs::new();
    let (logs, _log) = written(&vfs);
    save(&logs, 2);
    let older = vfs.copy();
    save(&logs, 18);
    vfs.restore_directory(Path::new(DIR), &older);
    let logs = store(&vfs.restart_process());
    assert_eq!(logs.load_checkpoint().unwrap(), [(partition(), o(2))]);
    assert_eq!(logs.committed_offsets().unwrap()[&partition()], o(18));
    #[expect(deprecated, reason = "the adapter must keep working")]
    let copy = logs.checkpoint_copy().unwrap();
    assert_eq!(copy, [(partition(), o(18))]);
}

#[test]
fn an_older_directory_is_recognized_without_any_log_until_it_is_accepted() {
    let mut vfs = MemVfs::new();
    let (logs, _log) = written(&vfs);
    let older = vfs.copy();
    logs.remove(partition()).unwrap();
    logs.save_checkpoint(&[]).unwrap();
    assert!(!after_power_loss(&vfs).is_older_copy());
    vfs.restore_directory(Path::new(DIR), &older);
    for _restart in 0..2 {
        vfs = vfs.restart_process();
        assert!(store(&vfs).is_older_copy());
    }
    let logs = store(&vfs);
    logs.remember_stored().unwrap();
    assert!(!logs.is_older_copy());
    assert!(!after_power_loss(&vfs).is_older_copy());
}

#[test]
fn neither_a_crash_nor_a_full_disk_during_a_checkpoint_looks_like_a_rollback() {
    for syncs in std::iter::once(None).chain((0..).map(Some)) {
        let vfs = MemVfs::new();
        let (logs, _log) = written(&vfs);
        match syncs {
            Some(syncs) => vfs.blow_after_syncs(syncs),
            None => vfs.limit_space(Some(0)),
        }
        let is_complete = logs.save_checkpoint(&[(partition(), o(18))]).is_ok() && !vfs.is_blown();
        vfs.limit_space(None);
        for seed in 0..8 {
            let vfs = vfs.copy().lose_power(&mut Rng::new(seed));
            assert!(!store(&vfs).is_older_copy(), "{syncs:?}");
        }
        if is_complete && syncs.is_some() {
            break;
        }
    }
}

#[test]
fn a_longer_copy_from_before_a_truncation_is_reported_until_it_is_accepted() {
    for path in [PathBuf::from(DIR), log_dir()] {
        let mut vfs = MemVfs::new();
        let (logs, mut log) = written(&vfs);
        let older = vfs.copy();
        rewrite_tail(&logs, &mut *log);
        assert_eq!(committed(&vfs), Some(o(8)));
        vfs.restore_directory(&path, &older);
        for _restart in 0..2 {
            vfs = vfs.restart_process();
            let logs = store(&vfs);
            assert_eq!(logs.committed_offsets().unwrap()[&partition()], Offset::MAX);
            assert_eq!(logs.load_checkpoint().unwrap(), []);
            assert_eq!(logs.is_older_copy(), path == Path::new(DIR));
        }
        store(&vfs).remember_stored().unwrap();
        assert_eq!(committed(&vfs), None);
        // The stale tail never counts as committed.
        assert_eq!(after_power_loss(&vfs).load_checkpoint().unwrap(), []);
    }
}

#[test]
fn a_catch_up_reveals_a_longer_copy_before_any_checkpoint() {
    let vfs = MemVfs::new();
    let (logs, mut log) = written(&vfs);
    let older = vfs.copy();
    log.truncate_to(o(4)).unwrap();
    fill(&mut *log, 1, 2);
    logs.record_catch_up(partition(), o(8), o(8));
    logs.sync_catch_ups();
    flush(&mut *log);
    vfs.restore_directory(&log_dir(), &older);
    assert_eq!(committed(&vfs), Some(Offset::MAX));
}

#[test]
fn the_successor_of_a_removed_log_is_no_older_copy() {
    for restarts in [false, true] {
        let mut vfs = MemVfs::new();
        let (mut logs, mut log) = written(&vfs);
        rewrite_tail(&logs, &mut *log);
        drop(log);
        logs.remove(partition()).unwrap();
        if restarts {
            vfs = vfs.restart_process();
            logs = store(&vfs);
            logs.remember_stored().unwrap();
        }
        let mut log = logs.open(partition()).unwrap().log;
        fill(&mut *log, 0, 1);
        flush(&mut *log);
        assert_eq!(committed(&vfs), None);
    }
}

#[test]
fn no_crash_during_a_truncation_leaves_a_log_below_its_position() {
    let changes: [fn(&mut dyn ReplicaLog) -> bool; 3] = [
        |log| log.truncate_to(o(4)).is_ok(),
        |log| log.reset_to(o(0)).is_ok(),
        |log| log.reset_for_copy(o(0), o(18)).is_ok(),
    ];
    for change in changes {
        for syncs in 0.. {
            let vfs = MemVfs::new();
            let (logs, mut log) = written(&vfs);
            save(&logs, 18);
            vfs.blow_after_syncs(syncs);
            let is_complete = change(&mut *log) && !vfs.is_blown();
            let logs = store(&vfs.lose_power(&mut Rng::new(1)));
            let committed = logs.committed_offsets().unwrap().remove(&partition());
            let (end, _cut) = logs.recover_log(partition()).unwrap();
            assert!(committed <= Some(end), "{syncs}: {committed:?}, {end}");
            if is_complete {
                break;
            }
        }
    }
}

#[test]
fn a_checkpoint_from_before_a_truncation_does_not_raise_the_position_again() {
    let vfs = MemVfs::new();
    let (logs, mut log) = written(&vfs);
    log.truncate_to(o(4)).unwrap();
    save(&logs, 18);
    assert_eq!(committed(&vfs), Some(o(4)));
}

#[test]
fn a_log_is_not_truncated_while_its_position_cannot_be_lowered() {
    let vfs = MemVfs::new();
    let (logs, mut log) = written(&vfs);
    save(&logs, 18);
    vfs.inject("POSITIONS", DiskFault::FailSync);
    assert!(log.truncate_to(o(4)).is_err());
    assert_eq!(log.log_end(), o(18));
    vfs.heal();
    assert_eq!(log.truncate_to(o(4)).unwrap(), o(4));
    assert_eq!(committed(&vfs), Some(o(4)));
}

#[test]
fn a_catch_up_outlasts_restarts_and_older_checkpoints() {
    let vfs = MemVfs::new();
    let (logs, _log) = written(&vfs);
    logs.record_catch_up(partition(), o(16), o(18));
    logs.sync_catch_ups();
    let vfs = vfs.lose_power(&mut Rng::new(1));
    let logs = store(&vfs);
    logs.remember_stored().unwrap();
    logs.record_catch_up(partition(), o(0), o(18));
    save(&logs, 4);
    assert_eq!(committed(&vfs), Some(o(16)));
    assert_eq!(logs.load_checkpoint().unwrap(), [(partition(), o(4))]);
}

#[test]
fn a_position_ends_with_its_records_and_a_corrupt_one_affects_no_other() {
    let vfs = MemVfs::new();
    let (logs, _log) = written(&vfs);
    logs.record_catch_up(PartitionId::new(partition().topic, 77), o(5), o(5));
    logs.record_catch_up(partition(), o(16), o(18));
    logs.record_catch_up(partition(), o(2), o(6));
    let file = vfs.open(&beside("POSITIONS"), OpenMode::ReadWrite).unwrap();
    file.write_all_at(b"corrupt", 2 * 64 + 20).unwrap();
    let found = || store(&vfs.copy().restart_process()).committed_offsets();
    assert_eq!(found().unwrap(), [(partition(), o(6))].into());
    logs.remove(partition()).unwrap();
    assert!(found().unwrap().is_empty());
}

#[test]
fn the_next_checkpoint_covers_a_catch_up_that_could_not_be_synced() {
    let vfs = MemVfs::new();
    let (logs, _log) = written(&vfs);
    vfs.inject("POSITIONS", DiskFault::FailSync);
    logs.record_catch_up(partition(), o(16), o(18));
    logs.sync_catch_ups();
    vfs.heal();
    save(&logs, 2);
    assert_eq!(committed(&vfs), Some(o(16)));
}

/// A store with a checkpoint at offset 4, and one more file of version 0.1.4 that has `value` for the log.
fn with_old_file(name: &str, kind: FileKind, value: i64) -> MemVfs {
    let (vfs, mut log) = filled(0, 9);
    flush(&mut log);
    drop(log);
    save(&store(&vfs), 4);
    let mut body = Vec::new();
    frame::put_partition(&mut body, partition());
    body.extend(value.to_be_bytes());
    let contents = frame::encode(kind, &body);
    vfs.write_file_atomically(&beside(name), &contents).unwrap();
    vfs
}

#[test]
fn the_files_of_the_previous_release_are_converted_once() {
    for (name, kind, value, expected, is_older) in [
        ("HIGH-WATERMARKS", FileKind::Checkpoint, 4, o(4), false),
        ("HIGH-WATERMARKS", FileKind::Checkpoint, 12, o(12), true),
        ("CATCH-UPS", FileKind::CatchUp, 16, o(16), false),
        ("TRUNCATIONS", FileKind::TruncationTable, 1, o(4), false),
        (
            "TRUNCATIONS",
            FileKind::TruncationTable,
            2,
            Offset::MAX,
            false,
        ),
    ] {
        let vfs = with_old_file(name, kind, value);
        let own_count = log_dir().join("truncations");
        let one = frame::encode(FileKind::TruncationCount, &1_u64.to_be_bytes());
        vfs.write_file_atomically(&own_count, &one).unwrap();
        let inspected = crate::inspect(&vfs, Path::new(DIR), true).unwrap();
        let offline = crate::find_rollbacks(&vfs, Path::new(DIR), &inspected).unwrap();
        // The log ends at offset 18, so it reaches every other position.
        let is_reported = is_older || expected == Offset::MAX;
        assert_eq!(!offline.is_empty(), is_reported, "{name} {value}");
        let logs = store(&vfs);
        assert_eq!(logs.committed_offsets().unwrap()[&partition()], expected);
        assert_eq!(logs.is_older_copy(), is_older, "{name} {value}");
        logs.remember_stored().unwrap();
        assert!(!vfs.exists(&beside(name)).unwrap() && !vfs.exists(&own_count).unwrap());
        assert!(!after_power_loss(&vfs).is_older_copy());
        assert_eq!(
            committed(&vfs),
            Some(expected).filter(|at| *at < Offset::MAX)
        );
    }
}

#[test]
fn records_that_replace_committed_ones_do_not_inherit_their_high_watermark() {
    for end in [o(1), o(0)] {
        let vfs = MemVfs::new();
        let before = store(&vfs);
        before.remember_stored().unwrap();
        let mut log = before.open(partition()).unwrap().log;
        let write = |log: &mut dyn ReplicaLog, epoch| {
            log.assign_epoch(epoch, log.log_end()).unwrap();
            for _ in 0..3 {
                log.append_as_leader(epoch, &batch(1, b"x", 0)).unwrap();
            }
            log.begin_flush().unwrap().job.run().unwrap();
        };
        write(&mut *log, e(1));
        let other = (PartitionId::new(partition().topic, 999), o(7));
        before
            .save_checkpoint(&[(partition(), o(3)), other])
            .unwrap();
        if end == o(0) {
            log.reset_to(end).unwrap();
        } else {
            log.truncate_to(end).unwrap();
        }
        write(&mut *log, e(2));
        let after = store(&vfs.restart_process());
        assert_eq!(
            after.load_checkpoint().unwrap(),
            [(partition(), end), other]
        );
    }
}

/// Appends three durable records in `epoch`.
fn write_three(log: &mut dyn ReplicaLog, epoch: i32) {
    log.assign_epoch(e(epoch), log.log_end()).unwrap();
    for _ in 0..3 {
        log.append_as_leader(e(epoch), &batch(1, b"x", 0)).unwrap();
    }
    log.begin_flush().unwrap().job.run().unwrap();
}

#[test]
fn a_saved_high_watermark_beyond_the_log_end_goes_before_the_log_grows() {
    let also_short = PartitionId::new(partition().topic, 998);
    let unopened = (PartitionId::new(partition().topic, 999), o(7));
    for restarts in [false, true] {
        let mut vfs = MemVfs::new();
        let mut logs = store(&vfs);
        logs.remember_stored().unwrap();
        for id in [partition(), also_short] {
            write_three(&mut *logs.open(id).unwrap().log, 1);
        }
        // The logs have lost their tails, or this was read before they were truncated.
        let too_high = [(partition(), o(5)), (also_short, o(4)), unopened];
        logs.save_checkpoint(&too_high).unwrap();
        if restarts {
            vfs = vfs.restart_process();
            logs = store(&vfs);
        }
        let _also_short = logs.open(also_short).unwrap();
        write_three(&mut *logs.open(partition()).unwrap().log, 2);
        let after = store(&vfs.restart_process());
        assert_eq!(after.load_checkpoint().unwrap(), [unopened]);
    }
}

#[test]
fn a_truncation_lowers_the_high_watermark_of_a_checkpoint_that_was_interrupted() {
    let vfs = MemVfs::new();
    let before = store(&vfs);
    before.remember_stored().unwrap();
    write_three(&mut *before.open(partition()).unwrap().log, 1);
    // A checkpoint writes this file first, and the positions afterwards.
    let saved = [(partition(), o(3))];
    crate::state_files::high_watermarks::save(&vfs, before.dir(), &saved).unwrap();

    let vfs = vfs.restart_process();
    let restarted = store(&vfs);
    let mut log = restarted.open(partition()).unwrap().log;
    log.truncate_to(o(1)).unwrap();
    write_three(&mut *log, 2);
    let after = store(&vfs.restart_process());
    assert_eq!(after.load_checkpoint().unwrap(), [(partition(), o(1))]);
}
