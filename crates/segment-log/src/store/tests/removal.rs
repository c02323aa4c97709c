use rivven_core_types::{LogStore, Rng};

use crate::tests::*;

#[test]
fn a_removed_log_is_gone_at_once_and_its_files_when_there_is_time() {
    let vfs = MemVfs::new();
    let logs = store(&vfs);
    let (mut log, _) = logs.open_log(partition()).unwrap();
    fill(&mut log, 0, 9);
    flush(&mut log);
    drop(log);
    assert!(logs.removal_job().is_none());
    logs.remove(partition()).unwrap();
    assert_eq!(logs.list().unwrap(), []);
    assert!(!segment_files(&vfs).is_empty());
    // A crash in between changes nothing.
    let after = vfs.lose_power(&mut Rng::new(0));
    assert_eq!(store(&after).list().unwrap(), []);
    let vfs = vfs.restart_process();
    let logs = store(&vfs);
    assert_eq!(logs.list().unwrap(), []);
}

#[test]
fn a_log_is_recreated_while_the_old_files_await_deletion() {
    let vfs = MemVfs::new();
    let logs = store(&vfs);
    for round in 0..3 {
        let (mut log, _) = logs.open_log(partition()).unwrap();
        assert_eq!(log.log_end(), o(0), "round {round}");
        fill(&mut log, 0, 9);
        flush(&mut log);
        drop(log);
        logs.remove(partition()).unwrap();
        let job = logs.removal_job().unwrap();
        assert!(logs.removal_job().is_none(), "one job at a time");
        if round == 1 {
            // The job must not delete the recreated log.
            let (mut log, _) = logs.open_log(partition()).unwrap();
            fill(&mut log, 0, 1);
            job().unwrap();
            log.verify().unwrap();
            assert_eq!(logs.list().unwrap(), [partition()]);
            drop(log);
            logs.remove(partition()).unwrap();
        } else {
            job().unwrap();
            let dir = Path::new(DIR).join(partition().to_string());
            assert!(!vfs.exists(&dir).unwrap());
        }
    }
}

/// A later loss of the log must be detected.
#[test]
fn a_recreated_log_is_on_the_list_of_stored_logs() {
    let vfs = MemVfs::new();
    let logs = store(&vfs);
    logs.remember_stored().unwrap();
    for _ in 0..2 {
        let mut log = logs.open(partition()).unwrap().log;
        log.assign_epoch(e(0), o(0)).unwrap();
        log.append_as_leader(e(0), &batch(1, b"v", 0)).unwrap();
        assert!(logs.remembered().unwrap().unwrap().contains(&partition()));
        drop(log);
        logs.remove(partition()).unwrap();
        assert!(!logs.remembered().unwrap().unwrap().contains(&partition()));
    }
}

fn trash(vfs: &MemVfs) -> usize {
    let paths = vfs.read_dir(Path::new(DIR)).unwrap();
    let is_trash = |path: &&PathBuf| path.to_string_lossy().contains("deleted-");
    paths.iter().filter(is_trash).count()
}

/// Unlinking hundreds of gigabytes takes minutes, in which the owner of the log would serve no
/// other log.
#[test]
fn no_call_on_a_log_unlinks_segments_once_the_owner_runs_the_removal_job() {
    type Deletion = fn(&SegmentLogStore, SegmentLog);
    let deletions: [Deletion; 4] = [
        |_, mut log| log.trim_start(o(79)).unwrap(),
        |_, mut log| assert_eq!(log.truncate_to(o(2)).unwrap(), o(2)),
        |_, mut log| log.reset_to(o(0)).unwrap(),
        |logs, log| {
            drop(log);
            logs.remove(partition()).unwrap();
            fill(&mut *logs.open(partition()).unwrap().log, 1, 1);
        },
    ];
    for (delete, crashes) in deletions.iter().flat_map(|d| [(d, false), (d, true)]) {
        let mut vfs = MemVfs::new();
        let mut logs = store(&vfs);
        assert!(logs.removal_job().is_none());
        let (mut log, _) = logs.open_log(partition()).unwrap();
        fill(&mut log, 0, 40);
        flush(&mut log);
        let segments = segment_files(&vfs).len();
        delete(&logs, log);
        assert_eq!(segment_files(&vfs).len(), 1);
        assert!(segments > 5 && trash(&vfs) >= segments - 1);
        if crashes {
            vfs = vfs.restart_process();
            logs = store(&vfs);
        }
        logs.removal_job().unwrap()().unwrap();
        assert_eq!(trash(&vfs), 0);
        assert!(logs.removal_job().is_none());
        logs.open_log(partition()).unwrap().0.verify().unwrap();
    }
}
