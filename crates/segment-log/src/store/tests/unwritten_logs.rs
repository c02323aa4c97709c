//! Logs that have never been written.

use std::path::Path;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{
    Durability, EpochEnd, LogConfig, LogError, LogStore, Offset, ReplicaLog, Rng, Vfs,
};

use crate::tests::{DIR, at, batch, contents, e, o, open, partition, store};

fn on_disk(vfs: &MemVfs) -> Vec<std::path::PathBuf> {
    vfs.read_dir(Path::new(DIR)).unwrap()
}

fn unwritten(vfs: &MemVfs) -> Box<dyn ReplicaLog> {
    store(vfs).open(partition()).unwrap().log
}

#[test]
fn an_unwritten_log_leaves_nothing_on_disk() {
    let vfs = MemVfs::new();
    let mut log = unwritten(&vfs);
    log.configure(&LogConfig::default(), Durability::Replicated)
        .unwrap();
    for epoch in [3, 4] {
        log.assign_epoch(e(epoch), Offset::ZERO).unwrap();
    }
    assert_eq!(log.last_epoch(), Some(e(4)));
    let end = Some(EpochEnd {
        epoch: e(4),
        end: Offset::ZERO,
    });
    assert_eq!(log.epoch_end(e(4)), end);
    assert!(log.begin_flush().is_none());
    log.append_replicated_batches(&[]).unwrap();
    log.append_batches_as_leader(e(4), &[]).unwrap();
    assert!(log.assign_epoch(e(5), o(1)).is_err());
    assert!(log.read(o(1), o(2), 100).is_err());
    assert!(log.trim_start(o(1)).is_err());
    assert_eq!(log.truncate_to(Offset::ZERO).unwrap(), Offset::ZERO);
    assert_eq!(on_disk(&vfs), Vec::<std::path::PathBuf>::new());
}

#[test]
fn the_first_write_brings_settings_and_epochs_to_disk_before_itself() {
    let vfs = MemVfs::new();
    let mut log = unwritten(&vfs);
    log.configure(&LogConfig::default(), Durability::Replicated)
        .unwrap();
    log.assign_epoch(e(4), Offset::ZERO).unwrap();
    log.append_as_leader(e(4), &batch(1, b"first", 0)).unwrap();
    // The batch was not synced; what came before it was.
    let lost = vfs.lose_power(&mut Rng::new(7));
    let (log, _) = open(&lost);
    assert_eq!(log.last_epoch(), Some(e(4)), "this epoch is not led again");
    assert!(log.is_lazy(), "an unclean stop may have lost records");
}

/// All other partitions of the shard wait for these syncs. They are for the list of stored logs,
/// `epochs`, `meta`, the log's directory and its parent.
#[test]
fn the_first_write_waits_for_five_syncs() {
    for durability in [Durability::Fsync, Durability::Replicated] {
        let vfs = MemVfs::new();
        let store = store(&vfs);
        store.remember_stored().unwrap();
        let mut log = store.open(partition()).unwrap().log;
        log.configure(&LogConfig::default(), durability).unwrap();
        log.assign_epoch(e(4), Offset::ZERO).unwrap();
        vfs.blow_after_syncs(5);
        log.append_as_leader(e(4), &batch(1, b"first", 0)).unwrap();
        assert!(!vfs.is_blown());
    }
}

#[test]
fn a_first_write_that_finds_no_descriptor_is_made_later() {
    let vfs = MemVfs::new();
    let mut log = unwritten(&vfs);
    log.assign_epoch(e(4), Offset::ZERO).unwrap();
    vfs.limit_descriptors(Some(0));
    let refused = log.append_as_leader(e(4), &batch(1, b"first", 0));
    assert!(matches!(refused, Err(LogError::NoDescriptor(_))));
    vfs.limit_descriptors(None);
    log.append_as_leader(e(4), &batch(1, b"first", 0)).unwrap();
    drop(log);
    let (log, cut) = open(&vfs);
    assert_eq!(
        (log.log_end(), log.last_epoch(), cut),
        (o(1), Some(e(4)), 0)
    );
}

/// A replica is moved away and back while no descriptor is free.
#[test]
fn a_log_whose_removal_found_no_descriptor_reopens_unwritten() {
    let vfs = MemVfs::new();
    let store = store(&vfs);
    let mut log = store.open(partition()).unwrap().log;
    log.assign_epoch(e(1), Offset::ZERO).unwrap();
    log.append_as_leader(e(1), &batch(3, b"old", 0)).unwrap();
    drop(log);
    vfs.limit_descriptors(Some(0));
    store.remove(partition()).unwrap_err();
    let mut log = store.open(partition()).unwrap().log;
    log.assign_epoch(e(4), Offset::ZERO).unwrap();
    let refused = log.append_as_leader(e(4), &batch(1, b"new", 0));
    assert!(matches!(refused, Err(LogError::NoDescriptor(_))));
    vfs.limit_descriptors(None);
    log.append_as_leader(e(4), &batch(1, b"new", 0)).unwrap();
    drop(log);
    let log = store.open(partition()).unwrap().log;
    assert_eq!((log.log_end(), log.last_epoch()), (o(1), Some(e(4))));
}

#[test]
fn a_follower_can_begin_anywhere() {
    let vfs = MemVfs::new();
    let mut log = unwritten(&vfs);
    log.reset_to(o(10)).unwrap();
    assert_eq!(log.log_start(), o(10));
    log.append_replicated_batch(&at(10, 2, 2)).unwrap();
    drop(log);
    let (log, cut) = open(&vfs);
    assert_eq!((log.log_end(), cut), (o(12), 0));
}

/// Performs operation number `step`, and returns whether it succeeded.
fn take(log: &mut dyn ReplicaLog, step: u64, epoch: i32, offset: i64) -> bool {
    match step {
        0 => log.assign_epoch(e(epoch), log.log_end()).is_ok(),
        1 => log.append_as_leader(e(epoch), &batch(1, b"x", 0)).is_ok(),
        2 => {
            let next = at(log.log_end().get(), epoch, 1);
            log.append_replicated_batch(&next).is_ok()
        }
        3 => log.truncate_to(o(offset)).is_ok(),
        4 => log.reset_to(o(offset)).is_ok(),
        _ => log.trim_start(o(offset)).is_ok(),
    }
}

#[test]
fn whether_a_log_is_on_disk_from_the_beginning_makes_no_difference_to_its_user() {
    let mut stayed_unwritten = 0;
    for seed in 0..500 {
        let rng = &mut Rng::new(seed);
        let vfs = MemVfs::new();
        let mut lazy = unwritten(&vfs);
        let (mut eager, _) = open(&MemVfs::new());
        for _ in 0..rng.below(12) {
            let step = rng.below(6);
            let epoch = i32::try_from(rng.below(4)).unwrap();
            let offset = i64::try_from(rng.below(3)).unwrap();
            let taken = take(&mut *lazy, step, epoch, offset);
            let what = format!("seed {seed}: step {step} epoch {epoch} offset {offset}");
            assert_eq!(taken, take(&mut eager, step, epoch, offset), "{what}");
            assert_eq!(lazy.log_start(), eager.log_start(), "{what}");
            assert_eq!(lazy.log_end(), eager.log_end(), "{what}");
            assert_eq!(lazy.durable_end(), eager.durable_end(), "{what}");
            assert_eq!(lazy.last_epoch(), eager.last_epoch(), "{what}");
            for epoch in 0..5 {
                assert_eq!(
                    lazy.epoch_end(e(epoch)),
                    eager.epoch_end(e(epoch)),
                    "{what}"
                );
            }
            let end = eager.log_end();
            // A replica never performs some of these steps, but they must affect both logs alike.
            let same = contents(&*lazy, end).ok() == contents(&eager, end).ok();
            assert!(same, "{what}");
        }
        stayed_unwritten += usize::from(on_disk(&vfs).is_empty());
    }
    assert!((50..450).contains(&stayed_unwritten), "{stayed_unwritten}");
}
