//! The cluster node, [`ClusterCoordinator`]. It holds the components that the other modules define,
//! and stops them. [`crate::startup`] builds and starts them.

pub(crate) mod announcements;
pub(crate) mod custody;
pub(crate) mod default_min_isr;
pub(crate) mod extensions;
pub(crate) mod failures;
pub(crate) mod health;
mod incidents;
mod isolation;
pub(crate) mod jobs;
mod leadership;
pub(crate) mod lifecycle;
mod readiness;
pub(crate) mod secret_reload;
mod shutdown;
pub(crate) mod stop_turn;

pub use readiness::CoordinatorState;

use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::{GroupError, GroupsState};
use rivven_core_types::{BrokerId, FencedState, Incarnation, MonoTime, ProducerId, watch};
use rivven_isr::ReplicationManager;
use rivven_metadata::ClusterState;
use rivven_raft_store::RaftStatus;

use crate::broker::producer_ids::ProducerIds;
use crate::broker::replicas::Replicas;
use crate::broker::session::SessionStatus;
use crate::config::CoordinatorConfig;
use crate::context::NodeContext;
use crate::controller::log_sizes::LogSizes;
use crate::environment::CoordinatorPorts;
use crate::environment::held::Held;
use crate::error::CoordinatorError;
use crate::formation::bootstrapper::Bootstrapper;
use crate::groups::GroupService;
use crate::membership::changes::Members;
use crate::membership::failure_detector::FailureDetector;
use crate::raft::proposals::MetadataProposer;
use crate::raft::registry::RaftStores;
use crate::recovery::generation::Generations;
use crate::recovery::unclean::UncleanRecovery;
use crate::share_service::ShareService;
use crate::topics::quota::PartitionQuota;
use crate::transaction_service::TransactionService;
use announcements::Announcements;
use custody::Owner;
use extensions::Extensions;
use health::ClusterHealth;
use lifecycle::Lifecycle;

/// How often a starting node checks whether its metadata is current.
const METADATA_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A running cluster node. Clones refer to the same node.
#[derive(Clone)]
pub struct ClusterCoordinator {
    pub(crate) inner: Arc<Inner>,
    /// Shared by the application's handles. The node's own tasks have none.
    owner: Option<Arc<Owner>>,
}

impl std::fmt::Debug for ClusterCoordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterCoordinator")
            .field("node", self.context().name())
            .finish()
    }
}

/// The components of a node. Each one owns its state.
pub(crate) struct Inner {
    pub(crate) context: NodeContext,
    pub(crate) raft_stores: RaftStores,
    pub(crate) held: Held,
    pub(crate) groups: GroupService,
    pub(crate) transactions: TransactionService,
    pub(crate) share_groups: ShareService,
    pub(crate) log_sizes: Arc<LogSizes>,
    pub(crate) balancer: Arc<crate::load::Shared>,
    pub(crate) bootstrapper: Arc<Bootstrapper>,
    pub(crate) generations: Arc<Generations>,
    pub(crate) members: Arc<Members>,
    pub(crate) detector: Arc<FailureDetector>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) partition_quota: PartitionQuota,
    pub(crate) producer_ids: Arc<ProducerIds>,
    /// Identifies this start of the process.
    pub(crate) boot_id: u64,
    pub(crate) extensions: Extensions,
    pub(crate) session: watch::Sender<SessionStatus>,
    pub(crate) next_barrier: leadership::NextBarrier,
    pub(crate) announcements: Announcements,
    pub(crate) stop_intent: std::sync::Mutex<stop_turn::Intent>,
    pub(crate) lifecycle: Lifecycle,
}

impl ClusterCoordinator {
    /// The latest cluster metadata that this node has applied.
    pub fn cluster_state(&self) -> Arc<ClusterState> {
        self.context().state.current()
    }

    /// Subscribes to changes of the cluster metadata.
    pub fn watch_cluster_state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.context().state.subscribe()
    }

    /// Waits until this node has applied all metadata committed before the call and is registered,
    /// possibly from before its restart. Until then its metadata is incomplete, and existing topics
    /// and brokers may appear deleted.
    pub async fn wait_for_metadata(&self) {
        let known = |state: &ClusterState| {
            let own = state.broker_by_name(self.context().name());
            own.is_some_and(|b| b.state != FencedState::Removed)
        };
        // The controller is not asked before this node appears to be registered.
        while !(known(&self.cluster_state())
            && self.catch_up_metadata().await
            && known(&self.cluster_state()))
        {
            tokio::time::sleep(METADATA_POLL_INTERVAL).await;
        }
    }

    /// The state of this broker's session with the controller.
    pub fn session(&self) -> SessionStatus {
        *self.inner.session.borrow()
    }

    /// Subscribes to changes of [`Self::session`].
    pub fn watch_session(&self) -> watch::Receiver<SessionStatus> {
        self.inner.session.subscribe()
    }

    /// Reports a fatal error that keeps this node out of its cluster. The process should log it and
    /// exit. [`crate::Failures`] offers the same as a stream.
    pub fn watch_failure(&self) -> tokio::sync::watch::Receiver<Option<Arc<CoordinatorError>>> {
        self.lifecycle().watch_failure()
    }

    /// This node's replication manager; `None` until the broker has registered.
    pub fn replication(&self) -> Option<ReplicationManager> {
        self.replicas().manager().cloned()
    }

    /// This node's view of the metadata Raft group.
    pub fn raft_status(&self) -> RaftStatus {
        self.context().rafts.metadata().status()
    }

    /// The controller (the leader of the metadata Raft group), as far as this node knows.
    pub fn controller(&self) -> Option<BrokerId> {
        let name = self.context().rafts.metadata().published_leader()?;
        self.cluster_state().broker_by_name(&name).map(|b| b.id)
    }

    /// This node's consumer group service.
    pub fn groups(&self) -> &GroupService {
        &self.inner.groups
    }

    /// This node's transaction service.
    pub fn transactions(&self) -> TransactionService {
        self.inner.transactions.clone()
    }

    /// This node's share group service.
    pub fn share_groups(&self) -> &ShareService {
        &self.inner.share_groups
    }

    /// The broker that coordinates groups and transactions. Waits briefly if an election is in progress.
    pub async fn group_coordinator(&self) -> Option<BrokerId> {
        let (metadata, rpc) = (self.raft_status(), self.context().rpc());
        let name = self.inner.groups.find_coordinator(&metadata, &rpc).await?;
        self.cluster_state().broker_by_name(&name).map(|b| b.id)
    }

    /// Like [`GroupService::read`], but on any voter that reaches the group coordinator and the controller.
    ///
    /// # Errors
    /// [`GroupError::NotCoordinator`] on other nodes, and otherwise as [`GroupService::read`].
    pub async fn read_groups(&self) -> Result<Arc<GroupsState>, GroupError> {
        let metadata = self.context().rafts.metadata();
        self.inner.groups.read_on_voter(metadata).await
    }

    /// The hash of the applied metadata. It is equal on nodes that have applied the same index.
    pub fn metadata_hash(&self) -> u64 {
        self.context().state.current().hash()
    }

    /// The current time on this node's monotonic clock.
    pub fn now(&self) -> MonoTime {
        self.ports().clock.now()
    }

    /// The configuration that the node was started with.
    pub fn config(&self) -> &CoordinatorConfig {
        &self.context().config
    }

    /// The health of the cluster, as this node sees it.
    pub fn health(&self) -> ClusterHealth {
        let failed = self.replication().map_or(0, |r| r.failed_logs().len());
        ClusterHealth::new(
            &self.cluster_state(),
            &self.raft_status(),
            self.session(),
            failed,
            self.inner.extensions.get(),
        )
    }

    /// Allocates a producer id that is unique for the lifetime of the cluster (KIP-98).
    pub async fn next_producer_id(
        &self,
        deadline: Duration,
    ) -> Result<ProducerId, CoordinatorError> {
        let local = self
            .session()
            .local
            .ok_or(CoordinatorError::NotRegistered)?;
        self.inner
            .producer_ids
            .next(local, self.proposer(), deadline)
            .await
    }

    /// The random id that this node's data directory got when it was created. It is not the SWIM
    /// incarnation number.
    pub fn incarnation(&self) -> Incarnation {
        self.context().own.incarnation
    }
}

/// Access to the components, for the `admin` and `client` modules.
impl ClusterCoordinator {
    pub(crate) fn context(&self) -> &NodeContext {
        &self.inner.context
    }

    pub(crate) fn ports(&self) -> &CoordinatorPorts {
        &self.inner.context.ports
    }

    pub(crate) fn proposer(&self) -> &MetadataProposer {
        &self.inner.context.proposer
    }

    pub(crate) fn lifecycle(&self) -> &Lifecycle {
        &self.inner.lifecycle
    }

    pub(crate) fn members(&self) -> &Members {
        &self.inner.members
    }

    pub(crate) fn detector(&self) -> &FailureDetector {
        &self.inner.detector
    }

    pub(crate) fn replicas(&self) -> &Replicas {
        &self.inner.replicas
    }

    pub(crate) fn log_sizes(&self) -> &LogSizes {
        &self.inner.log_sizes
    }

    pub(crate) fn partition_quota(&self) -> &PartitionQuota {
        &self.inner.partition_quota
    }

    pub(crate) fn recovery(&self) -> UncleanRecovery {
        let replicas = Arc::clone(&self.inner.replicas);
        let generations = Arc::clone(&self.inner.generations);
        UncleanRecovery::new(self.context(), replicas, self.watch_session(), generations)
    }

    /// Waits until this node has applied all committed metadata. Returns false without a quorum.
    pub(crate) async fn catch_up_metadata(&self) -> bool {
        self.members().is_current().await
    }
}
