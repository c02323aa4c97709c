//! The replication of key-value states, in the simulation.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use rivven_core_types::Rng;

use super::messages::{bad_network, number_of, numbered};
use super::outgoing::{Sent, among, zeros};
use super::peer::{Peer, at, dropped, endpoint, give, name as peer_name, secret};
use crate::sim::{Faults, Simulation, name};
use crate::wire::codec::Reader;
use crate::wire::message::Message;
use crate::wire::state_message::{DeltaId, Stamp, StateMessage};
use crate::{Detector, DropReason, Input, MAX_STATE_BYTES, NodeState, SwimEncryption};

const STEP: Duration = Duration::from_millis(20);

fn update(network: &mut Simulation, node: u32, changes: Vec<(String, Option<Bytes>)>) {
    let updated =
        network.with_detector(node, |node, now, out| node.update_state(now, changes, out));
    updated.unwrap().unwrap();
}

pub(super) fn set(network: &mut Simulation, node: u32, key: &str, value: impl Into<Bytes>) {
    update(network, node, vec![(key.to_owned(), Some(value.into()))]);
}

pub(super) fn copy(network: &Simulation, observer: u32, owner: u32) -> Option<NodeState> {
    network.detector(observer)?.node_state(&name(owner))
}

/// Runs until every node that can has exactly the states of the running nodes among the first
/// `owners`, and none of the others.
#[track_caller]
pub(super) fn converge(network: &mut Simulation, owners: u32, seconds: u64) {
    let converged = network.until(Duration::from_secs(seconds), STEP, |network| {
        let is_current = |node: &u32| !network.applications.released.contains(node);
        (0..owners).all(|owner| {
            let own = copy(network, owner, owner);
            let mut observers = network.running().filter(is_current);
            observers.all(|node| copy(network, node, owner) == own)
        })
    });
    assert!(converged.is_some(), "not converged in {seconds} s");
}

/// Returns the number of datagrams in the next second.
fn traffic(network: &mut Simulation) -> u64 {
    network.reset();
    network.run(Duration::from_secs(1));
    network.measured().datagrams
}

#[test]
fn the_largest_state_converges_encrypted_on_a_bad_network_and_a_change_costs_little() {
    let mut network = Simulation::acquainted(1, 3, |config| {
        config.security = secret().with_encryption(SwimEncryption::Required).unwrap();
    });
    network.faults = bad_network();
    network.record(1);
    let mut large = b"confidential".repeat(MAX_STATE_BYTES / 12 + 1);
    large.truncate(MAX_STATE_BYTES - "large".len() - "k1".len());
    set(&mut network, 0, "large", large.clone());
    converge(&mut network, 1, 10);
    assert_eq!(copy(&network, 2, 0).unwrap().get("large").unwrap(), &large);
    for (_, datagram) in network.recorded(1) {
        let payload = datagram.as_ref().map_or(&[][..], |(_, payload)| payload);
        assert!(!payload.windows(12).any(|bytes| bytes == b"confidential"));
    }

    network.faults = Faults::default();
    network.reset();
    set(&mut network, 0, "k", "1");
    converge(&mut network, 1, 1);
    assert!(network.measured().bytes < 4_000, "{:?}", network.measured());
    network.run(Duration::from_secs(3));
    let is_idle = |node| network.detector(node).unwrap().protocol.states.is_idle();
    assert!((0..3).all(is_idle));
}

#[test]
fn a_joiner_gets_the_states_of_a_cluster_whose_traffic_stays_constant() {
    const MEMBERS: u32 = 50;
    let mut network = Simulation::acquainted(2, MEMBERS, |_| {});
    for node in 0..MEMBERS {
        set(&mut network, node, "number", numbered(node, 4));
    }
    network.run(Duration::from_millis(600));
    network.join(MEMBERS, 1, 0);
    network.run(Duration::from_millis(600));
    converge(&mut network, MEMBERS, 2);
    // A ping, a digest and their replies in each period.
    assert!(traffic(&mut network) <= u64::from(MEMBERS + 1) * 42);
}

#[test]
fn a_node_that_missed_deletions_drops_the_keys_whether_or_not_they_are_remembered() {
    for count in [3, 400] {
        let mut network = Simulation::acquainted(3, 3, |config| config.suspicion_multiplier = 100);
        let keys = |value: Option<Bytes>| (0..count).map(move |n| (format!("{n}"), value.clone()));
        set(&mut network, 0, "stays", "1");
        update(&mut network, 0, keys(Some(zeros(1))).collect());
        converge(&mut network, 1, 1);
        network.cut(|from, to| from == 2 || to == 2);
        for change in keys(None) {
            update(&mut network, 0, vec![change]);
        }
        network.run(Duration::from_millis(500));
        assert_eq!(copy(&network, 2, 0).unwrap().len(), count + 1);
        // The owner stays out of reach, so the deletions come through the other member.
        network.cut(|from, to| from + to == 2);
        converge(&mut network, 1, 10);
        assert_eq!(copy(&network, 2, 0).unwrap().len(), 1);
    }
}

#[test]
fn readers_see_only_whole_updates_and_advance_while_the_owner_writes_faster() {
    let mut network = Simulation::acquainted(4, 3, |_| {});
    network.faults = bad_network();
    let mut seen = [0; 3];
    for step in 1..=150 {
        let value = Some(numbered(step, 9_000));
        let both = ["first", "second"].map(|key| (key.to_owned(), value.clone()));
        update(&mut network, 0, both.into());
        network.run(Duration::from_millis(10));
        for (node, seen) in (0..).zip(&mut seen) {
            if let Some(state) = copy(&network, node, 0) {
                assert_eq!(state.get("first"), state.get("second"));
                let number = number_of(state.get("first").unwrap());
                assert!(number >= *seen);
                *seen = number;
            }
        }
    }
    assert!(seen.iter().all(|number| *number > 50), "{seen:?}");
    converge(&mut network, 1, 10);
}

#[test]
fn a_restart_replaces_the_state_whatever_the_boot_id_and_the_new_version() {
    // With an equal boot id, peers accept the new process once its sequence numbers have caught up.
    for (boot_id, updates) in [(6, 1), (6, 0), (4, 1), (5, 0), (5, 1), (5, 3), (5, 4)] {
        let mut network = Simulation::new(5);
        network.start(0, 1);
        network.join(1, 1, 0);
        network.join(2, 5, 0);
        for version in 1..=3 {
            set(&mut network, 2, "old", numbered(version, 4));
        }
        converge(&mut network, 3, 2);
        network.join(2, boot_id, 0);
        if boot_id == 5 {
            network.with_detector(2, |node, _, _| node.envelope.skip_sequence(10_000));
        }
        for version in 0..updates {
            set(&mut network, 2, "new", numbered(version, 4));
        }
        converge(&mut network, 3, 30);
        let state = copy(&network, 0, 2).unwrap_or_default();
        assert_eq!(state.get("old"), None);
        assert_eq!(state.get("new").is_some(), updates > 0);
    }
}

#[test]
fn states_go_with_their_owners_and_then_the_traffic_is_that_of_plain_swim() {
    let mut network = Simulation::acquainted(6, 4, |_| {});
    network.applications.released.extend(0..4);
    network.input(0, Input::SetMetadata(zeros(9)));
    network.input(0, Input::Broadcast(zeros(9)));
    network.run(Duration::from_secs(2));
    assert_eq!(network.applications.unread, 0);
    network.applications.released.clear();

    set(&mut network, 2, "k", "leaves");
    set(&mut network, 3, "k", "dies");
    converge(&mut network, 4, 1);
    // The owner dies in the middle of a transfer.
    set(&mut network, 3, "large", zeros(60_000));
    network.run(Duration::from_millis(40));
    network.kill(3);
    network.input(2, Input::Leave);
    network.run(Duration::from_millis(300));
    network.kill(2);
    converge(&mut network, 4, 10);
    network.run(Duration::from_secs(3));
    network.applications.released.extend(0..2);
    network.run(Duration::from_secs(1));
    assert_eq!(network.applications.unread, 0);
    let is_idle = |node| network.detector(node).unwrap().protocol.states.is_idle();
    assert!((0..2).all(is_idle));
}

#[test]
fn both_sides_of_a_healed_partition_get_what_the_other_wrote() {
    let mut network = Simulation::acquainted(7, 4, |_| {});
    (0..4).for_each(|node| set(&mut network, node, "before", "1"));
    converge(&mut network, 4, 1);
    network.cut(|from, to| from / 2 != to / 2);
    network.run(Duration::from_secs(6));
    assert_eq!(copy(&network, 0, 3), None);
    for node in 0..4 {
        let changes = [("before", None), ("during", Some(zeros(1)))];
        let changes = changes.map(|(key, value)| (key.to_owned(), value));
        update(&mut network, node, changes.into());
    }
    network.heal();
    converge(&mut network, 4, 20);
}

#[test]
fn released_builds_stay_members_are_rarely_asked_and_catch_up_once_upgraded() {
    let mut network = Simulation::acquainted(8, 5, |_| {});
    network.applications.released.extend(2..5);
    set(&mut network, 0, "k", zeros(5_000));
    converge(&mut network, 1, 3);
    network.run(Duration::from_secs(15));
    network.applications.unread = 0;
    for step in 0..50 {
        set(&mut network, 1, "k", numbered(step, 4));
        network.run(Duration::from_millis(100));
    }
    assert!(network.applications.unread <= 6);
    assert!(network.all_know(4) && network.measured().failed_probes == 0);
    network.applications.released.remove(&4);
    network.join(4, 2, 3);
    converge(&mut network, 2, 2);
}

#[test]
fn random_writes_crashes_and_partitions_end_in_agreement() {
    const MEMBERS: u32 = 5;
    let run = |seed| {
        let (mut network, mut rng) = (
            Simulation::acquainted(seed, MEMBERS, |_| {}),
            Rng::new(seed),
        );
        network.faults = bad_network();
        for boot_id in 2..50 {
            let node = u32::try_from(rng.below(MEMBERS.into())).unwrap();
            let key = rng.below(4).to_string();
            let value = numbered(boot_id, 4 << rng.below(11));
            match rng.below(12) {
                0 => network.join(node, boot_id.into(), (node + 1) % MEMBERS),
                1 => network.cut(move |from, to| (from <= node) != (to <= node)),
                2 => network.cut(move |from, _| from == node),
                3 | 4 => network.heal(),
                5 | 6 => update(&mut network, node, vec![(key, None)]),
                _ => set(&mut network, node, &key, value),
            }
            network.run(Duration::from_millis(rng.below(300)));
        }
        network.heal();
        converge(&mut network, MEMBERS, 60);
        network.trace_hash()
    };
    let hashes = [1, 2, 3, 4, 1].map(run);
    assert_eq!(hashes[0], hashes[4]);
}

fn tell(node: &mut Detector, peer: &mut Peer, message: StateMessage<'_>) -> Vec<crate::Output> {
    let datagram = peer.encode(endpoint(0, 7), Message::State(message), &[]);
    give(node, at(0), 1, &datagram)
}

#[test]
fn only_a_requested_delta_with_the_right_checksum_is_applied() {
    let (mut node, mut peer) = (among(1), Peer::new(1, 1));
    let change = ("k".to_owned(), Some(zeros(1)));
    let state = NodeState::default().updated([change].into());
    let state = state.unwrap().unwrap();
    let bytes = &state.delta_from(0);
    let stamp = |owner, checksum| Stamp {
        owner: endpoint(owner, 1),
        version: 1,
        checksum,
    };
    for (stamp, is_offered, reason, is_applied) in [
        (stamp(1, state.checksum()), false, None, false),
        (stamp(9, state.checksum()), true, None, false),
        (stamp(1, 0), true, Some(DropReason::Malformed), false),
        (stamp(1, state.checksum()), true, None, true),
    ] {
        if is_offered {
            let mut stamps = Vec::new();
            stamp.put(&mut stamps);
            let (wanted, stamps) = (0, &stamps[..]);
            let out = tell(&mut node, &mut peer, StateMessage::Offer { wanted, stamps });
            assert_eq!(
                Sent::all(&out).len(),
                usize::from(stamp.owner == endpoint(1, 1))
            );
        }
        let (base, chunks, index) = (0, 1, 0);
        let delta = DeltaId {
            stamp,
            base,
            chunks,
        };
        let chunk = StateMessage::Chunk {
            delta,
            index,
            bytes,
        };
        assert_eq!(dropped(&tell(&mut node, &mut peer, chunk)), reason);
        assert_eq!(node.node_state(&peer_name(1)).is_some(), is_applied);
    }
}

proptest! {
    #[test]
    fn what_decodes_as_a_state_message_encodes_to_the_same(
        bytes in proptest::collection::vec(0u8..5, 0..40),
    ) {
        let mut reader = Reader(&bytes);
        if let Ok(message) = StateMessage::read(&mut reader) {
            let mut again = Vec::new();
            message.put(&mut again);
            prop_assert_eq!(&again[..], &bytes[..bytes.len() - reader.0.len()]);
        }
    }
}
