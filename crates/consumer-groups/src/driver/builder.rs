//! Starts a coordinator together with its background task, in memory or on a Raft node.

use std::fmt;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    BoxFuture, Clock, CommittedEntry, LogIndex, MonoTime, ProposeError, Proposed, Proposer,
    RaftGroupId, StateMachine, SystemClock, Term, UnixMillis, Unpoisoned,
};
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::service::Service;
use super::{ConsumerCoordinator, GroupPorts};
use crate::coordinator::{DEFAULT_MAX_STATE_BYTES, GroupConfig, TopicCatalog};
use crate::state_machine::{GroupsStateMachine, GroupsWatch};

/// Maximum interval between the empty commands with which a quorum confirms this node's leadership.
const MAX_CONFIRM_INTERVAL: Duration = Duration::from_secs(5);

/// The settings of a [`ConsumerCoordinator`] that runs its own background task.
///
/// The task ends at [`ConsumerCoordinator::shutdown`], or when the last clone of the coordinator is
/// dropped. Each member that joined through the coordinator holds a clone.
#[must_use = "the coordinator does nothing until it is started"]
pub struct ConsumerCoordinatorBuilder {
    topics: Arc<dyn TopicCatalog>,
    config: GroupConfig,
    max_state_bytes: usize,
    state: GroupsWatch,
}

impl fmt::Debug for ConsumerCoordinatorBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConsumerCoordinatorBuilder")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl ConsumerCoordinatorBuilder {
    /// Sets the timeouts and intervals.
    pub fn config(mut self, config: GroupConfig) -> Self {
        self.config = config;
        self
    }

    /// Limits the size of all groups and offsets. The default is [`DEFAULT_MAX_STATE_BYTES`].
    pub const fn max_state_bytes(mut self, bytes: usize) -> Self {
        self.max_state_bytes = bytes;
        self
    }

    /// Returns the state machine for the Raft node that
    /// [`start_on_raft`](ConsumerCoordinatorBuilder::start_on_raft) will use.
    pub fn state_machine(&self) -> GroupsStateMachine {
        GroupsStateMachine::new(self.state.publisher())
    }

    /// Starts a coordinator that keeps groups and offsets in memory and serves requests at once.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start_in_memory(self) -> ConsumerCoordinator {
        let log = MemoryLog(Mutex::new(self.state_machine()));
        let coordinator = self.build(Arc::new(log), RaftGroupId::GROUPS);
        coordinator.lead();
        let driver = coordinator.clone();
        coordinator.spawn(async move { driver.run().await })
    }

    /// Starts a coordinator that leads and resigns with a Raft node's leadership.
    ///
    /// `proposer` commits to the Raft group `group`, whose state machine on this node must come from
    /// [`state_machine`](ConsumerCoordinatorBuilder::state_machine). `leader_term` returns the
    /// current term while this node is the leader, and otherwise `None`. It is called every 25 ms and
    /// must not block.
    ///
    /// In each term, the coordinator first commits an empty command, which proves that it has
    /// applied all earlier ones. If that fails, it retries and reports the cause through
    /// [`ConsumerCoordinator::last_proposal_error`], the log, and the errors of members.
    ///
    /// While it leads, the coordinator commits another empty command ten times per session timeout,
    /// and at least every 5 s. It resigns if that fails, so a partitioned leader stops responding.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn start_on_raft(
        self,
        proposer: impl Proposer,
        group: RaftGroupId,
        leader_term: impl Fn() -> Option<Term> + Send + Sync + 'static,
    ) -> ConsumerCoordinator {
        let proposer: Arc<dyn Proposer> = Arc::new(proposer);
        let coordinator = self.build(Arc::new(WeakProposer(Arc::downgrade(&proposer))), group);
        let driver = coordinator.clone();
        coordinator.spawn(async move {
            let _owned_by_the_task = proposer;
            // The driver resigns at most a fifth of the session timeout after the last confirmed
            // proposal was sent. That is early enough, because members give up their partitions a
            // quarter of the session timeout early.
            let interval = (driver.inner.session_timeout / 10).min(MAX_CONFIRM_INTERVAL);
            let leadership = driver
                .inner
                .driver
                .follow_leadership(&leader_term, interval);
            tokio::join!(driver.run(), leadership);
        })
    }

    fn build(self, proposer: Arc<dyn Proposer>, group: RaftGroupId) -> ConsumerCoordinator {
        let ports = GroupPorts {
            proposer,
            state: self.state,
            topics: self.topics,
            clock: Arc::new(TokioClock(Instant::now())),
        };
        let coordinator = ConsumerCoordinator::for_raft_group(self.config, ports, group);
        coordinator.set_max_state_bytes(self.max_state_bytes);
        coordinator
    }
}

impl ConsumerCoordinator {
    /// Returns a builder for a coordinator that assigns the partitions of `topics`.
    pub fn builder(topics: impl TopicCatalog + 'static) -> ConsumerCoordinatorBuilder {
        ConsumerCoordinatorBuilder {
            topics: Arc::new(topics),
            config: GroupConfig::default(),
            max_state_bytes: DEFAULT_MAX_STATE_BYTES,
            state: GroupsWatch::default(),
        }
    }

    /// Starts a coordinator with default settings that keeps groups and offsets in memory.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn in_memory(topics: impl TopicCatalog + 'static) -> Self {
        Self::builder(topics).start_in_memory()
    }

    /// Resigns and ends the background task. Pending and later requests fail with
    /// [`GroupError::NotCoordinator`](crate::GroupError::NotCoordinator).
    ///
    /// When this returns, the task proposes nothing more, and has dropped the arguments of
    /// [`start_on_raft`](ConsumerCoordinatorBuilder::start_on_raft), even if clones of the
    /// coordinator exist.
    ///
    /// A coordinator from [`ConsumerCoordinator::new`] has no task of its own, and only resigns.
    pub fn shutdown(&self) {
        match &self.task {
            Some(task) => {
                task.end();
                self.close();
            }
            None => self.resign(),
        }
    }

    /// Resigns, and fails all pending requests, because the background task that would complete
    /// them is ending.
    fn close(&self) {
        self.resign();
        self.inner.driver.access(Service::drop_calls);
    }

    /// Spawns `work`, and ties it to the returned coordinator and its clones.
    fn spawn(mut self, work: impl Future<Output = ()> + Send + 'static) -> Self {
        let close = CloseOnDrop(self.clone());
        self.task = Some(Arc::new(Task::spawn(Box::pin(async move {
            let _close = close;
            work.await;
        }))));
        self
    }
}

type Work = Mutex<Option<BoxFuture<'static, ()>>>;

/// The background task, which is aborted on drop. Tokio drops an aborted task only later, so the
/// work is kept where [`Task::end`] can drop it at once.
#[derive(Debug)]
pub(super) struct Task {
    handle: AbortHandle,
    work: Weak<Work>,
}

impl Task {
    fn spawn(work: BoxFuture<'static, ()>) -> Self {
        let owned = Arc::new(Mutex::new(Some(work)));
        let work = Arc::downgrade(&owned);
        let task = tokio::spawn(poll_fn(move |context| {
            let mut work = owned.lock().unpoisoned();
            let polled = work.as_mut().map(|work| work.as_mut().poll(context));
            polled.unwrap_or(Poll::Ready(()))
        }));
        let handle = task.abort_handle();
        Self { handle, work }
    }

    fn end(&self) {
        // Skip this if the call comes from the task itself, as from a callback, because the task
        // cannot wait for its own end.
        if tokio::task::try_id() != Some(self.handle.id())
            && let Some(work) = self.work.upgrade()
        {
            *work.lock().unpoisoned() = None;
        }
        self.handle.abort();
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// The application's proposer, for as long as the background task owns it.
struct WeakProposer(Weak<dyn Proposer>);

impl Proposer for WeakProposer {
    fn propose(
        &self,
        group: RaftGroupId,
        command: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        match self.0.upgrade() {
            Some(proposer) => proposer.propose(group, command, deadline),
            None => Box::pin(async { Err(ProposeError::NotLeader { leader: None }) }),
        }
    }
}

/// Makes the coordinator resign however its task ends, including by a panic in `leader_term`.
struct CloseOnDrop(ConsumerCoordinator);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The system clock, with monotonic time from tokio so that it follows `tokio::time::pause`.
struct TokioClock(Instant);

impl Clock for TokioClock {
    fn now(&self) -> MonoTime {
        MonoTime::from_origin(self.0.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        SystemClock::default().wall()
    }
}

/// Applies each command immediately, without storing or replicating it.
struct MemoryLog(Mutex<GroupsStateMachine>);

impl Proposer for MemoryLog {
    fn propose(
        &self,
        _: RaftGroupId,
        command: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        let mut machine = self.0.lock().unpoisoned();
        let index = LogIndex::new(machine.state().applied().get() + 1);
        let entry = CommittedEntry {
            index,
            term: Term::default(),
            command,
        };
        let outcome = match machine.apply(&[entry]) {
            Ok(mut results) => {
                let result = results.pop().unwrap_or_default();
                Ok(Proposed { index, result })
            }
            Err(stop) => Err(ProposeError::NotUnderstood {
                reason: stop.reason,
            }),
        };
        Box::pin(std::future::ready(outcome))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StaticCatalog;

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_drops_the_proposer_at_once_although_clones_exist() {
        let builder = ConsumerCoordinator::builder(StaticCatalog::new([("orders", 1)]));
        let log: Arc<dyn Proposer> = Arc::new(MemoryLog(Mutex::new(builder.state_machine())));
        let (proposer, held) = (Holding(Arc::clone(&log)), Arc::clone(&log));
        let leader_term = move || (Arc::strong_count(&held) > 0).then(Term::default);
        let coordinator = builder.start_on_raft(proposer, RaftGroupId::GROUPS, leader_term);
        let _member = coordinator.join("g", ["orders"]).await.unwrap();
        assert_eq!(Arc::strong_count(&log), 3);
        coordinator.shutdown();
        assert_eq!(Arc::strong_count(&log), 1);
        assert!(!coordinator.is_leading());
    }

    struct Holding(Arc<dyn Proposer>);

    impl Proposer for Holding {
        fn propose(
            &self,
            group: RaftGroupId,
            command: Bytes,
            deadline: Duration,
        ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
            self.0.propose(group, command, deadline)
        }
    }
}
