//! This node's own probes: a direct ping, then indirect probes, then a suspicion.

use crate::config::SwimConfig;
use crate::event::{Event, Output, ProbeOutcome};
use crate::micros::Micros;
use crate::protocol::context::Context;
use crate::table::registry::Slot;
use crate::view::MemberState;
use crate::wire::message::Message;
use crate::wire::profile::Endpoint;

/// Protocol periods without any incoming datagram after which this node stops blaming its own
/// network for failed probes, and suspects their targets again.
pub(super) const MAX_SILENT_PERIODS: u64 = 10;
/// Minimum wait for a direct ack before indirect probes start, however short the round-trip time
/// is.
const MIN_DIRECT_TIMEOUT: Micros = Micros(10_000);
/// Rounds of indirect probes, each with another direct ping. With loss rate p and k relays, a probe
/// fails with probability (1 - (1-p)^2)^3 * (1 - (1-p)^4)^(2k), compared with (1 - (1-p)^2) * (1 -
/// (1-p)^4)^k in plain SWIM.
const WAVES: u8 = 2;
/// Maximum number of random candidates tried for each relay, to find one in a rack that no other
/// chosen relay is in.
const DRAWS_PER_RELAY: usize = 4;

/// The probe of the current period.
#[derive(Debug)]
struct Probe {
    seq: u32,
    slot: Slot,
    target: Endpoint,
    sent_at: Micros,
    waves: u8,
    next_at: Micros,
    fail_at: Micros,
    /// The relays that were asked. `nacks` counts those that could not reach the target either.
    asked: Vec<Slot>,
    nacks: usize,
}

/// The smoothed mean and deviation of the round-trip time (RFC 6298, section 2).
#[derive(Debug, Default)]
struct RoundTrip {
    smoothed: Option<(Micros, Micros)>,
}

impl RoundTrip {
    fn sample(&mut self, took: Micros) {
        let (mean, deviation) = match self.smoothed {
            None => (took, Micros(took.0 / 2)),
            Some((mean, deviation)) => {
                let off = (mean - took).max(took - mean);
                let deviation = Micros((3 * deviation.0 + off.0) / 4);
                (Micros((7 * mean.0 + took.0) / 8), deviation)
            }
        };
        self.smoothed = Some((mean, deviation));
    }

    /// Returns how long to wait for a direct ack before indirect probes start.
    fn direct_timeout(&self, configured: Micros) -> Micros {
        let Some((mean, deviation)) = self.smoothed else {
            return configured;
        };
        let usual = mean + deviation.times(4);
        usual.max(MIN_DIRECT_TIMEOUT).min(configured)
    }
}

/// Probes one member per protocol period.
#[derive(Debug)]
pub(crate) struct Prober {
    probe: Option<Probe>,
    /// The target of the last probe that failed, or that was its second without a direct ack.
    unanswered: Option<Slot>,
    /// A member whose last probe got only an indirect ack. One such probe is mostly packet loss.
    doubted: Option<Slot>,
    round_trip: RoundTrip,
    ping_timeout: Micros,
    indirect_probes: usize,
    stream_fallback: bool,
}

impl Prober {
    pub(crate) fn new(config: &SwimConfig) -> Self {
        Self {
            probe: None,
            unanswered: None,
            doubted: None,
            round_trip: RoundTrip::default(),
            ping_timeout: config.ping_timeout.into(),
            indirect_probes: config.indirect_probes,
            stream_fallback: config.stream_fallback,
        }
    }

    pub(crate) fn next_due(&self) -> Micros {
        let probe = self.probe.as_ref();
        probe.map_or(Micros::NEVER, |probe| probe.next_at.min(probe.fail_at))
    }

    pub(crate) const fn take_unanswered(&mut self) -> Option<Slot> {
        self.unanswered.take()
    }

    /// Abandons the current probe without an outcome.
    pub(crate) fn cancel(&mut self) {
        self.probe = None;
    }

    pub(crate) fn start(&mut self, cx: &mut Context<'_>) {
        // A probe never outlasts its period, so one that is still open has failed.
        self.fail(cx);
        let Some(slot) = cx.members.next_probe_target(cx.rng) else {
            return;
        };
        let Some((profile, _)) = cx.table().get(slot) else {
            return;
        };
        let target = profile.endpoint;
        let period_end = cx.now + cx.health.scale(cx.interval());
        let indirect_at = cx.now
            + cx.health
                .scale(self.round_trip.direct_timeout(self.ping_timeout));
        let fail_at = (indirect_at + cx.health.scale(self.ping_timeout)).min(period_end);
        let seq = cx.pings.next();
        self.probe = Some(Probe {
            seq,
            slot,
            target,
            sent_at: cx.now,
            waves: 0,
            next_at: indirect_at,
            fail_at,
            asked: Vec::new(),
            nacks: 0,
        });
        cx.send_ping(slot, seq);
    }

    /// Sends the next wave of indirect probes, or fails the probe, if either is due.
    pub(crate) fn step(&mut self, cx: &mut Context<'_>) {
        let Some(probe) = &mut self.probe else {
            return;
        };
        if probe.fail_at <= cx.now {
            return self.fail(cx);
        }
        if probe.next_at > cx.now {
            return;
        }
        probe.waves += 1;
        probe.next_at = if probe.waves < WAVES {
            cx.now + Micros((probe.fail_at - cx.now).0 / 2)
        } else {
            Micros::NEVER
        };
        let (seq, slot, target) = (probe.seq, probe.slot, probe.target);
        if probe.waves == 1
            && self.stream_fallback
            && let Some((profile, _)) = cx.table().get(slot)
        {
            cx.out.push(Output::StreamProbe {
                seq,
                member: profile.info.name.clone(),
                boot_id: target.boot_id,
                to: profile.destination.clone(),
            });
        }
        cx.send_ping(slot, seq);
        for relay in self.choose_relays(cx, slot) {
            cx.send_to_member(relay, Message::PingReq { seq, target });
            if let Some(probe) = &mut self.probe {
                probe.asked.push(relay);
            }
        }
    }

    /// Chooses relays for the current probe: alive members that have not been asked yet. Distinct
    /// racks are preferred, so that one broken switch does not fail them all.
    pub(crate) fn choose_relays(&self, cx: &mut Context<'_>, target: Slot) -> Vec<Slot> {
        let asked = self.probe.as_ref().map(|p| p.asked.as_slice());
        let asked = asked.unwrap_or_default();
        let mut chosen: Vec<Slot> = Vec::new();
        let mut racks: Vec<u64> = Vec::new();
        for _ in 0..self.indirect_probes {
            let mut best = None;
            for _ in 0..DRAWS_PER_RELAY {
                let drawn = cx.members.table().random(cx.rng, |slot, _, row| {
                    row.state == MemberState::Alive
                        && slot != target
                        && !asked.contains(&slot)
                        && !chosen.contains(&slot)
                });
                let Some(drawn) = drawn else {
                    return chosen;
                };
                let rack = cx.table().get(drawn).map_or(0, |(profile, _)| profile.rack);
                best = Some((drawn, rack));
                if rack == 0 || !racks.contains(&rack) {
                    break;
                }
            }
            if let Some((slot, rack)) = best {
                chosen.push(slot);
                racks.push(rack);
            }
        }
        chosen
    }

    fn fail(&mut self, cx: &mut Context<'_>) {
        let Some(probe) = self.probe.take() else {
            return;
        };
        self.unanswered = Some(probe.slot);
        let outcome = ProbeOutcome::Failed;
        cx.emit(Event::ProbeFinished { outcome });
        // Nacks from relays show that this node's network works, and missing nacks suggest that it
        // does not (Lifeguard, section IV-A). Without relays the two cases cannot be distinguished.
        let silent = probe.asked.len().saturating_sub(probe.nacks);
        if probe.asked.is_empty() || 2 * silent > probe.asked.len() {
            cx.health.worsen(1);
        }
        let received_nothing = !probe.asked.is_empty() && cx.health.silent_since() <= probe.sent_at;
        let silence = cx.now - cx.health.silent_since();
        let may_be_isolated = silence < cx.interval().times(MAX_SILENT_PERIODS);
        if received_nothing && may_be_isolated {
            cx.emit(Event::Deaf);
            return;
        }
        let held = cx.table().live_at(probe.slot);
        if held.is_some_and(|(profile, _)| profile.endpoint == probe.target) {
            cx.members.accuse(cx.now, probe.slot, cx.out);
            // Notify the suspect at once, so that it has the whole timeout to refute. Its ack
            // carries the refutation straight back.
            cx.ping(probe.slot);
        }
    }

    /// Completes the probe with this sequence number, if the ack comes from the probed member with
    /// the same boot id. Returns whether it did. An ack never ends a suspicion: only a piggybacked
    /// refutation does.
    pub(crate) fn on_ack(&mut self, cx: &mut Context<'_>, sender: Endpoint, seq: u32) -> bool {
        let probe = self.probe.as_ref();
        let Some(probe) = probe.filter(|p| p.seq == seq && p.target == sender) else {
            return false;
        };
        // Measure the round trip even if the ping was retransmitted. An overestimate only delays
        // indirect probes.
        self.round_trip.sample(cx.now - probe.sent_at);
        self.doubted.take_if(|doubted| *doubted == probe.slot);
        self.succeed(cx, ProbeOutcome::Direct);
        true
    }

    /// Completes the probe after an ack through a relay or the stream (TCP) fallback. In both cases
    /// the member is alive, and only the direct datagrams are lost.
    pub(crate) fn on_indirect_ack(
        &mut self,
        cx: &mut Context<'_>,
        seq: u32,
        outcome: ProbeOutcome,
    ) {
        let probe = self.probe.as_ref();
        let Some(probe) = probe.filter(|probe| probe.seq == seq && probe.fail_at > cx.now) else {
            return;
        };
        match self
            .doubted
            .filter(|slot| cx.table().live_at(*slot).is_some())
        {
            None => self.doubted = Some(probe.slot),
            Some(slot) if slot == probe.slot => self.unanswered = self.doubted.take(),
            Some(_) => {}
        }
        self.succeed(cx, outcome);
    }

    pub(crate) fn on_nack(&mut self, seq: u32) {
        if let Some(probe) = self.probe.as_mut().filter(|probe| probe.seq == seq) {
            probe.nacks += 1;
        }
    }

    fn succeed(&mut self, cx: &mut Context<'_>, outcome: ProbeOutcome) {
        self.probe = None;
        cx.health.improve();
        cx.emit(Event::ProbeFinished { outcome });
    }
}
