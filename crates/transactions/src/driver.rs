//! Runs the coordinator on tokio, with the base that all coordinators share.

mod service;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::coordination::{Coordinator as _, Driver};
use rivven_core_types::transaction::{
    Enlistment, Inquiry, LogPoint, MarkerWriter, Outcome, Producer, Protocol, Resolution,
    TransactionAuthority, TransactionError, TransactionNumber, TransactionalId,
};
use rivven_core_types::{
    BoxFuture, Clock, PartitionId, ProducerId, Proposer, RaftGroupId, SystemClock, Term,
};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use crate::command::{Action, Op, OpResult, Reply};
use crate::coordinator::TransactionConfig;
use crate::metrics;
use crate::state::TransactionsState;
use crate::state_machine::TransactionsWatch;
use service::Service;

/// How often [`TransactionCoordinator::run_on_raft`] confirms its leadership with a quorum.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// How often the gauges are updated.
const GAUGE_INTERVAL: Duration = Duration::from_secs(1);
/// How many new producer ids a request tries, if the state already has the earlier ones.
const MAX_SPARE_IDS: usize = 4;

/// Allocates producer ids.
pub trait ProducerIds: Send + Sync + 'static {
    /// Returns an id that no node has returned before, or `None` if it cannot within seconds.
    fn next(&self) -> BoxFuture<'static, Option<ProducerId>>;
}

/// The dependencies of a [`TransactionCoordinator`].
#[derive(Clone)]
#[non_exhaustive]
pub struct TransactionPorts {
    /// Commits commands on this node. It must not forward them to another.
    pub proposer: Arc<dyn Proposer>,
    /// The Raft group that holds the state.
    pub raft_group: RaftGroupId,
    /// Where that group's state machine publishes.
    pub state: TransactionsWatch,
    /// Writes markers to the partitions.
    pub markers: Arc<dyn MarkerWriter>,
    /// Allocates producer ids.
    pub producer_ids: Arc<dyn ProducerIds>,
    /// The monotonic and wall clocks.
    pub clock: Arc<dyn Clock>,
}

impl TransactionPorts {
    /// Joins the ports, with the system's clock.
    pub fn new(
        proposer: Arc<dyn Proposer>,
        raft_group: RaftGroupId,
        state: TransactionsWatch,
        markers: Arc<dyn MarkerWriter>,
        producer_ids: Arc<dyn ProducerIds>,
    ) -> Self {
        Self {
            proposer,
            raft_group,
            state,
            markers,
            producer_ids,
            clock: Arc::new(SystemClock::default()),
        }
    }
}

impl fmt::Debug for TransactionPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TransactionPorts")
    }
}

/// A node's transaction coordinator. It serves requests only while its node is the Raft leader.
/// Clones share one coordinator.
///
/// Every request fails with a [`TransactionError`], whose variants say whether to repeat it.
/// Dropping a request's future does not cancel an operation that is already queued.
#[derive(Debug, Clone)]
pub struct TransactionCoordinator(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    driver: Driver<Service>,
    ports: TransactionPorts,
    signals: Arc<Signals>,
}

#[derive(Debug, Default)]
struct Signals {
    /// Markers wait to be written.
    has_writes: Notify,
    /// The state or the leadership may have changed.
    stepped: Notify,
}

impl TransactionCoordinator {
    /// Creates a coordinator that does not lead yet. Spawn [`Self::run_on_raft`], or spawn
    /// [`Self::run`] and call [`Self::lead`] and [`Self::resign`] yourself.
    pub fn new(config: TransactionConfig, ports: TransactionPorts) -> Self {
        let signals = Arc::default();
        let service = Service::new(config, ports.clone(), Arc::clone(&signals));
        let (proposer, clock) = (Arc::clone(&ports.proposer), Arc::clone(&ports.clock));
        Self(Arc::new(Inner {
            driver: Driver::new(service, proposer, ports.raft_group, clock),
            ports,
            signals,
        }))
    }

    /// Runs the timers, proposals and marker writes. Never returns: at shutdown, call
    /// [`Self::resign`] and abort it.
    pub async fn run(&self) {
        tokio::join!(self.0.driver.run(), self.write_markers(), self.set_gauges());
    }

    async fn set_gauges(&self) {
        loop {
            let state = if self.is_leading() {
                self.state()
            } else {
                Arc::default()
            };
            metrics::set_gauges(&state, self.0.ports.clock.wall());
            let is_idle = state.active().next().is_none();
            drop(state);
            tokio::time::sleep(GAUGE_INTERVAL).await;
            if is_idle {
                self.0.signals.stepped.notified().await;
            }
        }
    }

    /// Like [`Self::run`], and leads and resigns with a Raft node. `leader_term` returns the
    /// current term while the node is the leader, and must not block.
    pub async fn run_on_raft(&self, leader_term: impl Fn() -> Option<Term> + Sync) {
        let driver = &self.0.driver;
        let leadership = driver.follow_leadership(&leader_term, CONFIRM_INTERVAL);
        tokio::join!(self.run(), leadership);
    }

    async fn write_markers(&self) {
        let mut tasks = JoinSet::new();
        loop {
            let writes = self.0.driver.access(Service::take_writes);
            for write in writes {
                let writing = self.0.ports.markers.write(write.marker, write.partitions);
                tasks.spawn(async move {
                    let missing = writing.await;
                    if !missing.is_empty() {
                        metrics::MARKER_RETRIES.get().increment(1);
                    }
                    (write.id, write.serial, missing)
                });
            }
            tokio::select! {
                biased;
                () = self.0.signals.has_writes.notified() => {}
                Some(done) = poll_fn(|cx| tasks.poll_join_next(cx)), if !tasks.is_empty() => {
                    match done {
                        Ok((id, serial, missing)) => self.0.driver.step(|service, now| {
                            service.with_view(now, |core, view| {
                                core.written(view, &id, serial, missing);
                            });
                        }),
                        Err(error) if error.is_panic() => {
                            std::panic::resume_unwind(error.into_panic());
                        }
                        Err(_) => {}
                    }
                }
            }
        }
    }

    /// Starts serving. Call it once the node leads, and has applied all earlier commits.
    pub fn lead(&self) {
        self.0.driver.step(Service::lead);
    }

    /// Stops serving. Waiting requests fail with [`TransactionError::NotCoordinator`].
    pub fn resign(&self) {
        self.0.driver.step(|service, _| service.resign());
    }

    /// Whether the coordinator serves requests.
    pub fn is_leading(&self) -> bool {
        self.0.driver.access(|service| service.core.is_leading())
    }

    /// The state that this node has applied.
    pub fn state(&self) -> Arc<TransactionsState> {
        self.0.ports.state.current()
    }

    /// Changes [`TransactionConfig::max_state_bytes`].
    pub fn set_max_state_bytes(&self, bytes: usize) {
        let set = |service: &mut Service| service.core.config.max_state_bytes = bytes;
        self.0.driver.access(set);
    }

    /// Starts a producer. It fences the id's previous producer, aborts that one's transaction, and
    /// returns when all earlier markers are durable.
    ///
    /// A producer that only needs a new epoch passes what it holds as `current` (KIP-360).
    pub async fn init_producer(
        &self,
        id: &TransactionalId,
        timeout: Duration,
        current: Option<Producer>,
    ) -> Result<Producer, TransactionError> {
        let max = self.0.driver.access(|s| s.core.config.max_timeout);
        let max_ms = u32::try_from(max.as_millis()).unwrap_or(u32::MAX);
        let timeout_ms = u32::try_from(timeout.as_millis()).ok();
        let timeout_ms = timeout_ms.filter(|ms| (1..=max_ms).contains(ms));
        let timeout_ms = timeout_ms.ok_or(TransactionError::InvalidTimeout { max_ms })?;
        let init = |spare| Op::Init {
            id: id.clone(),
            timeout_ms,
            current,
            spare,
        };
        self.call_for_producer(init).await
    }

    /// Adds partitions to the producer's transaction, and begins one if none is open. It returns
    /// the transaction's number when the partitions have the markers of all earlier ones.
    pub async fn add_partitions(
        &self,
        id: &TransactionalId,
        producer: Producer,
        partitions: Vec<PartitionId>,
    ) -> Result<TransactionNumber, TransactionError> {
        let action = Action::AddPartitions(partitions);
        self.call_for_number(act(id, producer, action)).await
    }

    /// Adds a group to the producer's transaction, and begins one if none is open.
    pub async fn add_group(
        &self,
        id: &TransactionalId,
        producer: Producer,
        group: &str,
    ) -> Result<(), TransactionError> {
        let action = Action::AddGroup(group.to_owned());
        self.call(act(id, producer, action)).await.map(drop)
    }

    /// Lets the [`crate::Participant`] stage `data` for a group, and returns its result.
    /// [`Protocol::V1`] needs [`Self::add_group`] first.
    pub async fn stage(
        &self,
        id: &TransactionalId,
        producer: Producer,
        protocol: Protocol,
        group: &str,
        data: Bytes,
    ) -> Result<Bytes, TransactionError> {
        let action = Action::Stage {
            group: group.to_owned(),
            data,
            protocol,
        };
        match self.call(act(id, producer, action)).await? {
            Reply::Staged(result) => Ok(result),
            _ => Err(TransactionError::Unavailable),
        }
    }

    /// Commits or aborts the producer's transaction, and returns the producer of the next one. It
    /// returns when the decision is committed. The markers follow.
    pub async fn end(
        &self,
        id: &TransactionalId,
        producer: Producer,
        protocol: Protocol,
        outcome: Outcome,
    ) -> Result<Producer, TransactionError> {
        let end = |spare| Action::End {
            outcome,
            protocol,
            spare,
        };
        self.call_for_producer(|spare| act(id, producer, end(spare)))
            .await
    }

    /// Aborts the id's open transaction and fences its producer, for an operator. Returns whether one
    /// was open. A decided transaction keeps its outcome.
    pub async fn abort(&self, id: &TransactionalId) -> Result<bool, TransactionError> {
        Ok(self.call(Op::Abort(id.clone())).await? == Reply::Aborted)
    }

    /// Removes an id, for an operator, and fences its producer. The next producer starts anew.
    ///
    /// # Errors
    /// [`TransactionError::Concurrent`] if the id has a transaction in progress,
    /// [`TransactionError::UnknownProducer`] if it does not exist, and
    /// [`TransactionError::NotEnabled`] before [`Self::track_starts`].
    pub async fn delete(&self, id: &TransactionalId) -> Result<(), TransactionError> {
        if !self.state().tracks_starts() {
            return Err(TransactionError::NotEnabled);
        }
        let always = rivven_core_types::UnixMillis(i64::MAX);
        let removal = self.0.driver.access(|s| s.core.removal(id, always));
        self.call(removal).await.map(drop)
    }

    /// Aborts all open transactions, fences all producers, and gives each id a new producer id when
    /// it is next initialized. Call it after the Raft log has lost entries, as when it is restored
    /// from a backup: the partitions may know higher epochs and numbers.
    ///
    /// It has no effect unless `generation` is above 0 and above that of every earlier call.
    pub async fn renew(&self, generation: u64) -> Result<(), TransactionError> {
        self.call(Op::Renew(generation)).await.map(drop)
    }

    /// From now on, no commit takes over the records of an aborted transaction whose marker a log has
    /// lost. The leader aborts those records instead, which fences their producer.
    ///
    /// Call it once every member of the Raft group runs version 0.1.5 or later, because earlier ones
    /// stop at its entry. A producer of protocol V1 that has aborted a transaction then pays one more
    /// Raft entry for each later one of its epoch.
    pub async fn track_starts(&self) -> Result<(), TransactionError> {
        self.call(Op::TrackStarts).await.map(drop)
    }

    /// Lets this coordinator keep the anchors that leaders ask for: see [`Inquiry::log_end`]. Without
    /// them, a [renewal](Self::renew) aborts some V1 transactions whose commit markers are pending.
    ///
    /// Call it on each node once every member of the Raft group runs version 0.1.8 or later.
    pub fn keep_anchors(&self) {
        let keep = |service: &mut Service| service.core.keeps_anchors = true;
        self.0.driver.access(keep);
    }

    /// Adds the partitions of a refused enlistment to the open transaction, if each is part of it
    /// or replaces one that is. `replaces` gets the new partition and the old one.
    ///
    /// A V1 producer adds a topic by its name, and so does not add it again after the topic was
    /// re-created. Every replica must run version 0.1.8 or later.
    pub async fn add_replacements(
        &self,
        enlistment: &Enlistment,
        replaces: impl Fn(PartitionId, PartitionId) -> bool + Send,
    ) -> Result<(), TransactionError> {
        let state = self.state();
        let record = state.get(enlistment.id.as_str());
        let record = record.ok_or(TransactionError::UnknownProducer)?;
        let open = record.open.as_ref().ok_or(TransactionError::InvalidState)?;
        for new in &enlistment.partitions {
            if !open.partitions.contains(new) && !open.partitions().any(|old| replaces(*new, old)) {
                return Err(TransactionError::InvalidState);
            }
        }
        let action = Action::AddTo(record.number, enlistment.partitions.clone());
        let op = act(&enlistment.id, enlistment.producer, action);
        self.call(op).await.map(drop)
    }

    fn call_for_number(
        &self,
        op: Op,
    ) -> BoxFuture<'static, Result<TransactionNumber, TransactionError>> {
        let call = self.call(op);
        Box::pin(async move {
            match call.await? {
                Reply::Open(number) => Ok(number),
                _ => Err(TransactionError::Unavailable),
            }
        })
    }

    fn call(&self, op: Op) -> impl Future<Output = OpResult> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let submit = |service: &mut Service, now| {
            service.with_view(now, |core, view| core.request(view, op, sender));
        };
        self.0.driver.step(submit);
        async move {
            let result = receiver.await;
            result.unwrap_or(Err(TransactionError::NotCoordinator))
        }
    }

    /// Calls an operation that may need a new producer id.
    async fn call_for_producer(
        &self,
        op: impl Fn(Option<ProducerId>) -> Op,
    ) -> Result<Producer, TransactionError> {
        let mut spare = None;
        for _ in 0..=MAX_SPARE_IDS {
            if let Reply::Producer(producer) = self.call(op(spare)).await? {
                return Ok(producer);
            }
            let id = self.0.ports.producer_ids.next().await;
            spare = Some(id.ok_or(TransactionError::Unavailable)?);
        }
        Err(TransactionError::Unavailable)
    }
}

fn act(id: &TransactionalId, producer: Producer, action: Action) -> Op {
    Op::Act {
        id: id.clone(),
        producer,
        action,
    }
}

impl TransactionAuthority for TransactionCoordinator {
    fn enlist(
        &self,
        enlistment: Enlistment,
    ) -> BoxFuture<'static, Result<TransactionNumber, TransactionError>> {
        let (partitions, protocol) = (enlistment.partitions, enlistment.protocol);
        let log_end = |p| *enlistment.log_ends.get(p).unwrap_or(&LogPoint::MIN);
        let action = match protocol {
            _ if self.state().tracks_starts() => Action::Enlist {
                log_ends: partitions.iter().map(log_end).collect(),
                partitions,
                protocol,
            },
            Protocol::V1 => Action::Verify(partitions),
            _ => Action::AddPartitions(partitions),
        };
        self.call_for_number(act(&enlistment.id, enlistment.producer, action))
    }

    fn resolve(
        &self,
        inquiry: Inquiry,
    ) -> BoxFuture<'static, Result<Resolution, TransactionError>> {
        let state = self.state();
        let first_record = inquiry.first_record.filter(|_| state.tracks_starts());
        let keeps_anchors = self.0.driver.access(|service| service.core.keeps_anchors);
        let log_end = inquiry.log_end.filter(|_| keeps_anchors);
        let call = self.call(match (first_record, log_end) {
            (_, Some(log_end)) => Op::Anchor {
                inquiry,
                first_record,
                log_end,
            },
            (Some(first_record), None) => Op::ResolveFrom(inquiry, first_record),
            (None, None) => Op::Resolve(inquiry),
        });
        Box::pin(async move {
            match call.await? {
                Reply::Resolved(_, Resolution::Decided(marker))
                    if !state.may_report(marker, &inquiry) =>
                {
                    Ok(Resolution::Unknown)
                }
                Reply::Resolved(_, resolution) => Ok(resolution),
                _ => Err(TransactionError::Unavailable),
            }
        })
    }
}
