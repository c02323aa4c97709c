//! Keys with a time to live, in the simulation.

use std::time::Duration;

use super::messages::bad_network;
use super::outgoing::{among, zeros};
use super::peer::{at, name as peer_name};
use super::states::{converge, copy, set};
use crate::sim::Simulation;
use crate::{Event, Input, MAX_STATE_BYTES, Output, SwimError};

const SECOND: Duration = Duration::from_secs(1);
const STEP: Duration = Duration::from_millis(20);

fn lease(network: &mut Simulation, node: u32, key: &str, ttl: Duration) {
    let change = [(key, Some(zeros(1)))];
    let updated = network.with_detector(node, |node, now, out| {
        node.update_state_with_ttl(now, change, ttl, out)
    });
    updated.unwrap().unwrap();
}

/// Returns the running nodes that have `key` of node 0.
fn holders(network: &Simulation, key: &str) -> Vec<u32> {
    let has = |node: &u32| copy(network, *node, 0).is_some_and(|state| state.get(key).is_some());
    network.running().filter(has).collect()
}

#[track_caller]
fn disappears(network: &mut Simulation, key: &str, within: Duration) {
    let gone = network.until(within, STEP, |network| holders(network, key).is_empty());
    assert!(gone.is_some(), "{:?} still have it", holders(network, key));
}

#[test]
fn a_key_expires_everywhere_unless_it_is_refreshed_and_a_refresh_is_no_new_version() {
    let mut network = Simulation::acquainted(1, 4, |config| config.suspicion_multiplier = 100);
    network.faults = bad_network();
    set(&mut network, 0, "stays", "1");
    lease(&mut network, 0, "k", 3 * SECOND);
    converge(&mut network, 1, 2);
    for _ in 0..5 {
        lease(&mut network, 0, "k", 3 * SECOND);
        network.run(3 * SECOND - STEP);
        assert_eq!(holders(&network, "k"), [0, 1, 2, 3]);
    }
    assert_eq!(copy(&network, 0, 0).unwrap().version(), 2);
    disappears(&mut network, "k", 2 * SECOND);
    assert_eq!(holders(&network, "stays"), [0, 1, 2, 3]);
}

#[test]
fn the_latest_successful_write_of_a_key_decides_when_it_expires() {
    let (mut node, mut out) = (among(1), Vec::new());
    let keys = ["kept", "shortened", "extended", "deleted", "refused"];
    let all = keys.map(|key| (key, Some(zeros(1))));
    node.update_state_with_ttl(at(0), all, 2 * SECOND, &mut out)
        .unwrap();
    let mut write = |key: &str, length: Option<usize>, ttl| {
        node.write_state(at(0), [(key, length.map(zeros))], ttl, &mut out)
    };
    write("kept", Some(1), None).unwrap();
    write("shortened", Some(1), Some(SECOND)).unwrap();
    write("extended", Some(2), Some(Duration::MAX)).unwrap();
    write("deleted", None, Some(SECOND)).unwrap();
    write("deleted", Some(1), None).unwrap();
    write("refused", Some(MAX_STATE_BYTES), None).unwrap_err();
    let zero = write("refused", Some(1), Some(Duration::ZERO));
    assert!(matches!(zero, Err(SwimError::InvalidConfig { .. })));

    // Each change, with its time and the keys that remain.
    let mut changes = Vec::new();
    let end = at(0) + 5 * SECOND;
    while let now = node.poll_timeout().max(at(0))
        && now < end
    {
        out.clear();
        node.handle(now, Input::Timeout, &mut out);
        let is_change =
            |output: &Output| matches!(output, Output::Event(Event::StateChanged { .. }));
        if out.iter().any(is_change) {
            let state = node.node_state(&peer_name(0)).unwrap();
            let keys: Vec<_> = state.iter().map(|(key, _)| key).collect();
            changes.push((now.since(at(0)), keys.join(" ")));
        }
    }
    let expected = [
        (SECOND, "deleted extended kept refused".to_owned()),
        (2 * SECOND, "deleted extended kept".to_owned()),
    ];
    assert_eq!(changes, expected);
}

#[test]
fn a_member_that_joins_later_does_not_prolong_a_key() {
    let mut network = Simulation::acquainted(2, 2, |_| {});
    lease(&mut network, 0, "k", 10 * SECOND);
    network.run(8 * SECOND);
    network.join(2, 1, 1);
    network.run(2 * SECOND - STEP);
    assert_eq!(holders(&network, "k"), [0, 1, 2]);
    disappears(&mut network, "k", SECOND / 2);
    network.join(3, 1, 2);
    converge(&mut network, 1, 3);
    assert_eq!(holders(&network, "k"), []);
}

#[test]
fn a_key_goes_on_both_sides_of_a_partition_and_does_not_return() {
    let mut network = Simulation::acquainted(3, 4, |_| {});
    lease(&mut network, 0, "k", 2 * SECOND);
    lease(&mut network, 0, "longer", 600 * SECOND);
    converge(&mut network, 1, 1);
    network.cut(|from, to| from / 2 != to / 2);
    disappears(&mut network, "k", 6 * SECOND);
    network.heal();
    let healed = network.until(20 * SECOND, STEP, |network| {
        assert_eq!(holders(network, "k"), []);
        holders(network, "longer").len() == 4
    });
    assert!(healed.is_some());
}

#[test]
fn a_key_goes_with_its_owner_and_its_expiry_does_not_reach_the_next_process() {
    let mut network = Simulation::acquainted(4, 3, |_| {});
    lease(&mut network, 0, "k", 3 * SECOND);
    converge(&mut network, 1, 1);
    network.join(0, 2, 1);
    set(&mut network, 0, "k", "again");
    network.run(5 * SECOND);
    assert_eq!(holders(&network, "k"), [0, 1, 2]);

    lease(&mut network, 0, "k", 600 * SECOND);
    converge(&mut network, 1, 1);
    network.kill(0);
    disappears(&mut network, "k", 6 * SECOND);
}

#[test]
fn an_expiry_is_the_same_version_as_a_deletion_so_released_builds_follow_it() {
    let mut expiring = Simulation::acquainted(5, 2, |_| {});
    lease(&mut expiring, 0, "k", SECOND);
    let mut deleting = Simulation::acquainted(5, 2, |_| {});
    set(&mut deleting, 0, "k", zeros(1));
    let delta = |network: &Simulation| copy(network, 0, 0).unwrap().delta_from(0);
    assert_eq!(delta(&expiring), delta(&deleting));

    expiring.run(2 * SECOND);
    let deleted = deleting.with_detector(0, |node, now, out| {
        node.update_state(now, [("k", None)], out)
    });
    deleted.unwrap().unwrap();
    assert_eq!(delta(&expiring), delta(&deleting));
}
