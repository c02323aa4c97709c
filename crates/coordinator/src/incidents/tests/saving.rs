//! What a restart finds.

use rivven_core_types::test_util::DiskFault;
use rivven_core_types::{Rng, UnixMillis};

use super::super::history::MAX_PER_KIND;
use super::*;

/// Waits until the writer has saved all incidents.
async fn saved(log: &IncidentLog) {
    let last = log.history.borrow().last_number();
    let mut polls = tokio::time::interval(WRITE_PAUSE);
    let wait = async {
        while *log.saved.lock().await < last {
            polls.tick().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), wait)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_durable_incident_outlives_a_power_loss_with_its_time_and_count() {
    let (vfs, clock) = (disk(), Arc::new(ManualClock::default()));
    clock.step_wall(1_000);
    let log = open_at(&vfs, Arc::clone(&clock)).await;
    log.raise_durably(repaired(0)).await;

    let log = open_at(&vfs.lose_power(&mut Rng::new(1)), Arc::clone(&clock)).await;
    clock.step_wall(1_000);
    log.raise(repaired(1));
    clock.step_wall(86_400_000);
    log.raise(repaired(2));
    let recent = log.recent().into_iter();
    let found: Vec<_> = recent
        .map(|r| (r.number, r.at, r.count, r.incident))
        .collect();
    let expected = [
        (1, UnixMillis(1_000), 1, repaired(0)),
        (2, UnixMillis(2_000), 2, repaired(1)),
        (3, UnixMillis(86_402_000), 1, repaired(2)),
    ];
    assert_eq!(found, expected);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_one_kind_costs_few_syncs_and_crowds_out_no_other() {
    let vfs = disk();
    let log = open(&vfs).await;
    tokio::spawn(log.clone().writer(Jobs::default())());
    let before = vfs.syncs();
    log.raise(rolled_back());
    for index in 0..10_000 {
        log.raise(repaired(index));
        tokio::task::yield_now().await;
    }
    saved(&log).await;
    assert!(vfs.syncs() - before <= 6);

    let recent = open(&vfs).await.recent();
    assert_eq!(recent.len(), 1 + MAX_PER_KIND);
    assert_eq!(recent[0].incident, rolled_back());
    let last = &recent[MAX_PER_KIND];
    assert_eq!((last.count, &last.incident), (10_000, &repaired(9_999)));
}

#[tokio::test(start_paused = true)]
async fn an_incident_is_saved_once_a_full_disk_has_room() {
    let vfs = disk();
    let log = open(&vfs).await;
    let jobs = Jobs::default();
    let writer = log.clone().writer(jobs.clone());
    tokio::spawn(writer());
    vfs.inject(file::NAME, DiskFault::Full);
    log.raise_durably(rolled_back()).await;
    assert!(
        tokio::time::timeout(Duration::from_secs(5), saved(&log))
            .await
            .is_err()
    );
    assert!(open(&vfs).await.recent().is_empty());
    assert_eq!(jobs.failures()[0].job, JOB);
    vfs.heal();
    saved(&log).await;
    assert!(jobs.failures().is_empty());
    assert_eq!(open(&vfs).await.recent()[0].incident, rolled_back());
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_file_is_ignored_and_replaced() {
    let vfs = disk();
    open(&vfs).await.raise_durably(rolled_back()).await;
    let path = Path::new(DIR).join(file::NAME);
    vfs.write_file_atomically(&path, b"not incidents").unwrap();
    let log = open(&vfs).await;
    assert!(log.recent().is_empty());
    log.raise_durably(repaired(0)).await;
    assert_eq!(open(&vfs).await.recent()[0].incident, repaired(0));
}
