//! Lets the coordinators on Raft group 1 lead and resign together, with that group's leadership.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::Batch;
use rivven_core_types::{
    BoxFuture, ProposeError, Proposer as _, RaftGroupId, Term, UnixMillis, watch,
};
use rivven_raft_store::{RaftHandle, RaftState, RaftStatus};

/// Timeout of one check with a quorum: that this node still leads, or that its state is current.
pub(super) const CONFIRM_DEADLINE: Duration = Duration::from_secs(2);
/// How often the coordinator confirms its leadership with a quorum.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// Consecutive failed confirmations after which the coordinator resigns. A single failure may be
/// caused by a slow disk.
const FAILED_CONFIRMS: u32 = 2;
/// Pause after a failed attempt.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a request waits while a coordinator is being elected or is loading. A refused client
/// would back off for seconds.
const ELECTION_WAIT: Duration = Duration::from_secs(3);
/// Timeout of the quorum confirmation for a read.
const READ_DEADLINE: Duration = Duration::from_secs(3);

/// A coordinator that serves requests only on the Raft leader.
pub(crate) trait Role: Debug + Send + Sync {
    /// Starts serving. This node's state and metadata are current.
    fn lead(&self, term: Term);
    fn resign(&self);
    fn is_leading(&self) -> bool;
}

/// Whether this node acts as the coordinator. Clones share the answer.
#[derive(Debug, Clone)]
pub(super) struct Leadership {
    pub(super) raft: RaftHandle,
    roles: Arc<[Arc<dyn Role>]>,
    /// The Raft term in which this node is the coordinator, if it is.
    pub(super) leading: watch::Sender<Option<Term>>,
}

impl Leadership {
    pub(super) fn new(raft: RaftHandle, roles: Vec<Arc<dyn Role>>) -> Self {
        Self {
            raft,
            roles: roles.into(),
            leading: watch::Sender::new(None),
        }
    }

    pub(super) fn with_role(&self, role: Arc<dyn Role>) -> Self {
        Self::new(self.raft.clone(), [&self.roles[..], &[role]].concat())
    }

    pub(super) fn is_coordinator(&self) -> bool {
        self.roles.iter().all(|role| role.is_leading())
    }

    /// The term in which this node is the coordinator. Waits while an election is pending.
    pub(super) async fn term(&self) -> Option<Term> {
        let held = *self.leading.borrow();
        if held.is_some() {
            return held;
        }
        // Boxed, so that the future of every request stays small.
        Box::pin(self.wait_until_ready()).await;
        *self.leading.borrow()
    }

    /// Whether a coordinator is being elected, or this node is loading.
    pub(super) fn is_pending(&self) -> bool {
        !self.is_coordinator() && is_undecided(&self.raft.status())
    }

    /// Awaits the response to a request that was queued during an election. Returns `refusal`
    /// instead if this node does not become the coordinator.
    pub(super) async fn if_elected<T>(self, mut response: BoxFuture<'static, T>, refusal: T) -> T {
        tokio::select! {
            biased;
            response = &mut response => return response,
            () = self.wait_until_ready() => {}
        }
        if self.is_coordinator() {
            response.await
        } else {
            refusal
        }
    }

    /// Waits until the coordinator's state includes everything committed before this call.
    pub(super) async fn read_barrier(&self) -> Result<(), ProposeError> {
        self.wait_until_ready().await;
        if !self.is_coordinator() {
            return Err(ProposeError::NotLeader { leader: None });
        }
        self.raft.read_barrier(READ_DEADLINE).await.map(drop)
    }

    /// Whether this follower has applied everything that both Raft groups committed before this call.
    /// With older metadata, a new topic would seem to have no offsets.
    pub(super) async fn follower_barrier(&self, metadata: &RaftHandle) -> bool {
        self.raft.read_barrier(READ_DEADLINE).await.is_ok()
            && metadata.read_barrier(READ_DEADLINE).await.is_ok()
    }

    /// Waits while Raft group 1 has no leader, or this node leads it but is not the coordinator
    /// yet.
    pub(super) async fn wait_until_ready(&self) {
        if !self.is_pending() {
            return;
        }
        let mut leading = self.leading.subscribe();
        let mut status = self.raft.watch_status();
        let ready = async {
            loop {
                let is_led = leading.borrow_and_update().is_some();
                if is_led || !is_undecided(&status.borrow_and_update()) {
                    return;
                }
                let changed = tokio::select! {
                    biased;
                    changed = leading.changed() => changed.is_ok(),
                    changed = status.changed() => changed.is_ok(),
                };
                if !changed {
                    return;
                }
            }
        };
        // A timeout needs no handling: the caller then refuses the request.
        drop(tokio::time::timeout(ELECTION_WAIT, ready).await);
    }

    /// Resigns when no quorum confirms the leadership. An openraft leader does not step down when
    /// it is partitioned. It would keep acknowledging heartbeats while the new coordinator expires
    /// the same members and reassigns their partitions.
    pub(super) async fn resign_without_quorum(&self) {
        let mut leading = self.leading.subscribe();
        let mut failed = 0;
        loop {
            let leads = leading.borrow_and_update().is_some();
            if !leads {
                failed = 0;
                if leading.changed().await.is_err() {
                    return;
                }
                continue;
            }
            tokio::time::sleep(CONFIRM_INTERVAL).await;
            let confirmed = self.raft.read_barrier(CONFIRM_DEADLINE).await.is_ok();
            failed = if confirmed { 0 } else { failed + 1 };
            if failed >= FAILED_CONFIRMS && self.is_coordinator() {
                tracing::warn!("no longer the group coordinator: no quorum confirms it");
                self.resign();
                failed = 0;
            }
        }
    }

    /// Leads in each term in which this node is the Raft leader and up to date.
    pub(super) async fn follow(&self, metadata: &RaftHandle) {
        let mut status = self.raft.watch_status();
        let mut leading = self.leading.subscribe();
        loop {
            let (state, term) = {
                let seen = status.borrow_and_update();
                (seen.state, seen.term)
            };
            let held = *leading.borrow_and_update();
            if state != RaftState::Leader {
                if held.is_some() {
                    tracing::info!(%term, "no longer the group coordinator");
                    self.resign();
                }
            } else if held != Some(term) {
                if self.is_up_to_date(metadata).await {
                    self.roles.iter().for_each(|role| role.lead(term));
                    self.leading.send_replace(Some(term));
                } else {
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            let changed = tokio::select! {
                biased;
                changed = status.changed() => changed.is_ok(),
                changed = leading.changed() => changed.is_ok(),
            };
            if !changed {
                return;
            }
        }
    }

    /// Stops acting as the coordinator.
    pub(super) fn resign(&self) {
        self.roles.iter().for_each(|role| role.resign());
        self.leading.send_replace(None);
    }

    /// Whether this node's state is current enough to coordinate.
    ///
    /// Committing an empty entry proves that no other node leads. It also ensures that all earlier
    /// entries are applied, including those that this node proposed earlier in the same term. The
    /// topic metadata must be current too. On a node that has just started, topics that it has not
    /// applied yet appear deleted, and their partitions would be revoked.
    async fn is_up_to_date(&self, metadata: &RaftHandle) -> bool {
        let topics = async { metadata.read_barrier(CONFIRM_DEADLINE).await.is_ok() };
        let groups = async {
            let nothing = Batch {
                at: UnixMillis(0),
                ops: Vec::new(),
            };
            let Ok(nothing) = nothing.encode() else {
                return false;
            };
            let group = RaftGroupId::GROUPS;
            let proposed = self.raft.propose(group, nothing, CONFIRM_DEADLINE);
            proposed.await.is_ok()
        };
        let (groups, topics) = tokio::join!(groups, topics);
        groups && topics
    }
}

/// Whether the Raft group has no leader yet, or this node is the leader and may still be loading.
fn is_undecided(status: &RaftStatus) -> bool {
    let leads = status.state == RaftState::Leader;
    let stopped = status.state == RaftState::Stopped;
    !stopped && !status.voters.is_empty() && (status.leader.is_none() || leads)
}
