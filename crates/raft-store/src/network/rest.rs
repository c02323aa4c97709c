//! Lets an idle group *rest*: the group sends no heartbeats of its own. Instead, its leader's node
//! sends each peer one message that renews the rest of all its resting groups.
//!
//! openraft sees none of these messages, so this module does what a heartbeat would: it stops the
//! follower's election timer, and makes the members refuse votes. Safety does not depend on it. A
//! leader confirms reads as ever, and renews openraft's lease before it accepts a command.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::{ReadPolicy, ServerState};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use crate::network::lease::Lease;
use crate::runtime::{RaftInstant, guard};
use crate::storage::state_machine::RaftCore;

/// One group in a `RAFT_REST` request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Resting {
    pub(crate) group: u32,
    /// The recipient's Raft id.
    pub(crate) target: u64,
    pub(crate) term: u64,
    /// The leader's last entry, which is committed.
    pub(crate) index: u64,
}

/// A member's response for one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RestReply {
    Rests,
    /// The member has another leader, or lacks entries or the commit index.
    NeedsHeartbeats,
    /// The group does not run on that node.
    Absent,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    Awake,
    Leading,
    Following,
}

struct State {
    role: Role,
    /// Until when this node refuses votes. A resting leader refuses them in any case.
    refuses_until: RaftInstant,
}

/// Whether one Raft core rests.
pub(crate) struct Rest {
    state: Mutex<State>,
    /// Set from the start of a leader's rest until a quorum has acknowledged a heartbeat again.
    needs_lease: AtomicBool,
    woken: Notify,
    began_following: Notify,
    /// Which members have agreed to rest, and when they were asked.
    pub(crate) acks: Lease,
    promise: Duration,
    /// False if the core must not campaign, or if lease reads need real heartbeats.
    pub(crate) is_allowed: bool,
}

impl Rest {
    /// `promise` is how long a voter withholds its vote after it has heard its leader.
    pub(crate) fn new(promise: Duration, is_allowed: bool) -> Self {
        let state = State {
            role: Role::Awake,
            refuses_until: RaftInstant::after(Duration::ZERO),
        };
        Self {
            state: Mutex::new(state),
            needs_lease: AtomicBool::new(false),
            woken: Notify::new(),
            began_following: Notify::new(),
            acks: Lease::new(promise),
            promise,
            is_allowed,
        }
    }

    pub(crate) fn is_resting(&self) -> bool {
        guard(&self.state).role != Role::Awake
    }

    /// For how much longer a follower refuses votes.
    pub(crate) fn promise_left(&self) -> Duration {
        guard(&self.state).refuses_until.left()
    }

    /// Whether to refuse a vote or a pre-vote. The call also wakes a resting leader, because the
    /// request shows that a member has not heard from it.
    pub(crate) fn refuses_vote(&self) -> bool {
        self.wake();
        !self.promise_left().is_zero()
    }

    /// Ends the rest after a change of the vote, the role or the members.
    pub(crate) fn reset(&self, raft: &RaftCore) {
        let mut state = guard(&self.state);
        if std::mem::replace(&mut state.role, Role::Awake) == Role::Following {
            raft.runtime_config().elect(true);
        }
        state.refuses_until = RaftInstant::after(Duration::ZERO);
    }

    pub(crate) fn begin_leading(&self) {
        guard(&self.state).role = Role::Leading;
        self.needs_lease.store(true, Ordering::Relaxed);
    }

    /// Returns when the leader's rest has ended.
    pub(crate) async fn woken(&self) {
        while guard(&self.state).role == Role::Leading {
            self.woken.notified().await;
        }
    }

    /// Makes a resting leader send heartbeats again.
    pub(crate) fn wake(&self) {
        let mut state = guard(&self.state);
        if state.role == Role::Leading {
            state.role = Role::Awake;
            state.refuses_until = RaftInstant::after(self.promise);
            self.woken.notify_one();
        }
    }

    /// Wakes a resting leader, and waits one round trip until it can accept entries.
    pub(crate) async fn wake_for_write(&self, raft: &RaftCore) {
        if self.needs_lease.load(Ordering::Relaxed) {
            self.wake();
            // If no quorum confirms the leader, openraft refuses the write.
            if Box::pin(raft.get_read_linearizer(ReadPolicy::ReadIndex))
                .await
                .is_ok()
            {
                self.lease_renewed();
            }
        }
    }

    pub(crate) fn lease_renewed(&self) {
        let state = guard(&self.state);
        self.needs_lease
            .store(state.role == Role::Leading, Ordering::Relaxed);
    }

    /// Handles this group's part of a `RAFT_REST` request from `leader`.
    pub(crate) fn follow(&self, raft: &RaftCore, leader: &str, resting: Resting) -> RestReply {
        let agrees = {
            let metrics = raft.metrics();
            let now = metrics.borrow();
            if now.id != resting.target {
                return RestReply::Absent;
            }
            let own = (now.current_leader).and_then(|id| now.membership_config.get_node(&id));
            own.is_some_and(|own| own.name.as_str() == leader)
                && matches!(now.state, ServerState::Follower | ServerState::Learner)
                && now.current_term == resting.term
                && now.local_committed.map(|id| id.index) == Some(resting.index)
        };
        if !(agrees && self.is_allowed) {
            return RestReply::NeedsHeartbeats;
        }
        let mut state = guard(&self.state);
        state.refuses_until = RaftInstant::after(self.promise);
        if std::mem::replace(&mut state.role, Role::Following) != Role::Following {
            raft.runtime_config().elect(false);
            self.began_following.notify_one();
        }
        RestReply::Rests
    }

    /// Returns when this node follows a resting leader.
    pub(crate) async fn following(&self) {
        while guard(&self.state).role != Role::Following {
            self.began_following.notified().await;
        }
    }

    /// Restarts the election timer, unless the leader has been heard again.
    pub(crate) fn end_following(&self, raft: &RaftCore) {
        let mut state = guard(&self.state);
        if state.role == Role::Following && state.refuses_until.left().is_zero() {
            state.role = Role::Awake;
            raft.runtime_config().elect(true);
        }
    }
}
