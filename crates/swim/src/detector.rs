//! The protocol state machine, which takes the time and an input and appends outputs.
//!
//! This file is its public interface. `members` holds what the node knows, and `protocol` the
//! sub-protocols that talk to other nodes (probing, joining and so on).

mod application;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{Address, Arrange as _, MonoTime, NodeInfo, NodeName, Rng};

use crate::config::{SharedSecret, SwimConfig};
use crate::error::SwimError;
use crate::event::{DropReason, Output, ProbeOutcome, report_drop};
use crate::members::Members;
use crate::members::health::LocalHealth;
use crate::micros::Micros;
use crate::protocol::Protocol;
use crate::protocol::context::{Context, PingSequence};
use crate::table::registry::Registry;
use crate::view::{Member, MemberState, MembershipView};
use crate::wire::envelope::Envelope;
use crate::wire::message::MAX_EVENT_BYTES;
use crate::wire::profile::{Endpoint, MAX_METADATA_BYTES, MemberId, Profile};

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
    /// Replaces this node's metadata. More than 512 bytes are rejected with
    /// [`Event::Dropped`](crate::Event::Dropped).
    SetMetadata(Bytes),
    /// Queues at most 512 bytes for gossip to all members, which receive them as
    /// [`Event::User`](crate::Event::User). More bytes, or a full queue, are reported with
    /// [`Event::Dropped`](crate::Event::Dropped). [`Detector::broadcast`] sends at once and returns a
    /// result.
    Broadcast(Bytes),
    /// Announces this node's departure. [`Event::LeaveFinished`](crate::Event::LeaveFinished)
    /// follows.
    Leave,
}

/// SWIM for one node, as a state machine without a socket, clock or source of randomness.
///
/// It is deterministic: the same RNG seed and the same inputs at the same times produce the same
/// outputs.
#[derive(Debug)]
pub struct Detector {
    pub(crate) members: Members,
    pub(crate) health: LocalHealth,
    pub(crate) envelope: Envelope,
    pub(crate) pings: PingSequence,
    pub(crate) rng: Rng,
    pub(crate) protocol: Protocol,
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

    /// Like [`Detector::new`], but shares the members' names, addresses and metadata with the other
    /// detectors that use `registry`. Simulations use this to save memory.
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
        let boot_id = config.boot_id.ok_or_else(|| {
            SwimError::config(
                "boot_id",
                "must be set, because the detector has no clock to derive it from",
            )
        })?;
        let now = Micros::from(now);
        let endpoint = Endpoint {
            id: MemberId::of(&local.name),
            boot_id,
        };
        let envelope = Envelope::new(&config, endpoint)?;
        let metadata = config.metadata.clone();
        let profile = Arc::new(Profile::new(local, boot_id, 0, envelope.keys(), metadata)?);
        let mut rng = Rng::new(seed);
        Ok(Self {
            members: Members::new(now, profile, &config, registry),
            health: LocalHealth::new(now),
            envelope,
            protocol: Protocol::new(now, &config, &mut rng),
            pings: PingSequence::new(&mut rng),
            rng,
        })
    }

    /// Handles one input and appends the resulting outputs to `out`. `now` must never decrease.
    pub fn handle(&mut self, now: MonoTime, input: Input<'_>, out: &mut Vec<Output>) {
        let (protocol, mut cx) = self.split(now, out);
        match input {
            Input::Datagram { from, payload } => {
                if let Err(reason) = protocol.on_datagram(&mut cx, from, payload) {
                    report_drop(reason, cx.out);
                }
            }
            Input::Timeout => protocol.on_timeout(&mut cx),
            Input::StreamAnswer { seq } => {
                protocol
                    .prober
                    .on_indirect_ack(&mut cx, seq, ProbeOutcome::Stream);
            }
            Input::Join(seeds) => protocol.joiner.join(&mut cx, seeds),
            Input::SetMetadata(metadata) if metadata.len() > MAX_METADATA_BYTES => {
                report_drop(DropReason::Overloaded, cx.out);
            }
            Input::SetMetadata(metadata) => rebuild_profile(&mut cx, metadata),
            Input::Broadcast(payload) if payload.len() > MAX_EVENT_BYTES => {
                report_drop(DropReason::Overloaded, cx.out);
            }
            Input::Broadcast(payload) => {
                let origin = cx.members.local().profile().endpoint;
                let events = &mut cx.members.gossip_mut().events;
                if events.broadcast(origin, payload).is_none() {
                    report_drop(DropReason::Overloaded, cx.out);
                }
            }
            Input::Leave => protocol.leave(&mut cx),
        }
        protocol.after_input(&mut cx);
    }

    /// Borrows the state of the sub-protocols separately from the `Context` that they share.
    pub(crate) fn split<'a>(
        &'a mut self,
        now: MonoTime,
        out: &'a mut Vec<Output>,
    ) -> (&'a mut Protocol, Context<'a>) {
        let cx = Context {
            now: now.into(),
            members: &mut self.members,
            health: &mut self.health,
            envelope: &mut self.envelope,
            pings: &mut self.pings,
            rng: &mut self.rng,
            out,
        };
        (&mut self.protocol, cx)
    }

    /// Returns when [`Input::Timeout`] is next due.
    pub fn poll_timeout(&self) -> MonoTime {
        self.protocol.next_due(&self.members).as_mono()
    }

    /// Returns a counter that increases whenever [`Detector::view`] changes.
    pub const fn version(&self) -> u64 {
        self.members.version()
    }

    /// Returns a snapshot of the membership.
    pub fn view(&self) -> MembershipView {
        let local = self.members.local();
        let others = self.members.table().iter().map(|(_, profile, row)| Member {
            info: Arc::clone(&profile.info),
            state: row.state,
            boot_id: profile.boot_id(),
            incarnation: u64::from(row.incarnation),
            metadata: profile.metadata.clone(),
            since: row.since().as_mono(),
        });
        let mut members: Vec<Member> = others.chain([local.member()]).collect();
        members.arrange_by(|a, b| a.info.name.cmp(&b.info.name));
        MembershipView {
            version: self.members.version(),
            local: local.profile().info.name.clone(),
            members,
            superseded_by: local.superseded_by(),
        }
    }

    /// Returns the state of a member or of this node, or `None` if the name is unknown.
    pub fn state_of(&self, name: &NodeName) -> Option<MemberState> {
        let id = MemberId::of(name);
        if id == self.members.local().id() {
            return Some(self.members.local().state());
        }
        let slot = self.members.table().find(id)?;
        self.members.table().get(slot).map(|(_, row)| row.state)
    }

    /// Returns the number of other members that are alive or suspected.
    pub const fn live_others(&self) -> usize {
        self.members.table().live()
    }

    /// Returns Lifeguard's local health multiplier, where 0 is healthy. Each point lengthens this
    /// node's probe interval and timeouts, because missing acks are then more likely its own fault.
    pub const fn health(&self) -> u32 {
        self.health.multiplier()
    }

    /// Returns the minimum suspicion timeout, which applies once enough members confirm a
    /// suspicion.
    ///
    /// It is `multiplier * max(4, log2 N) / 3 * ping_interval`, because the suspicion and its
    /// refutation each take O(log N) periods to spread.
    pub fn suspicion_window(&self) -> Duration {
        self.members.suspicion_min().as_duration()
    }

    /// Starts accepting datagrams authenticated with another secret, advertises its key id to all
    /// members, and returns that id.
    ///
    /// A rotation has three steps: this one, [`Detector::use_key`] and [`Detector::remove_key`].
    /// Finish each step on all nodes before starting the next.
    ///
    /// # Errors
    /// [`SwimError::NoKeys`], or [`SwimError::InvalidConfig`] if 8 keys are installed (7 with
    /// encryption) or the key id collides with that of another secret.
    pub fn install_secret(
        &mut self,
        now: MonoTime,
        secret: &SharedSecret,
        out: &mut Vec<Output>,
    ) -> Result<u8, SwimError> {
        let ring = self.envelope.ring.as_mut().ok_or(SwimError::NoKeys)?;
        let mut installed = 0;
        for bytes in secret.candidates().take(1) {
            installed = ring.install(bytes)?;
        }
        self.advertise_keys(now, out);
        Ok(installed)
    }

    /// Makes `key` the primary key, used for sending to every member that has it.
    ///
    /// # Errors
    /// [`SwimError::NoKeys`] or [`SwimError::UnknownKey`].
    pub fn use_key(
        &mut self,
        now: MonoTime,
        key: u8,
        out: &mut Vec<Output>,
    ) -> Result<(), SwimError> {
        let ring = self.envelope.ring.as_mut().ok_or(SwimError::NoKeys)?;
        ring.promote(key)?;
        self.advertise_keys(now, out);
        Ok(())
    }

    /// Stops advertising `key`. It still verifies datagrams in flight for ten seconds.
    ///
    /// # Errors
    /// [`SwimError::NoKeys`], [`SwimError::UnknownKey`] or [`SwimError::PrimaryKey`].
    pub fn remove_key(
        &mut self,
        now: MonoTime,
        key: u8,
        out: &mut Vec<Output>,
    ) -> Result<(), SwimError> {
        let ring = self.envelope.ring.as_mut().ok_or(SwimError::NoKeys)?;
        ring.remove(key, now.into())?;
        self.advertise_keys(now, out);
        Ok(())
    }

    /// Replaces all secrets.
    ///
    /// The first secret in `secret` becomes the primary key. Those added by `with_previous` are
    /// used with members that lack it. All other keys are removed as by [`Detector::remove_key`].
    ///
    /// # Errors
    /// [`SwimError::NoKeys`], or [`SwimError::InvalidConfig`] if two key ids collide or there are
    /// too many secrets. The keys are then unchanged.
    pub fn replace_secrets(
        &mut self,
        now: MonoTime,
        secret: &SharedSecret,
        out: &mut Vec<Output>,
    ) -> Result<(), SwimError> {
        let ring = self.envelope.ring.as_mut().ok_or(SwimError::NoKeys)?;
        ring.replace(secret, now.into())?;
        self.advertise_keys(now, out);
        Ok(())
    }

    /// Returns how many live members lack this node's primary key. Keep the previous key until this
    /// is zero.
    pub fn members_without_primary_key(&self) -> usize {
        let Some(ring) = &self.envelope.ring else {
            return 0;
        };
        let primary = ring.primary();
        let lacks = |profile: &Profile| !profile.keys.as_slice().contains(&primary);
        let members = self.members.table().iter();
        members
            .filter(|(_, profile, row)| row.state.is_live() && lacks(profile))
            .count()
    }

    /// Returns how many live members, including this node, have not turned encryption on. Datagrams
    /// to them may be cleartext.
    pub fn members_without_encryption(&self) -> usize {
        let members = self.members.table().iter();
        let others = members
            .filter(|(_, profile, row)| row.state.is_live() && !profile.keys.asks_encryption());
        others.count() + usize::from(!self.envelope.encryption().is_on())
    }

    fn advertise_keys(&mut self, now: MonoTime, out: &mut Vec<Output>) {
        let metadata = self.members.local().profile().metadata.clone();
        rebuild_profile(&mut self.split(now, out).1, metadata);
    }
}

/// Gossips a new version of this node's profile (its self-description), with `metadata` and its
/// current key ids.
fn rebuild_profile(cx: &mut Context<'_>, metadata: Bytes) {
    let current = cx.members.local().profile();
    let info = (*current.info).clone();
    let version = current.version.saturating_add(1);
    match Profile::new(
        info,
        current.boot_id(),
        version,
        cx.envelope.keys(),
        metadata,
    ) {
        Ok(profile) => cx.members.set_local_profile(cx.now, profile),
        Err(_) => report_drop(DropReason::Overloaded, cx.out),
    }
}
