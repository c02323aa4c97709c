//! The cluster node: starts all components and connects them.
//!
//! This is the only crate that depends on all the sibling crates. It forms the cluster, runs both
//! sides of the broker sessions, passes metadata to replication and ISR proposals back, places topics
//! and allocates producer ids. Partition leader election is in `rivven-metadata`, and replication in
//! `rivven-isr`. The README lists the invariants.

mod client;
pub(crate) mod health;
mod isolation;
mod readiness;
mod router;
mod secret_reload;
mod shutdown;
mod startup;
mod watchers;

pub(crate) use client::WeakCoordinator;
pub use readiness::CoordinatorState;
pub use startup::builder::CoordinatorBuilder;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rivven_consumer_groups::GroupsWatch;
use rivven_core_types::watch;
use rivven_core_types::{BrokerId, ClusterId, FencedState, Incarnation, MonoTime, ProducerId};
use rivven_core_types::{Clock, Entropy, LogStore, PeerRpc, SharedIoExecutor, Vfs};
use rivven_isr::{LocalBroker, ReplicationManager, ReplicationPorts, TokioExecutor};
use rivven_metadata::ClusterState;
use rivven_raft_store::{Identity, RaftHandle, RaftNode, RaftStatus, RuntimeHooks};
use rivven_swim::{ClusterTag, Membership, SwimPorts};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::broker::follower_contact::FollowerContact;
use crate::broker::metadata_feed::{self, AlterPartitions, FeedProgress};
use crate::broker::producer_ids::ProducerIds;
use crate::broker::session::{self, BrokerSession, DiskInventory, SessionStatus};
use crate::client::ClientState;
use crate::config::{ClusterMode, CoordinatorConfig, StateLimits};
use crate::controller::Controller;
use crate::controller::log_sizes::LogSizes;
use crate::controller::rebalancer::Rebalancer;
use crate::environment::network::{BoundNetwork, NetworkFactory, NetworkIdentity};
use crate::error::CoordinatorError;
use crate::formation::bootstrapper::Bootstrapper;
use crate::groups::GroupService;
use crate::membership::changes::Members;
use crate::membership::probe::MemberProbe;
use crate::messages::FirstVoter;
use crate::node::health::ClusterHealth;
use crate::node::router::Router;
use crate::raft::proposals::MetadataProposer;
use crate::raft::state_watch::StateWatch;
use crate::recovery::generation::{GatedRpc, Generations, SharedGate};
use crate::recovery::unclean::Recovery;
use crate::topics::quota::PartitionQuota;
use startup::data_dir::{self, rpc_of};
use startup::{after_lost_quorum, registration};

/// How often a starting node checks whether its metadata is current.
const METADATA_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interfaces through which a node reaches its environment. The simulator replaces them.
#[derive(Clone)]
pub struct CoordinatorPorts {
    /// The file system.
    pub vfs: Arc<dyn Vfs>,
    /// The monotonic clock and the wall clock.
    pub clock: Arc<dyn Clock>,
    /// The source of random bytes.
    pub entropy: Arc<dyn Entropy>,
    /// Runs the blocking I/O loops: the Raft log writer, each shard and the flusher.
    pub io: SharedIoExecutor,
    /// Binds the network.
    pub network: Arc<dyn NetworkFactory>,
    /// The runtime for Raft, SWIM and broker sessions.
    pub control: Handle,
    /// Whether the Raft nodes run on the operating system's clock and randomness, or in a
    /// simulator.
    pub runtime: RuntimeHooks,
    /// The runtime for record I/O. It should differ from `control`, so that a stalled disk or a
    /// flood of records never delays a heartbeat.
    pub data: Handle,
}

impl std::fmt::Debug for CoordinatorPorts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CoordinatorPorts")
    }
}

/// A running cluster node. Clones refer to the same node.
#[derive(Clone)]
pub struct ClusterCoordinator {
    pub(crate) inner: Arc<Inner>,
}

impl std::fmt::Debug for ClusterCoordinator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterCoordinator")
            .field("node", &self.inner.config.node.name)
            .finish()
    }
}

pub(crate) struct Inner {
    pub(crate) config: CoordinatorConfig,
    pub(crate) ports: CoordinatorPorts,
    network: BoundNetwork,
    pub(crate) raft: RaftHandle,
    raft_node: tokio::sync::Mutex<RaftNode>,
    groups: GroupService,
    groups_raft: RaftHandle,
    groups_node: tokio::sync::Mutex<RaftNode>,
    pub(crate) state: StateWatch,
    log_sizes: Arc<LogSizes>,
    pub(crate) bootstrapper: Arc<Bootstrapper>,
    generations: Arc<Generations>,
    pub(crate) members: Arc<Members>,
    proposer: MetadataProposer,
    pub(crate) membership: Arc<OnceLock<Membership>>,
    replication: Arc<OnceLock<ReplicationManager>>,
    follower_contact: Arc<FollowerContact>,
    pub(crate) partition_quota: PartitionQuota,
    /// Allows one large placement at a time.
    pub(crate) placing: Arc<tokio::sync::Mutex<()>>,
    producer_ids: ProducerIds,
    client: ClientState,
    pub(crate) feed_progress: watch::Sender<FeedProgress>,
    session: watch::Sender<SessionStatus>,
    failure: tokio::sync::watch::Sender<Option<Arc<CoordinatorError>>>,
    stopping: Arc<AtomicBool>,
    swim_shutdown: tokio::sync::watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl ClusterCoordinator {
    /// Starts a node: reads its identity, binds its network and opens its stores. The node forms or
    /// rejoins its cluster in the background, and this returns as soon as it responds to peers.
    /// [`Self::watch_session`] reports when it is active, [`Self::watch_failure`] a fatal error.
    ///
    /// # Errors
    /// Fails if the port is in use, or the data directory is corrupt or belongs to another node.
    /// Nothing is left running.
    pub async fn start(
        config: CoordinatorConfig,
        ports: CoordinatorPorts,
    ) -> Result<Self, CoordinatorError> {
        Self::start_with_limits(config, ports, StateLimits::default()).await
    }

    /// Like [`Self::start`], with custom limits on the size of the replicated state.
    pub async fn start_with_limits(
        config: CoordinatorConfig,
        ports: CoordinatorPorts,
        limits: StateLimits,
    ) -> Result<Self, CoordinatorError> {
        config.replication.validate()?;
        let identity = data_dir::load_identity(&config, &ports).await?;
        let network = ports.network.bind(NetworkIdentity {
            name: config.node.name.clone(),
            incarnation: identity.incarnation,
            cluster: identity.cluster_id,
        });
        let network = network.await?;
        let state = StateWatch::default();
        let gate = SharedGate::default();
        let gated: Arc<dyn PeerRpc> = Arc::new(GatedRpc {
            gate: gate.clone(),
            rpc: rpc_of(&network),
        });
        // Open the Raft store first: it locks the data directory against a second process.
        let mut raft_node = data_dir::open_raft(&config, &ports, &identity, &gated, &state).await?;
        let groups_state = GroupsWatch::default();
        let mut groups_node =
            data_dir::open_groups_raft(&config, &ports, &identity, &gated, &groups_state).await?;
        let recovery = data_dir::load_recovery(&config, &ports).await?;
        let logs = data_dir::open_log_store(&config, &ports).await?;
        let boot_id = data_dir::next_boot_id(&config, &ports).await?;
        let generations = data_dir::load_generations(&config, &ports).await?;
        raft_node.start().await?;
        groups_node.start().await?;
        let generations = Generations::new(
            (&config, &ports),
            identity.incarnation,
            (generations, recovery, gate),
            [raft_node.handle(), groups_node.handle()],
            state.clone(),
            Arc::clone(&network.rpc),
        );
        let groups = GroupService::new(
            config.node.name.clone(),
            groups_node.handle(),
            groups_state,
            state.clone(),
            Arc::clone(&ports.clock),
            Arc::clone(&ports.entropy),
            config.groups.clone(),
        );
        groups.set_max_state_bytes(limits.max_group_state_bytes);
        let nodes = (raft_node, groups_node, groups);
        let this = Self::assemble(
            (config, limits),
            ports,
            network,
            nodes,
            identity,
            state,
            generations,
        );
        this.serve_and_run(logs, boot_id);
        Ok(this)
    }

    fn assemble(
        (config, limits): (CoordinatorConfig, StateLimits),
        ports: CoordinatorPorts,
        network: BoundNetwork,
        (raft_node, groups_node, groups): (RaftNode, RaftNode, GroupService),
        identity: Identity,
        state: StateWatch,
        generations: Generations,
    ) -> Self {
        let groups_raft = groups_node.handle();
        let raft = raft_node.handle();
        let own = FirstVoter {
            name: config.node.name.clone(),
            incarnation: identity.incarnation,
            raft_id: identity.raft_id,
            address: config.node.cluster_addr.clone(),
        };
        let bootstrapper = Arc::new(Bootstrapper {
            identity: Mutex::new(identity),
            own,
            members: config.members.clone(),
            raft: raft.clone(),
            groups: groups_raft.clone(),
            network: Arc::clone(&network.rpc),
            entropy: Arc::clone(&ports.entropy),
            io: Arc::clone(&ports.io),
            state: state.clone(),
            names: Mutex::default(),
            progress: Mutex::default(),
        });
        let proposer = MetadataProposer::new(
            config.node.name.clone(),
            raft.clone(),
            rpc_of(&network),
            Arc::clone(&ports.clock),
            state.clone(),
        );
        let members = Arc::new(Members {
            own: bootstrapper.own.clone(),
            target_voters: config.raft.voters,
            raft: raft.clone(),
            groups: groups.clone(),
            state: state.clone(),
            proposer: proposer.clone(),
            rpc: rpc_of(&network),
            clock: Arc::clone(&ports.clock),
            away_since: Mutex::default(),
        });
        let follower_contact = Arc::new(FollowerContact::new(Arc::clone(&ports.clock)));
        let inner = Inner {
            config,
            ports,
            network,
            raft,
            raft_node: tokio::sync::Mutex::new(raft_node),
            groups,
            groups_raft,
            groups_node: tokio::sync::Mutex::new(groups_node),
            state,
            log_sizes: Arc::default(),
            bootstrapper,
            generations: Arc::new(generations),
            members,
            proposer,
            membership: Arc::default(),
            replication: Arc::default(),
            follower_contact,
            partition_quota: PartitionQuota::new(limits.max_partitions),
            placing: Arc::default(),
            producer_ids: ProducerIds::default(),
            client: ClientState::default(),
            feed_progress: watch::Sender::new(FeedProgress::default()),
            session: watch::Sender::new(SessionStatus::NONE),
            failure: tokio::sync::watch::Sender::new(None),
            stopping: Arc::default(),
            swim_shutdown: tokio::sync::watch::Sender::new(false),
            tasks: Mutex::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    fn serve_and_run(&self, logs: Arc<dyn LogStore>, boot_id: u64) {
        let inner = &self.inner;
        let controller = Arc::new(Controller {
            own_name: inner.config.node.name.clone(),
            raft: inner.raft.clone(),
            state: inner.state.clone(),
            clock: Arc::clone(&inner.ports.clock),
            config: inner.config.session.clone(),
            quorum_timeout: quorum_timeout(&inner.config),
            bootstrapper: Arc::clone(&inner.bootstrapper),
            groups: inner.groups.clone(),
            rpc: rpc_of(&inner.network),
            membership: Arc::clone(&inner.membership),
            sessions: Mutex::default(),
            log_sizes: Arc::clone(&inner.log_sizes),
        });
        let recovery = Arc::new(self.recovery());
        inner.network.rpc.serve(Arc::new(Router {
            raft: inner.raft.clone(),
            groups_raft: inner.groups_raft.clone(),
            groups: inner.groups.clone(),
            bootstrapper: Arc::clone(&inner.bootstrapper),
            generations: Arc::clone(&inner.generations),
            controller: Arc::clone(&controller),
            members: Arc::clone(&inner.members),
            proposer: inner.proposer.clone(),
            recovery: Arc::clone(&recovery),
            state: inner.state.clone(),
            replication: Arc::clone(&inner.replication),
            follower_contact: Arc::clone(&inner.follower_contact),
            boot_id,
            node: self.downgrade(),
        }));
        let raft = inner.raft.clone();
        self.spawn_control(async move { recovery.run(|| raft.is_leader()).await });
        let rebalancer = Arc::new(Rebalancer {
            raft: inner.raft.clone(),
            state: inner.state.clone(),
            clock: Arc::clone(&inner.ports.clock),
            io: Arc::clone(&inner.ports.io),
            config: inner.config.placement.clone(),
            limits: inner.config.move_limits.clone(),
            log_sizes: Arc::clone(&inner.log_sizes),
        });
        self.spawn_control(rebalancer.run());
        let this = self.clone();
        let run = async move {
            if let Err(error) = this.run(controller, logs, boot_id).await {
                tracing::error!(%error, "the node cannot take part in its cluster");
                this.inner.failure.send_replace(Some(Arc::new(error)));
            }
        };
        self.spawn_control(run);
        self.spawn_control(watchers::follow_addresses(Arc::clone(inner)));
        self.spawn_control(watchers::watch_generations(Arc::clone(inner)));
        self.spawn_control(watchers::watch_raft(Arc::clone(inner), inner.raft.clone()));
        self.spawn_control(watchers::watch_raft(
            Arc::clone(inner),
            inner.groups_raft.clone(),
        ));
        // On the data runtime: a large assignment or a burst of commits must not delay the
        // controller.
        let groups = inner
            .ports
            .runtime
            .hold(inner.groups.clone().run(inner.raft.clone()));
        self.remember(inner.ports.data.spawn(groups));
        let (groups, metadata) = (inner.groups.clone(), inner.raft.clone());
        self.spawn_control(async move { groups.follow_voters(&metadata).await });
        if inner.config.mode == ClusterMode::Cluster {
            let members = Arc::clone(&inner.members);
            self.spawn_control(async move { members.run().await });
            self.spawn_control(watchers::watch_removal(Arc::clone(inner)));
            self.spawn_control(watchers::rediscover_peers(Arc::clone(inner)));
        }
    }

    fn spawn_control(&self, task: impl Future<Output = ()> + Send + 'static) {
        let ports = &self.inner.ports;
        self.remember(ports.control.spawn(ports.runtime.hold(task)));
    }

    fn remember(&self, task: JoinHandle<()>) {
        let mut tasks = self
            .inner
            .tasks
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        tasks.push(task);
    }

    /// Forms or rejoins the cluster, then keeps the broker session alive until aborted.
    async fn run(
        &self,
        controller: Arc<Controller>,
        logs: Arc<dyn LogStore>,
        boot_id: u64,
    ) -> Result<(), CoordinatorError> {
        let inner = &self.inner;
        match inner.config.mode {
            ClusterMode::Standalone => {
                let known = inner.bootstrapper.cluster_id();
                let entropy = inner.ports.entropy.as_ref();
                let cluster = known.unwrap_or_else(|| ClusterId::random(entropy));
                inner.bootstrapper.join_cluster(cluster).await?;
            }
            ClusterMode::Cluster => inner.bootstrapper.run().await?,
        }
        let membership = self.start_membership(boot_id);
        futures_util::future::try_join(membership, self.run_broker(controller, logs)).await?;
        Ok(())
    }

    async fn run_broker(
        &self,
        controller: Arc<Controller>,
        logs: Arc<dyn LogStore>,
    ) -> Result<(), CoordinatorError> {
        let inner = &self.inner;
        after_lost_quorum::resume(inner, &logs).await?;
        self.spawn_control({
            let controller = Arc::clone(&controller);
            async move { controller.run().await }
        });
        let inventory = session::take_inventory(&inner.ports.io, &logs).await?;
        let session = self.broker_session(controller);
        let local = registration::register(inner, &session, &inventory, &logs).await?;
        let lossy = inventory.lossy.clone();
        let replication = self.start_replication(&session, local, logs, inventory);
        if inner.generations.recovery().accepts_loss() {
            self.spawn_control(after_lost_quorum::elect_accepting_loss(self.clone()));
        }
        session.run(local, replication, &lossy).await;
        Ok(())
    }

    async fn start_membership(&self, boot_id: u64) -> Result<(), CoordinatorError> {
        let inner = &self.inner;
        if inner.config.mode == ClusterMode::Standalone {
            return Ok(());
        }
        // A cloned node's boot id would supersede the original's, and peers would declare the
        // original dead.
        inner.generations.wait_until_uncontradicted().await;
        let mut config = inner.config.swim.clone();
        config.boot_id = Some(boot_id);
        config.cluster = inner
            .bootstrapper
            .cluster_id()
            .map(ClusterTag::from)
            .unwrap_or_default();
        let ports = SwimPorts {
            datagram: Arc::clone(&inner.network.datagram),
            clock: Arc::clone(&inner.ports.clock),
            entropy: Arc::clone(&inner.ports.entropy),
            stream: Some(Arc::new(MemberProbe {
                rpc: rpc_of(&inner.network),
                deadline: config.ping_timeout,
            })),
        };
        let shutdown = inner.swim_shutdown.subscribe();
        let node = inner.config.node.clone();
        let membership = Membership::with_ports(node, config, ports, shutdown).await?;
        let seeds = watchers::seeds(inner);
        let joining = membership.clone();
        self.spawn_control(async move {
            // SWIM keeps contacting the seeds, so an unreachable seed is not an error.
            if let Err(error) = joining.join(&seeds).await {
                tracing::info!(%error, "no seed has answered yet");
            }
        });
        // This cannot fail, because `run` runs once.
        drop(inner.membership.set(membership));
        Ok(())
    }

    fn broker_session(&self, controller: Arc<Controller>) -> BrokerSession {
        let inner = &self.inner;
        let identity = &inner.bootstrapper.own;
        BrokerSession {
            info: inner.config.node.clone(),
            incarnation: identity.incarnation,
            raft_id: identity.raft_id,
            log_dir: inner.bootstrapper.log_dir_id(),
            config: inner.config.session.clone(),
            raft: inner.raft.clone(),
            rpc: rpc_of(&inner.network),
            clock: Arc::clone(&inner.ports.clock),
            state: inner.state.clone(),
            proposer: inner.proposer.clone(),
            controller,
            stopping: Arc::clone(&inner.stopping),
            local: watch::Sender::new(None),
            status: inner.session.clone(),
        }
    }

    fn start_replication(
        &self,
        session: &BrokerSession,
        local: LocalBroker,
        logs: Arc<dyn LogStore>,
        inventory: DiskInventory,
    ) -> ReplicationManager {
        let inner = &self.inner;
        // The manager's fetchers, timers and shards run on the data runtime, like its callers.
        let _data = inner.ports.data.enter();
        let io = &inner.ports.io;
        let shards: SharedIoExecutor = match inner.ports.runtime {
            RuntimeHooks::Production => Arc::new(TokioExecutor::current()),
            // In the simulator, all loops are tasks that end with their node.
            _ => Arc::clone(io),
        };
        let ports = ReplicationPorts {
            logs,
            rpc: rpc_of(&inner.network),
            controller: Arc::new(AlterPartitions {
                proposer: inner.proposer.clone(),
                local: session.local.subscribe(),
            }),
            clock: Arc::clone(&inner.ports.clock),
            shards,
            disk: Arc::clone(io),
        };
        let config = inner.config.replication.clone();
        let replication = ReplicationManager::with_ports(local.id, config, ports);
        drop(inner.replication.set(replication.clone()));
        let feed = inner.ports.runtime.hold(metadata_feed::feed(
            inner.state.clone(),
            session.local.subscribe(),
            replication.clone(),
            inventory.partitions,
            inner.feed_progress.clone(),
        ));
        self.remember(inner.ports.data.spawn(feed));
        replication
    }

    /// The latest cluster metadata that this node has applied.
    pub fn cluster_state(&self) -> Arc<ClusterState> {
        self.inner.state.current()
    }

    /// Subscribes to changes of the cluster metadata.
    pub fn watch_cluster_state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.inner.state.subscribe()
    }

    /// Waits until this node has applied all metadata committed before the call and is registered,
    /// possibly from before its restart. Until then its metadata is incomplete, and existing topics
    /// and brokers may appear deleted.
    pub async fn wait_for_metadata(&self) {
        let known = |state: &ClusterState| {
            let own = state.broker_by_name(&self.inner.config.node.name);
            own.is_some_and(|b| b.state != FencedState::Removed)
        };
        while !(self.inner.members.is_current().await && known(&self.cluster_state())) {
            tokio::time::sleep(METADATA_POLL_INTERVAL).await;
        }
    }

    /// The earlier name of [`Self::wait_for_metadata`].
    #[doc(hidden)]
    pub async fn wait_until_informed(&self) {
        self.wait_for_metadata().await;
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
    /// exit.
    pub fn watch_failure(&self) -> tokio::sync::watch::Receiver<Option<Arc<CoordinatorError>>> {
        self.inner.failure.subscribe()
    }

    /// This node's replication manager; `None` until the broker has registered.
    pub fn replication(&self) -> Option<ReplicationManager> {
        self.inner.replication.get().cloned()
    }

    /// This node's view of the metadata Raft group.
    pub fn raft_status(&self) -> RaftStatus {
        self.inner.raft.status()
    }

    /// The controller (the leader of the metadata Raft group), as far as this node knows.
    pub fn controller(&self) -> Option<BrokerId> {
        let name = self.inner.raft.published_leader()?;
        self.cluster_state().broker_by_name(&name).map(|b| b.id)
    }

    /// This node's consumer group service.
    pub fn groups(&self) -> &GroupService {
        &self.inner.groups
    }

    /// The broker that is the group coordinator. Waits briefly if an election is in progress.
    pub async fn group_coordinator(&self) -> Option<BrokerId> {
        let (metadata, rpc) = (self.raft_status(), rpc_of(&self.inner.network));
        let name = self.inner.groups.find_coordinator(&metadata, &rpc).await?;
        self.cluster_state().broker_by_name(&name).map(|b| b.id)
    }

    /// The hash of the applied metadata. It is equal on nodes that have applied the same index.
    pub fn metadata_hash(&self) -> u64 {
        self.inner.state.current().hash()
    }

    /// The current time on this node's monotonic clock.
    pub fn now(&self) -> MonoTime {
        self.inner.ports.clock.now()
    }

    /// The configuration that the node was started with.
    pub fn config(&self) -> &CoordinatorConfig {
        &self.inner.config
    }

    /// The health of the cluster, as this node sees it.
    pub fn health(&self) -> ClusterHealth {
        let failed = self.replication().map_or(0, |r| r.failed_logs().len());
        ClusterHealth::new(
            &self.cluster_state(),
            &self.raft_status(),
            self.session(),
            failed,
        )
    }

    pub(crate) fn log_sizes(&self) -> &LogSizes {
        &self.inner.log_sizes
    }

    pub(crate) fn recovery(&self) -> Recovery {
        let inner = &self.inner;
        let generations = Arc::clone(&inner.generations);
        Recovery {
            own_name: inner.config.node.name.clone(),
            state: inner.state.clone(),
            rpc: rpc_of(&inner.network),
            proposer: inner.proposer.clone(),
            replication: Arc::clone(&inner.replication),
            session: inner.session.subscribe(),
            was_restored: Box::new(move || generations.was_restored()),
        }
    }

    pub(crate) fn proposer(&self) -> &MetadataProposer {
        &self.inner.proposer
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
            .next(local, &self.inner.proposer, deadline)
            .await
    }

    /// The incarnation of this node's data directory.
    pub fn incarnation(&self) -> Incarnation {
        self.inner.bootstrapper.own.incarnation
    }
}

/// How long a controller keeps sessions alive without a quorum. Half a session timeout lets a
/// partitioned controller extend its own broker's session by only that half. The minimum is one
/// election timeout, because only Raft heartbeats confirm a quorum.
fn quorum_timeout(config: &CoordinatorConfig) -> Duration {
    let election = Duration::from_millis(config.raft.election_timeout_max_ms);
    election.max(config.session.timeout / 2)
}
