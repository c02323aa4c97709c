//! What the leader may conclude when a fetch omits a partition (KIP-227).

use rivven_core_types::{Durability, NodeEpoch};

use super::support::*;
use crate::core::types::{Acks, Output};

#[test]
fn a_follower_is_not_behind_because_nothing_was_written_for_long() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 1);
    let lag = settings().lag_max_time;
    let epoch = NodeEpoch::new(10);
    // For a long time the follower's fetches only imply that its position is unchanged.
    a.advance(lag * 3);
    let polled_at = a.now;
    for follower in [broker(2), broker(3)] {
        a.core.polled(follower, epoch, polled_at, &a.log);
    }
    let _id = a.produce(&plain("after a long silence"), Acks::All);
    a.flush();
    a.advance(lag / 2);
    assert!(a.proposals().is_empty(), "both had everything until now");
    for _ in 0..2 {
        sync(&mut a, &mut b);
        sync(&mut a, &mut c);
    }
    assert_eq!(a.high_watermark(), at(2));
}

#[test]
fn a_poll_does_not_count_for_a_lagging_follower_or_another_node_epoch() {
    let [mut a, mut b, _c] = trio(Durability::Fsync, 1);
    let lag = settings().lag_max_time;
    let _id = a.produce(&plain("x"), Acks::All);
    a.flush();
    sync(&mut a, &mut b);
    sync(&mut a, &mut b);
    // Broker 3 polls for other partitions and never asks for this record.
    for _ in 0..6 {
        a.advance(lag / 3);
        for (follower, epoch) in [(2, 10), (3, 10), (3, 11)] {
            let epoch = NodeEpoch::new(epoch);
            a.core.polled(broker(follower), epoch, a.now, &a.log);
        }
    }
    let proposals = a.proposals();
    let members = |p: &rivven_core_types::AlterPartitionProposal| {
        p.new_isr.iter().map(|m| m.broker).collect::<Vec<_>>()
    };
    let shrunk = proposals.iter().map(members).next_back();
    assert_eq!(shrunk, Some(vec![broker(1), broker(2)]));
}

#[test]
fn a_joining_replica_must_report_its_position_again() {
    let [mut a, mut b, mut c] = trio(Durability::Fsync, 1);
    let mut smaller = record(Durability::Fsync);
    smaller.isr = vec![broker(1), broker(2)];
    smaller.partition_epoch = smaller.partition_epoch.next().unwrap();
    a.apply(&smaller);
    a.out.clear();
    // The follower reported that it has every record, but its log may have been rebuilt since.
    a.advance(settings().lag_max_time);
    assert!(a.out.contains(&Output::Restate));
    assert!(a.proposals().is_empty(), "old words are no reason to join");
    sync(&mut a, &mut b);
    sync(&mut a, &mut c);
    assert_eq!(a.proposals().len(), 1, "fresh ones are");
}
