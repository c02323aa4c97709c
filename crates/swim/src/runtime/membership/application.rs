//! What an application sends through a membership: broadcasts, messages and its key-value state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::NodeName;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::Membership;
use crate::error::SwimError;
use crate::node_state::NodeState;
use crate::protocol::direct::MAX_MESSAGES_IN_FLIGHT;
use crate::runtime::application::{Application, Request};
use crate::runtime::driver::Command;
use crate::runtime::state_changes::{StateChanges, States};
use crate::wire::message::{MAX_EVENT_BYTES, MAX_MESSAGE_BYTES};

/// How long a broadcast or a message waits for its turn, in protocol periods.
const MAX_WAIT_PERIODS: u32 = 50;
/// The lower bound of that wait. The rate limits do not shrink with the period.
const MIN_WAIT: Duration = Duration::from_secs(5);

/// The handle's end of the driver's [`Application`].
#[derive(Debug, Clone)]
pub(super) struct Channels {
    max_wait: Duration,
    can_broadcast: watch::Receiver<bool>,
    /// One permit, so that waiting broadcasts go in the order of the calls.
    broadcast_turn: Arc<Semaphore>,
    message_slots: Arc<Semaphore>,
    states: rivven_core_types::watch::Receiver<Arc<States>>,
}

impl Channels {
    pub(super) fn new(application: &Application, period: Duration) -> Self {
        Self {
            max_wait: period.saturating_mul(MAX_WAIT_PERIODS).max(MIN_WAIT),
            can_broadcast: application.can_broadcast.subscribe(),
            broadcast_turn: Arc::new(Semaphore::new(1)),
            message_slots: Arc::new(Semaphore::new(MAX_MESSAGES_IN_FLIGHT)),
            states: application.states.subscribe(),
        }
    }
}

impl Membership {
    /// Broadcasts `payload`. Every other member receives it at most once, as [`crate::Event::User`],
    /// in no particular order.
    ///
    /// `Ok` means that it was sent to 2 log2 N + 1 members, which in a cluster of up to ten are all,
    /// and that gossip repeats it. Nobody acknowledges it, so a member that is cut off misses it.
    ///
    /// The call waits while earlier broadcasts fill the queue or no other member is live, for at most
    /// 50 protocol periods or 5 s, whichever is longer.
    ///
    /// # Errors
    /// [`SwimError::Busy`] or [`SwimError::NoPeers`] after that wait, [`SwimError::InvalidConfig`]
    /// for more than 512 bytes, or [`SwimError::Stopped`]. Nothing was sent.
    pub async fn broadcast(&self, payload: Bytes) -> Result<(), SwimError> {
        SwimError::check_length("event", &payload, MAX_EVENT_BYTES)?;
        let channels = &self.application;
        let deadline = Instant::now() + channels.max_wait;
        let mut can_broadcast = channels.can_broadcast.clone();
        let _turn = timeout_at(deadline, channels.broadcast_turn.acquire()).await;
        loop {
            // The outcome of this wait is ignored. The driver decides whether to broadcast, and
            // gives the reason if it does not.
            let ready = async { can_broadcast.wait_for(|can| *can).await.is_ok() };
            drop(timeout_at(deadline, ready).await);
            match self.request(Request::Broadcast(payload.clone())).await {
                Err(error) if error.is_retriable() && Instant::now() < deadline => {}
                result => return result,
            }
        }
    }

    /// Sends `payload` to one live member, which may be this node, and waits for its acknowledgement.
    ///
    /// The member receives it at most once, as [`crate::Event::Message`] on the streams that it has
    /// [subscribed](Self::subscribe) to by then. Messages that are awaited one after the other arrive
    /// in order. A call beyond 64 concurrent ones waits for its turn as long as a broadcast does.
    ///
    /// # Errors
    /// - [`SwimError::Unacknowledged`] after ten attempts, one protocol period apart, or when the
    ///   member dies or restarts. The message may have arrived.
    /// - [`SwimError::InvalidConfig`] for more than 1,024 bytes, [`SwimError::NotLive`] or
    ///   [`SwimError::Busy`]. Nothing was sent.
    /// - [`SwimError::Stopped`]. If this node stopped during the call, the message may have arrived.
    pub async fn send_to(
        &self,
        member: &NodeName,
        payload: impl Into<Bytes>,
    ) -> Result<(), SwimError> {
        let payload = payload.into();
        SwimError::check_length("message", &payload, MAX_MESSAGE_BYTES)?;
        let slot = Arc::clone(&self.application.message_slots).acquire_owned();
        let Ok(Ok(slot)) = timeout(self.application.max_wait, slot).await else {
            return Err(SwimError::Busy);
        };
        let member = member.clone();
        let request = Request::Send {
            member,
            payload,
            slot,
        };
        self.request(request).await
    }

    /// Sets one key of this node's key-value state. See [`Membership::update_state`].
    ///
    /// # Errors
    /// As for [`Membership::update_state`].
    pub async fn set_state(
        &self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
    ) -> Result<(), SwimError> {
        self.update_state([(key, Some(value.into()))]).await
    }

    /// Sets one key that expires after `ttl`. See [`Membership::update_state_with_ttl`].
    ///
    /// # Errors
    /// As for [`Membership::update_state_with_ttl`].
    pub async fn set_state_with_ttl(
        &self,
        key: impl Into<String>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), SwimError> {
        self.write_state([(key, Some(value.into()))], Some(ttl))
            .await
    }

    /// Deletes one key of this node's key-value state, if it exists.
    ///
    /// # Errors
    /// As for [`Membership::update_state`].
    pub async fn delete_state(&self, key: impl Into<String>) -> Result<(), SwimError> {
        self.update_state([(key, None)]).await
    }

    /// Changes this node's key-value state in one step, which every member sees whole or not at all.
    /// A value of `None` deletes its key. A key that is set loses any time to live that it had.
    ///
    /// This node reads the new state as soon as the call returns, and the other members converge to
    /// it. The state is not stored: a restarted node starts with none.
    ///
    /// # Errors
    /// [`SwimError::InvalidConfig`] for a key that is empty or longer than 255 bytes, or if the keys
    /// and values would exceed 64 KiB or 4,096 keys. [`SwimError::Stopped`]. Nothing changed.
    pub async fn update_state(
        &self,
        changes: impl IntoIterator<Item = (impl Into<String>, Option<Bytes>)>,
    ) -> Result<(), SwimError> {
        self.write_state(changes, None).await
    }

    /// Like [`Membership::update_state`], but the keys that it sets expire together after `ttl`.
    ///
    /// Setting a key again replaces its time to live. With an unchanged value, that sends nothing
    /// and is not reported as a change.
    ///
    /// This node deletes an expired key, and the other members learn that like any deletion. A member
    /// that the deletion cannot reach keeps the key until it declares this node dead.
    ///
    /// # Errors
    /// As for [`Membership::update_state`], and [`SwimError::InvalidConfig`] if `ttl` is zero.
    pub async fn update_state_with_ttl(
        &self,
        changes: impl IntoIterator<Item = (impl Into<String>, Option<Bytes>)>,
        ttl: Duration,
    ) -> Result<(), SwimError> {
        self.write_state(changes, Some(ttl)).await
    }

    async fn write_state(
        &self,
        changes: impl IntoIterator<Item = (impl Into<String>, Option<Bytes>)>,
        ttl: Option<Duration>,
    ) -> Result<(), SwimError> {
        let changes = changes.into_iter().map(|(key, value)| (key.into(), value));
        let changes = changes.collect();
        self.request(Request::UpdateState { changes, ttl }).await
    }

    /// Returns the key-value state of this node or of a live member. Returns `None` if the member has
    /// published none, or it has not arrived yet.
    pub fn node_state(&self, member: &NodeName) -> Option<NodeState> {
        self.application.states.borrow().get(member).cloned()
    }

    /// Returns the key-value states of all live members that have one, including this node.
    pub fn node_states(&self) -> BTreeMap<NodeName, NodeState> {
        States::clone(&self.application.states.borrow())
    }

    /// Subscribes to the changes of all key-value states, including this node's. The stream starts
    /// with every key that is set now.
    pub fn state_changes(&self) -> StateChanges {
        self.state_changes_with_prefix("")
    }

    /// Like [`Membership::state_changes`], for the keys that start with `prefix`. The changes carry
    /// the whole key.
    pub fn state_changes_with_prefix(&self, prefix: impl Into<String>) -> StateChanges {
        StateChanges::new(self.application.states.clone(), prefix.into())
    }

    async fn request(&self, request: Request) -> Result<(), SwimError> {
        let (done, result) = oneshot::channel();
        let command = Command::Application { request, done };
        self.ask(command, result).await?
    }
}
