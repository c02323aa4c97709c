//! Logs that are created together, ahead of their first batches.

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{
    Durability, LogConfig, LogError, LogStore, NewLog, Offset, PartitionId, ReplicaLog, Rng,
};

use crate::SegmentLogStore;
use crate::tests::{batch, e, partition, store};

const LOGS: u32 = 40;

fn new_logs() -> Vec<NewLog> {
    let id = |index| PartitionId::new(partition().topic, index);
    let new = |index| NewLog::new(id(index), Durability::Fsync, e(4));
    (0..LOGS).map(new).collect()
}

/// Opens the logs, prepares them, and returns the result of each one's first append. Every other
/// log is a follower.
fn write_all(store: &SegmentLogStore) -> Vec<Result<Box<dyn ReplicaLog>, LogError>> {
    let mut logs = Vec::new();
    for new in new_logs() {
        logs.push(store.open(new.partition).unwrap().log);
    }
    store.prepare(&new_logs());
    let first = batch(1, b"first", 0).restamped(Offset::ZERO, e(4));
    let write = |(index, mut log): (usize, Box<dyn ReplicaLog>)| {
        if index % 2 == 0 {
            log.assign_epoch(e(4), Offset::ZERO)?;
            log.append_as_leader(e(4), &first)?;
        } else {
            log.append_replicated_batches(std::slice::from_ref(&first))?;
        }
        Ok(log)
    };
    logs.into_iter().enumerate().map(write).collect()
}

fn listing_store(vfs: &MemVfs) -> SegmentLogStore {
    let store = store(vfs);
    store.remember_stored().unwrap();
    store
}

#[test]
fn logs_that_are_created_together_share_the_syncs_of_the_list_and_the_parent() {
    let vfs = MemVfs::new();
    let store = listing_store(&vfs);
    let before = vfs.syncs();
    assert!(write_all(&store).iter().all(Result::is_ok));
    // Two files and a directory per log. Per 32 logs: the list, its directory and the parent.
    assert_eq!(vfs.syncs() - before, u64::from(3 * LOGS) + 2 * 3);
}

#[test]
fn a_power_loss_while_logs_are_created_together_looks_like_no_loss_or_damage() {
    for sync in 0..=u64::from(3 * LOGS) + 6 {
        let vfs = MemVfs::new();
        let before = listing_store(&vfs);
        vfs.blow_after_syncs(sync);
        let written: Vec<bool> = write_all(&before).iter().map(Result::is_ok).collect();
        let after = store(&vfs.lose_power(&mut Rng::new(sync)));
        let listed = after.remembered().unwrap().expect("the list is intact");
        assert!(listed.is_subset(&after.list().unwrap().into_iter().collect()));
        let reports = crate::inspect(after.vfs(), after.dir(), true).unwrap();
        assert!(reports.iter().all(|it| it.problem.is_none()), "sync {sync}");
        for (new, is_written) in new_logs().into_iter().zip(written) {
            let log = after.open(new.partition).unwrap().log;
            if is_written {
                assert!(listed.contains(&new.partition));
                assert_eq!(log.last_epoch(), Some(e(4)), "sync {sync}");
            }
        }
    }
}

#[test]
fn a_failed_sync_of_a_prepared_log_fails_its_first_append() {
    let vfs = MemVfs::new();
    let store = listing_store(&vfs);
    vfs.fail_sync_after("epochs.tmp", 0);
    assert!(matches!(write_all(&store)[0], Err(LogError::Io(_))));
}

#[test]
fn logs_are_created_one_by_one_if_descriptors_do_not_suffice_for_all() {
    let vfs = MemVfs::new();
    let store = listing_store(&vfs);
    let mut log = store.open(new_logs()[0].partition).unwrap().log;
    vfs.limit_descriptors(Some(vfs.descriptors() + 8));
    store.prepare(&new_logs());
    log.assign_epoch(e(4), Offset::ZERO).unwrap();
    log.append_as_leader(e(4), &batch(1, b"first", 0)).unwrap();
}

#[test]
fn a_prepared_log_that_was_removed_is_listed_again_by_its_next_write() {
    let vfs = MemVfs::new();
    let store = listing_store(&vfs);
    let removed = new_logs()[0].partition;
    store.prepare(&new_logs());
    store.remove(removed).unwrap();
    assert!(write_all(&store).iter().all(Result::is_ok));
    assert!(store.remembered().unwrap().unwrap().contains(&removed));
}

#[test]
fn a_log_that_was_prepared_for_another_epoch_and_durability_stores_the_actual_ones() {
    let vfs = MemVfs::new();
    let before = listing_store(&vfs);
    let id = new_logs()[0].partition;
    let mut log = before.open(id).unwrap().log;
    before.prepare(&new_logs());
    log.configure(&LogConfig::default(), Durability::Replicated)
        .unwrap();
    log.assign_epoch(e(7), Offset::ZERO).unwrap();
    log.append_as_leader(e(7), &batch(1, b"first", 0)).unwrap();
    log.begin_flush().unwrap().job.run().unwrap();
    let after = store(&vfs.lose_power(&mut Rng::new(1)));
    let (log, _) = after.open_log(id).unwrap();
    log.verify().unwrap();
    assert_eq!(log.last_epoch(), Some(e(7)));
    assert!(log.is_lazy());
}

#[test]
fn a_prepared_log_takes_its_first_batch_after_a_lack_of_descriptors() {
    let vfs = MemVfs::new();
    let store = listing_store(&vfs);
    let mut log = store.open(new_logs()[0].partition).unwrap().log;
    store.prepare(&new_logs());
    log.assign_epoch(e(4), Offset::ZERO).unwrap();
    vfs.limit_descriptors(Some(0));
    let first = batch(1, b"first", 0);
    assert!(
        log.append_as_leader(e(4), &first)
            .unwrap_err()
            .is_shortage()
    );
    vfs.limit_descriptors(None);
    assert_eq!(
        log.append_as_leader(e(4), &first).unwrap().base,
        Offset::ZERO
    );
}

#[test]
fn a_prepared_log_that_was_set_aside_is_created_and_listed_again() {
    let vfs = MemVfs::new();
    let store = listing_store(&vfs);
    let id = new_logs()[0].partition;
    store.prepare(&new_logs());
    store.kept().set_aside(id, None).unwrap().unwrap();
    let mut log = store.open(id).unwrap().log;
    log.assign_epoch(e(4), Offset::ZERO).unwrap();
    log.append_as_leader(e(4), &batch(1, b"first", 0)).unwrap();
    assert!(store.remembered().unwrap().unwrap().contains(&id));
}
