//! What an application sends through a detector: broadcasts, messages and its key-value state.

use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{Gather as _, MonoTime, NodeName};

use super::Detector;
use crate::error::SwimError;
use crate::event::Output;
use crate::node_state::NodeState;
use crate::protocol::broadcast::has_audience;
use crate::wire::message::{MAX_EVENT_BYTES, MAX_MESSAGE_BYTES};
use crate::wire::profile::MemberId;

impl Detector {
    /// Sends at most 512 bytes to 2 log2 N + 1 members now, and gossips them to the rest. Each other
    /// member receives them at most once, as [`Event::User`](crate::Event::User).
    ///
    /// # Errors
    /// [`SwimError::InvalidConfig`] for a longer payload, [`SwimError::Busy`] while earlier
    /// broadcasts fill the queue or the rate limit (retry after the next input),
    /// [`SwimError::NoPeers`], or [`SwimError::Stopped`] after leaving.
    pub fn broadcast(
        &mut self,
        now: MonoTime,
        payload: &Bytes,
        out: &mut Vec<Output>,
    ) -> Result<(), SwimError> {
        self.check_payload("event", payload, MAX_EVENT_BYTES)?;
        if !has_audience(&self.members) {
            return Err(SwimError::NoPeers);
        }
        if !self.can_broadcast(now) {
            return Err(SwimError::Busy);
        }
        let (protocol, mut cx) = self.split(now, out);
        protocol.broadcaster.send(&mut cx, payload);
        Ok(())
    }

    pub(crate) fn can_broadcast(&self, now: MonoTime) -> bool {
        let broadcaster = &self.protocol.broadcaster;
        broadcaster.is_ready(now.into(), &self.members)
    }

    /// Sends at most 1,024 bytes to one live member, which may be this node. It receives them at
    /// most once, as [`Event::Message`](crate::Event::Message).
    ///
    /// Returns the `seq` of the [`Event::MessageFinished`](crate::Event::MessageFinished) that
    /// reports the outcome.
    ///
    /// # Errors
    /// [`SwimError::InvalidConfig`] for a longer payload, [`SwimError::NotLive`],
    /// [`SwimError::Busy`] while 64 messages are in flight, or [`SwimError::Stopped`] after leaving.
    pub fn send_to(
        &mut self,
        now: MonoTime,
        member: &NodeName,
        payload: Bytes,
        out: &mut Vec<Output>,
    ) -> Result<u32, SwimError> {
        self.check_payload("message", &payload, MAX_MESSAGE_BYTES)?;
        let (id, table) = (MemberId::of(member), self.members.table());
        let local = Some(self.members.local().profile()).filter(|local| local.id() == id);
        let profile = local.or_else(|| Some(table.live_at(table.find(id)?)?.0));
        let Some(to) = profile.map(|profile| profile.endpoint) else {
            let member = member.clone();
            return Err(SwimError::NotLive { member });
        };
        let (protocol, mut cx) = self.split(now, out);
        let seq = protocol.direct.send(&mut cx, to, payload);
        seq.ok_or(SwimError::Busy)
    }

    /// Changes this node's key-value state in one atomic step. A value of `None` deletes its key. Of
    /// several changes to one key, the last counts. A key that is set loses any time to live.
    ///
    /// # Errors
    /// [`SwimError::InvalidConfig`] for a key that is empty or longer than 255 bytes, or if the state
    /// would exceed 64 KiB or 4,096 keys. [`SwimError::Stopped`] after leaving. Nothing changed.
    pub fn update_state(
        &mut self,
        now: MonoTime,
        changes: impl IntoIterator<Item = (impl Into<String>, Option<Bytes>)>,
        out: &mut Vec<Output>,
    ) -> Result<(), SwimError> {
        self.write_state(now, changes, None, out)
    }

    /// Like [`Detector::update_state`], but this node deletes the keys that it sets after `ttl`,
    /// unless they are set again. [`Detector::poll_timeout`] includes that time.
    ///
    /// # Errors
    /// As for [`Detector::update_state`], and [`SwimError::InvalidConfig`] if `ttl` is zero.
    pub fn update_state_with_ttl(
        &mut self,
        now: MonoTime,
        changes: impl IntoIterator<Item = (impl Into<String>, Option<Bytes>)>,
        ttl: Duration,
        out: &mut Vec<Output>,
    ) -> Result<(), SwimError> {
        self.write_state(now, changes, Some(ttl), out)
    }

    pub(crate) fn write_state(
        &mut self,
        now: MonoTime,
        changes: impl IntoIterator<Item = (impl Into<String>, Option<Bytes>)>,
        ttl: Option<Duration>,
        out: &mut Vec<Output>,
    ) -> Result<(), SwimError> {
        if self.members.local().has_left() {
            return Err(SwimError::Stopped);
        }
        if ttl == Some(Duration::ZERO) {
            return Err(SwimError::config("ttl", "must be above zero"));
        }
        let changes = changes.into_iter().map(|(key, value)| (key.into(), value));
        let (protocol, mut cx) = self.split(now, out);
        let expires_at = ttl.map(|ttl| cx.now + ttl.into());
        protocol.states.write(&mut cx, changes.gather(), expires_at)
    }

    /// Returns the key-value state of this node or of a live member, or `None` if this node has none
    /// of it. [`Event::StateChanged`](crate::Event::StateChanged) reports each change.
    pub fn node_state(&self, member: &NodeName) -> Option<NodeState> {
        self.protocol.states.store.of(MemberId::of(member)).cloned()
    }

    fn check_payload(
        &self,
        field: &'static str,
        payload: &[u8],
        most: usize,
    ) -> Result<(), SwimError> {
        if self.members.local().has_left() {
            return Err(SwimError::Stopped);
        }
        SwimError::check_length(field, payload, most)
    }
}
