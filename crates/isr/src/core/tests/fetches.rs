//! Follower fetches that are stale, repeated, or from a log that diverges from the leader's.

use rivven_core_types::Durability::{Fsync, Replicated};
use rivven_core_types::{LeaderEpoch, ReplicaLog};

use super::support::*;
use crate::core::types::{Acks, ReplicaFetched};
use crate::error::ReplicationError;

/// Broker `id` with one record for each of `epochs` from offset `start` on, when broker 1 leads epoch 9.
fn holding(id: i32, start: i64, epochs: &[i32]) -> Node {
    let mut node = Node::new(id);
    node.log.reset_to(at(start)).unwrap();
    for epoch in epochs {
        let batch = plain("x").restamped(node.end(), LeaderEpoch::new(*epoch));
        let _appended = node.log.append_replicated_batch(&batch).unwrap();
    }
    let mut current = record(Replicated);
    current.leader_epoch = LeaderEpoch::new(9);
    let mut node = Node::over(id, node.log);
    node.apply(&current);
    node
}

/// The follower's log end after each round trip, until the logs are equal.
fn ends<const N: usize>(mut leader: Node, mut follower: Node) -> [i64; N] {
    let ends = std::array::from_fn(|_| {
        sync(&mut leader, &mut follower);
        follower.end().get()
    });
    assert_eq!(follower.log.contents(), leader.log.contents());
    ends
}

#[test]
fn kip_279_each_round_cuts_to_the_end_of_an_epoch_that_the_follower_has() {
    let (a, b) = (holding(1, 0, &[0, 1]), holding(2, 0, &[0, 0, 0, 2]));
    assert_eq!(ends(a, b), [3, 1, 2]);
}

#[test]
fn a_follower_with_later_epochs_only_keeps_nothing() {
    let (a, b) = (holding(1, 0, &[1, 1]), holding(2, 0, &[2]));
    assert_eq!(ends(a, b), [0, 2]);
}

#[test]
fn a_follower_whose_epoch_the_leader_has_deleted_truncates_to_the_leaders_start() {
    let (a, b) = (holding(1, 2, &[4, 4]), holding(2, 0, &[3, 3, 3]));
    assert_eq!(ends(a, b), [2, 4]);
}

#[test]
fn an_empty_log_beyond_the_leaders_end_begins_at_the_leaders_start() {
    let (a, b) = (holding(1, 1, &[0]), holding(2, 5, &[]));
    assert_eq!(ends(a, b), [1, 2]);
}

#[test]
fn records_without_an_epoch_are_not_trusted() {
    let (mut a, mut b) = (holding(1, 0, &[0, 0]), holding(2, 1, &[0]));
    let mut fetch = b.fetch();
    fetch.position.last_fetched_epoch = None;
    let (epoch, end) = (LeaderEpoch::new(-1), at(1));
    assert_eq!(
        a.serve(&fetch),
        Ok(ReplicaFetched::Diverging { epoch, end })
    );
}

#[test]
fn a_log_with_an_epoch_above_the_leaders_is_neither_served_nor_truncated() {
    // The leader's log begins at the follower's end, or ends before it.
    for mut a in [holding(1, 2, &[0]), holding(1, 0, &[0])] {
        let mut b = holding(2, 0, &[10, 10]);
        let before = b.log.contents();
        let fetch = b.fetch();
        let response = a.serve(&fetch);
        assert!(matches!(
            response,
            Err(ReplicationError::OffsetOutOfRange { .. })
        ));
        b.take(&fetch, response);
        assert_eq!(b.log.contents(), before);
        assert!(b.core.fetch_not_before(b.now).is_some());
    }
}

#[test]
fn the_first_refusals_of_an_epoch_are_retried_sooner_than_a_long_backoff() {
    let (mut b, millis) = (holding(2, 0, &[0]), std::time::Duration::from_millis);
    std::sync::Arc::make_mut(&mut b.core.settings).fetch_retry = millis(1_000);
    for pause in [50, 250, 1_000, 1_000] {
        let fetch = b.fetch();
        b.take(&fetch, Err(ReplicationError::InvalidRequest("refused")));
        assert_eq!(b.core.fetch_not_before(b.now), Some(b.now + millis(pause)));
    }
}

#[test]
fn an_answer_to_an_earlier_epoch_or_log_end_changes_nothing() {
    let [mut a, mut b, mut c] = trio(Fsync, 1);
    let (of_b, of_c) = (b.fetch(), c.fetch());
    let _id = a.produce(&plain("x"), Acks::All);
    sync(&mut a, &mut b);
    c.apply(&led_by(&record(Fsync), 2, &[2, 3]));
    let (epoch, end) = (LeaderEpoch::new(0), at(0));
    b.take(&of_b, Ok(ReplicaFetched::Diverging { epoch, end }));
    c.take(&of_c, a.serve(&of_c));
    assert_eq!((b.end(), c.end()), (at(2), at(1)));
}

#[test]
fn a_batch_that_comes_twice_is_not_remembered_twice() {
    let [mut a, mut b, _c] = trio(Replicated, 0);
    for sequence in 0..5 {
        sync(&mut a, &mut b);
        let _id = a.produce(&idempotent(5, sequence), Acks::All);
    }
    let fifth = a.serve(&b.fetch());
    for _ in 0..2 {
        let fetch = b.fetch();
        b.take(&fetch, fifth.clone());
    }
    b.apply(&led_by(&record(Replicated), 2, &[2, 3]));
    // The batch is still among the producer's last five.
    let retry = b.produce(&idempotent(5, 0), Acks::Leader);
    assert_eq!(b.acks()[&retry].clone().unwrap().base, at(0));
}

#[test]
fn a_copy_of_a_fetch_is_no_reason_to_join() {
    let [mut a, _b, mut c] = trio(Fsync, 1);
    let fetch = c.fetch();
    assert!(a.serve(&fetch).is_ok());
    a.apply(&with_isr(&record(Fsync), &[1, 2]));
    assert!(a.serve(&fetch).is_ok());
    assert!(a.proposals().is_empty());
}

#[test]
fn a_fetch_that_brings_nothing_wakes_nobody() {
    let [mut a, mut b, _c] = trio(Fsync, 1);
    a.out.clear();
    b.out.clear();
    sync(&mut a, &mut b);
    assert_eq!((a.out, b.out), (vec![], vec![]));
}

#[test]
fn only_another_assigned_replica_may_fetch_by_call() {
    let [mut a, b, _c] = trio(Fsync, 0);
    a.view.node_epochs.insert(broker(4), b.node_epoch());
    assert_eq!(a.core.node_epoch_of(broker(2), &a.view), Ok(b.node_epoch()));
    for broker in [1, 4].map(broker) {
        let refused = Err(ReplicationError::UnknownReplica { broker });
        assert_eq!(a.core.node_epoch_of(broker, &a.view), refused);
    }
}

/// Each start of a standalone partition uses an epoch that the controller does not know.
#[test]
fn an_empty_log_that_was_standalone_twice_follows_the_first_leader() {
    let [mut a, ..] = trio(Fsync, 2);
    let mut b = Node::new(2);
    b.lead_standalone();
    let mut b = b.crash(at(0));
    b.lead_standalone();
    b.apply(&record(Fsync));
    for _ in 0..3 {
        sync(&mut a, &mut b);
    }
    assert_eq!(b.log.contents(), a.log.contents());
}
