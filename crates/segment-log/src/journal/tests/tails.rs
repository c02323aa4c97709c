//! Small appends that stay in memory while the journal has them.

use rivven_core_types::{Durability, LogConfig, LogStore, OpenMode, Rng};

use super::faults::flush_through;
use crate::inspect;
use crate::tests::*;

fn append(log: &mut SegmentLog) -> Result<(), LogError> {
    log.append_as_leader(e(0), &batch(1, &[7; 128], 0))
        .map(drop)
}

fn stored_bytes(vfs: &MemVfs) -> u64 {
    vfs.open(&segment_files(vfs)[0], OpenMode::Read)
        .unwrap()
        .len()
        .unwrap()
}

/// A log whose last durable record is only in memory and in the journal.
fn begin() -> (MemVfs, SegmentLogStore, SegmentLog) {
    let vfs = MemVfs::new();
    let config = SegmentLogConfig {
        segment_bytes: 1 << 20,
        journal_bytes: 256 << 10,
        ..config()
    };
    let logs = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), config).unwrap();
    let (mut log, _) = logs.open_log(partition()).unwrap();
    fill(&mut log, 0, 1);
    flush_through(&logs, &mut log);
    logs.journal_job(false).unwrap()().unwrap();
    for _ in 0..2 {
        append(&mut log).unwrap();
        assert!(flush_through(&logs, &mut log));
    }
    assert!(stored_bytes(&vfs) < log.size_bytes());
    (vfs, logs, log)
}

#[test]
fn a_segment_is_written_once_per_block_and_each_durable_record_survives_a_crash() {
    let (vfs, logs, mut log) = begin();
    let mut writes = 0;
    for seed in 0..50 {
        let before = stored_bytes(&vfs);
        append(&mut log).unwrap();
        assert!(flush_through(&logs, &mut log));
        writes += u64::from(stored_bytes(&vfs) > before);
        for after in [
            vfs.copy().restart_process(),
            vfs.copy().lose_power(&mut Rng::new(seed)),
        ] {
            let (reopened, cut_bytes) = open(&after);
            assert_eq!((everything(&reopened), cut_bytes), (everything(&log), 0));
        }
    }
    assert_eq!(writes, log.size_bytes() / 4096);
}

#[test]
fn settling_writes_the_records_and_the_durable_mark() {
    let (vfs, logs, log) = begin();
    logs.journal_job(true).unwrap()().unwrap();
    let report = &inspect(&vfs, Path::new(DIR), true).unwrap()[0];
    assert_eq!(
        (report.end, report.durable_mark),
        (log.log_end(), Some(log.log_end()))
    );
}

#[test]
fn a_record_that_comes_while_its_log_is_settled_stays_in_memory_and_survives_a_crash() {
    let (vfs, logs, mut log) = begin();
    let journal = &logs.context().journal;
    drop(logs.journal_job(true).unwrap());
    let (unsettled, last) = {
        let state = journal.state();
        let half = state.previous.as_ref().unwrap();
        (half.logs[&partition()].clone(), half.last)
    };
    let written = unsettled.empty_tails();
    let settled_bytes = log.size_bytes();
    append(&mut log).unwrap();
    assert!(flush_through(&logs, &mut log));
    unsettled
        .sync_written(written, journal.open_files())
        .unwrap();
    journal.write_settled_marker(last).unwrap();

    assert_eq!(stored_bytes(&vfs), settled_bytes);
    assert!(log.segments()[0].file.is_unsynced());
    for seed in 0..50 {
        let (reopened, cut_bytes) = open(&vfs.copy().lose_power(&mut Rng::new(seed)));
        assert_eq!((everything(&reopened), cut_bytes), (everything(&log), 0));
    }
    journal.settle().unwrap();
    assert_eq!(stored_bytes(&vfs), log.size_bytes());
}

#[test]
fn a_log_that_was_quiet_while_it_was_settled_writes_its_next_record_at_once() {
    let (vfs, logs, mut log) = begin();
    logs.journal_job(true).unwrap()().unwrap();
    append(&mut log).unwrap();
    assert_eq!(stored_bytes(&vfs), log.size_bytes());
}

#[test]
fn a_replicated_record_outlives_the_process_without_a_flush() {
    let (vfs, logs, mut log) = begin();
    append(&mut log).unwrap();
    log.configure(&LogConfig::default(), Durability::Replicated)
        .unwrap();
    assert_eq!(stored_bytes(&vfs), log.size_bytes());
    assert!(flush_through(&logs, &mut log));
    append(&mut log).unwrap();
    assert_eq!(open(&vfs.restart_process()).0.log_end(), log.log_end());
}

#[test]
fn a_disk_that_refuses_the_tail_delays_its_sync_and_loses_nothing() {
    let (vfs, logs, mut log) = begin();
    vfs.limit_space(Some(vfs.used_bytes()));
    let refusal = (0..30).find_map(|_| append(&mut log).err());
    assert!(matches!(refusal, Some(LogError::NoSpace(_))));
    let records = everything(&log);
    assert!(log.flush().unwrap_err().is_shortage());
    logs.journal_job(true).unwrap()().unwrap_err();
    assert_eq!(logs.failed_logs(), []);

    vfs.limit_space(None);
    log.flush().unwrap();
    logs.mark_stopped().unwrap();
    assert_eq!(
        everything(&open(&vfs.lose_power(&mut Rng::new(1))).0),
        records
    );
}

#[test]
fn a_tail_does_not_hide_that_another_program_has_truncated_its_file() {
    let (vfs, logs, mut log) = begin();
    vfs.open(&segment_files(&vfs)[0], OpenMode::ReadWrite)
        .unwrap()
        .set_len(10)
        .unwrap();
    logs.journal_job(true).unwrap()().unwrap();
    assert!(matches!(append(&mut log), Err(LogError::Corrupt { .. })));
}

#[test]
fn a_record_that_comes_while_its_log_is_settled_finds_a_truncated_file() {
    let (vfs, _logs, mut log) = begin();
    let file = vfs.open(&segment_files(&vfs)[0], OpenMode::ReadWrite);
    file.unwrap().set_len(10).unwrap();
    log.segments()[0].file.empty_tail().unwrap();
    assert!(matches!(append(&mut log), Err(LogError::Corrupt { .. })));
}

#[test]
fn the_scrubber_and_a_closing_log_see_the_tail() {
    let (_, _logs, mut log) = begin();
    assert_eq!(
        (log.begin_scrub(1 << 20).unwrap().job)().unwrap().next,
        log.log_end()
    );

    let (vfs, _logs, log) = begin();
    let bytes = log.size_bytes();
    drop(log);
    assert_eq!(stored_bytes(&vfs), bytes);
}

#[test]
fn the_files_of_a_killed_store_show_that_they_need_the_journal() {
    let (vfs, _logs, _log) = begin();
    let vfs = vfs.restart_process();
    let dir = Path::new(DIR).join(partition().to_string());
    assert!(crate::awaits_replay(&vfs, &dir).unwrap());
    for name in ["journal", "journal-settled"] {
        let damaged = vfs.copy();
        damaged.remove_file(&Path::new(DIR).join(name)).unwrap();
        assert!(
            inspect(&damaged, Path::new(DIR), true).unwrap()[0]
                .problem
                .is_some()
        );
        assert!(open(&damaged).1 > 0, "the loss is reported");
    }
    drop(store(&vfs));
    assert!(!crate::awaits_replay(&vfs, &dir).unwrap());
}

#[test]
fn an_inspection_counts_the_journals_records_and_excuses_no_other_damage() {
    let (vfs, _logs, log) = begin();
    let killed = vfs.copy().restart_process();
    let report = || inspect(&killed, Path::new(DIR), true).unwrap().remove(0);
    assert_eq!((report().end, report().problem), (log.log_end(), None));
    assert!(stored_bytes(&killed) < log.size_bytes());
    let segment = segment_files(&killed).remove(0);
    killed
        .open(&segment, OpenMode::ReadWrite)
        .unwrap()
        .write_all_at(b"rot", 30)
        .unwrap();
    assert!(report().problem.is_some());
    killed.remove_file(&segment).unwrap();
    assert!(report().problem.is_some());
}

#[test]
fn a_log_that_is_being_removed_is_not_damaged() {
    let (vfs, logs, log) = begin();
    drop(log);
    logs.remove(partition()).unwrap();
    assert_eq!(
        inspect(&vfs, Path::new(DIR), true).unwrap()[0].problem,
        None
    );
}
