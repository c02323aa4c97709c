//! Every transaction ends, and its markers arrive in order.

use super::*;
use crate::TransactionError::{Concurrent, Fenced, NotCoordinator, Unavailable};

#[tokio::test(start_paused = true)]
async fn a_failover_does_not_extend_the_timeout() {
    let rig = Rig::new();
    let p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    rig.coordinator.resign();
    assert_eq!(rig.add(p, 1).await, Err(NotCoordinator));
    sleep(TIMEOUT - Duration::from_secs(1)).await;
    rig.coordinator.lead();
    assert_eq!(rig.markers(0).await, []);
    sleep(Duration::from_millis(800)).await;
    assert_eq!(rig.markers(0).await, [(1, 1, Abort)]);
    assert_eq!(rig.end(p, V2, Commit).await, Err(Fenced));
    assert_eq!(rig.end(p, V2, Abort).await, Ok(p.next_epoch()));
}

#[tokio::test(start_paused = true)]
async fn markers_keep_their_order_through_an_outage_and_a_failover() {
    let rig = Rig::new();
    let mut p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    rig.world().offline.insert(partition(0));
    p = rig.end(p, V2, Commit).await.unwrap();
    assert_eq!(rig.add(p, 1).await, Ok(2));
    assert_eq!(rig.add(p, 0).await, Err(Concurrent));
    p = rig.end(p, V2, Abort).await.unwrap();
    assert_eq!(rig.add(p, 2).await, Err(Concurrent));
    assert_eq!(rig.markers(1).await, []);
    rig.coordinator.lead();
    let back = async {
        sleep(Duration::from_secs(1)).await;
        rig.world().offline.clear();
    };
    assert_eq!(tokio::join!(rig.add(p, 0), back).0, Ok(3));
    assert_eq!(rig.markers(0).await, [(1, 1, Commit), (2, 2, Abort)]);
    assert_eq!(rig.markers(1).await, [(2, 2, Abort)]);
}

#[tokio::test(start_paused = true)]
async fn a_decision_with_an_unknown_outcome_gets_its_markers() {
    let rig = Rig::new();
    let p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    rig.world().loses_result = true;
    assert_eq!(rig.end(p, V2, Commit).await, Err(Unavailable));
    assert_eq!(rig.markers(0).await, [(1, 1, Commit)]);
    assert_eq!(rig.coordinator.state().active().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_inquiry_never_gets_the_marker_of_an_earlier_transaction() {
    for protocol in [V1, V2] {
        let rig = Rig::new();
        let first = rig.init(None).await.unwrap();
        rig.add(first, 0).await.unwrap();
        let p = rig.end(first, protocol, Commit).await.unwrap();
        rig.add(p, 0).await.unwrap();
        let (number, timeout) = (TransactionNumber::new(2), TIMEOUT);
        let inquiry = Inquiry::new(p, partition(0));
        let resolve = |inquiry| rig.coordinator.resolve(inquiry);
        assert_eq!(
            resolve(inquiry).await,
            Ok(Resolution::Open { number, timeout })
        );
        let elsewhere = Inquiry::new(p, partition(1));
        assert_eq!(resolve(elsewhere).await, Ok(Resolution::Unknown));
        let abort = Resolution::Decided(Marker::new(p.next_epoch(), number, Abort));
        assert_eq!(resolve(inquiry.aborting()).await, Ok(abort));
        assert_eq!(rig.end(p, protocol, Commit).await, Err(Fenced));
        assert_eq!(rig.markers(0).await.len(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_cannot_abort_a_committed_transaction() {
    let rig = Rig::new();
    let p = rig.init(None).await.unwrap();
    rig.add(p, 0).await.unwrap();
    rig.world().offline.insert(partition(0));
    rig.end(p, V1, Commit).await.unwrap();
    let answer = rig
        .coordinator
        .resolve(Inquiry::new(p, partition(0)).aborting());
    let commit = Marker::new(p, TransactionNumber::new(1), Commit);
    assert_eq!(answer.await, Ok(Resolution::Decided(commit)));
}

#[tokio::test(start_paused = true)]
async fn a_lone_producer_needs_two_raft_entries_per_transaction() {
    let rig = Rig::new();
    let mut p = rig.init(None).await.unwrap();
    let before = rig.world().state.applied().get();
    for _ in 0..10 {
        rig.add(p, 0).await.unwrap();
        p = rig.end(p, V2, Commit).await.unwrap();
        // sleep-ok: the clock is paused. The markers are written before the next request.
        sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(rig.world().state.applied().get() - before, 20);
    assert_eq!(rig.markers(0).await.len(), 10);
    assert_eq!(rig.coordinator.state().active().count(), 0);
}
