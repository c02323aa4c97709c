//! What a log costs when its broker starts and takes it over.

use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{LogStore, Rng};

use crate::tests::*;

/// A disk with a log of epoch 0 whose process has been killed, and the log's contents.
fn killed() -> (MemVfs, Vec<u8>) {
    let (vfs, mut log) = filled(0, 9);
    flush(&mut log);
    let contents = everything(&log);
    (vfs.restart_process(), contents)
}

#[test]
fn a_recovered_log_opens_without_being_read_again_unless_it_was_removed() {
    let (vfs, contents) = killed();
    let logs = store(&vfs);
    assert_eq!(logs.recover(partition()).unwrap(), 0);
    vfs.inject("logs", DiskFault::FailRead);
    let log = logs.open(partition()).unwrap().log;
    vfs.heal();
    assert_eq!(everything(&*log), contents);
    drop(log);
    assert_eq!(logs.recover(partition()).unwrap(), 0);
    logs.remove(partition()).unwrap();
    assert_eq!(logs.open(partition()).unwrap().log.log_end(), o(0));
}

#[test]
fn an_idle_log_begins_an_epoch_without_a_sync_and_saves_it_before_its_first_record() {
    for (batches, last_epoch) in [(0, 0), (1, 5)] {
        let (vfs, _) = killed();
        let mut log = store(&vfs).open(partition()).unwrap().log;
        let syncs = vfs.syncs();
        log.assign_epoch_lazily(e(5), o(18)).unwrap();
        assert_eq!((vfs.syncs(), log.last_epoch()), (syncs, Some(e(5))));
        for _ in 0..batches {
            log.append_as_leader(e(5), &batch(1, b"v", 0)).unwrap();
        }
        flush(&mut *log);
        let contents = everything(&*log);
        let (log, cut_bytes) = open(&vfs.lose_power(&mut Rng::new(0)));
        assert_eq!((cut_bytes, log.last_epoch()), (0, Some(e(last_epoch))));
        assert_eq!(everything(&log), contents);
    }
}
