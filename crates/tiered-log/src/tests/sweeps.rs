//! When topics are swept, and what a sweep keeps.

use std::time::Duration;

use super::*;
use crate::backup::{Manifest, SavedLog, SavedTopic};
use crate::folder::{Collector, Folder};
use crate::ledger::Ledger;
use crate::planner::Pins;
use crate::sweeping::{Evidence, Sweeper};

const INTERVAL: Duration = Duration::from_secs(5);

#[test]
fn a_deleted_topic_waits_for_its_grace_period_across_restarts() {
    let mut ledger = Ledger::default();
    let mut evidence = Evidence::default();
    evidence.add_deleted_topic(PARTITION.topic);
    for (now, is_due) in [(100, false), (400, false), (699, false), (700, true)] {
        let mut sweeper = Sweeper::new(INTERVAL, Duration::from_secs(600));
        let due = sweeper.due(&evidence, &ledger, &[], second(now), time(now));
        assert_eq!(
            (due.len(), sweeper.is_ripe(PARTITION.topic)),
            (is_due.into(), is_due)
        );
        sweeper.note_deletions(&mut ledger);
        ledger = Ledger::decode(&ledger.encode().unwrap()).unwrap();
    }
}

#[test]
fn a_topic_is_listed_after_each_change_and_a_large_one_at_most_hourly() {
    let listings = |objects, expires_every: u64| {
        let mut sweeper = Sweeper::new(INTERVAL, Duration::ZERO);
        let mut count = 0;
        for now in (0..86_400).step_by(5) {
            let mut evidence = Evidence::default();
            evidence.add_topic(PARTITION.topic);
            evidence.add_partition(PARTITION, at((now / expires_every).cast_signed()), None);
            for id in sweeper.due(&evidence, &Ledger::default(), &[], second(now), time(now)) {
                sweeper.swept(id, objects, second(now));
                count += 1;
            }
        }
        count
    };
    assert_eq!(
        [
            listings(10, u64::MAX),
            listings(10, 3_600),
            listings(400_000, 5)
        ],
        [2, 48, 24]
    );
}

#[tokio::test(start_paused = true)]
async fn a_damaged_manifest_keeps_all_below_the_end_of_the_next_backup() {
    let bucket = Bucket::with(0..40).await;
    let reader = bucket.reader();
    let folder = Folder::new(&reader, CLUSTER);
    for (id, start, end) in [(1, 8, 12), (2, 16, 20), (3, 24, 28)] {
        let mut log = SavedLog::default();
        log.history = reader
            .part(&bucket.log.chains, at(start)..at(end))
            .await
            .unwrap();
        log.cut.start = at(start);
        log.cut.end = at(end);
        let logs = [vec![SavedLog::default(); 3], vec![log]].concat();
        let mut manifest = Manifest::default();
        manifest.topics.push(SavedTopic::new(
            PARTITION.topic,
            TopicName::new("t").unwrap(),
            logs,
        ));
        save(&*bucket.store, &Layout::of(CLUSTER).backup(id), &manifest)
            .await
            .unwrap();
    }
    bucket
        .store
        .tamper(&Layout::of(CLUSTER).backup(2), Some("damaged".into()));
    let ledger = Ledger::default();
    let listings = folder.listings(&[PARTITION.topic], &ledger).await.unwrap();
    let mut collector = Collector::default();
    let mut pins = Pins::default();
    collector
        .pin(folder, &listings, Vec::new(), &ledger, &mut pins)
        .await
        .unwrap();
    folder
        .delete_garbage(&pins, &listings.topics[&PARTITION.topic])
        .await
        .unwrap();
    let left = bucket
        .objects()
        .await
        .into_iter()
        .map(|object| object.id.start.get());
    // A restored topic in that backup may have read the offsets below those of the backup before it.
    assert_eq!(Vec::from_iter(left), [0, 4, 8, 12, 16, 20, 24]);
    assert_eq!(collector.damaged_backups(), [2]);
}

#[tokio::test(start_paused = true)]
async fn another_clusters_folder_goes_only_if_nothing_runs_in_it_or_reads_it() {
    let bucket = Bucket::with(0..8).await;
    let reader = bucket.reader();
    let other = Folder::new(&reader, CLUSTER);
    let own = Folder::new(&reader, ClusterId::from_bytes([9; 16]));
    other.mark().await.unwrap();
    other.create_token(1).await.unwrap();
    let removal = own
        .begin_removal(CLUSTER, second(0), INTERVAL)
        .await
        .unwrap();
    assert_eq!(own.continue_removal(removal, second(149)).await, Ok(false));
    other.create_token(2).await.unwrap();
    assert!(
        own.continue_removal(removal, second(150))
            .await
            .unwrap_err()
            .is_lasting
    );

    own.borrow(
        CLUSTER,
        &bucket.log.chains.iter().copied().collect(),
        &bucket.entropy,
    )
    .await
    .unwrap();
    assert!(
        own.begin_removal(CLUSTER, second(200), INTERVAL)
            .await
            .is_err()
    );
    other
        .forget(&Folder::borrowers(&other.loans().await.unwrap())[0])
        .await
        .unwrap();
    assert_eq!(bucket.objects().await.len(), 2);
    let removal = own
        .begin_removal(CLUSTER, second(200), INTERVAL)
        .await
        .unwrap();
    while !own.continue_removal(removal, second(350)).await.unwrap() {}
    assert!(bucket.store.objects().is_empty());
}
