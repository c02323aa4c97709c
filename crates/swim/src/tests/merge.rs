//! Which updates are accepted, for how long, and how the view shows them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::peer::{
    Claim, Peer, accuses, addr, among, at, config, detector, dropped, endpoint, give, gossip, held,
    hints, info, name, run, says, suspected_until,
};
use crate::gossip::outbox::Outbox;
use crate::micros::Micros;
use crate::view::Change;
use crate::wire::message::{Message, Update};
use crate::{Detector, DropReason, Event, MemberState, Output, SwimConfig};

use MemberState::{Alive, Dead, Left, Suspect};

#[test]
fn evidence_that_nobody_can_have_is_dropped_and_reported() {
    let jump = 1 << 20;
    let greatest = u32::MAX - 2 * jump;
    for (claim, plausible) in [
        (says(9, 1, greatest, Alive), true),
        (says(9, 1, greatest + 1, Alive), false),
        (hints(2, 1, jump, Alive), true),
        (hints(2, 1, jump + 1, Alive), false),
        (hints(0, 7, jump, Suspect), true),
        (hints(0, 7, jump + 1, Suspect), false),
        // The sender knows its own incarnation best.
        (hints(1, 1, jump + 1, Alive), true),
    ] {
        let (mut detector, mut peer) = among(2, config(7));
        let before = held(&detector, claim.node);
        let out = gossip(&mut detector, at(0), &mut peer, &[claim]);
        let reason = (!plausible).then_some(DropReason::Implausible);
        assert_eq!(dropped(&out), reason, "{claim:?}");
        assert_eq!(held(&detector, claim.node) != before, plausible);
    }
}

#[test]
fn a_tombstone_keeps_its_age_and_is_not_taken_over_in_its_last_quarter() {
    let config = SwimConfig {
        tombstone_ttl: Duration::from_secs(8),
        ..config(7)
    };
    let gone = Detector::new(info(2), config.clone(), 1, at(0)).unwrap();
    let (mut detector, _) = among(0, config);
    for (age_secs, state) in [(7, None), (6, Some(Left))] {
        let update = Update {
            state: Left,
            age_secs,
            ..gone.members.local().update(true)
        };
        detector.members.apply_update(
            Micros(0),
            &update,
            endpoint(1, 1),
            &mut detector.health,
            &mut Vec::new(),
        );
        assert_eq!(detector.state_of(&name(2)), state);
    }
    // A late profile does not extend the tombstone.
    let late = Claim {
        version: 1,
        ..says(2, 7, 0, Alive)
    };
    let datagram = Peer::new(1, 1).encode(endpoint(0, 7), Message::Gossip { digest: 0 }, &[late]);
    give(&mut detector, at(0), 1, &datagram);
    let version = detector.version();
    let forgotten = Output::Event(Event::MemberForgotten { name: name(2) });
    assert_eq!(run(&mut detector, at(2_000)), [(at(2_000), forgotten)]);
    assert!(detector.version() > version);
    assert_eq!(detector.members.table().len(), 0);
}

/// A window is 400 ms here.
#[test]
fn an_early_death_report_shortens_a_suspicion_to_two_windows_and_never_extends_it() {
    let (mut detector, mut peer) = among(3, config(7));
    gossip(&mut detector, at(0), &mut peer, &[accuses(1, 2, 0)]);
    let death = [hints(2, 1, 0, Dead)];
    for now in [10, 209] {
        gossip(&mut detector, at(now), &mut peer, &death);
        assert_eq!(suspected_until(&detector, 2), at(810));
    }
    // Half of the suspicion has elapsed.
    gossip(&mut detector, at(410), &mut peer, &death);
    assert_eq!(detector.state_of(&name(2)), Some(Dead));
}

#[test]
fn a_hastened_suspicion_keeps_its_accusers_and_counts_further_ones() {
    let (mut detector, mut peer) = among(4, config(7));
    gossip(&mut detector, at(0), &mut peer, &[accuses(1, 2, 0)]);
    gossip(&mut detector, at(10), &mut peer, &[hints(2, 1, 0, Dead)]);
    let slot = detector.members.table().find(endpoint(2, 1).id).unwrap();
    let accusers = detector.members.table().suspicion(slot).unwrap().accusers;
    assert_eq!(accusers.as_slice(), [endpoint(1, 1).id]);
    for (accuser, until) in [(3, 810), (4, 400)] {
        gossip(&mut detector, at(20), &mut peer, &[accuses(accuser, 2, 0)]);
        assert_eq!(suspected_until(&detector, 2), at(until));
    }
}

#[test]
fn neither_a_non_member_nor_the_suspect_confirms_a_suspicion() {
    let (mut detector, mut peer) = among(3, config(7));
    for accuser in [1, 2, 9] {
        gossip(&mut detector, at(0), &mut peer, &[accuses(accuser, 2, 0)]);
        assert_eq!(suspected_until(&detector, 2), at(6 * 400));
    }
}

#[test]
fn the_window_grows_with_the_logarithm_of_more_than_sixteen_members() {
    for (others, millis) in [(1, 400), (15, 400), (16, 500)] {
        let (detector, _) = among(others, config(7));
        assert_eq!(detector.suspicion_window(), Duration::from_millis(millis));
    }
}

#[test]
fn only_a_new_boot_id_is_gossiped_with_its_profile() {
    for (claim, profiles) in [
        (says(3, 1, 0, Alive), 1),
        (says(2, 2, 0, Suspect), 1),
        (says(2, 1, 1, Alive), 0),
        (says(2, 1, 0, Suspect), 0),
    ] {
        let (mut detector, mut peer) = among(2, config(7));
        detector.members.gossip_mut().outbox = Outbox::default();
        let ping = peer.datagram(7, Message::Ping { seq: 1, digest: 0 }, &[claim]);
        let out = give(&mut detector, at(0), 1, &ping);
        assert_eq!(peer.received(&out)[0].profiles, profiles, "{claim:?}");
        let suspected = Output::Event(Event::Suspected {
            name: name(claim.node),
        });
        assert_eq!(out.contains(&suspected), claim.state == Suspect);
    }
}

#[test]
fn an_urgent_update_waits_at_most_a_quarter_of_a_period() {
    let (mut detector, mut peer) = among(2, config(7));
    // A round of urgent gossip goes out now.
    run(&mut detector, at(0));
    gossip(&mut detector, at(1), &mut peer, &[hints(2, 1, 0, Left)]);
    assert_eq!(detector.poll_timeout(), at(25));
}

#[test]
fn a_refutation_is_repeated_only_to_one_who_has_missed_it() {
    let (mut detector, mut peer) = among(1, config(7));
    gossip(&mut detector, at(0), &mut peer, &[hints(0, 7, 0, Suspect)]);
    // Act as if the refutation had reached its transmit limit.
    detector.members.gossip_mut().outbox = Outbox::default();
    for (claim, repeated) in [
        (hints(0, 7, 0, Suspect), true),
        (hints(0, 7, 0, Alive), false),
        (hints(0, 6, 0, Suspect), false),
    ] {
        let ping = peer.datagram(7, Message::Ping { seq: 1, digest: 0 }, &[claim]);
        let bodies = peer.received(&give(&mut detector, at(1), 1, &ping));
        let own = (endpoint(0, 7).id, 7, 1, Alive);
        assert_eq!(bodies[0].updates.contains(&own), repeated, "{claim:?}");
    }
}

#[test]
fn only_the_first_contact_is_reported() {
    let (mut detector, mut peer) = (detector(), Peer::new(1, 1));
    for first in [true, false] {
        let out = gossip(&mut detector, at(0), &mut peer, &[]);
        assert_eq!(out.contains(&Output::Event(Event::Contacted)), first);
    }
}

#[test]
fn a_datagram_with_the_local_name_is_reported_once_per_newer_boot_id() {
    let mut detector = detector();
    for (boot_id, reported) in [(6, false), (7, false), (8, true), (8, false), (9, true)] {
        let version = detector.version();
        let out = gossip(&mut detector, at(0), &mut Peer::new(0, boot_id), &[]);
        let superseded = Output::Event(Event::Superseded { boot_id });
        assert_eq!(out.contains(&superseded), reported, "{boot_id}");
        assert_eq!(detector.version() > version, reported);
    }
}

#[test]
fn since_changes_with_state_and_boot_id_but_not_with_incarnation() {
    let (mut detector, mut peer) = among(1, config(7));
    for (now, claim, since) in [
        (1_000, says(2, 1, 0, Alive), 1_000),
        (2_000, says(2, 1, 1, Alive), 1_000),
        (3_000, says(2, 2, 0, Alive), 3_000),
        (4_000, says(2, 2, 0, Left), 4_000),
    ] {
        gossip(&mut detector, at(now), &mut peer, &[claim]);
        let shown = detector.view().get(&name(2)).unwrap().since;
        assert!((at(since - 66)..=at(since)).contains(&shown), "{claim:?}");
    }
}

#[test]
fn the_digest_depends_on_name_boot_id_incarnation_and_profile() {
    let mut digests = BTreeSet::new();
    for (node, boot_id, incarnation, version) in [
        (2, 1, 0, 0),
        (3, 1, 0, 0),
        (2, 2, 0, 0),
        (2, 1, 1, 0),
        (2, 1, 0, 1),
    ] {
        let claim = Claim {
            version,
            ..says(node, boot_id, incarnation, Alive)
        };
        let mut detector = detector();
        gossip(&mut detector, at(0), &mut Peer::new(1, 1), &[claim]);
        assert!(
            digests.insert(detector.members.table().digest()),
            "{claim:?}"
        );
    }
}

#[test]
fn a_detector_that_is_dropped_lets_go_of_its_members() {
    let (detector, _) = among(1, config(7));
    let registry = Arc::clone(&detector.members.table().registry);
    assert!(registry.find(endpoint(1, 1).id).is_some());
    drop(detector);
    assert_eq!(registry.find(endpoint(1, 1).id), None);
}

#[test]
fn two_views_differ_by_every_change_but_that_of_an_incarnation() {
    let mut earlier = among(7, config(7)).0.view();
    let mut later = earlier.clone();
    later.members[0].incarnation += 1;
    later.members[2].state = Suspect;
    later.members[3].boot_id += 1;
    later.members[4].metadata = Bytes::from_static(b"new");
    Arc::make_mut(&mut later.members[5].info).cluster_addr = addr(9).into();
    // One is forgotten, one is new.
    later.members.remove(1);
    earlier.members.remove(6);
    let expected = [1, 2, 3, 4, 5, 6].map(name).map(|name| Change {
        before: earlier.get(&name).cloned(),
        after: later.get(&name).cloned(),
        name,
    });
    assert_eq!(later.changes_since(&earlier), expected);
}

#[test]
fn states_are_shown_as_their_metric_labels() {
    let shown = MemberState::ALL.map(|state| state.to_string());
    assert_eq!(shown, ["alive", "suspect", "dead", "left"]);
}
