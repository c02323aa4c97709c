//! The sub-protocols: probing, relaying, joining, leaving, gossip, anti-entropy, and the
//! application's messages and states. Each has its own file and state.
//!
//! [`Protocol`] passes messages and timeouts to them in a fixed order.

mod anti_entropy;
mod boot_check;
pub(crate) mod broadcast;
pub(crate) mod context;
pub(crate) mod direct;
mod introductions;
pub(crate) mod join;
mod leave;
mod pace;
mod probe;
mod relay;
mod state_sync;
pub(crate) mod urgent_gossip;

use std::net::SocketAddr;

use rivven_core_types::Rng;

use crate::config::SwimConfig;
use crate::encryption::SwimEncryption;
use crate::event::{DropReason, Event, ProbeOutcome};
use crate::members::Members;
use crate::members::health::LocalHealth;
use crate::micros::Micros;
use crate::protocol::anti_entropy::AntiEntropy;
use crate::protocol::boot_check::BootCheck;
use crate::protocol::broadcast::Broadcaster;
use crate::protocol::context::{Context, Incoming};
use crate::protocol::direct::DirectMessages;
use crate::protocol::introductions::Introductions;
use crate::protocol::join::Joiner;
use crate::protocol::leave::Departure;
use crate::protocol::probe::{MAX_SILENT_PERIODS, Prober};
use crate::protocol::relay::Relays;
use crate::protocol::state_sync::StateSync;
use crate::protocol::urgent_gossip::UrgentGossip;
use crate::wire::codec::Reader;
use crate::wire::message::{GossipItem, Message};
use crate::wire::profile::Endpoint;

/// Maximum number of gossip updates read from one datagram. More cannot fit.
const MAX_GOSSIP_ITEMS_PER_DATAGRAM: usize = 128;
/// If a protocol period starts late by more than this and by more than a period, the process was
/// paused. Missing acks are then this node's own fault.
const PAUSE_TOLERANCE: Micros = Micros(200_000);

/// The state of all sub-protocols.
#[derive(Debug)]
pub(crate) struct Protocol {
    pub(crate) prober: Prober,
    relays: Relays,
    anti_entropy: AntiEntropy,
    pub(crate) joiner: Joiner,
    introductions: Introductions,
    boot_check: BootCheck,
    pub(crate) departure: Option<Departure>,
    pub(crate) urgent_gossip: UrgentGossip,
    pub(crate) broadcaster: Broadcaster,
    pub(crate) direct: DirectMessages,
    pub(crate) states: StateSync,
    /// The version of the membership for which `direct` and `states` were last pruned.
    pruned_at: u64,
    /// The start of the next protocol period.
    next_tick: Micros,
}

impl Protocol {
    pub(crate) fn new(now: Micros, config: &SwimConfig, rng: &mut Rng) -> Self {
        // A random phase keeps nodes that start together from probing together.
        let phase = Micros(rng.below(Micros::from(config.ping_interval).0));
        Self {
            prober: Prober::new(config),
            relays: Relays::new(config.ping_timeout.into()),
            anti_entropy: AntiEntropy::default(),
            joiner: Joiner::new(now, config),
            introductions: Introductions::FULL,
            boot_check: BootCheck::new(now, config.ping_interval.into()),
            departure: None,
            urgent_gossip: UrgentGossip::new(now),
            broadcaster: Broadcaster::new(),
            direct: DirectMessages::new(),
            states: StateSync::new(),
            pruned_at: 0,
            next_tick: now + phase,
        }
    }

    /// Returns when [`Self::on_timeout`] is next due.
    pub(crate) fn next_due(&self, members: &Members) -> Micros {
        let departure = self.departure.as_ref();
        let others = [
            self.urgent_gossip.next_due(members),
            self.prober.next_due(),
            departure.map_or(Micros::NEVER, Departure::next_due),
            self.relays.next_due(),
            members.table().next_deadline(),
            self.joiner.next_due(),
            self.boot_check.next_due(),
            self.broadcaster.next_due(),
            self.direct.next_due(),
            self.states.next_due(),
        ];
        others.into_iter().fold(self.next_tick, Micros::min)
    }

    /// Does what any input may have made necessary.
    pub(crate) fn after_input(&mut self, cx: &mut Context<'_>) {
        self.urgent_gossip.step(cx);
        if self.pruned_at != cx.members.version() {
            self.pruned_at = cx.members.version();
            self.direct.prune(cx.table());
            self.states.prune(cx);
        }
        self.states.step(cx);
    }

    pub(crate) fn on_datagram(
        &mut self,
        cx: &mut Context<'_>,
        from: SocketAddr,
        payload: &[u8],
    ) -> Result<(), DropReason> {
        let opened = match cx.envelope.open(payload) {
            Err(reason @ (DropReason::Unauthenticated | DropReason::NotForThisNode)) => {
                let for_alias = self.boot_check.on_other_datagram(cx, payload);
                return for_alias.unwrap_or(Err(reason));
            }
            opened => opened?,
        };
        let (sender, local) = (opened.sender, cx.members.local().profile().endpoint);
        if sender.id == local.id {
            if sender.boot_id > local.boot_id {
                cx.members.supersede(cx.now, sender.boot_id, cx.out);
            }
            return Err(DropReason::OwnDatagram);
        }
        let slot = cx.table().find(sender.id);
        let incoming = Incoming {
            from,
            sender,
            key: opened.key,
            asks_encryption: opened.encrypted,
            slot,
        };
        let stored = slot.and_then(|slot| cx.table().get(slot));
        if stored.is_some_and(|(profile, _)| profile.boot_id() > sender.boot_id) {
            // Send the sender the entry stored under its name, or it would never learn that its
            // boot id went backwards. Replays from an old boot id cannot be detected, so these
            // replies can only be rate limited.
            self.introductions.correct_stale(cx, &incoming, slot)?;
            return Err(DropReason::StaleSender);
        }
        // Check for replays first, so that copies of one datagram get only one reply and cannot use
        // up the per-period limit on replies to joining nodes.
        cx.members
            .check_replay(cx.now, slot, sender, opened.sequence)?;
        let Some(receiver_boot) = opened.receiver_boot else {
            return self.introductions.welcome(cx, &incoming, &opened.body);
        };
        if let Some(boot_id) = self.boot_check.accepted(cx, sender.id, receiver_boot) {
            self.raise_boot_id(cx, boot_id, from);
            return Ok(());
        }
        if receiver_boot != local.boot_id {
            // The sender has another boot id for this node. Reply with the current one.
            self.introductions.correct_stale(cx, &incoming, None)?;
            return Err(DropReason::StaleReceiver);
        }
        // Checked last, because cleartext for an earlier boot id is normal after a restart that
        // turned encryption on.
        if !opened.encrypted && cx.envelope.encryption() == SwimEncryption::Required {
            return Err(DropReason::Unencrypted);
        }
        cx.health.end_silence(cx.now);
        cx.members.begin_datagram();
        let (message, introduce, items) = Message::read(&opened.body)?;
        apply_gossip(cx, items, sender)?;
        if let Some(boot_id) = cx.members.take_next_boot_id() {
            self.raise_boot_id(cx, boot_id, from);
            return Ok(());
        }
        self.note_sender(cx, &incoming, &message, introduce);
        self.joiner.on_contact(cx);
        // A superseded node does not send its profile on request, because the peer would only ask
        // for it again.
        let is_wanted = introduce && cx.members.local().superseded_by().is_none();
        if is_wanted || cx.members.has_new_profile() {
            self.introductions.introduce(cx, &incoming, None)?;
        }
        self.on_message(cx, &incoming, message)
    }

    /// Notes what a message says about whether its sender accepts this node's datagrams.
    fn note_sender(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        message: &Message<'_>,
        asks_introduction: bool,
    ) {
        match message {
            Message::Ack { .. } => {
                cx.members.on_accepted(cx.now, cx.out);
                self.boot_check.on_reply(cx, incoming.sender.id);
            }
            Message::Welcome { .. } => self.boot_check.on_reply(cx, incoming.sender.id),
            // Gossip that asks for an introduction is the reply to a stale boot id. Other gossip is
            // sent unasked, and proves nothing.
            Message::Gossip { .. } if asks_introduction => {
                self.boot_check.on_reply(cx, incoming.sender.id);
            }
            // Treat the sender as silent: it would have introduced itself if it had received this
            // node's acks.
            Message::Ping { .. } if cx.table().live() == 0 => {
                self.boot_check.note_silence(cx, incoming.from.into());
            }
            _ => {}
        }
    }

    /// Continues with a greater boot id, as after a restart. `peer` has shown the need for it.
    fn raise_boot_id(&mut self, cx: &mut Context<'_>, boot_id: u64, peer: SocketAddr) {
        let boot_id = boot_id.max(self.boot_check.cancel(cx.now));
        let local = cx.members.local();
        let profile = local.profile().renewed(boot_id, 0);
        let Some(profile) = profile.ok().filter(|_| !local.has_left()) else {
            return;
        };
        cx.envelope.set_local(profile.endpoint);
        cx.members.restart(cx.now, profile, cx.out);
        *cx.health = LocalHealth::new(cx.now);
        self.prober.cancel();
        cx.emit(Event::BootIdRaised { boot_id });
        self.joiner.rejoin(cx, &peer.into());
    }

    fn on_message(
        &mut self,
        cx: &mut Context<'_>,
        incoming: &Incoming,
        message: Message<'_>,
    ) -> Result<(), DropReason> {
        match message {
            Message::Ping { seq, digest } => {
                let ack = Message::Ack {
                    seq,
                    digest: cx.table().digest(),
                };
                cx.reply(incoming, ack);
                self.anti_entropy.compare(cx, incoming, digest);
            }
            Message::Ack { seq, digest } => {
                if let Some(departure) = &mut self.departure {
                    departure.on_ack(incoming.sender.id);
                }
                if !self.prober.on_ack(cx, incoming.sender, seq) {
                    self.relays.on_ack(cx, incoming.sender, seq);
                }
                self.anti_entropy.compare(cx, incoming, digest);
            }
            Message::PingReq { seq, target } => {
                self.relays.on_ping_req(cx, incoming, seq, target)?
            }
            Message::IndirectAck { seq } => {
                self.prober.on_indirect_ack(cx, seq, ProbeOutcome::Indirect);
            }
            Message::Nack { seq } => self.prober.on_nack(seq),
            Message::Gossip { digest } => self.anti_entropy.compare(cx, incoming, digest),
            Message::Welcome { .. } => self.anti_entropy.request_sync(cx, incoming),
            Message::SyncRequest { sums } => {
                self.anti_entropy.on_sync_request(cx, incoming, sums)?
            }
            Message::SyncRows { buckets } => {
                self.anti_entropy.on_sync_rows(cx, incoming, buckets)?
            }
            Message::Direct { seq, payload } => self.direct.on_message(cx, incoming, seq, payload),
            Message::DirectAck { seq } => self.direct.on_ack(cx, incoming.sender, seq),
            Message::State(message) => self.states.on_message(cx, incoming, message)?,
            // A join request never names a receiver, so this datagram is invalid.
            Message::Join => return Err(DropReason::Malformed),
        }
        Ok(())
    }

    pub(crate) fn on_timeout(&mut self, cx: &mut Context<'_>) {
        // Detect a pause first, because it extends the deadlines checked below.
        self.detect_pause(cx);
        self.prober.step(cx);
        self.relays.step(cx);
        if seems_isolated(cx) && cx.table().overdue(cx.now).is_some() {
            cx.members.postpone_suspicions(cx.interval());
        }
        while let Some(slot) = cx.members.step_suspicion(cx.now, cx.out) {
            cx.ping(slot);
        }
        self.departure.take_if(|departure| departure.step(cx));
        if let Some(seed) = self.joiner.step(cx) {
            self.boot_check.note_silent_seed(cx, seed);
        }
        let unanswered = self.prober.take_unanswered();
        if let Some((member, _)) = unanswered.and_then(|slot| cx.table().get(slot)) {
            self.boot_check.note_silence(cx, member.destination.clone());
        }
        self.boot_check.step(cx);
        self.broadcaster.step(cx.now);
        self.direct.step(cx);
        if cx.now >= self.next_tick {
            let next = self.next_tick + cx.health.scale(cx.interval());
            self.next_tick = next.max(cx.now + Micros(cx.interval().0 / 2));
            self.start_period(cx);
        }
    }

    pub(crate) fn leave(&mut self, cx: &mut Context<'_>) {
        if cx.members.local().has_left() {
            return;
        }
        cx.members.leave(cx.now);
        self.prober.cancel();
        let mut departure = Departure::new(cx.now);
        self.departure = (!departure.step(cx)).then_some(departure);
    }

    fn detect_pause(&mut self, cx: &mut Context<'_>) {
        let gap = cx.now - self.next_tick;
        if gap <= cx.interval().max(PAUSE_TOLERANCE) {
            return;
        }
        cx.members.postpone_suspicions(gap);
        self.prober.cancel();
        self.next_tick = cx.now;
        cx.health.end_silence(cx.now);
        cx.health.worsen(2);
        cx.emit(Event::Paused);
    }

    fn start_period(&mut self, cx: &mut Context<'_>) {
        self.introductions = Introductions::FULL;
        self.anti_entropy.refill();
        if let Some(ring) = &mut cx.envelope.ring {
            ring.expire(cx.now);
        }
        cx.members.expire_tombstones(cx.now, cx.out);
        self.states.start_period(cx);
        // Peers do not ack a node that has left or whose name a newer process uses, so its probes
        // would cause false suspicions.
        let local = cx.members.local();
        if local.has_left() {
            return self.prober.cancel();
        }
        if local.superseded_by().is_some() {
            self.prober.cancel();
            return self.joiner.ask_about_successor(cx);
        }
        self.prober.start(cx);
        self.joiner.heal_partitions(cx);
    }

    #[cfg(test)]
    pub(crate) const fn next_tick_mut(&mut self) -> &mut Micros {
        &mut self.next_tick
    }
}

/// Applies the updates and user events that are piggybacked on a datagram.
fn apply_gossip(
    cx: &mut Context<'_>,
    mut items: Reader<'_>,
    sender: Endpoint,
) -> Result<(), DropReason> {
    for _ in 0..MAX_GOSSIP_ITEMS_PER_DATAGRAM {
        match GossipItem::read(&mut items)? {
            None => return Ok(()),
            Some(GossipItem::Member(update)) => cx
                .members
                .apply_update(cx.now, &update, sender, cx.health, cx.out),
            Some(GossipItem::Event {
                origin,
                seq,
                payload,
            }) => deliver_event(cx, origin, seq, payload),
        }
    }
    Err(DropReason::Malformed)
}

/// Delivers a new user event and queues it for gossip.
fn deliver_event(cx: &mut Context<'_>, origin: Endpoint, seq: u32, payload: &[u8]) {
    // Ignore an event from an unknown member without recording it, so that a later copy is accepted.
    let slot = cx.table().find(origin.id);
    let Some((profile, _)) = slot.and_then(|slot| cx.table().get(slot)) else {
        return;
    };
    let name = profile.info.name.clone();
    if let Some(payload) = cx.members.gossip_mut().events.receive(origin, seq, payload) {
        cx.emit(Event::User {
            origin: name,
            payload,
        });
    }
}

/// Returns whether this node has received nothing for two periods although it has several live
/// peers, which suggests a local fault. Returns `false` again after `MAX_SILENT_PERIODS`, or the
/// node could never detect that all others died.
fn seems_isolated(cx: &Context<'_>) -> bool {
    let silence = cx.now - cx.health.silent_since();
    cx.table().live() > 1
        && silence > cx.interval().times(2)
        && silence < cx.interval().times(MAX_SILENT_PERIODS)
}
