//! Which role a partition state gives a replica, and when a role ends.

use rivven_core_types::Durability::{Fsync, Replicated};
use rivven_core_types::{PartitionState, RecoveryState};

use super::support::*;
use crate::core::{Acks, CompactStatus, Output, ReplicaRole};
use crate::error::ReplicationError;

#[test]
fn a_partition_of_the_cluster_is_not_made_standalone() {
    let [_a, mut b, _c] = trio(Fsync, 0);
    b.lead_standalone();
    assert_eq!(*b.core.record(), record(Fsync));
}

#[test]
fn a_standalone_log_follows_only_if_it_is_empty() {
    for (writes, role) in [(0, ReplicaRole::Follower), (1, ReplicaRole::Offline)] {
        let mut b = Node::new(2);
        b.lead_standalone();
        for _ in 0..writes {
            let _id = b.produce(&plain("x"), Acks::Leader);
        }
        b.apply(&record(Fsync));
        assert_eq!(b.role(), role);
    }
}

#[test]
fn a_standalone_leader_changes_its_in_sync_set_itself() {
    let (mut a, mut b) = (Node::new(1), Node::new(2));
    a.core
        .apply_standalone(a.now, 2, &a.view, &mut a.log, &mut a.out);
    assert!(a.core.add_standalone_replica(broker(2)));
    b.apply(a.core.record());
    sync(&mut a, &mut b);
    assert_eq!(a.core.record().isr, [broker(1), broker(2)]);
    let id = a.produce(&plain("x"), Acks::All);
    a.advance(LAG * 2);
    assert!(matches!(
        a.acks()[&id],
        Err(ReplicationError::NotEnoughReplicasAfterAppend { .. })
    ));
    assert_eq!(a.core.record().isr, [broker(1)]);
    assert_eq!(a.proposals(), []);
}

/// Each start of a standalone partition uses an epoch that the controller does not know.
#[test]
fn a_log_that_was_standalone_twice_leads_an_earlier_epoch_only_if_it_is_empty() {
    for (writes, role) in [(0, ReplicaRole::Leader), (1, ReplicaRole::Offline)] {
        let mut a = Node::new(1);
        a.lead_standalone();
        let mut a = a.crash(at(0));
        a.lead_standalone();
        for _ in 0..writes {
            let _id = a.produce(&plain("x"), Acks::Leader);
        }
        a.apply(&record(Fsync));
        assert_eq!(a.role(), role);
    }
}

#[test]
fn a_record_of_an_older_leader_epoch_changes_nothing() {
    let [mut a, ..] = trio(Fsync, 0);
    let next = led_by(&record(Fsync), 2, &[2, 3]);
    a.apply(&next);
    a.apply(&with_isr(&record(Fsync), &[1, 2]));
    assert_eq!(*a.core.record(), next);
}

#[test]
fn a_follower_starts_over_with_a_new_epoch_but_not_with_a_new_isr() {
    let [_a, mut b, _c] = trio(Fsync, 0);
    b.out.clear();
    let small = with_isr(&record(Fsync), &[1, 2]);
    b.apply(&small);
    assert!(!b.asked_for(&Output::RoleChanged));
    b.apply(&led_by(&small, 1, &[1, 2]));
    assert!(b.asked_for(&Output::RoleChanged));
}

#[test]
fn a_replica_that_is_not_assigned_any_more_follows_nobody() {
    let first = record(Fsync);
    for mut next in [with_isr(&first, &[1, 2]), led_by(&first, 2, &[1, 2])] {
        let [.., mut c] = trio(Fsync, 0);
        next.replicas = vec![broker(1), broker(2)];
        c.apply(&next);
        assert_eq!(c.role(), ReplicaRole::Idle);
    }
}

#[test]
fn the_only_replica_leads_its_last_epoch_again_but_no_earlier_one() {
    let first = PartitionState {
        replicas: vec![broker(1)],
        ..with_isr(&record(Fsync), &[1])
    };
    let second = led_by(&first, 1, &[1]);
    let mut a = Node::new(1);
    a.apply(&second);
    let mut a = a.crash(at(0));
    a.apply(&first);
    assert_eq!(a.role(), ReplicaRole::Idle);
    a.apply(&second);
    assert_eq!(a.role(), ReplicaRole::Leader);
}

#[test]
fn an_uncleanly_elected_leader_says_that_it_has_recovered() {
    let [_a, mut b, _c] = trio(Fsync, 1);
    b.apply(&PartitionState {
        recovery: RecoveryState::Recovering,
        ..led_by(&record(Fsync), 2, &[2])
    });
    let reported: Vec<_> = b.proposals().iter().map(|p| p.recovery).collect();
    assert_eq!(reported, [RecoveryState::Recovered]);
}

#[test]
fn retiring_answers_what_waits_and_leaves_a_failed_log_offline() {
    let [mut a, mut b, _c] = trio(Fsync, 0);
    let id = a.produce(&plain("x"), Acks::All);
    a.core.retire(&mut a.out);
    assert_eq!(
        a.acks()[&id],
        Err(ReplicationError::NotLeader { leader_hint: None })
    );
    assert_eq!(a.role(), ReplicaRole::Idle);
    b.core.go_offline("EIO".to_owned(), &mut b.out);
    b.core.retire(&mut b.out);
    assert_eq!(b.role(), ReplicaRole::Offline);
}

#[test]
fn the_status_says_when_too_few_are_in_sync() {
    let ([mut a, ..], small) = joining();
    assert!(!a.core.status(&a.log).under_min_isr);
    a.apply(&with_isr(&small, &[1]));
    assert!(a.core.status(&a.log).under_min_isr);
}

#[test]
fn a_log_that_did_not_open_looks_like_one_that_failed_before_its_first_record() {
    let mut a = Node::new(1);
    a.core.go_offline("EIO".to_owned(), &mut a.out);
    let failed = CompactStatus::failed(partition(), "EIO", false).expand();
    assert_eq!(a.core.status(&a.log), failed);
}

#[test]
fn writes_wait_only_for_the_flushes_of_replicas_that_are_in_sync_and_promise_them() {
    for (durability, awaited) in [(Fsync, [true, true, false]), (Replicated, [false; 3])] {
        let without_c = with_isr(&record(durability), &[1, 2]);
        let found = trio(durability, 0).map(|mut node| {
            node.apply(&without_c);
            node.core.is_flush_awaited()
        });
        assert_eq!(found, awaited);
    }
}
