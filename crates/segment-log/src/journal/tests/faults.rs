//! A journal that fails, is corrupt, or belongs to logs that fail.

use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{Durability, LogConfig, LogStore, Rng};

use crate::inspect;
use crate::tests::*;

/// Flushes through the journal if it accepts the log, and returns whether it did.
pub(crate) fn flush_through(store: &SegmentLogStore, log: &mut dyn ReplicaLog) -> bool {
    let mut ticket = log.begin_flush().unwrap();
    let is_durable = ticket.job.join_journal() && store.commit_journal();
    let result = if is_durable { Ok(()) } else { ticket.job.run() };
    log.finish_flush(ticket.end, ticket.generation, result)
        .unwrap();
    is_durable
}

/// A store whose journal exists, and a log with a record in that journal.
fn begin(vfs: &MemVfs) -> (SegmentLogStore, SegmentLog) {
    let logs = store(vfs);
    let (mut log, _) = logs.open_log(partition()).unwrap();
    fill(&mut log, 0, 1);
    assert!(!flush_through(&logs, &mut log), "there is no journal yet");
    logs.journal_job(false).unwrap()().unwrap();
    fill(&mut log, 0, 1);
    assert!(flush_through(&logs, &mut log));
    (logs, log)
}

fn journal() -> PathBuf {
    Path::new(DIR).join("journal")
}

#[test]
fn a_log_whose_files_lose_a_write_in_the_background_stops_and_counts_no_flush() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    fill(&mut log, 0, 1);
    let mut ticket = log.begin_flush().unwrap();
    vfs.inject(".log", DiskFault::FailSync);
    logs.journal_job(true).unwrap()().unwrap_err();
    vfs.heal();
    assert_eq!(logs.failed_logs(), [partition()]);
    assert!(!ticket.job.join_journal());
    assert!(ticket.job.run().is_err());
    // An idle log notices the failure too.
    let retained = log.apply_retention(rivven_core_types::UnixMillis(0), o(0));
    assert!(matches!(retained, Err(LogError::Io(_))));
}

/// The ways in which a store syncs a log's own files while the journal has its records.
const SYNCS: [fn(&SegmentLogStore, &mut SegmentLog) -> bool; 4] = [
    |logs, _| logs.journal_job(true).unwrap()().is_ok(),
    |logs, _| logs.mark_stopped().is_ok(),
    |_, log| log.truncate_to(o(2)).is_ok(),
    |_, log| {
        fill(log, 0, 1);
        log.flush().is_ok()
    },
];

#[test]
fn the_journal_keeps_the_records_of_a_log_whose_sync_fails_until_a_replay_succeeds() {
    for (seed, sync) in (0..40).zip(SYNCS.iter().cycle()) {
        let mut rng = Rng::new(seed);
        let vfs = MemVfs::new();
        let (logs, mut log) = begin(&vfs);
        let durable = everything(&log);
        vfs.inject(".log", DiskFault::FailSync);
        assert!(!sync(&logs, &mut log));
        vfs.heal();
        // The disk would now report success, although the write is lost.
        logs.journal_job(true).unwrap()().unwrap_err();
        logs.mark_stopped().unwrap_err();
        drop((logs, log));
        let mut vfs = vfs.restart_process();
        for (pattern, fault) in [
            (".log", DiskFault::FailSync),
            (".log", DiskFault::FailWrite),
            ("logs/journal", DiskFault::FailRead),
        ] {
            if seed % 8 < 4 {
                vfs = vfs.lose_power(&mut rng);
            }
            vfs.inject(pattern, fault);
            let opened = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), config());
            let error = opened.unwrap_err().to_string();
            assert!(error.contains("repair the disk"), "{error}");
            vfs.heal();
        }
        drop(store(&vfs));
        let (log, _) = open(&vfs.lose_power(&mut rng));
        assert_eq!(contents(&log, o(4)).unwrap(), durable, "seed {seed}");
    }
}

#[test]
fn other_logs_are_truncated_and_flushed_while_the_journal_keeps_a_failed_one() {
    for seed in 0..20 {
        let vfs = MemVfs::new();
        drop(begin(&vfs));
        let roomy = SegmentLogConfig {
            max_open_files: 16,
            ..config()
        };
        let logs = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), roomy).unwrap();
        let other = PartitionId::new(TopicId::from_bytes([8; 16]), 0);
        let mut both = [partition(), other].map(|id| logs.open_log(id).unwrap().0);
        for log in &mut both {
            fill(log, 0, 2);
            assert!(flush_through(&logs, log));
        }
        vfs.inject(&format!("{}/0", partition()), DiskFault::FailSync);
        logs.journal_job(true).unwrap()().unwrap_err();
        vfs.heal();
        both[1].truncate_to(o(2)).unwrap();
        // More than the journal holds.
        for _ in 0..40 {
            fill(&mut both[1], 1, 1);
            flush_through(&logs, &mut both[1]);
        }
        let expected = both.each_ref().map(|log| everything(log));
        let logs = store(&vfs.lose_power(&mut Rng::new(seed)));
        let found = [partition(), other].map(|id| everything(&logs.open_log(id).unwrap().0));
        assert_eq!(found, expected, "seed {seed}");
    }
}

#[test]
fn removing_a_failed_log_frees_the_journal() {
    let vfs = MemVfs::new();
    let (logs, log) = begin(&vfs);
    vfs.inject(".log", DiskFault::FailSync);
    logs.journal_job(true).unwrap()().unwrap_err();
    vfs.heal();
    drop(log);
    logs.remove(partition()).unwrap();
    assert_eq!(logs.failed_logs(), []);
    logs.mark_stopped().unwrap();
}

#[test]
fn a_failed_background_sync_of_a_log_that_acknowledges_unflushed_records_is_a_loss() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    log.configure(&LogConfig::default(), Durability::Replicated)
        .unwrap();
    fill(&mut log, 0, 1);
    assert!(flush_through(&logs, &mut log));
    fill(&mut log, 0, 1);
    logs.mark_running().unwrap();
    vfs.inject(".log", DiskFault::FailSync);
    logs.journal_job(true).unwrap()().unwrap_err();
    vfs.heal();
    drop((logs, log));
    assert!(open(&vfs.restart_process()).1 > 0);
}

#[test]
fn a_failed_journal_is_disabled_and_settled_before_any_truncation() {
    for seed in 0..20 {
        let vfs = MemVfs::new();
        let (logs, mut log) = begin(&vfs);
        vfs.inject("journal", DiskFault::FailSync);
        fill(&mut log, 0, 2);
        assert!(!flush_through(&logs, &mut log));
        assert_eq!(log.durable_end(), o(8), "its own files were synced");
        vfs.heal();
        log.truncate_to(o(2)).unwrap();
        fill(&mut log, 1, 1);
        assert!(!flush_through(&logs, &mut log));
        let kept = everything(&log);
        let (log, cut) = open(&vfs.lose_power(&mut Rng::new(seed)));
        assert_eq!((cut, everything(&log)), (0, kept), "seed {seed}");
    }
}

#[test]
fn a_failed_journal_is_settled_in_the_background_once_the_disk_works_again() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    vfs.inject("journal", DiskFault::FailSync);
    fill(&mut log, 0, 2);
    assert!(!flush_through(&logs, &mut log));
    logs.journal_job(true).unwrap()().unwrap_err();
    assert!(logs.journal_job(false).is_none());
    vfs.heal();
    logs.journal_job(true).unwrap()().unwrap();
    assert!(logs.journal_job(true).is_none());

    let kept = everything(&log);
    let vfs = vfs.lose_power(&mut Rng::new(1));
    assert!(!crate::awaits_replay(&vfs, Path::new(DIR)).unwrap());
    let (log, cut) = open(&vfs);
    assert_eq!((cut, everything(&log)), (0, kept));
}

#[test]
fn while_the_journal_can_be_neither_written_nor_settled_a_cut_fails() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    vfs.inject("journal", DiskFault::FailSync);
    fill(&mut log, 0, 2);
    assert!(!flush_through(&logs, &mut log));
    assert!(matches!(log.truncate_to(o(2)), Err(LogError::Io(_))));
}

#[test]
fn with_a_corrupt_journal_every_log_reports_lost_records() {
    let corrupt: [fn(&MemVfs); 3] = [
        |vfs| vfs.remove_file(&journal()).unwrap(),
        |vfs| vfs.flip_bit(&journal(), 100, 3).unwrap(),
        |vfs| {
            let settled = Path::new(DIR).join("journal-settled");
            vfs.flip_bit(&settled, 15, 0).unwrap();
        },
    ];
    for corrupt in corrupt {
        let vfs = MemVfs::new();
        let (logs, log) = begin(&vfs);
        let before = everything(&log);
        drop((logs, log));
        let vfs = vfs.restart_process();
        corrupt(&vfs);
        let (log, cut) = open(&vfs);
        assert_eq!((cut, everything(&log)), (1, before.clone()));
        // What was there is durable now, and the next journal is a new one.
        let vfs = vfs.lose_power(&mut Rng::new(0));
        assert_eq!(everything(&open(&vfs).0), before);
        store(&vfs).acknowledge_cut(partition()).unwrap();
        assert_eq!(open(&vfs).1, 0);
    }
}

#[test]
fn a_journal_of_another_length_is_replayed_and_recreated() {
    let vfs = MemVfs::new();
    let (_, log) = begin(&vfs);
    let before = everything(&log);
    let vfs = vfs.lose_power(&mut Rng::new(3));
    let other = SegmentLogConfig {
        journal_bytes: 64 << 10,
        ..config()
    };
    let logs = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), other).unwrap();
    let (mut log, cut) = logs.open_log(partition()).unwrap();
    assert_eq!((cut, everything(&log)), (0, before));
    assert!(!vfs.exists(&journal()).unwrap());
    fill(&mut log, 1, 1);
    assert!(!flush_through(&logs, &mut log));
    logs.journal_job(false).unwrap()().unwrap();
    fill(&mut log, 1, 1);
    assert!(flush_through(&logs, &mut log));
}

#[test]
fn an_orderly_stop_leaves_nothing_in_the_journal() {
    let vfs = MemVfs::new();
    let (logs, log) = begin(&vfs);
    let remarks = |vfs: &MemVfs| {
        let reports = inspect(vfs, Path::new(DIR), true).unwrap();
        assert!(reports[0].problem.is_none(), "{reports:?}");
        reports[0].remark.clone()
    };
    let reported = remarks(&vfs).unwrap();
    assert!(reported.contains("the next start"), "{reported}");
    logs.mark_stopped().unwrap();
    assert_eq!(remarks(&vfs), None);
    drop((logs, log));
    // An earlier build, which has no journal support, finds everything.
    let vfs = vfs.lose_power(&mut Rng::new(1));
    vfs.remove_file(&Path::new(DIR).join("journal-settled"))
        .unwrap();
    vfs.remove_file(&journal()).unwrap();
    assert_eq!(open(&vfs).0.log_end(), o(4));
}

/// The first flush leaves the file's directory entry to the journal, and the second bypasses it.
#[test]
fn a_direct_sync_after_a_journaled_flush_syncs_the_directory_entry() {
    for seed in 0..20 {
        let vfs = MemVfs::new();
        drop(begin(&vfs));
        let one_segment = SegmentLogConfig {
            segment_bytes: 1 << 20,
            max_open_files: 8,
            ..config()
        };
        let logs = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), one_segment).unwrap();
        let other = PartitionId::new(TopicId::from_bytes([8; 16]), 0);
        let mut log = logs.open(other).unwrap().log;
        log.assign_epoch(e(0), o(0)).unwrap();
        for size in [10, 40_000] {
            let large = batch(1, &vec![7; size], 0);
            log.append_as_leader(e(0), &large).unwrap();
            let mut ticket = log.begin_flush().unwrap();
            let is_durable = ticket.job.join_journal() && logs.commit_journal();
            assert_eq!(is_durable, size == 10);
            let result = if is_durable { Ok(()) } else { ticket.job.run() };
            log.finish_flush(ticket.end, ticket.generation, result)
                .unwrap();
        }
        let vfs = vfs.lose_power(&mut Rng::new(seed));
        let (log, cut) = store(&vfs).open_log(other).unwrap();
        assert_eq!((log.log_end(), cut), (o(2), 0), "seed {seed}");
    }
}

#[test]
fn after_a_power_loss_with_a_corrupt_journal_logs_are_truncated_and_not_corrupt() {
    for seed in 0..40 {
        let vfs = MemVfs::new();
        let (logs, log) = begin(&vfs);
        drop((logs, log));
        let vfs = vfs.lose_power(&mut Rng::new(seed));
        vfs.flip_bit(&journal(), 100, 3).unwrap();
        let (log, cut) = open(&vfs);
        assert!(cut > 0 && log.log_end() >= o(2), "seed {seed}");
    }
}

#[test]
fn an_earlier_build_may_run_in_between() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    logs.mark_running().unwrap();
    fill(&mut log, 0, 1);
    assert!(flush_through(&logs, &mut log));
    drop((logs, log));
    let vfs = vfs.restart_process();
    // The contents that such a build writes.
    let body = [&[1][..], &vfs.boot_id().unwrap()].concat();
    let shutdown = crate::disk::frame::encode(crate::disk::frame::FileKind::Shutdown, &body);
    vfs.write_file_atomically(&Path::new(DIR).join("shutdown"), &shutdown)
        .unwrap();
    let (log, cut) = open(&vfs);
    assert_eq!((log.log_end(), cut), (o(6), 1));
    assert!(!vfs.exists(&journal()).unwrap());
}

#[test]
fn without_a_descriptor_the_journal_waits_and_no_log_fails() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    vfs.limit_descriptors(Some(0));
    assert!(logs.journal_job(true).unwrap()().is_err());
    vfs.limit_descriptors(None);
    logs.journal_job(true).unwrap()().unwrap();
    assert!(logs.journal_job(true).is_none());
    fill(&mut log, 0, 1);
    assert!(flush_through(&logs, &mut log));
}

#[test]
fn a_log_that_has_written_much_is_synced_by_itself() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    log.append_as_leader(e(0), &batch(1, &[7; 40_000], 0))
        .unwrap();
    assert!(!flush_through(&logs, &mut log));
    fill(&mut log, 0, 1);
    assert!(flush_through(&logs, &mut log));
}

#[test]
fn flushes_go_on_while_the_settled_frame_is_recorded() {
    let vfs = MemVfs::new();
    let (logs, mut log) = begin(&vfs);
    let (journal, job) = (&logs.context().journal, logs.journal_job(true).unwrap());
    std::thread::scope(|scope| {
        let slow_disk = journal.0.settled.lock().unwrap();
        let job = scope.spawn(job);
        while journal.state().previous.as_ref().unwrap().files > 0 {
            std::thread::yield_now();
        }
        fill(&mut log, 0, 1);
        assert!(flush_through(&logs, &mut log));
        drop(slow_disk);
        job.join().unwrap().unwrap();
    });
    let acknowledged = everything(&log);
    let after = store(&vfs.lose_power(&mut Rng::new(1)));
    assert_eq!(
        everything(&after.open_log(partition()).unwrap().0),
        acknowledged
    );
}

#[test]
fn a_late_job_does_not_lower_the_settled_frame() {
    let vfs = MemVfs::new();
    let (logs, _log) = begin(&vfs);
    logs.context().journal.settle().unwrap();
    logs.context().journal.write_settled_marker(0).unwrap();
    let marker = vfs
        .read_file(&Path::new(DIR).join("journal-settled"), 100)
        .unwrap();
    assert_eq!(crate::journal::read_settled(&marker).unwrap().1, 1);
}
