//! Runs the transaction coordinator beside the group coordinator, on the leader of Raft group 1, and
//! connects it to the partitions' leaders.

mod enlisting;
mod markers;
pub(crate) mod messages;
mod outbox;
#[cfg(any(feature = "mirror", feature = "tiered-log"))]
pub(crate) mod pause;
mod peers;
mod ports;

use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::{GroupError, GroupOffsets};
use rivven_core_types::{PartitionId, PeerRpc, RaftGroupId, watch};
use rivven_metadata::{ClusterState, MetadataLevel};
use rivven_raft_store::offline::times_forced;
use rivven_raft_store::{RaftHandle, RaftState, RaftStatus};
use rivven_transactions::{
    Outcome, Producer, Protocol, TransactionCoordinator, TransactionError, TransactionPorts,
    TransactionalId, TransactionsState,
};

use crate::broker::producer_ids::ProducerIds;
use crate::broker::replicas::Replicas;
use crate::broker::session::SessionStatus;
use crate::config::StateLimits;
use crate::context::NodeContext;
use crate::groups::GroupService;
use crate::groups::state_machine::SharedState;
use crate::raft::state_watch::StateWatch;
use markers::Markers;
use messages::{Answer, Call};
use outbox::Outbox;

/// The metadata level from which every node can apply and store transactions.
const LEVEL: MetadataLevel = MetadataLevel::EIGHTH;
/// The pause before a failed renewal of the producer ids is repeated.
const RENEWAL_PAUSE: Duration = Duration::from_millis(200);
/// How often the coordinator's memory limit is updated when no request arrives.
const BUDGET_INTERVAL: Duration = Duration::from_secs(60);

/// The transaction coordinator of a node, for a server that speaks Kafka's protocol. Applications use
/// [`crate::Client::transactional_producer`]. Clones refer to the same service.
///
/// The transaction coordinator is the [group coordinator](crate::ClusterCoordinator::group_coordinator).
/// Other nodes answer with [`TransactionError::NotCoordinator`]. During an election, a request waits
/// briefly.
#[derive(Clone)]
pub struct TransactionService(Arc<Inner>);

struct Inner {
    coordinator: TransactionCoordinator,
    groups: GroupService,
    state: SharedState,
    markers: Markers,
    outbox: Outbox,
    rpc: Arc<dyn PeerRpc>,
    /// Raft group 1.
    raft: RaftHandle,
    metadata: RaftHandle,
    cluster: StateWatch,
    max_timeout: Duration,
    id_expiration: Duration,
}

impl std::fmt::Debug for TransactionService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TransactionService").finish_non_exhaustive()
    }
}

impl TransactionService {
    /// Creates the service, and lets it lead together with `groups`.
    pub(crate) fn new(
        context: &NodeContext,
        groups: &mut GroupService,
        state: &SharedState,
        replicas: Arc<Replicas>,
        producer_ids: Arc<ProducerIds>,
        session: watch::Receiver<SessionStatus>,
        limits: StateLimits,
    ) -> Self {
        let outbox = Outbox::default();
        let markers = Markers::new(context, replicas, outbox.clone());
        let mut ports = TransactionPorts::new(
            Arc::new(context.rafts.get(RaftGroupId::GROUPS).clone()),
            RaftGroupId::GROUPS,
            state.transactions.clone(),
            Arc::new(markers.clone()),
            Arc::new(ports::NewProducerIds {
                ids: producer_ids,
                session,
                proposer: context.proposer.clone(),
            }),
        );
        ports.clock = Arc::clone(&context.ports.clock);
        let coordinator = TransactionCoordinator::new(limits.transactions(), ports);
        let size = Arc::clone(&state.other_bytes);
        groups.share_with(Arc::new(coordinator.clone()), size);
        Self(Arc::new(Inner {
            coordinator,
            groups: groups.clone(),
            state: state.clone(),
            markers,
            outbox,
            rpc: context.rpc(),
            raft: context.rafts.get(RaftGroupId::GROUPS).clone(),
            metadata: context.rafts.metadata().clone(),
            cluster: context.state.clone(),
            max_timeout: limits.max_transaction_timeout,
            id_expiration: limits.transactional_id_expiration,
        }))
    }

    /// Runs the coordinator and the calls to other nodes until the caller aborts it.
    pub(crate) async fn run(self) {
        let (coordinator, outbox) = (self.0.coordinator.run(), self.0.outbox.run(&self));
        let renewals = self.renew_after_recoveries();
        tokio::join!(coordinator, outbox, renewals, self.follow_budget());
    }

    /// Periodically updates the coordinator's memory limit, so that idle transactional ids make
    /// room for groups even while no producer sends a request.
    async fn follow_budget(&self) {
        loop {
            let room = self.0.state.room_of_transactions();
            self.0.coordinator.set_max_state_bytes(room);
            tokio::time::sleep(BUDGET_INTERVAL).await;
        }
    }

    pub(crate) fn shared_state(&self) -> &SharedState {
        &self.0.state
    }

    /// Ends the transactions that were open before a recovery, without waiting for a request.
    async fn renew_after_recoveries(&self) {
        let is_due = |status: &RaftStatus| {
            let state = self.0.coordinator.state();
            status.state == RaftState::Leader
                && state.records().len() > 0
                && state.generation() < times_forced(status.term)
        };
        let mut status = self.0.raft.watch_status();
        while status.wait_for(is_due).await.is_ok() {
            if self.coordinator().await.is_err() {
                tokio::time::sleep(RENEWAL_PAUSE).await;
            }
        }
    }

    /// Whether every node of the cluster supports transactions. Until the controller has activated
    /// their metadata level, requests fail with a retriable error.
    pub fn is_enabled(&self) -> bool {
        is_supported(&self.0.cluster.current())
    }

    /// Whether this node is the transaction coordinator.
    pub fn is_coordinator(&self) -> bool {
        self.0.coordinator.is_leading()
    }

    /// The longest timeout that a producer may choose.
    pub fn max_timeout(&self) -> Duration {
        self.0.max_timeout
    }

    /// How long a transactional id without a transaction is kept.
    pub fn id_expiration(&self) -> Duration {
        self.0.id_expiration
    }

    /// The latest state that this node has applied. It may be stale, and only voters have any.
    pub fn applied_state(&self) -> Arc<TransactionsState> {
        self.0.coordinator.state()
    }

    /// Returns the state, including everything committed before this call.
    pub async fn read(&self) -> Result<Arc<TransactionsState>, TransactionError> {
        self.0.groups.read().await.map_err(|error| match error {
            GroupError::NotCoordinator => TransactionError::NotCoordinator,
            _ => TransactionError::Unavailable,
        })?;
        Ok(self.applied_state())
    }

    /// See [`TransactionCoordinator::init_producer`].
    pub async fn init_producer(
        &self,
        id: &TransactionalId,
        timeout: Duration,
        current: Option<Producer>,
    ) -> Result<Producer, TransactionError> {
        let coordinator = self.coordinator().await?;
        coordinator.init_producer(id, timeout, current).await
    }

    /// See [`TransactionCoordinator::add_partitions`].
    pub async fn add_partitions(
        &self,
        id: &TransactionalId,
        producer: Producer,
        partitions: Vec<PartitionId>,
    ) -> Result<(), TransactionError> {
        let coordinator = self.coordinator().await?;
        let added = coordinator.add_partitions(id, producer, partitions);
        added.await.map(drop)
    }

    /// See [`TransactionCoordinator::add_group`].
    pub async fn add_group(
        &self,
        id: &TransactionalId,
        producer: Producer,
        group: &str,
    ) -> Result<(), TransactionError> {
        let coordinator = self.coordinator().await?;
        coordinator.add_group(id, producer, group).await
    }

    /// Stages offsets, which become the group's committed offsets if the transaction commits.
    /// Returns one result for each offset. [`Protocol::V1`] needs [`Self::add_group`] first.
    pub async fn stage_offsets(
        &self,
        id: &TransactionalId,
        producer: Producer,
        protocol: Protocol,
        offsets: GroupOffsets,
    ) -> Result<Vec<Result<(), GroupError>>, TransactionError> {
        let coordinator = self.coordinator().await?;
        let count = offsets.offsets.len();
        let prepared = match self.0.groups.prepare_offsets(offsets) {
            Ok(prepared) => prepared,
            Err(GroupError::NotCoordinator) => return Err(TransactionError::NotCoordinator),
            Err(error) => return Ok(vec![Err(error); count]),
        };
        let Some(payload) = prepared.payload() else {
            return Ok(prepared.results(&[]));
        };
        let group = prepared.group().as_str();
        let staged = coordinator.stage(id, producer, protocol, group, payload);
        let staged = staged.await?;
        Ok(prepared.results(&staged))
    }

    /// See [`TransactionCoordinator::end`].
    pub async fn end(
        &self,
        id: &TransactionalId,
        producer: Producer,
        protocol: Protocol,
        outcome: Outcome,
    ) -> Result<Producer, TransactionError> {
        let coordinator = self.coordinator().await?;
        coordinator.end(id, producer, protocol, outcome).await
    }

    /// See [`TransactionCoordinator::abort`]. Unlike the other requests, this works on any node.
    pub async fn abort(&self, id: &TransactionalId) -> Result<bool, TransactionError> {
        match self.call(Call::Abort(id.clone())).await? {
            Answer::Aborted(was_open) => Ok(was_open),
            _ => Err(TransactionError::Unavailable),
        }
    }

    /// See [`TransactionCoordinator::delete`].
    pub async fn delete(&self, id: &TransactionalId) -> Result<(), TransactionError> {
        self.coordinator().await?.delete(id).await
    }

    /// The coordinator, once it may propose a request.
    async fn coordinator(&self) -> Result<&TransactionCoordinator, TransactionError> {
        let (inner, coordinator) = (&self.0, &self.0.coordinator);
        self.check_level()?;
        let term = inner.groups.leading_term().await;
        let forced = times_forced(term.ok_or(TransactionError::NotCoordinator)?);
        // A recovery from a lost quorum may have lost epochs that the partitions know.
        if forced > 0 && coordinator.state().generation() < forced {
            coordinator.renew(forced).await?;
        }
        if self.may_track_starts() && !coordinator.state().tracks_starts() {
            coordinator.track_starts().await?;
        }
        if inner.cluster.current().level() >= MetadataLevel::SIXTEENTH {
            coordinator.keep_anchors();
        }
        coordinator.set_max_state_bytes(inner.state.room_of_transactions());
        Ok(coordinator)
    }

    /// Whether every node knows the calls and commands that say where a transaction starts.
    fn may_track_starts(&self) -> bool {
        self.0.cluster.current().level() >= MetadataLevel::TENTH
    }

    /// Whether every node knows [`Call::ResolveAt`]. It does not wait for the level to rise,
    /// because the leaders ask as soon as the backups of an earlier release are restored.
    fn may_report_gaps(&self) -> bool {
        let cluster = self.0.cluster.current();
        let supported = cluster.next_level().unwrap_or_else(|| cluster.level());
        supported >= MetadataLevel::SIXTEENTH
    }

    fn check_level(&self) -> Result<(), TransactionError> {
        let cluster = self.0.cluster.current();
        if cluster.level() >= LEVEL {
            Ok(())
        } else if self.is_coordinator() && !is_supported(&cluster) {
            // Only the coordinator is known to have current metadata.
            Err(TransactionError::NotEnabled)
        } else if self.is_coordinator() {
            Err(TransactionError::Unavailable)
        } else {
            Err(TransactionError::NotCoordinator)
        }
    }
}

fn is_supported(cluster: &ClusterState) -> bool {
    cluster.level() >= LEVEL || cluster.next_level() >= Some(LEVEL)
}
