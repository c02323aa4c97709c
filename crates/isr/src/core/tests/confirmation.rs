//! The ISR of a restarted leader, whose log may have been rolled back.

use rivven_core_types::Durability::Fsync;

use super::support::*;

/// Broker 1 leads after a restart, broker 2 is in the ELR, and broker 3 is in neither set.
fn restarted(elr_is_fenced: bool, third_is_new: bool) -> [Node; 3] {
    let mut nodes = trio(Fsync, 2).map(|node| node.crash(at(2)));
    nodes[0].core.high_watermark = at(1);
    if elr_is_fenced {
        nodes[0].view.ineligible.insert(broker(2));
    }
    if third_is_new {
        nodes[2] = Node::new(3);
    }
    let mut state = led_by(&record(Fsync), 1, &[1]);
    state.elr = vec![broker(2)];
    for node in &mut nodes {
        node.apply(&state);
    }
    nodes
}

fn is_proposed(leader: &mut Node, follower: &mut Node) -> bool {
    for _ in 0..3 {
        sync(leader, follower);
    }
    !leader.proposals().is_empty()
}

#[test]
fn the_isr_grows_once_the_elr_has_confirmed_the_log() {
    let [mut a, mut b, mut c] = restarted(false, false);
    assert!(!is_proposed(&mut a, &mut c));
    assert!(is_proposed(&mut a, &mut b));
}

#[test]
fn a_replica_that_was_in_sync_does_not_wait_for_a_fenced_one() {
    let [mut a, _, mut c] = restarted(true, false);
    assert!(is_proposed(&mut a, &mut c));
}

#[test]
fn a_new_replica_waits_one_lag_time_for_a_fenced_one() {
    let [mut a, _, mut c] = restarted(true, true);
    for _ in 0..4 {
        assert!(!is_proposed(&mut a, &mut c));
        a.advance(LAG / 4);
    }
    assert!(is_proposed(&mut a, &mut c));
}

#[test]
fn the_offer_of_a_fenced_replica_holds_the_isr_back() {
    let [mut a, mut b, mut c] = restarted(true, false);
    b.core.make_offer(at(2));
    sync(&mut a, &mut b);
    assert!(!is_proposed(&mut a, &mut c));
}
