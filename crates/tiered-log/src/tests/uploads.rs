//! When a leader uploads, and which markers it records.

use std::time::Duration;

use rivven_core_types::remote::Exported;
use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{ProducerEpoch, ProducerId};

use super::*;
use crate::tiering::{MarkerSearch, Memo, TieredLog};

#[test]
fn a_small_upload_waits_unless_a_backup_or_the_disk_needs_it_and_a_lag_is_a_fault() {
    let mut log = TieredLog {
        local: at(0)..at(10),
        local_bytes: 100,
        stable: Some(at(8)),
        ..TieredLog::default()
    };
    let due_to = |log: &TieredLog, memo: &mut Memo, now| {
        memo.plan(log.clone(), &[], second(now), NOW).due_to
    };
    let mut memo = Memo::default();
    assert_eq!(
        [0, 899, 900].map(|now| due_to(&log, &mut memo, now)),
        [None, None, Some(at(8))]
    );
    let interval = Duration::from_secs(5);
    assert_eq!(
        [960, 961].map(|now| memo.fault(second(now), interval).is_some()),
        [false, true]
    );
    log.wanted = at(5);
    assert_eq!(due_to(&log, &mut Memo::default(), 0), Some(at(5)));
    log.is_disk_short = true;
    assert_eq!(due_to(&log, &mut Memo::default(), 0), Some(at(8)));
}

#[tokio::test(start_paused = true)]
async fn a_repair_keeps_all_before_the_lost_newest_object() {
    let bucket = Bucket::with(0..40).await;
    bucket.store.tamper(&bucket.objects().await[9].name(), None);
    let reader = bucket.reader();
    reader.read(&bucket.log.chains, at(0), 1).await.unwrap();
    let log = TieredLog {
        remote: bucket.log.clone(),
        local: at(36)..at(40),
        stable: Some(at(40)),
        ..TieredLog::default()
    };
    let turn = Memo::default().plan(log, &reader.damaged(|_| true), second(0), NOW);
    let kept = turn
        .log
        .rewind(&reader, turn.suspect.unwrap())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        (kept[0].start, kept[0].end, kept[0].head.end),
        (at(0), at(36), at(36))
    );
}

/// Producers write and end transactions at random, and uploads end at random stable offsets.
#[tokio::test(start_paused = true)]
async fn the_late_markers_are_those_of_the_transactions_that_span_the_remote_end() {
    for seed in 0..50 {
        let mut rng = Rng::new(seed);
        let bucket = Bucket::with([]).await;
        let mut log = Vec::new();
        let mut open = [None; 4];
        let mut spans = Vec::new();
        for offset in 0..80 {
            let index = usize::try_from(rng.below(4)).unwrap();
            let producer = Producer::new(
                ProducerId::new(index.try_into().unwrap()),
                ProducerEpoch::new(0),
            );
            let batch = match open[index] {
                Some(first) if rng.below(3) == 0 => {
                    spans.push((first, offset));
                    open[index] = None;
                    Marker::new(producer, TransactionNumber::new(0), Outcome::Abort).to_batch(NOW)
                }
                _ => {
                    open[index].get_or_insert(offset);
                    let batch = BatchBuilder::new(0).producer(producer.id, producer.epoch, 0);
                    batch.transactional().record(0, None, None).build()
                }
            };
            log.push(
                batch
                    .unwrap()
                    .restamped(at(offset), LeaderEpoch::new(0))
                    .bytes()
                    .clone(),
            );
        }
        let read = |offset: Offset| {
            log.get(usize::try_from(offset.get()).unwrap())
                .cloned()
                .unwrap_or_default()
        };
        let stable = open.into_iter().flatten().min().unwrap_or(80);
        let mut known = Vec::new();
        let mut end = 0;
        while end < stable {
            let mut writer = Writer::new(CLUSTER, PARTITION, at(end), &bucket.entropy);
            end = stable.min(end + 1 + rng.below(6).cast_signed());
            while writer.end() < at(end) {
                writer.push(read(writer.end()), Vec::new()).unwrap();
            }
            let producers = writer.seal(NOW, &bucket.entropy).unwrap().open_producers();
            let mut search = MarkerSearch::new(&known, producers, at(end));
            while let Some(offset) = search.wanted() {
                let mut exported = Exported::default();
                exported.bytes = read(offset);
                search.take(&exported).unwrap();
            }
            known = search.finish();
            let spanning = spans
                .iter()
                .filter(|(first, marker)| *first < end && *marker >= end);
            let found = known.iter().map(|late| late.offset.get());
            assert_eq!(
                Vec::from_iter(found),
                Vec::from_iter(spanning.map(|span| span.1)),
                "seed {seed}"
            );
        }
    }
}

#[test]
fn a_marker_is_given_up_only_by_a_leader_that_knows_its_end() {
    let id = ProducerId::new(7);
    let mut search = MarkerSearch::new(&[], [id].into(), at(5));
    let mut nothing = Exported::default();
    assert!(search.take(&nothing).is_err());
    assert_eq!(search.wanted(), Some(at(5)));

    // The marker was lost with a damaged segment, and must not stop the uploads for ever.
    nothing.end = Some(at(5));
    search.take(&nothing).unwrap();
    assert_eq!(search.wanted(), None);
}
