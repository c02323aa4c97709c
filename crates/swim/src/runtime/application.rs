//! The driver's part in broadcasts, messages and key-value states.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{MonoTime, NodeName};
use tokio::sync::{OwnedSemaphorePermit, oneshot, watch};

use crate::detector::Detector;
use crate::error::SwimError;
use crate::event::Output;
use crate::runtime::state_changes::States;

pub(crate) type Done = oneshot::Sender<Result<(), SwimError>>;

/// A request of the application.
#[derive(Debug)]
pub(crate) enum Request {
    Broadcast(Bytes),
    Send {
        member: NodeName,
        payload: Bytes,
        /// Held while the message is in flight, even if its caller gives up.
        slot: OwnedSemaphorePermit,
    },
    UpdateState {
        changes: Vec<(String, Option<Bytes>)>,
        ttl: Option<Duration>,
    },
}

/// The callers that wait for the driver, and what the handles read.
#[derive(Debug)]
pub(crate) struct Application {
    pub(crate) can_broadcast: watch::Sender<bool>,
    pub(crate) states: rivven_core_types::watch::Sender<Arc<States>>,
    /// Whether a member's host name is not resolved yet, so that its copy of a broadcast would not leave.
    pub(crate) is_resolving: bool,
    /// The members whose states changed since the last publication.
    changed: Vec<NodeName>,
    messages: BTreeMap<u32, (NodeName, Done, OwnedSemaphorePermit)>,
    /// Held back until the requests' datagrams are sent and their effects can be read.
    replies: Vec<(Done, Result<(), SwimError>)>,
}

impl Application {
    pub(crate) fn new() -> Self {
        Self {
            can_broadcast: watch::Sender::new(false),
            states: rivven_core_types::watch::Sender::new(Arc::default()),
            is_resolving: false,
            changed: Vec::new(),
            messages: BTreeMap::new(),
            replies: Vec::new(),
        }
    }

    pub(crate) fn handle(
        &mut self,
        detector: &mut Detector,
        now: MonoTime,
        request: Request,
        done: Done,
        out: &mut Vec<Output>,
    ) {
        let result = match request {
            Request::Broadcast(_) if self.is_resolving => Err(SwimError::Busy),
            Request::Broadcast(payload) => detector.broadcast(now, &payload, out),
            Request::UpdateState { changes, ttl } => detector.write_state(now, changes, ttl, out),
            Request::Send {
                member,
                payload,
                slot,
            } => match detector.send_to(now, &member, payload, out) {
                Ok(seq) => return drop(self.messages.insert(seq, (member, done, slot))),
                Err(error) => Err(error),
            },
        };
        self.replies.push((done, result));
    }

    pub(crate) fn on_message_finished(&mut self, seq: u32, acknowledged: bool) {
        if let Some((member, done, _slot)) = self.messages.remove(&seq) {
            let result = acknowledged.then_some(());
            let result = result.ok_or(SwimError::Unacknowledged { member });
            self.replies.push((done, result));
        }
    }

    pub(crate) fn on_state_changed(&mut self, member: NodeName) {
        self.changed.push(member);
    }

    /// Updates what the handles read, and then answers the callers.
    pub(crate) fn publish(&mut self, detector: &Detector, now: MonoTime) {
        let can = !self.is_resolving && detector.can_broadcast(now);
        if *self.can_broadcast.borrow() != can {
            self.can_broadcast.send_replace(can);
        }
        if !self.changed.is_empty() {
            self.states.send_if_modified(|states| {
                let states = Arc::make_mut(states);
                for member in self.changed.drain(..) {
                    match detector.node_state(&member) {
                        Some(state) => states.insert(member, state),
                        None => states.remove(&member),
                    };
                }
                true
            });
        }
        for (done, result) in self.replies.drain(..) {
            // The caller may have dropped its receiver.
            let _gone = done.send(result);
        }
    }
}
