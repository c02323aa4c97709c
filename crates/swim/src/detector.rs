//! The protocol state machine, which takes the time and an input and appends outputs.
//!
//! This file has its state and the handling of incoming datagrams. Member updates are in
//! `evidence.rs`, probes in `probe.rs`, joining, healing and leaving in `contact.rs`, and
//! anti-entropy in `sync.rs`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{Address, MonoTime, NodeInfo, NodeName, Rng};

use crate::config::SwimConfig;
use crate::error::SwimError;
use crate::event::{DropReason, Event, Output};
use crate::gossip::outbox::{Class, Outbox};
use crate::gossip::user_events::UserEvents;
use crate::members::checks::Checks;
use crate::micros::Micros;
use crate::protocol::anti_entropy::Comparison;
use crate::protocol::context::{MAX_COURTESIES_PER_PERIOD, MAX_STALE_ANSWERS_PER_PERIOD, Mail};
use crate::protocol::join::Leaving;
use crate::protocol::probe::{Probe, Relays, RoundTrip};
use crate::table::registry::{Registry, Slot};
use crate::table::{Table, binary_digits};
use crate::view::{Member, MemberState, MembershipView};
use crate::wire::envelope::{Envelope, Opened};
use crate::wire::message::{Accusers, Message, News, Update};
use crate::wire::profile::{Endpoint, MemberId, Profile};
use crate::wire::replay::Windows;

/// Maximum number of gossip updates read from one datagram. More cannot fit.
const MAX_NEWS_PER_DATAGRAM: usize = 128;
/// An input to a [`Detector`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Input<'a> {
    /// A datagram arrived.
    Datagram {
        /// The source address, to which replies are sent.
        from: SocketAddr,
        /// The whole datagram.
        payload: &'a [u8],
    },
    /// The time returned by [`Detector::poll_timeout`] has passed.
    Timeout,
    /// The member replied to an [`Output::StreamProbe`].
    StreamAnswer {
        /// The `seq` of that probe.
        seq: u32,
    },
    /// Contacts these seeds now, and again whenever this node has no live peer. Seeds beyond 64 are
    /// ignored.
    Join(Vec<Address>),
    /// Replaces this node's metadata. More than 512 bytes are rejected with [`Event::Dropped`].
    SetMetadata(Bytes),
    /// Broadcasts at most 512 bytes to all members, which receive them as [`Event::User`].
    Broadcast(Bytes),
    /// Announces this node's departure. [`Event::LeaveFinished`] follows.
    Leave,
}

/// The configured durations in microseconds.
#[derive(Debug)]
pub(crate) struct Timing {
    pub(crate) interval: Micros,
    pub(crate) timeout: Micros,
    pub(crate) tombstone_ttl: Micros,
}

/// This node's own state, as it is gossiped.
#[derive(Debug)]
pub(crate) struct Me {
    pub(crate) profile: Arc<Profile>,
    pub(crate) incarnation: u32,
    pub(crate) left: bool,
    pub(crate) since: Micros,
}

impl Me {
    pub(crate) fn id(&self) -> MemberId {
        self.profile.id()
    }

    pub(crate) fn boot_id(&self) -> u64 {
        self.profile.boot_id()
    }

    const fn state(&self) -> MemberState {
        if self.left {
            MemberState::Left
        } else {
            MemberState::Alive
        }
    }

    pub(crate) fn update(&self, full: bool) -> Update<'_> {
        Update {
            about: self.profile.endpoint,
            incarnation: self.incarnation,
            state: self.state(),
            version: self.profile.version,
            accusers: Accusers::default(),
            age_secs: 0,
            profile: full.then(|| self.profile.encoded()),
        }
    }
}

/// SWIM for one node, as a state machine without a socket, clock or source of randomness.
///
/// It is deterministic: the same RNG seed and the same inputs at the same times produce the same
/// outputs.
#[derive(Debug)]
pub struct Detector {
    pub(crate) config: SwimConfig,
    pub(crate) timing: Timing,
    pub(crate) me: Me,
    pub(crate) table: Table,
    pub(crate) envelope: Envelope,
    pub(crate) windows: Windows,
    pub(crate) rng: Rng,
    pub(crate) outbox: Outbox,
    pub(crate) events: UserEvents,
    pub(crate) next_tick: Micros,
    pub(crate) probe: Option<Probe>,
    pub(crate) checks: Checks,
    pub(crate) relays: Relays,
    pub(crate) next_probe_seq: u32,
    pub(crate) round_trip: RoundTrip,
    /// Lifeguard's local health multiplier, from 0 (healthy) to 8.
    pub(crate) health: u32,
    /// When the last authenticated datagram arrived.
    pub(crate) heard_at: Micros,
    pub(crate) gossip_at: Micros,
    pub(crate) comparison: Comparison,
    pub(crate) seeds: Vec<Address>,
    pub(crate) join_at: Option<Micros>,
    pub(crate) join_pause: Duration,
    pub(crate) next_dead_probe: Micros,
    pub(crate) leaving: Option<Leaving>,
    pub(crate) courtesies_left: u32,
    pub(crate) stale_answers_left: u32,
    pub(crate) contacted: bool,
    pub(crate) version: u64,
    pub(crate) superseded_by: Option<u64>,
    /// Whether the current datagram repeats a suspicion that this node has already refuted.
    pub(crate) missed_refutation: bool,
}

impl Detector {
    /// Creates a detector for `local` that knows no other members. `config.boot_id` must be set.
    /// `seed` determines all random choices.
    ///
    /// # Errors
    /// [`SwimError::InvalidConfig`], [`SwimError::SecurityRequired`] or
    /// [`SwimError::UnusableAddress`].
    pub fn new(
        local: NodeInfo,
        config: SwimConfig,
        seed: u64,
        now: MonoTime,
    ) -> Result<Self, SwimError> {
        Self::sharing(local, config, seed, now, Arc::default())
    }

    /// Like [`Detector::new`], but shares member profiles with the other detectors of `registry`.
    /// Simulations use this to save memory.
    ///
    /// # Errors
    /// As for [`Detector::new`].
    #[doc(hidden)]
    pub fn sharing(
        local: NodeInfo,
        config: SwimConfig,
        seed: u64,
        now: MonoTime,
        registry: Arc<Registry>,
    ) -> Result<Self, SwimError> {
        config.validate_for(&local)?;
        let boot_id = config
            .boot_id
            .ok_or_else(|| SwimError::config("boot_id", "the core needs one: it has no clock"))?;
        let now = Micros::from(now);
        let endpoint = Endpoint {
            id: MemberId::of(&local.name),
            boot_id,
        };
        let envelope = Envelope::new(&config, endpoint)?;
        let metadata = config.metadata.clone();
        let profile = Arc::new(Profile::new(local, boot_id, 0, envelope.keys(), metadata)?);
        let mut rng = Rng::new(seed);
        let interval = Micros::from(config.ping_interval);
        // A random phase keeps nodes that start together from probing together.
        let phase = Micros(rng.below(interval.0));
        let mut table = Table::new(registry, interval);
        table.set_own(&profile, 0, false);
        Ok(Self {
            timing: Timing {
                interval,
                timeout: Micros::from(config.ping_timeout),
                tombstone_ttl: Micros::from(config.tombstone_ttl),
            },
            me: Me {
                profile,
                incarnation: 0,
                left: false,
                since: now,
            },
            table,
            envelope,
            windows: Windows::new(config.max_members),
            // A random start keeps acks to probes from before a restart from matching new probes.
            next_probe_seq: u32::try_from(rng.next_u64() >> 32).unwrap_or(0),
            outbox: Outbox::default(),
            events: UserEvents::default(),
            next_tick: now + phase,
            probe: None,
            checks: Checks::default(),
            relays: Relays::default(),
            round_trip: RoundTrip::default(),
            health: 0,
            heard_at: now,
            gossip_at: now,
            comparison: Comparison::default(),
            seeds: Vec::new(),
            join_at: None,
            join_pause: config.seed_retry_min,
            next_dead_probe: now + Micros::from(config.dead_probe_interval),
            leaving: None,
            courtesies_left: MAX_COURTESIES_PER_PERIOD,
            stale_answers_left: MAX_STALE_ANSWERS_PER_PERIOD,
            contacted: false,
            version: 1,
            superseded_by: None,
            missed_refutation: false,
            rng,
            config,
        })
    }

    /// Handles one input and appends the resulting outputs to `out`. `now` must never decrease.
    pub fn handle(&mut self, now: MonoTime, input: Input<'_>, out: &mut Vec<Output>) {
        let now = Micros::from(now);
        match input {
            Input::Datagram { from, payload } => {
                if let Err(reason) = self.datagram(now, from, payload, out) {
                    out.push(Output::Event(Event::Dropped { reason }));
                }
            }
            Input::Timeout => self.timeout(now, out),
            Input::StreamAnswer { seq } => self.stream_answer(now, seq, out),
            Input::Join(seeds) => self.join(now, seeds, out),
            Input::SetMetadata(metadata) => self.set_metadata(now, metadata, out),
            Input::Broadcast(payload) => self.broadcast(payload, out),
            Input::Leave => self.leave(now, out),
        }
        self.spread_urgent(now, out);
    }

    /// Returns when [`Input::Timeout`] is next due.
    pub fn poll_timeout(&self) -> MonoTime {
        let gossip = if self.outbox.has_urgent() && self.table.live() > 0 {
            self.gossip_at
        } else {
            Micros::NEVER
        };
        let probe = self.probe.as_ref().map_or(Micros::NEVER, Probe::next_step);
        let leave = self.leaving.as_ref().map_or(Micros::NEVER, |l| l.next);
        let others = [
            gossip,
            probe,
            leave,
            self.relays.next_due(),
            self.table.next_deadline(),
            self.join_at.unwrap_or(Micros::NEVER),
        ];
        let next = others.into_iter().fold(self.next_tick, Micros::min);
        next.as_mono()
    }

    /// Returns a counter that increases whenever [`Detector::view`] changes.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Returns a snapshot of the membership.
    pub fn view(&self) -> MembershipView {
        let local = Member {
            info: Arc::clone(&self.me.profile.info),
            state: self.me.state(),
            boot_id: self.me.boot_id(),
            incarnation: u64::from(self.me.incarnation),
            metadata: self.me.profile.metadata.clone(),
            since: self.me.since.as_mono(),
        };
        let others = self.table.iter().map(|(_, profile, row)| Member {
            info: Arc::clone(&profile.info),
            state: row.state,
            boot_id: profile.boot_id(),
            incarnation: u64::from(row.incarnation),
            metadata: profile.metadata.clone(),
            since: row.since().as_mono(),
        });
        let mut members: Vec<Member> = others.chain([local]).collect();
        members.sort_by(|a, b| a.info.name.cmp(&b.info.name));
        MembershipView {
            version: self.version,
            local: self.me.profile.info.name.clone(),
            members,
            superseded_by: self.superseded_by,
        }
    }

    /// Returns the state of a member or of this node, or `None` if the name is unknown.
    pub fn state_of(&self, name: &NodeName) -> Option<MemberState> {
        let id = MemberId::of(name);
        if id == self.me.id() {
            return Some(self.me.state());
        }
        let slot = self.table.find(id)?;
        self.table.get(slot).map(|(_, row)| row.state)
    }

    /// Returns the number of other members that are alive or suspected.
    pub const fn live_others(&self) -> usize {
        self.table.live()
    }

    /// Returns Lifeguard's local health multiplier, where 0 is healthy. Each point lengthens this
    /// node's probe interval and timeouts, because missing acks are then more likely its own fault.
    pub const fn health(&self) -> u32 {
        self.health
    }

    /// Adds members as alive, for simulations that start with a formed cluster.
    #[cfg(any(test, feature = "sim"))]
    pub(crate) fn meet(&mut self, others: &[Arc<Profile>]) {
        for profile in others.iter().filter(|profile| profile.id() != self.me.id()) {
            let held = crate::table::Held {
                profile: Arc::clone(profile),
                incarnation: 0,
                state: MemberState::Alive,
            };
            self.table.store(Micros(0), held);
        }
        self.version += 1;
    }

    /// Returns the minimum suspicion timeout, which applies once enough members confirm a
    /// suspicion.
    ///
    /// It is `multiplier * max(4, log2 N) / 3 * ping_interval`, because the suspicion and its
    /// refutation each take O(log N) periods to spread.
    pub fn suspicion_window(&self) -> Duration {
        self.suspicion_min().as_duration()
    }

    pub(crate) fn suspicion_min(&self) -> Micros {
        // The bit length of N - 1 is log2 N, rounded up.
        let digits = u64::from(binary_digits(self.table.live())).max(4);
        let factor = u64::from(self.config.suspicion_multiplier) * digits;
        Micros(self.timing.interval.times(factor).0 / 3)
    }

    fn datagram(
        &mut self,
        now: Micros,
        from: SocketAddr,
        payload: &[u8],
        out: &mut Vec<Output>,
    ) -> Result<(), DropReason> {
        let opened = self.envelope.open(payload)?;
        let sender = opened.sender;
        if sender.id == self.me.id() {
            if sender.boot_id > self.me.boot_id() {
                self.supersede(sender.boot_id, out);
            }
            return Err(DropReason::OwnDatagram);
        }
        let mail = Mail {
            from,
            sender,
            key: opened.key,
            slot: self.table.find(sender.id),
        };
        // Check for replays first, so that a replayed datagram gets one reply and cannot use up the
        // reply budget of joining nodes.
        self.accept(now, &mail, &opened, out)?;
        let Some(receiver_boot) = opened.receiver_boot else {
            return self.join_request(now, &mail, opened.body, out);
        };
        if receiver_boot != self.me.boot_id() {
            // The sender has another boot id for this node. Reply with the current one.
            self.answer_stale(now, &mail, None, out)?;
            return Err(DropReason::StaleReceiver);
        }
        self.heard_at = now;
        self.missed_refutation = false;
        let (message, introduce, news) = Message::read(opened.body)?;
        self.take_news(now, news, sender, out)?;
        if !self.contacted {
            self.contacted = true;
            self.outbox.push(Slot::ME, Class::Join);
            out.push(Output::Event(Event::Contacted));
        }
        if introduce {
            self.courteously(now, &mail, None, out)?;
        }
        self.message(now, &mail, message, out)
    }

    /// Checks that the datagram has the sender's newest boot id and is not a replay.
    fn accept(
        &mut self,
        now: Micros,
        mail: &Mail,
        opened: &Opened<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), DropReason> {
        let (sender, sequence) = (mail.sender, opened.sequence);
        let Some(slot) = mail.slot else {
            let known = self.windows.stranger_boot(sender.id);
            if known > Some(sender.boot_id) {
                return Err(DropReason::StaleSender);
            }
            return self.windows.accept_stranger(now, sender, sequence);
        };
        let held = self.table.get(slot).map(|(profile, _)| profile.boot_id());
        if held > Some(sender.boot_id) {
            // Send the sender its entry, or it would never learn that its boot id went backwards.
            // Old boot ids have no replay window, so these replies can only be rate limited.
            self.answer_stale(now, mail, Some(slot), out)?;
            return Err(DropReason::StaleSender);
        }
        let row = self.table.row_mut(slot).ok_or(DropReason::Overloaded)?;
        self.windows
            .accept_member(now, &mut row.window, sender, sequence)
    }

    fn take_news(
        &mut self,
        now: Micros,
        mut news: crate::wire::codec::Reader<'_>,
        sender: Endpoint,
        out: &mut Vec<Output>,
    ) -> Result<(), DropReason> {
        for _ in 0..MAX_NEWS_PER_DATAGRAM {
            match News::read(&mut news)? {
                None => return Ok(()),
                Some(News::Member(update)) => self.admit(now, &update, sender, out),
                Some(News::Event {
                    origin,
                    seq,
                    payload,
                }) => self.admit_event(origin, seq, payload, out),
            }
        }
        Err(DropReason::Malformed)
    }

    fn message(
        &mut self,
        now: Micros,
        mail: &Mail,
        message: Message<'_>,
        out: &mut Vec<Output>,
    ) -> Result<(), DropReason> {
        match message {
            Message::Ping { seq, digest } => {
                let ack = Message::Ack {
                    seq,
                    digest: self.table.digest(),
                };
                self.reply(now, mail, ack, out);
                self.compare(now, mail, digest, out);
                Ok(())
            }
            Message::Ack { seq, digest } => {
                self.acknowledged(now, mail.sender, seq, out);
                self.compare(now, mail, digest, out);
                Ok(())
            }
            Message::PingReq { seq, target } => self.relay(now, mail, seq, target, out),
            Message::IndirectAck { seq } => {
                self.indirectly_acknowledged(now, seq, out);
                Ok(())
            }
            Message::Nack { seq } => {
                self.negatively_acknowledged(seq);
                Ok(())
            }
            Message::Gossip { digest } => {
                self.compare(now, mail, digest, out);
                Ok(())
            }
            Message::Welcome { .. } => {
                self.request_sync(now, mail, out);
                Ok(())
            }
            Message::SyncRequest { sums } => self.answer_sync(now, mail, sums, out),
            Message::SyncRows { buckets } => self.finish_sync(now, mail, buckets, out),
            // A join request never names a receiver, so this datagram is invalid.
            Message::Join => Err(DropReason::Malformed),
        }
    }

    pub(crate) fn supersede(&mut self, boot_id: u64, out: &mut Vec<Output>) {
        if self.superseded_by < Some(boot_id) {
            self.superseded_by = Some(boot_id);
            self.version += 1;
            out.push(Output::Event(Event::Superseded { boot_id }));
        }
    }

    pub(crate) const fn take_probe_seq(&mut self) -> u32 {
        self.next_probe_seq = self.next_probe_seq.wrapping_add(1);
        self.next_probe_seq
    }
}
