//! When a node contacts its seeds, and how it announces its departure.

use std::time::Duration;

use super::outgoing::{Sent, among, handle};
use super::peer::{
    Peer, addr, at, detector, dropped, endpoint, give, gossip, is_silent, run, says,
};
use crate::wire::envelope::Binding;
use crate::wire::message::Message;
use crate::{Detector, DropReason, Event, Input, MemberState, Output};

fn join(detector: &mut Detector, seed: u16) {
    handle(detector, at(0), Input::Join(vec![addr(seed).into()]));
}

fn is_join(output: &Output) -> bool {
    Sent::open(output).is_some_and(|sent| sent.message() == Message::Join)
}

#[test]
fn who_is_alone_asks_again_after_pauses_that_double_with_up_to_a_quarter_of_jitter() {
    let mut detector = detector();
    join(&mut detector, 1);
    let mut asked = run(&mut detector, at(4_000));
    asked.retain(|(_, output)| is_join(output));
    assert_eq!(asked.len(), 4);
    let (mut before, mut pause) = (at(0), Duration::from_millis(200));
    for (now, _) in asked {
        assert!(before + pause < now && now <= before + pause + pause / 4);
        (before, pause) = (now, pause * 2);
    }
}

#[test]
fn who_has_company_does_not_ask_again() {
    let mut detector = among(1);
    join(&mut detector, 1);
    assert!(
        !run(&mut detector, at(300))
            .iter()
            .any(|(_, output)| is_join(output))
    );
}

#[test]
fn a_seed_counts_as_lost_unless_it_is_a_live_member() {
    for (seed, lost) in [(1, false), (2, true), (3, true)] {
        let mut detector = among(1);
        let dead = [says(2, 1, 0, MemberState::Dead)];
        gossip(&mut detector, at(0), &mut Peer::new(1, 1), &dead);
        join(&mut detector, seed);
        let mut out = Vec::new();
        let (protocol, mut cx) = detector.split(at(0), &mut out);
        protocol.joiner.contact_lost(&mut cx);
        assert_eq!(out.iter().any(is_join), lost, "{seed}");
    }
}

#[test]
fn a_datagram_without_a_receiver_is_a_bare_join_request_or_malformed() {
    for (message, items) in [(Message::Join, true), (Message::Nack { seq: 1 }, false)] {
        let mut peer = Peer::new(1, 1);
        let key = peer.envelope.key_for(peer.envelope.keys());
        let binding = Binding {
            receiver: None,
            key,
            encrypted: false,
        };
        let mut bytes = peer.envelope.begin(&binding);
        message.put(&mut bytes, false);
        if items {
            peer.put(&mut bytes, &says(1, 1, 0, MemberState::Alive));
        }
        let out = give(
            &mut detector(),
            at(0),
            1,
            &peer.envelope.finish(bytes, &binding),
        );
        assert_eq!(dropped(&out), Some(DropReason::Malformed));
        assert!(is_silent(&out));
    }
}

#[test]
fn a_departure_is_announced_to_eight_different_members() {
    let mut sent = Sent::all(&handle(&mut among(8), at(0), Input::Leave));
    sent.retain(|sent| matches!(sent.message(), Message::Ping { .. }));
    let mut receivers: Vec<u16> = sent.iter().map(|sent| sent.to).collect();
    receivers.sort_unstable();
    assert_eq!(receivers, [1, 2, 3, 4, 5, 6, 7, 8]);
}

#[test]
fn a_departure_ends_with_three_acknowledgements_or_after_twelve_half_periods() {
    for (answers, acknowledged, end) in [(2, 2, 600), (3, 3, 50), (4, 3, 50)] {
        let mut detector = among(4);
        handle(&mut detector, at(0), Input::Leave);
        for node in 1..=answers {
            if let Some(departure) = &mut detector.protocol.departure {
                departure.on_ack(endpoint(node, 1).id);
            }
        }
        let finished = Output::Event(Event::LeaveFinished { acknowledged });
        assert!(run(&mut detector, at(end)).contains(&(at(end), finished)));
    }
}
