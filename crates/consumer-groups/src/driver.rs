//! Runs the I/O-free `GroupCoordinator` on tokio, with the base that all coordinators share.

mod builder;
mod serve;
mod service;

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use rivven_core_types::coordination::{Coordinator as _, Driver};
use rivven_core_types::{Clock, ProposeError, Proposer, RaftGroupId};
use tokio::sync::oneshot;

use crate::coordinator::{GroupConfig, Request, Response, TopicCatalog};
use crate::error::GroupError;
use crate::state::{Group, GroupPhase, GroupsState};
use crate::state_machine::GroupsWatch;
use crate::transaction::{GroupOffsets, PreparedOffsets};
use service::Service;

pub use builder::ConsumerCoordinatorBuilder;

/// The dependencies of a coordinator that is built with [`ConsumerCoordinator::new`].
#[derive(Clone)]
pub struct GroupPorts {
    /// Commits commands on this node. It must serve Raft group 1, [`RaftGroupId::GROUPS`].
    pub proposer: Arc<dyn Proposer>,
    /// The latest state that this node has applied.
    pub state: GroupsWatch,
    /// The cluster's topics.
    pub topics: Arc<dyn TopicCatalog>,
    /// The monotonic and wall clocks.
    pub clock: Arc<dyn Clock>,
}

impl fmt::Debug for GroupPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GroupPorts")
    }
}

/// A node's group coordinator. It serves requests only while its node is the Raft leader. Clones
/// share one coordinator.
///
/// Start one with [`ConsumerCoordinator::in_memory`] or [`ConsumerCoordinator::builder`]. To
/// control the task and the leadership yourself, use [`ConsumerCoordinator::new`].
#[derive(Debug, Clone)]
pub struct ConsumerCoordinator {
    inner: Arc<Inner>,
    /// The background task, if a builder started one. The task's own clones have `None`.
    task: Option<Arc<builder::Task>>,
}

#[derive(Debug)]
struct Inner {
    driver: Driver<Service>,
    ports: GroupPorts,
    /// The session timeout of the consumer protocol.
    session_timeout: Duration,
}

impl ConsumerCoordinator {
    /// Creates a coordinator that does not lead yet.
    ///
    /// The caller must spawn [`ConsumerCoordinator::run`], and call [`lead`](Self::lead) and
    /// [`resign`](Self::resign) as Raft leadership changes. [`ConsumerCoordinator::builder`] does
    /// both for you.
    pub fn new(config: GroupConfig, ports: GroupPorts) -> Self {
        Self::for_raft_group(config, ports, RaftGroupId::GROUPS)
    }

    fn for_raft_group(config: GroupConfig, ports: GroupPorts, raft_group: RaftGroupId) -> Self {
        let session_timeout = config.consumer_session_timeout;
        let service = Service::new(config, ports.clone());
        let (proposer, clock) = (Arc::clone(&ports.proposer), Arc::clone(&ports.clock));
        Self {
            inner: Arc::new(Inner {
                driver: Driver::new(service, proposer, raft_group, clock),
                ports,
                session_timeout,
            }),
            task: None,
        }
    }

    /// Returns the groups and committed offsets that this node has applied.
    pub fn state(&self) -> Arc<GroupsState> {
        self.inner.ports.state.current()
    }

    /// Returns why the last proposal to Raft failed, or `None` if it succeeded or there was none.
    ///
    /// This is the cause when requests keep failing with [`GroupError::LoadInProgress`].
    pub fn last_proposal_error(&self) -> Option<ProposeError> {
        self.inner.driver.last_proposal_error()
    }

    /// Limits the size of all groups and offsets; see
    /// [`GroupCoordinator::set_max_state_bytes`](crate::GroupCoordinator::set_max_state_bytes).
    pub fn set_max_state_bytes(&self, bytes: usize) {
        self.inner
            .driver
            .access(|service| service.groups().set_max_state_bytes(bytes));
    }

    /// Counts other state against the same limit; see
    /// [`GroupCoordinator::share_state_limit`](crate::GroupCoordinator::share_state_limit).
    pub fn share_state_limit(&self, bytes: Arc<AtomicUsize>) {
        self.inner
            .driver
            .access(|service| service.groups().share_state_limit(bytes));
    }

    /// Validates offsets that a transaction wants to commit, and reserves their memory.
    ///
    /// # Errors
    /// As [`GroupCoordinator::prepare_offsets`](crate::GroupCoordinator::prepare_offsets).
    pub fn prepare_offsets(&self, request: GroupOffsets) -> Result<PreparedOffsets, GroupError> {
        let driver = &self.inner.driver;
        driver.step(|service, now| service.prepare_offsets(now, request))
    }

    /// Starts serving requests, beginning with those queued by
    /// [`ConsumerCoordinator::call_when_leading`].
    ///
    /// Call this after the node has been elected and has applied all earlier commits.
    pub fn lead(&self) {
        self.inner.driver.step(Service::lead);
    }

    /// Stops serving requests. Waiting requests fail with [`GroupError::NotCoordinator`].
    pub fn resign(&self) {
        self.inner.driver.step(|service, _| service.resign());
    }

    /// Returns whether the coordinator serves requests.
    pub fn is_leading(&self) -> bool {
        self.inner
            .driver
            .access(|service| service.groups().is_leading())
    }

    /// Submits a request and returns a future for its response. A join may wait for other members.
    ///
    /// The request is submitted before this function returns, so requests keep the order of the
    /// calls. Dropping the future does not cancel the request, with one exception: a member of the
    /// consumer protocol that never receives the response to its join is fenced.
    pub fn call(&self, request: Request) -> impl Future<Output = Response> + Send + use<> {
        let refusal = request.refusal(GroupError::NotCoordinator);
        let (sender, receiver) = oneshot::channel();
        self.inner
            .driver
            .step(|service, now| service.submit(now, request, sender));
        async move { receiver.await.unwrap_or(refusal) }
    }

    /// Like [`ConsumerCoordinator::call`], but queues the request until this node leads.
    ///
    /// Queued requests keep the order of the calls, so the later of two commits of an offset wins.
    /// Dropping the future while the request is queued cancels the request.
    pub fn call_when_leading(
        &self,
        request: Request,
    ) -> impl Future<Output = Response> + Send + use<> {
        let refusal = request.refusal(GroupError::NotCoordinator);
        let (sender, receiver) = oneshot::channel();
        self.inner
            .driver
            .step(|service, now| service.submit_when_leading(now, request, sender));
        async move { receiver.await.unwrap_or(refusal) }
    }

    /// Returns the group's phase as its members see it.
    pub fn phase(&self, group: &Group) -> GroupPhase {
        self.inner
            .driver
            .access(|service| service.groups().phase(group))
    }

    /// Runs the timers and proposals. Never returns: abort it at shutdown.
    ///
    /// Call this only for a coordinator from [`ConsumerCoordinator::new`].
    pub async fn run(&self) {
        self.inner.driver.run().await;
    }
}
