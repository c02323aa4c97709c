//! Starts a node: opens its data directory, builds its components, starts its jobs, forms or
//! rejoins the cluster, and registers the broker.

mod after_lost_quorum;
pub(crate) mod builder;
mod counters;
mod data_dir;
mod launch;
mod registration;
mod router;
#[cfg(test)]
mod tests;
mod watchers;

use std::sync::Arc;

use rivven_consumer_groups::GroupsWatch;
use rivven_core_types::{BoxFuture, PeerRpc, RaftGroupId, StateMachine, watch};
use rivven_raft_store::{RaftState, RuntimeHooks};

use self::router::Router;
use crate::balancer::{self, triage};
use crate::broker::inventory;
use crate::broker::logs::{ApplicationStore, NodeLogs};
use crate::broker::producer_ids::ProducerIds;
use crate::broker::replicas::Replicas;
use crate::broker::session::{BrokerSession, SessionStatus};
use crate::config::{ClusterMode, CoordinatorConfig, StateLimits};
use crate::context::NodeContext;
use crate::controller::Controller;
use crate::controller::rebalancer::Rebalancer;
use crate::environment::CoordinatorPorts;
use crate::environment::anchored::AnchoredVfs;
use crate::environment::ballast::BallastVfs;
use crate::environment::held::Held;
use crate::environment::network::NetworkIdentity;
use crate::error::CoordinatorError;
use crate::formation::bootstrapper::Bootstrapper;
use crate::groups::GroupService;
use crate::groups::state_machine::SharedState;
use crate::incidents::{self, IncidentLog};
use crate::jobs::{Job, Jobs, Scope};
use crate::membership::addresses::follow_addresses;
use crate::membership::changes::Members;
use crate::messages::MemberInfo;
use crate::node::announcements::Announcements;
use crate::node::custody::{self, Place};
use crate::node::extensions::Extensions;
use crate::node::jobs::Runner;
use crate::node::lifecycle::Lifecycle;
use crate::node::{ClusterCoordinator, Inner, default_min_isr};
use crate::pending_deletions;
use crate::raft::proposals::MetadataProposer;
use crate::raft::registry::{GROUP_COUNT, RaftStores};
use crate::raft::state_watch::StateWatch;
use crate::recovery::generation::{GatedRpc, Generations, SharedGate};
use crate::recovery::restore::Mark;
use crate::share_service::{self, ShareService};
use crate::topics::quota::PartitionQuota;
use crate::transaction_service::TransactionService;

impl ClusterCoordinator {
    /// Starts a node: reads its identity, binds its network and opens its stores. The node forms or
    /// rejoins its cluster in the background, and this returns as soon as it responds to peers.
    /// [`Self::watch_session`] reports when it is active, [`Self::watch_failure`] a fatal error.
    ///
    /// A cancelled call and dropped handles have the effects that
    /// [`crate::CoordinatorBuilder::start`] describes.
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
        Self::start_boxed(config, ports, limits, None).await
    }

    /// Boxes the start-up future to save compile time. The body of an `async fn` is compiled in
    /// each crate that polls it, together with the tasks that it spawns. Boxed in a plain function,
    /// it is compiled once.
    #[inline(never)]
    pub(crate) fn start_boxed(
        config: CoordinatorConfig,
        ports: CoordinatorPorts,
        limits: StateLimits,
        store: Option<ApplicationStore>,
    ) -> BoxFuture<'static, Result<Self, CoordinatorError>> {
        let (place, control) = (Place::of(&config), ports.control.clone());
        let is_simulated = !matches!(ports.runtime, RuntimeHooks::Production);
        let start = Box::pin(Self::open_and_serve(config, ports, limits, store));
        if is_simulated {
            // Skip the tracking of abandoned nodes. Simulated nodes share their paths, and a
            // dropped start simulates a crash.
            return start;
        }
        Box::pin(custody::start(place, control, start))
    }

    async fn open_and_serve(
        config: CoordinatorConfig,
        mut ports: CoordinatorPorts,
        limits: StateLimits,
        store: Option<ApplicationStore>,
    ) -> Result<Self, CoordinatorError> {
        let anchored = Arc::new(AnchoredVfs::new(ports.vfs));
        ports.vfs = anchored.clone();
        config.replication.validate()?;
        let cleaner = limits.cleaner();
        cleaner.validate()?;
        let ballast = BallastVfs::new(ports.vfs, &config.data_dir);
        ports.vfs = Arc::new(ballast.clone());
        let held = Held::new(Arc::clone(&anchored), ballast.clone(), &mut ports.io);
        let identity = data_dir::load_identity(&config, &ports).await?;
        let has_run_before = !identity.stores_created.is_empty();
        let network = ports.network.bind(NetworkIdentity {
            name: config.node.name.clone(),
            incarnation: identity.incarnation,
            cluster: identity.cluster_id,
        });
        let network = network.await?;
        let rpc: Arc<dyn PeerRpc> = Arc::clone(&network.rpc) as _;
        let state = StateWatch::default();
        let shared = SharedState::new(limits.max_group_state_bytes);
        let gate = SharedGate::default();
        let gated: Arc<dyn PeerRpc> = Arc::new(GatedRpc {
            gate: gate.clone(),
            rpc: Arc::clone(&rpc),
        });
        let machines: [Box<dyn StateMachine>; GROUP_COUNT] =
            [state.state_machine(), shared.state_machine()];
        let mut raft_stores = RaftStores::default();
        let replicas = Replicas::new(Arc::clone(&ports.clock)).with_cleaner(cleaner);
        let opened = async {
            // Open the Raft stores first: they lock the data directory against a second process.
            (raft_stores.open(&config, &ports, &identity, gated, machines)).await?;
            data_dir::adopt_ballast(ballast, &ports).await?;
            let recovery = data_dir::load_recovery(&config, &ports).await?;
            let mark = data_dir::load_restore_mark(&config, &ports).await?;
            let mark_holds = |mark: &Mark| mark.holds_elections(&recovery);
            // The only survivor makes its fork before it elects itself.
            if mark.as_ref().is_some_and(mark_holds) || recovery.is_pending_alone() {
                raft_stores.hold_elections();
            }
            let incidents = IncidentLog::load(&ports, &config.data_dir).await?;
            let logs = data_dir::open_log_store(&config, &ports, store, &replicas).await?;
            let boot_id = data_dir::next_boot_id(&config, &ports).await?;
            let generations = data_dir::load_generations(&config, &ports).await?;
            data_dir::anchor(&anchored, &config, &ports).await?;
            let rafts = raft_stores.start().await?;
            Ok::<_, CoordinatorError>((
                recovery,
                mark,
                incidents,
                logs,
                boot_id,
                generations,
                rafts,
            ))
        };
        let (recovery, mark, incidents, logs, boot_id, generations, rafts) = match opened.await {
            Ok(opened) => opened,
            Err(error) => {
                // The caller may start again at once, so free the directory and the port first.
                raft_stores.shutdown().await;
                network.rpc.shutdown().await;
                held.release().await;
                return Err(error);
            }
        };

        let own = MemberInfo {
            name: config.node.name.clone(),
            incarnation: identity.incarnation,
            raft_id: identity.raft_id,
            address: config.node.cluster_addr.clone(),
        };
        let (raft, clock) = (rafts.metadata().clone(), Arc::clone(&ports.clock));
        let proposer = MetadataProposer::new(own.name.clone(), raft, rpc, clock, state.clone());
        let context = NodeContext {
            config,
            ports,
            network,
            own,
            rafts,
            state,
            proposer,
            incidents,
            jobs: Jobs::default(),
        };
        let file = Arc::clone(&recovery);
        let producer_ids = Arc::new(ProducerIds::new(move || file.is_pending()));
        let generations = Generations::new(&context, generations, recovery, mark, gate);
        if has_run_before {
            generations.close_without_voters();
        }
        let mut groups = group_service(&context, shared.groups.clone(), limits);
        let replicas = Arc::new(replicas);
        let session = watch::Sender::new(SessionStatus::NONE);
        let share_coordinator = share_service::coordinator(&context, &mut groups, &shared);
        let transactions = TransactionService::new(
            &context,
            &mut groups,
            &shared,
            Arc::clone(&replicas),
            Arc::clone(&producer_ids),
            session.subscribe(),
            limits,
        );
        let share_groups = ShareService::new(
            &context,
            &groups,
            share_coordinator,
            shared,
            Arc::clone(&replicas),
        );
        let inner = Arc::new(Inner {
            raft_stores,
            held,
            log_sizes: Arc::default(),
            balancer: Arc::default(),
            bootstrapper: Arc::new(Bootstrapper::new(&context, identity)),
            generations: Arc::new(generations),
            members: Arc::new(Members::new(&context)),
            detector: Arc::default(),
            replicas,
            partition_quota: PartitionQuota::new(limits.max_partitions),
            producer_ids,
            boot_id,
            extensions: Extensions::default(),
            session,
            next_barrier: Default::default(),
            announcements: Announcements::default(),
            stop_intent: Default::default(),
            lifecycle: Lifecycle::new(&context.ports),
            groups,
            transactions,
            share_groups,
            context,
        });
        let this = custody::unowned(inner);
        this.serve_and_spawn(logs, boot_id);
        let watch = move |node| watchers::watch_data_dir(node, Arc::clone(&anchored));
        Runner::control(&this).start(Job::new("the check of the data directory"), watch);
        Ok(this)
    }

    /// Starts to respond to peers, and starts the background jobs.
    fn serve_and_spawn(&self, logs: NodeLogs, boot_id: u64) {
        let inner = &self.inner;
        let context = &inner.context;
        let controller = Arc::new(Controller::new(
            context,
            Arc::clone(&inner.bootstrapper),
            inner.groups.clone(),
            Arc::clone(&inner.detector),
            Arc::clone(&inner.log_sizes),
        ));
        let recovery = Arc::new(self.recovery());
        let router = Router::new(
            inner,
            Arc::clone(&controller),
            Arc::clone(&recovery),
            boot_id,
        );
        context.network.rpc.serve(Arc::new(router));

        let control = Runner::control(self);
        let metadata = context.rafts.metadata();
        let as_controller = |name| Job::new(name).during(Scope::Leader(metadata.clone()));
        // It outlasts a term, because it must still report the recoveries that it has proposed.
        control.start(
            Job::new("the recovery of offline partitions"),
            move |node| {
                let recovery = Arc::clone(&recovery);
                async move {
                    // Start its timer only once this node leads. Most nodes never become the controller.
                    let raft = node.context().rafts.metadata();
                    drop(
                        raft.watch_status()
                            .wait_for(|now| now.state == RaftState::Leader)
                            .await,
                    );
                    recovery.run(|| raft.is_leader()).await;
                }
            },
        );
        let (sizes, shared) = (Arc::clone(&inner.log_sizes), Arc::clone(&inner.balancer));
        let rebalancer = Arc::new(Rebalancer::new(context, sizes, shared));
        control.start(as_controller("the balancer"), move |_| {
            Arc::clone(&rebalancer).run()
        });
        let this = self.clone();
        control.start_vital("the broker session", async move {
            if let Err(error) = this.run(controller, logs, boot_id).await {
                tracing::error!(%error, "the node cannot take part in its cluster");
                this.lifecycle().fail(error);
            }
        });
        control.start(Job::new("the list of peer addresses"), |node| async move {
            follow_addresses(node.context(), &node.inner.detector).await;
        });
        control.start(Job::new(default_min_isr::JOB), default_min_isr::report);
        control.start_vital(
            "the generation check",
            watchers::watch_generations(Arc::clone(inner)),
        );
        control.start(
            Job::new("the check of the Raft stores"),
            watchers::watch_rafts,
        );
        let writer = context.incidents.clone().writer(context.jobs.clone());
        control.start(Job::new(incidents::JOB), move |_| writer());
        // The group coordinator runs on the data runtime: a large partition assignment or a burst
        // of offset commits must not delay the controller.
        let data = Runner::data(self);
        data.start_vital(
            "the group coordinator",
            inner.groups.clone().run(metadata.clone()),
        );
        data.start_vital(
            "the transaction coordinator",
            inner.transactions.clone().run(),
        );
        let dead_letters = Arc::new(crate::client::dead_letters::DeadLetterTopics::new(self));
        data.start_vital(
            "the share coordinator",
            inner.share_groups.run(dead_letters),
        );
        data.start(
            Job::new("the sampling of groups"),
            crate::reports::activity::follow,
        );
        for group in context.rafts.secondaries().map(Arc::new) {
            let job = Job::new("the choice of the groups' voters").during(group.leadership());
            let metadata = metadata.clone();
            control.start(job, move |_| {
                Arc::clone(&group).follow_voters(metadata.clone())
            });
        }
        if context.config.mode == ClusterMode::Cluster {
            control.start(as_controller("the choice of voters"), |node| async move {
                node.inner.members.run().await;
            });
            control.start(Job::new("the check for a removal"), watchers::watch_removal);
            control.start(Job::new("the search for peers"), watchers::rediscover_peers);
        }
    }

    /// Forms or rejoins the cluster, then keeps the broker session alive until aborted.
    async fn run(
        &self,
        controller: Arc<Controller>,
        logs: NodeLogs,
        boot_id: u64,
    ) -> Result<(), CoordinatorError> {
        match self.config().mode {
            ClusterMode::Standalone => self.inner.bootstrapper.form_standalone().await?,
            ClusterMode::Cluster => self.inner.bootstrapper.run().await?,
        }
        let swim = self.start_swim(boot_id);
        futures_util::future::try_join(swim, self.run_broker(controller, logs)).await?;
        Ok(())
    }

    async fn start_swim(&self, boot_id: u64) -> Result<(), CoordinatorError> {
        let inner = &self.inner;
        if self.config().mode == ClusterMode::Standalone {
            return Ok(());
        }
        // Start SWIM only after checking that the data directory is not a clone. A clone's boot id
        // (its restart counter) would supersede the original's, and peers would declare the
        // original dead.
        inner.generations.wait_until_uncontradicted().await;
        let (cluster, stopped) = (
            inner.bootstrapper.cluster_id(),
            inner.lifecycle.watch_stopped(),
        );
        let started = inner
            .detector
            .start(&inner.context, cluster, boot_id, stopped);
        Runner::control(self).start_vital("the boot counter", started.await?);
        Ok(())
    }

    async fn run_broker(
        &self,
        controller: Arc<Controller>,
        logs: NodeLogs,
    ) -> Result<(), CoordinatorError> {
        let inner = &self.inner;
        let context = &inner.context;
        after_lost_quorum::resume(inner, Some(&logs)).await?;
        let control = Runner::control(self);
        control.start_vital(
            "the restore",
            after_lost_quorum::follow_restores(Arc::clone(inner)),
        );
        let running = Arc::clone(&controller);
        control.start_vital("the controller", async move { running.run().await });
        let inventory = inventory::take(&context.ports.io, &logs).await?;
        let session = BrokerSession::new(
            context,
            inner.bootstrapper.log_dir_id(),
            controller,
            inner.lifecycle.leaving_flag(),
            inner.session.clone(),
            inner.replicas.watch_feed(),
        );
        let local = registration::register(inner, &session, &inventory, &logs).await?;
        let authority = Arc::new(inner.transactions.clone());

        let (replication, feed) = (inner.replicas).start(
            context,
            &session,
            local.id,
            logs,
            authority,
            &inner.balancer,
        );
        let data = Runner::data(self);
        data.start_vital("the metadata feed", feed);
        let deleting = replication.clone();
        data.start(Job::new(pending_deletions::JOB), move |node| {
            pending_deletions::run(node, deleting.clone())
        });
        #[cfg(feature = "tiered-log")]
        data.start(
            Job::new("the watch over backups"),
            crate::bucket::watch_holds,
        );
        data.start(
            Job::new("the measuring of the node"),
            balancer::vitals::measure,
        );
        if self.config().mode == ClusterMode::Cluster {
            let logs = replication.clone();
            let admit = move |node| balancer::copies::run(node, logs.clone());
            data.start(Job::new("the admission of new replicas"), admit);
            control.start(Job::new("the load report"), balancer::reporter::run);
            control.start(
                Job::new("the check of lagging followers"),
                balancer::feeding::run,
            );
            let leads = Scope::Leader(context.rafts.metadata().clone());
            control.start(
                Job::new("the demotion of slow nodes").during(leads),
                triage::run,
            );
            control.start(
                Job::new("the hand-over of a slow node"),
                triage::shun_leadership,
            );
        }
        let check = || counters::check(self, local.id, &replication);
        let local = registration::keep_during(inner, &session, local, &inventory, check).await;
        if inner.generations.recovery().accepts_loss() {
            let job = Job::new("the elections after a lost quorum");
            control.start(job, after_lost_quorum::elect_accepting_loss);
        }
        session.run(local, replication, &inventory.unclean).await;
        Ok(())
    }
}

fn group_service(context: &NodeContext, state: GroupsWatch, limits: StateLimits) -> GroupService {
    let groups = GroupService::new(
        context.name().clone(),
        context.rafts.get(RaftGroupId::GROUPS).clone(),
        state,
        context.state.clone(),
        Arc::clone(&context.ports.clock),
        Arc::clone(&context.ports.entropy),
        context.config.groups.clone(),
    );
    groups.set_max_state_bytes(limits.max_group_state_bytes);
    groups.with_timing(&context.config.raft)
}
