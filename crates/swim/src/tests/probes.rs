//! When probes are sent, to whom, and the effect of their acks. A period is 100 ms and a timeout 50
//! ms.

use std::time::Duration;

use rivven_core_types::MonoTime;

use super::peer::{
    PING, Peer, accuses, addr, among, at, config, dropped, endpoint, give, gossip, hints, info,
    is_silent, run, says, suspected_until,
};
use crate::destination::Destination;
use crate::micros::Micros;
use crate::protocol::urgent_gossip::UrgentGossip;
use crate::wire::message::Message;
use crate::{Detector, DropReason, Event, Input, MemberState, Output, ProbeOutcome, SwimConfig};

use MemberState::{Alive, Dead, Left};

fn when(sent: &[(MonoTime, Output)], wanted: impl Fn(&Output) -> bool) -> Vec<MonoTime> {
    let found = sent.iter().filter(|(_, output)| wanted(output));
    found.map(|(now, _)| *now).collect()
}

fn input(detector: &mut Detector, now: MonoTime, input: Input<'_>) -> Vec<Output> {
    let mut out = Vec::new();
    detector.handle(now, input, &mut out);
    out
}

fn say(detector: &mut Detector, now: MonoTime, peer: &mut Peer, what: Message<'_>) -> Vec<Output> {
    let datagram = peer.datagram(7, what, &[]);
    give(detector, now, peer.node, &datagram)
}

fn answer_last_ping(detector: &mut Detector, now: MonoTime, peer: &mut Peer) -> Vec<Output> {
    let (seq, digest) = (detector.pings.latest(), detector.members.table().digest());
    say(detector, now, peer, Message::Ack { seq, digest })
}

#[test]
fn a_silent_member_is_asked_again_in_two_waves_and_once_over_the_stream() {
    let config = SwimConfig {
        stream_fallback: true,
        ..config(7)
    };
    let (mut detector, peer) = among(1, config);
    let sent = run(&mut detector, at(99));
    let pings = when(&sent, |output| {
        let bodies = peer.received(std::slice::from_ref(output));
        bodies.iter().any(|body| body.kind == PING)
    });
    assert_eq!(pings, [0, 50, 75].map(at));
    let streams = when(&sent, |output| matches!(output, Output::StreamProbe { .. }));
    assert_eq!(streams, [at(50)]);
}

/// RFC 6298, section 2; no less than 10 ms and no more than the timeout.
#[test]
fn others_are_asked_after_the_mean_round_trip_and_four_deviations() {
    for (round_trips, direct_timeout) in [
        (&[8][..], 8 + 4 * 4),
        (&[8, 16], 9 + 4 * 5),
        (&[16, 8], 15 + 4 * 8),
        (&[1], 10),
        (&[40], 50),
    ] {
        let (mut detector, mut peer) = among(1, config(7));
        let mut now = 0;
        for took in round_trips {
            run(&mut detector, at(now + took));
            answer_last_ping(&mut detector, at(now + took), &mut peer);
            now += 100;
        }
        run(&mut detector, at(now));
        let asks_at = detector.protocol.prober.next_due();
        assert_eq!(
            asks_at.as_mono(),
            at(now + direct_timeout),
            "{round_trips:?}"
        );
    }
}

#[test]
fn a_late_tick_keeps_the_rhythm_but_leaves_half_a_period_to_the_next() {
    for (late, next) in [(30, 100), (80, 130)] {
        let (mut detector, _) = among(1, config(7));
        input(&mut detector, at(late), Input::Timeout);
        assert_eq!(detector.protocol.next_tick_mut().as_mono(), at(next));
    }
}

#[test]
fn a_pause_worsens_local_health_and_extends_suspicions() {
    for (late, paused, health, end) in [(200, false, 0, 2_400), (201, true, 2, 2_601)] {
        let (mut detector, mut peer) = among(3, config(7));
        gossip(&mut detector, at(0), &mut peer, &[accuses(1, 2, 0)]);
        let out = input(&mut detector, at(late), Input::Timeout);
        assert_eq!(out.contains(&Output::Event(Event::Paused)), paused);
        assert_eq!(detector.health(), health);
        assert_eq!(suspected_until(&detector, 2), at(end));
    }
}

#[test]
fn suspicions_wait_while_none_of_several_was_heard_for_two_to_ten_periods() {
    for (others, silence, postponed) in [
        (2, 200, 0),
        (2, 201, 100),
        (2, 999, 100),
        (2, 1_000, 0),
        (1, 500, 0),
    ] {
        let (mut detector, mut peer) = among(others, config(7));
        *detector.protocol.next_tick_mut() = Micros::NEVER;
        gossip(&mut detector, at(1_000), &mut peer, &[accuses(0, 1, 0)]);
        let end = suspected_until(&detector, 1) + Duration::from_millis(postponed);
        let due = detector.members.table().next_deadline();
        detector
            .health
            .end_silence(due - Duration::from_millis(silence).into());
        input(&mut detector, due.as_mono(), Input::Timeout);
        assert_eq!(suspected_until(&detector, 1), end, "{others} {silence}");
    }
}

#[test]
fn a_probe_that_fails_in_silence_counts_once_that_has_lasted_ten_periods() {
    for (silence, deaf) in [(100, true), (999, true), (1_000, false)] {
        let (mut detector, mut peer) = among(3, config(7));
        let fails = 2_000 + silence;
        *detector.protocol.next_tick_mut() = at(fails - 100).into();
        gossip(&mut detector, at(2_000), &mut peer, &[]);
        let sent = run(&mut detector, at(fails));
        assert_eq!(
            sent.contains(&(at(fails), Output::Event(Event::Deaf))),
            deaf
        );
        assert_eq!(detector.view().live().all(|m| m.state == Alive), deaf);
    }
}

#[test]
fn a_node_doubts_itself_only_if_more_than_half_of_its_relays_are_silent() {
    // Two waves ask six relays.
    for (nacks, health) in [(2, 1), (3, 0)] {
        let (mut detector, _) = among(7, config(7));
        run(&mut detector, at(99));
        for _ in 0..nacks {
            detector.protocol.prober.on_nack(detector.pings.latest());
        }
        run(&mut detector, at(100));
        assert_eq!(detector.health(), health);
    }
}

#[test]
fn an_answer_by_relay_or_stream_counts_only_for_its_probe_and_in_time() {
    for outcome in [ProbeOutcome::Indirect, ProbeOutcome::Stream] {
        for (behind, now, counts) in [(0, 99, true), (1, 99, false), (0, 100, false)] {
            let (mut detector, mut peer) = among(2, config(7));
            run(&mut detector, at(99));
            let seq = detector.pings.latest().wrapping_sub(behind);
            let out = if outcome == ProbeOutcome::Stream {
                input(&mut detector, at(now), Input::StreamAnswer { seq })
            } else {
                say(
                    &mut detector,
                    at(now),
                    &mut peer,
                    Message::IndirectAck { seq },
                )
            };
            let finished = Output::Event(Event::ProbeFinished { outcome });
            assert_eq!(
                out.contains(&finished),
                counts,
                "{outcome:?} {behind} {now}"
            );
        }
    }
}

#[test]
fn a_relay_passes_an_answer_on_for_one_period() {
    for (now, passed) in [(99, true), (100, false)] {
        let (mut detector, mut peer) = among(2, config(7));
        detector.protocol.urgent_gossip = UrgentGossip::new(Micros::NEVER);
        let target = endpoint(2, 1);
        say(
            &mut detector,
            at(0),
            &mut peer,
            Message::PingReq { seq: 5, target },
        );
        let out = answer_last_ping(&mut detector, at(now), &mut Peer::new(2, 1));
        assert_eq!(peer.received(&out).len(), usize::from(passed));
    }
}

#[test]
fn a_relay_carries_256_probes_at_once() {
    let (mut detector, mut peer) = among(2, config(7));
    let target = endpoint(2, 1);
    for seq in 1..=257 {
        let out = say(
            &mut detector,
            at(0),
            &mut peer,
            Message::PingReq { seq, target },
        );
        assert_eq!(dropped(&out), (seq > 256).then_some(DropReason::Overloaded));
        assert_eq!(is_silent(&out), seq > 256);
    }
}

#[test]
fn a_departed_or_superseded_node_sends_no_probes() {
    for left in [false, true] {
        let (mut detector, mut peer) = among(1, config(7));
        if left {
            input(&mut detector, at(0), Input::Leave);
        } else {
            gossip(&mut detector, at(0), &mut peer, &[says(0, 8, 0, Alive)]);
        }
        let sent = run(&mut detector, at(300));
        let ended = |output: &Output| matches!(output, Output::Event(Event::ProbeFinished { .. }));
        assert_eq!(when(&sent, ended), []);
    }
}

#[test]
fn the_seed_that_is_no_live_member_is_asked_once_per_dead_probe_interval() {
    let config = SwimConfig {
        dead_probe_interval: Duration::from_millis(200),
        ..config(7)
    };
    let (mut detector, mut peer) = among(1, config);
    let seeds = vec![addr(1).into(), addr(9).into()];
    input(&mut detector, at(0), Input::Join(seeds));
    let lost = Destination::Socket(addr(9));
    for period in 0..20 {
        let now = at(100 * period);
        let sent = run(&mut detector, now);
        answer_last_ping(&mut detector, now, &mut peer);
        let asked = when(
            &sent,
            |o| matches!(o, Output::Send { to, .. } if *to == lost),
        );
        let due = period > 0 && period % 2 == 0;
        assert_eq!(asked.len(), usize::from(due), "{period}");
    }
}

#[test]
fn probe_numbers_start_at_random() {
    let first = |seed| {
        Detector::new(info(0), config(7), seed, at(0))
            .unwrap()
            .pings
            .next()
    };
    assert_ne!(first(1), first(2));
}

#[test]
fn no_turn_is_spent_on_a_member_that_has_left() {
    let (mut detector, mut peer) = among(2, config(7));
    gossip(&mut detector, at(0), &mut peer, &[hints(2, 1, 0, Left)]);
    let live = detector.members.table().find(endpoint(1, 1).id);
    for _ in 0..8 {
        assert_eq!(detector.members.next_probe_target(&mut detector.rng), live);
    }
}

#[test]
fn only_anothers_accusation_that_still_stands_is_checked_out_of_turn() {
    let (mut detector, mut peer) = among(5, config(7));
    let (own, reported) = (accuses(0, 2, 0), hints(3, 1, 0, Dead));
    let claims = [
        own,
        reported,
        accuses(1, 4, 0),
        accuses(1, 5, 0),
        hints(4, 1, 1, Alive),
    ];
    gossip(&mut detector, at(0), &mut peer, &claims);
    assert_eq!(
        detector.members.next_check(),
        detector.members.table().find(endpoint(5, 1).id)
    );
    assert_eq!(detector.members.next_check(), None);
}

#[test]
fn eight_members_check_a_suspicion_on_average() {
    // Of 100 suspicions 800 / others fall to this node, within three standard deviations.
    for (others, expected) in [(8, 100..=100), (9, 79..=98), (16, 35..=65)] {
        let (mut detector, mut peer) = among(others, config(7));
        let mut checked = 0;
        for incarnation in 0..100 {
            gossip(
                &mut detector,
                at(0),
                &mut peer,
                &[accuses(1, 2, incarnation)],
            );
            checked += usize::from(detector.members.next_check().is_some());
        }
        assert!(expected.contains(&checked), "{checked} among {others}");
    }
}

#[test]
fn at_most_sixteen_checks_wait() {
    let (mut detector, mut peer) = among(2, config(7));
    let claims: Vec<_> = (0..20).map(|n| accuses(1, 2, n)).collect();
    gossip(&mut detector, at(0), &mut peer, &claims);
    assert_eq!(
        std::iter::from_fn(|| detector.members.next_check()).count(),
        16
    );
}
