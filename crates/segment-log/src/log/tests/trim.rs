//! Trims whose syncs run in a job.

use rivven_core_types::{BackgroundTrim, Durability, LogConfig, LogStore, Rng, TrimJob};

use crate::tests::*;

/// A durable log of 40 records in two epochs, and the job that trims it at `start`.
fn trimming(start: i64) -> (MemVfs, SegmentLogStore, SegmentLog, TrimJob) {
    let vfs = MemVfs::new();
    let store = store(&vfs);
    assert!(store.removal_job().is_none());
    let (mut log, _) = store.open_log(partition()).unwrap();
    fill(&mut log, 0, 10);
    fill(&mut log, 1, 10);
    flush(&mut log);
    let syncs = vfs.syncs();
    let job = log.begin_trim(o(start)).unwrap().unwrap();
    assert_eq!(vfs.syncs(), syncs);
    (vfs, store, log, job)
}

#[test]
fn only_the_job_of_a_trim_syncs_and_the_log_is_served_meanwhile() {
    let (vfs, _store, mut log, job) = trimming(40);
    let (syncs, records) = (vfs.syncs(), everything(&log));
    log.append_batch(&batch(1, b"v", 0)).unwrap();
    log.append_replicated_batches(&[at(41, 1, 1)]).unwrap();
    assert_eq!(vfs.syncs(), syncs);
    job();
    assert_eq!(vfs.syncs(), syncs + 2);
    assert_eq!(contents(&log, o(40)).unwrap(), records);
    log.finish_trim().unwrap();
    log.append_batch(&batch(1, b"v", 0)).unwrap();
    assert_eq!(vfs.syncs(), syncs + 2);
    assert_eq!((log.log_start(), segment_files(&vfs).len()), (o(40), 1));
}

#[test]
fn a_power_loss_at_any_step_of_a_trim_keeps_the_reported_start_and_the_records_after_it() {
    for (start, seed) in [5, 24, 40]
        .into_iter()
        .flat_map(|s| (0..200).map(move |n| (s, n)))
    {
        let (vfs, store, mut log, job) = trimming(start);
        vfs.blow_after(seed / 4);
        job();
        let _blown = log.finish_trim();
        let _blown = store.removal_job().map(|job| job());
        let (after, cut) = open(&vfs.lose_power(&mut Rng::new(seed)));
        after.verify().unwrap();
        assert!([log.log_start(), o(start)].contains(&after.log_start()));
        assert_eq!((after.log_end(), cut), (o(40), 0));
        assert_eq!(after.epochs().entries()[0].1, after.log_start());
    }
}

#[test]
fn a_late_job_does_not_undo_a_later_change() {
    let changes: [fn(&mut SegmentLog); 5] = [
        |log| log.reset_to(o(3)).unwrap(),
        |log| log.trim_start(o(30)).unwrap(),
        |log| assert_eq!(log.truncate_to(o(24)).unwrap(), o(24)),
        |log| log.assign_epoch(e(2), o(40)).unwrap(),
        |log| {
            log.configure(&LogConfig::default(), Durability::Replicated)
                .unwrap()
        },
    ];
    let state = |log: &SegmentLog| {
        (
            log.log_start(),
            log.is_lazy(),
            log.epochs().clone(),
            everything(log),
        )
    };
    for change in changes {
        let (vfs, _store, mut log, job) = trimming(24);
        change(&mut log);
        let expected = state(&log);
        job();
        log.finish_trim().unwrap();
        assert_eq!(state(&log), expected);
        assert_eq!(state(&open(&vfs.lose_power(&mut Rng::new(1))).0), expected);
    }
}

#[test]
fn a_late_job_does_not_bring_back_a_removed_log() {
    let (vfs, logs, log, job) = trimming(24);
    drop(log);
    logs.remove(partition()).unwrap();
    job();
    assert_eq!(store(&vfs.restart_process()).list().unwrap(), []);
}

#[test]
fn a_failed_sync_of_a_trim_poisons_the_log_and_deletes_nothing() {
    let (vfs, _store, mut log, job) = trimming(24);
    let records = everything(&log);
    vfs.fail_sync_after("meta.tmp", 0);
    job();
    assert!(matches!(log.finish_trim(), Err(LogError::Io(_))));
    assert!(log.append_batch(&batch(1, b"v", 0)).is_err());
    assert_eq!(everything(&log), records);
}
