//! The answers to a producer's requests.

use super::*;
use crate::TransactionError::{Fenced, InvalidState, OverBudget, UnknownProducer};

#[tokio::test(start_paused = true)]
async fn a_delayed_v2_end_cannot_end_the_next_transaction() {
    let rig = Rig::new();
    let first = rig.init(None).await.unwrap();
    rig.add(first, 0).await.unwrap();
    let second = rig.end(first, V2, Commit).await.unwrap();
    assert_eq!(second, first.next_epoch());
    assert_eq!(rig.end(first, V2, Commit).await, Ok(second));
    assert_eq!(rig.end(first, V1, Commit).await, Ok(first));
    assert_eq!(rig.end(first, V2, Abort).await, Err(InvalidState));
    assert_eq!(rig.end(second, V2, Commit).await, Err(InvalidState));
    assert_eq!(rig.add(second, 0).await, Ok(2));
    assert_eq!(rig.end(first, V2, Commit).await, Err(Fenced));
    assert_eq!(rig.add(first, 1).await, Err(Fenced));
    assert_eq!(rig.markers(0).await, [(1, 1, Commit)]);
}

#[tokio::test(start_paused = true)]
async fn v1_verifies_and_keeps_its_epoch() {
    let rig = Rig::new();
    let p = rig.init(None).await.unwrap();
    let verify = |index| {
        let enlistment = Enlistment::new(rig.id.clone(), p, vec![partition(index)], V1);
        rig.coordinator.enlist(enlistment)
    };
    assert_eq!(rig.end(p, V1, Abort).await, Err(InvalidState));
    rig.add(p, 0).await.unwrap();
    let applied = rig.coordinator.state().applied();
    assert_eq!(verify(0).await, Ok(TransactionNumber::new(1)));
    assert_eq!(rig.coordinator.state().applied(), applied);
    assert_eq!(verify(1).await, Err(InvalidState));
    for _ in 0..2 {
        assert_eq!(rig.end(p, V1, Commit).await, Ok(p));
    }
    assert_eq!(rig.end(p, V1, Abort).await, Err(InvalidState));
    assert_eq!(verify(0).await, Err(InvalidState));
    assert_eq!(rig.markers(0).await, [(0, 1, Commit)]);
}

#[tokio::test(start_paused = true)]
async fn one_entry_decides_and_resolves_the_offsets() {
    let rig = Rig::new();
    let p = rig.init(None).await.unwrap();
    let data = Bytes::from_static(b"offsets");
    let stage = |v| rig.coordinator.stage(&rig.id, p, v, "g", data.clone());
    assert_eq!(stage(V1).await, Err(InvalidState));
    assert_eq!(stage(V2).await, Ok(data.clone()));
    let index = rig.coordinator.state().applied().get();
    rig.end(p, V2, Commit).await.unwrap();
    assert_eq!(rig.world().resolved, [(index + 1, "g".to_owned(), Commit)]);
    assert_eq!(stage(V2).await, Err(Fenced));
}

#[tokio::test(start_paused = true)]
async fn a_new_producer_aborts_and_fences_the_old_one() {
    let rig = Rig::new();
    let old = rig.init(None).await.unwrap();
    rig.add(old, 0).await.unwrap();
    let new = rig.init(None).await.unwrap();
    assert_eq!(rig.world().markers.len(), 1);
    assert_eq!(rig.markers(0).await, [(1, 1, Abort)]);
    assert_eq!(rig.end(old, V2, Abort).await, Err(Fenced));
    assert_eq!(rig.init(Some(old)).await, Err(Fenced));
    for _ in 0..2 {
        assert_eq!(rig.init(Some(new)).await, Ok(new.next_epoch()));
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_epoch_leads_to_a_new_producer_id() {
    for way in ["commit", "init", "timeout and abort", "timeout and init"] {
        let rig = Rig::new();
        let last = rig.at_last_epoch().await;
        rig.add(last, 0).await.unwrap();
        if way.starts_with("timeout") {
            sleep(TIMEOUT * 2).await;
        }
        let outcome = if way == "commit" { Commit } else { Abort };
        let next = Producer::new(ProducerId::new(2), ProducerEpoch::new(0));
        for _ in 0..2 {
            let answer = match way.ends_with("init") {
                true => rig.init(Some(last)).await,
                false => rig.end(last, V2, outcome).await,
            };
            assert_eq!(answer, Ok(next), "{way}");
        }
        assert_eq!(rig.markers(0).await, [(i16::MAX, 1, outcome)], "{way}");
        assert_eq!(rig.add(next, 0).await, Ok(1), "{way}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_budget_refuses_growth_until_ids_expire() {
    let rig = Rig::new();
    let p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    let size = rig.coordinator.state().size_bytes();
    rig.coordinator.set_max_state_bytes(size + 1);
    let other = TransactionalId::new("u").unwrap();
    let init = || rig.coordinator.init_producer(&other, TIMEOUT, None);
    assert_eq!(init().await, Err(OverBudget));
    assert_eq!(rig.add(p, 1).await, Err(OverBudget));
    let next = rig.end(p, V2, Commit).await.unwrap();
    sleep(Duration::from_secs(8 * 24 * 3600)).await;
    let state = rig.coordinator.state();
    assert_eq!((state.size_bytes(), state.hash()), (0, 0));
    assert_eq!(rig.add(next, 0).await, Err(UnknownProducer));
    init().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_renewal_retires_every_producer_id_once() {
    let rig = Rig::new();
    let old = rig.init(None).await.unwrap();
    rig.add(old, 0).await.unwrap();
    rig.coordinator.renew(1).await.unwrap();
    assert_eq!(rig.markers(0).await, [(1, 1, Abort)]);
    assert_eq!(rig.end(old, V2, Commit).await, Err(Fenced));
    let new = rig.init(None).await.unwrap();
    assert_ne!(new.id, old.id);
    rig.coordinator.renew(1).await.unwrap();
    assert_eq!(rig.add(new, 0).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn a_commit_from_before_a_renewal_ends_no_transaction_that_follows_a_forgotten_marker() {
    let rig = Rig::new();
    // Only a renewal after the commit counts.
    rig.coordinator.renew(1).await.unwrap();
    rig.world().offline.insert(partition(0));
    let p = rig.at_last_epoch().await;
    rig.add(p, 0).await.unwrap();
    rig.end(p, V1, Commit).await.unwrap();
    let is_committed = async |has_gap: bool| {
        let mut inquiry = Inquiry::new(p, partition(0));
        inquiry.whole_from = has_gap.then_some(LogPoint::MIN);
        let resolution = rig.coordinator.resolve(inquiry).await.unwrap();
        matches!(resolution, Resolution::Decided(marker) if marker.outcome == Commit)
    };
    // The end of the epochs is no renewal.
    assert_eq!(rig.init(None).await, Err(TransactionError::Concurrent));
    assert!(is_committed(true).await);
    rig.add(p, 1).await.unwrap();
    let refusal = Some(TransactionError::Concurrent);
    assert_eq!(rig.coordinator.abort(&rig.id).await.err(), refusal);
    let aborting = Inquiry::new(p, partition(1)).aborting();
    assert_eq!(rig.coordinator.resolve(aborting).await.err(), refusal);
    // sleep-ok: the clock is paused.
    sleep(2 * TIMEOUT).await;
    let state = rig.coordinator.state();
    assert_eq!(state.get("t").unwrap().producer, p.next_epoch());
    assert!(is_committed(true).await);
    rig.coordinator.renew(2).await.unwrap();
    assert!(!is_committed(true).await);
    assert!(is_committed(false).await);
}

#[tokio::test(start_paused = true)]
async fn a_v2_commit_from_before_a_renewal_is_reported_because_its_epoch_has_one_transaction() {
    let rig = Rig::new();
    rig.world().offline.insert(partition(0));
    let p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    let next = rig.end(p, V2, Commit).await.unwrap();
    rig.coordinator.renew(1).await.unwrap();
    let mut inquiry = Inquiry::new(p, partition(0));
    inquiry.whole_from = Some(LogPoint::MIN);
    let marker = Marker::new(next, TransactionNumber::new(1), Commit);
    let resolution = rig.coordinator.resolve(inquiry).await;
    assert_eq!(resolution, Ok(Resolution::Decided(marker)));
}

#[tokio::test(start_paused = true)]
async fn a_damaged_snapshot_is_refused_or_harmless() {
    let rig = Rig::new();
    let p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    let (state, mut image) = (rig.coordinator.state(), Vec::new());
    state.write_to(&mut image).unwrap();
    for at in 0..image.len() {
        assert!(TransactionsState::read_from(&mut &image[..at]).is_err());
        let mut flipped = image.clone();
        flipped[at] ^= 1;
        if let Ok(read) = TransactionsState::read_from(&mut &flipped[..]) {
            assert!(read.records().eq(state.records()));
        }
    }
}
