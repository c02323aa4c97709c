//! Logs whose first files are durable through the journal.

use rivven_core_types::{Durability, LogStore, NewLog, Rng};

use super::faults::flush_through;
use crate::tests::*;

const LOGS: u32 = 6;

fn id(index: u32) -> PartitionId {
    PartitionId::new(TopicId::from_bytes([9; 16]), index)
}

fn with_journal(vfs: &MemVfs) -> SegmentLogStore {
    let config = SegmentLogConfig {
        max_open_files: 64,
        journal_bytes: 64 << 10,
        ..config()
    };
    let logs = SegmentLogStore::open(DIR, Arc::new(vfs.clone()), config).unwrap();
    let (mut log, _) = logs.open_log(partition()).unwrap();
    fill(&mut log, 0, 1);
    flush_through(&logs, &mut log);
    logs.journal_job(false).unwrap()().unwrap();
    logs.remember_stored().unwrap();
    logs
}

/// Creates the logs together, each with one batch.
fn create(store: &SegmentLogStore) -> Result<Vec<Box<dyn ReplicaLog>>, LogError> {
    let mut logs = Vec::new();
    for index in 0..LOGS {
        logs.push(store.open(id(index))?.log);
    }
    store.prepare(&Vec::from_iter(
        (0..LOGS).map(|index| NewLog::new(id(index), Durability::Fsync, e(4))),
    ));
    for log in &mut logs {
        log.append_replicated_batches(&[at(0, 4, 2)])?;
    }
    Ok(logs)
}

#[test]
fn new_logs_share_all_their_syncs() {
    let vfs = MemVfs::new();
    let store = with_journal(&vfs);
    let before = vfs.syncs();
    create(&store).unwrap();
    // The list of logs, its directory, the logs' parent and the journal.
    assert_eq!(vfs.syncs() - before, 4);
}

/// Changes the new logs' first files, and notes the start and end that each has made durable.
fn script(store: &SegmentLogStore, durable: &mut Vec<(Offset, Offset)>) -> Result<(), LogError> {
    for (index, log) in create(store)?.iter_mut().enumerate() {
        match index % 3 {
            0 => log.append_replicated_batches(&[at(2, 5, 2)])?,
            1 => {
                log.trim_start(o(1))?;
                log.append_replicated_batches(&[at(2, 4, 2)])?;
            }
            _ => {}
        }
        let mut ticket = log.begin_flush().unwrap();
        if !(index % 2 == 0 && ticket.job.join_journal() && store.commit_journal()) {
            ticket.job.run()?;
        }
        durable.push((log.log_start(), log.log_end()));
    }
    store.mark_stopped()
}

#[test]
fn a_crash_at_any_step_keeps_what_new_logs_have_made_durable() {
    for seed in 0.. {
        let mut vfs = MemVfs::new();
        let before = with_journal(&vfs);
        vfs.blow_after(seed / 4);
        let mut durable = Vec::new();
        let is_complete = script(&before, &mut durable).is_ok();
        assert!(is_complete || vfs.is_blown());
        if seed % 4 == 0 {
            vfs = vfs.restart_process();
            drop(store(&vfs));
        }
        let after = store(&vfs.lose_power(&mut Rng::new(seed)));
        for index in 0..LOGS {
            let (log, _) = after
                .open_log(id(index))
                .unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            log.verify().unwrap();
            if let Some(expected) = durable.get(index as usize) {
                assert_eq!((log.log_start(), log.log_end()), *expected, "seed {seed}");
            }
        }
        if is_complete {
            break;
        }
    }
}

#[test]
fn a_replay_does_not_hide_the_loss_of_a_new_directory() {
    let vfs = MemVfs::new();
    let _logs = create(&with_journal(&vfs)).unwrap();
    let vfs = vfs.restart_process();
    vfs.remove_dir_all(&Path::new(DIR).join(id(0).to_string()))
        .unwrap();
    let after = store(&vfs);
    assert!(!after.list().unwrap().contains(&id(0)));
    assert!(after.remembered().unwrap().unwrap().contains(&id(0)));
}

#[test]
fn damage_to_a_later_meta_brings_no_deleted_record_back() {
    let vfs = MemVfs::new();
    let store = with_journal(&vfs);
    let mut logs = create(&store).unwrap();
    logs[0].trim_start(o(1)).unwrap();
    let killed = vfs.copy().restart_process();
    let meta = Path::new(DIR).join(id(0).to_string()).join("meta");
    killed.flip_bit(&meta, 20, 0).unwrap();
    let store = SegmentLogStore::open(DIR, Arc::new(killed), config()).unwrap();
    assert!(matches!(store.open(id(0)), Err(LogError::Corrupt { .. })));
}
