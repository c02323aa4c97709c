//! The choice of a backup, and the batches of a download.

use rivven_core_types::transaction::{Marker, Outcome, Producer, TransactionNumber};
use rivven_core_types::{ProducerEpoch, ProducerId};

use super::*;
use crate::folder::Folder;
use crate::ledger::{Extent, Ledger};
use crate::restore::{
    Candidate, OpenAtHole, Origin, Piece, choose, fill_hole, is_aborted, next_piece,
};
use crate::schedule::Stopwatch;

const PRODUCER: Producer = Producer::new(ProducerId::new(1), ProducerEpoch::new(0));

fn one_open(has_history: bool) -> OpenAtHole {
    OpenAtHole {
        producers: vec![PRODUCER],
        aborted: Vec::new(),
        outcome: Outcome::Abort,
        has_history,
    }
}

#[test]
fn only_a_cluster_without_topics_is_passed_over() {
    let candidate = |cluster, backup, has_topics, source: Option<u8>| Candidate {
        cluster: ClusterId::from_bytes([cluster; 16]),
        backup,
        has_topics,
        origin: source.map(|source| Origin {
            cluster: ClusterId::from_bytes([source; 16]),
            is_drill: false,
        }),
    };
    for (other, expected) in [
        (candidate(2, 9, true, Some(1)), None),
        (candidate(2, 11, false, None), Some(10)),
        (candidate(2, 11, true, Some(1)), None),
        (candidate(2, 9, true, None), None),
    ] {
        let chosen = choose(vec![candidate(1, 10, true, None), other]);
        assert_eq!(
            chosen.ok().flatten().map(|it| it.backup),
            expected,
            "{other:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_aborted_record_whose_marker_is_lost_is_not_downloaded() {
    for (second_outcome, has_record) in [(Outcome::Abort, true), (Outcome::Commit, false)] {
        let bucket = Bucket::with([]).await;
        let record = BatchBuilder::new(0)
            .producer(PRODUCER.id, PRODUCER.epoch, 0)
            .transactional();
        let record = record.record(0, None, Some(b"aborted")).build().unwrap();
        let marker = Marker::new(PRODUCER, TransactionNumber::new(0), second_outcome);
        let mut writer = Writer::new(CLUSTER, PARTITION, at(0), &bucket.entropy);
        let aborted = vec![AbortedTransaction::new(PRODUCER.id, at(0), at(1))];
        writer
            .push(
                record.restamped(at(0), LeaderEpoch::new(0)).bytes().clone(),
                aborted,
            )
            .unwrap();
        let marker = marker
            .to_batch(NOW)
            .unwrap()
            .restamped(at(1), LeaderEpoch::new(1));
        writer.push(marker.bytes().clone(), Vec::new()).unwrap();
        let chains = [bucket.upload(&mut writer, &[]).await.unwrap()];
        let piece = next_piece(&bucket.reader(), &chains, at(0), at(2)).await;
        let Ok(Piece::Batches(batches)) = piece else {
            panic!("{piece:?}");
        };
        assert_eq!(batches[0].record_count() == 1, has_record);
    }
}

#[tokio::test(start_paused = true)]
async fn a_download_stops_at_damage_and_its_hole_aborts_the_open_transactions() {
    let bucket = Bucket::with(0..12).await;
    bucket.store.tamper(&bucket.objects().await[1].name(), None);
    let reader = bucket.reader();
    let mut log = Vec::new();
    let mut end = at(0);
    while end < at(12) {
        let batches = match next_piece(&reader, &bucket.log.chains, end, at(12))
            .await
            .unwrap()
        {
            Piece::Batches(batches) => batches,
            Piece::Damaged(hole) | Piece::GivenUp(hole) => {
                fill_hole(&hole, &one_open(false), end, at(12), NOW)
            }
        };
        for header in batches.iter().map(|batch| batch.header()) {
            assert_eq!(header.base(), Some(end));
            end = header.end_offset().unwrap();
            log.push(if header.is_control() {
                'a'
            } else if header.is_gap() {
                '-'
            } else {
                'r'
            });
        }
    }
    assert_eq!(String::from_iter(log), "rrrra-rrrr");
}

#[tokio::test(start_paused = true)]
async fn backups_are_found_without_the_clusters_marker_and_a_damaged_manifest_is_named() {
    let bucket = Bucket::with([]).await;
    bucket
        .store
        .tamper(&Layout::of(CLUSTER).backup(7), Some("damaged".into()));
    let reader = bucket.reader();
    let folder = Folder::new(&reader, ClusterId::from_bytes([99; 16]));
    let all = folder.all_manifests().await.unwrap();
    assert_eq!(all, [(7, CLUSTER)]);
    let refusal = folder.choose(&all, &Default::default()).await.unwrap_err();
    assert!(
        refusal
            .reason
            .contains("backup 7 is damaged or missing; put it back, or name another"),
        "{refusal:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_twins_backup_is_not_restored_by_default_and_replaces_no_other() {
    let bucket = Bucket::with([]).await;
    let reader = bucket.reader();
    let folder = Folder::new(&reader, CLUSTER);
    let mut ledger = Ledger::default();
    ledger.add_token(1, 0);
    folder.create_token(1).await.unwrap();
    ledger.request_backup(Extent::Full).unwrap();
    let now = Stopwatch::default().read(&ledger, Default::default(), NOW);
    let own = ledger.begin_backup(now, false).unwrap().id;
    ledger.complete_backup(own).unwrap();
    folder.check_choice(&ledger, own, CLUSTER).await.unwrap();
    folder
        .check_choice(&ledger, own + 1, CLUSTER)
        .await
        .unwrap_err();
    assert!(ledger.surplus(&[own, own + 1, own + 2], 1).is_empty());

    folder.create_token(2).await.unwrap();
    ledger
        .check_alone(&folder.tokens().await.unwrap())
        .unwrap_err();
    folder
        .check_choice(&ledger, own, CLUSTER)
        .await
        .unwrap_err();
    let other = Folder::new(&reader, ClusterId::from_bytes([99; 16]));
    other
        .check_choice(&Default::default(), own, CLUSTER)
        .await
        .unwrap_err();

    // One cluster of release 0.1.7 has two tokens after each renewal.
    for name in folder.tokens().await.unwrap() {
        let path = format!("{}/{name}", Layout::of(CLUSTER).owners());
        bucket.store.tamper(&path, Some(name.into()));
    }
    other
        .check_choice(&Default::default(), own, CLUSTER)
        .await
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_hole_behind_a_history_tells_the_next_restore_that_markers_may_be_lost() {
    let bucket = Bucket::with([]).await;
    let hole = Hole {
        offsets: at(0)..at(1),
        error: BlobError::NotFound(String::new()),
    };
    let batches = fill_hole(&hole, &one_open(true), at(0), at(9), NOW);
    let stamped = batches
        .iter()
        .map(|it| it.restamped(it.header().base().unwrap(), LeaderEpoch::new(0)));
    let bytes = stamped.flat_map(|it| it.bytes().clone()).collect();
    let mut writer = Writer::new(CLUSTER, PARTITION, at(0), &bucket.entropy);
    writer.push(bytes, Vec::new()).unwrap();
    let chains = [bucket.upload(&mut writer, &[0]).await.unwrap()];

    let reader = bucket.reader();
    let marker = next_piece(&reader, &chains, at(0), at(3)).await.unwrap();
    assert!(matches!(marker, Piece::Batches(all) if all.len() == 1));
    let gap = next_piece(&reader, &chains, at(1), at(3)).await.unwrap();
    assert!(matches!(gap, Piece::GivenUp(hole) if hole.offsets == (at(1)..at(2))));
}

#[tokio::test(start_paused = true)]
async fn the_outcome_of_a_transaction_is_found_although_its_first_records_are_deleted() {
    let bucket = Bucket::with([]).await;
    let mut writer = Writer::new(CLUSTER, PARTITION, at(0), &bucket.entropy);
    let bytes = [batch(at(0), 0), batch(at(1), 0)].concat().into();
    let aborted = vec![AbortedTransaction::new(PRODUCER.id, at(0), at(5))];
    writer.push(bytes, aborted).unwrap();
    let chain = bucket.upload(&mut writer, &[]).await.unwrap();
    let chains = [chain.from(at(1)).unwrap()];
    assert_eq!(
        is_aborted(&bucket.reader(), &chains, PRODUCER, at(0)).await,
        Ok(true)
    );
}

#[test]
fn markers_that_overflow_a_hole_also_end_the_aborted_transactions() {
    let at = |offset| Offset::new(offset).unwrap();
    let producer = |id| Producer::new(ProducerId::new(id), ProducerEpoch::new(0));
    let open = OpenAtHole {
        producers: vec![producer(2), producer(3)],
        outcome: Outcome::Commit,
        aborted: vec![PRODUCER],
        has_history: false,
    };
    for (end, aborts) in [(5, vec![PRODUCER]), (6, Vec::new())] {
        let hole = Hole {
            offsets: at(4)..at(end),
            error: BlobError::NotFound(String::new()),
        };
        let batches = fill_hole(&hole, &open, at(4), at(20), UnixMillis(0));
        let markers = batches
            .iter()
            .filter_map(|it| Marker::from_batch(it).unwrap());
        let aborted = markers
            .filter(|it| !it.outcome.is_commit())
            .map(|it| it.producer);
        assert_eq!(Vec::from_iter(aborted), aborts);
    }
}
