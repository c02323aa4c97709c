//! The cluster of a seed, with its topics and producers.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rivven_coordinator::{BalancerStatus, Balancing};
use rivven_core_types::{BrokerId, DiskRoom, Durability, PartitionId, Rng, Unpoisoned, Vfs};
use rivven_isr::Acks;
use rivven_metadata::{ClusterState, ConfigChange, ConfigOperation, ConfigResource, MetadataLevel};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::watch::Seen;
use crate::sim::checks::health::{diagnose, is_healthy};
use crate::sim::clients::administrator::create_topic_with;
use crate::sim::clients::produce_fetch::{Consumer, Producer};
use crate::sim::faults::lifecycle;
use crate::sim::state::context::{RECOVERY_LIMIT, RunContext};
use crate::sim::world::cluster::{LOGS, SimCluster};
use crate::sim::world::limits::{LARGE_DISK_BYTES, Limits};
use crate::sim::world::settings::Settings;

/// The nodes that run at first. The first three are the voters.
pub(super) const NODES: usize = 5;
/// The node that may join later.
pub(super) const SPARE: usize = NODES;

pub(super) const REPAIR_DELAY: Duration = Duration::from_secs(20);
pub(super) const FILL_DELAY: Duration = Duration::from_secs(8);
pub(super) const HOT_DELAY: Duration = Duration::from_secs(30);
pub(super) const REST: Duration = Duration::from_secs(15);
/// How long the moves of a scenario may take.
pub(super) const MOVING: Duration = Duration::from_secs(180);

const PARTITIONS: u32 = 10;
const DEADLINE: Duration = Duration::from_secs(5);

/// Locks are never held across an await.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) ctx: Arc<RunContext>,
    seen: Mutex<Seen>,
    last_producer: AtomicI64,
}

impl Run {
    /// With `has_racks`, the fifth node is alone in the second rack.
    pub(super) fn new(seed: u64, story: bool, has_racks: bool) -> Arc<Self> {
        let mut cluster = SimCluster::configured(3, 3, seed, Settings::default());
        cluster.synchronise_wall_clocks();
        cluster.only_synced_counts = true;
        cluster.set_limits(Limits {
            disk_bytes: Some(LARGE_DISK_BYTES),
            descriptors: None,
            ..Limits::draw(&mut Rng::new(seed))
        });
        for (n, node) in cluster.nodes.iter_mut().enumerate() {
            node.in_service = n < NODES;
            node.rack = has_racks.then_some(if n == NODES - 1 { "b" } else { "a" });
        }
        Arc::new(Self {
            ctx: RunContext::new(cluster, seed, story, Durability::Fsync),
            seen: Mutex::default(),
            last_producer: AtomicI64::new(1_000_000),
        })
    }

    pub(super) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unpoisoned()
    }

    /// Starts the nodes, and writes a topic whose partitions have about 1 MiB each. Consumers
    /// sometimes start over, which is more traffic than any producer makes.
    pub(super) async fn form(&self, has_consumers: bool) -> Option<()> {
        let count = self
            .ctx
            .cluster()
            .nodes
            .iter()
            .filter(|node| node.in_service)
            .count();
        for n in 0..count {
            lifecycle::start(&self.ctx, n).await;
        }
        let is_formed = |run: &Self| {
            let is_raised = |state: Arc<ClusterState>| state.level() >= MetadataLevel::ELEVENTH;
            is_healthy(&run.ctx) && run.state().is_some_and(is_raised)
        };
        self.expect("a cluster forms", RECOVERY_LIMIT, is_formed)
            .await?;
        let millis = |time: Duration| time.as_millis().to_string();
        self.configure(&[
            ("balancer.repair.delay.ms", millis(REPAIR_DELAY)),
            ("balancer.fill.delay.ms", millis(FILL_DELAY)),
            ("balancer.hot.delay.ms", millis(HOT_DELAY)),
            ("balancer.rest.ms", millis(REST)),
            ("balancer.fill.min.bytes", (3 << 20).to_string()),
            ("balancer.hot.min.rate", (4 << 10).to_string()),
            ("balancer.throttled.rate", (256 << 10).to_string()),
        ])
        .await?;
        let (partitions, mut loads) = (self.create("main", None).await?, JoinSet::new());
        for partition in &partitions {
            for _ in 0..2 {
                let once = Producer {
                    in_flight: 5,
                    writes_once: true,
                    ..self.producer(*partition, 50, 100 << 10)
                };
                loads.spawn(once.run(Arc::clone(&self.ctx)));
            }
        }
        loads.join_all().await;
        for partition in partitions {
            self.write(partition);
            if has_consumers && partition.index.get() < 2 {
                drop(tokio::spawn(
                    Consumer { partition }.run(Arc::clone(&self.ctx)),
                ));
            }
        }
        self.pass(FILL_DELAY).await
    }

    pub(super) async fn configure(&self, configs: &[(&str, String)]) -> Option<()> {
        let set = |change: ConfigChange, (key, value): &(&str, String)| {
            change.with(*key, ConfigOperation::Set(value.clone()))
        };
        let change = configs.iter().fold(ConfigChange::default(), set);
        let node = self.ctx.running().into_iter().next()?.coordinator;
        let changed = node.alter_configs(ConfigResource::Cluster, change, DEADLINE);
        let changed = changed.await;
        self.require("configs can be set", changed.is_ok(), || {
            format!("{changed:?}")
        })
    }

    /// Creates a topic with a min ISR of 2. `nodes` has the replicas of each partition.
    pub(super) async fn create(
        &self,
        name: &str,
        nodes: Option<Vec<Vec<usize>>>,
    ) -> Option<Vec<PartitionId>> {
        let (mut topic, mut count) = (SimCluster::topic(name, PARTITIONS).ok()?, PARTITIONS);
        if let Some(nodes) = nodes {
            count = u32::try_from(nodes.len()).ok()?;
            let brokers = |nodes: &Vec<usize>| nodes.iter().map(|n| self.broker(*n)).collect();
            topic.assignment = Some(nodes.iter().map(brokers).collect::<Option<_>>()?);
            (topic.partitions, topic.replication_factor) = (None, None);
        }
        let id = create_topic_with(&self.ctx, &topic, None).await?;
        Some(
            (0..count)
                .map(|index| PartitionId::new(id, index))
                .collect(),
        )
    }

    pub(super) fn producer(
        &self,
        partition: PartitionId,
        think_millis: u64,
        max_padding: u64,
    ) -> Producer {
        Producer {
            id: self.last_producer.fetch_add(1, Ordering::Relaxed),
            partition,
            acks: Acks::All,
            in_flight: 1,
            think_millis,
            max_padding,
            writes_once: false,
        }
    }

    /// Writes a little to `partition` until the end of the run.
    pub(super) fn write(&self, partition: PartitionId) {
        let producer = self.producer(partition, 3_000, 40);
        drop(tokio::spawn(producer.run(Arc::clone(&self.ctx))));
    }

    /// The newest metadata of any running node.
    pub(super) fn state(&self) -> Option<Arc<ClusterState>> {
        let running = self.ctx.running().into_iter();
        let states = running.map(|node| node.coordinator.cluster_state());
        states.max_by_key(|state| state.applied())
    }

    pub(super) fn broker(&self, n: usize) -> Option<BrokerId> {
        let name = format!("node-{}", n + 1).parse().ok()?;
        Some(self.state()?.broker_by_name(&name)?.id)
    }

    pub(super) fn room(&self, n: usize) -> Option<DiskRoom> {
        self.ctx.cluster().nodes[n].disk.room(LOGS.as_ref()).ok()?
    }

    /// Resizes the disk of node `n`, so that `percent` of it is in use.
    pub(super) fn resize_disk(&self, n: usize, percent: u64) {
        let node = &mut self.ctx.cluster().nodes[n];
        node.resize_disk(node.disk.used_bytes() * 100 / percent);
    }

    /// Cuts the power of node `n`, which stays down until [`Self::start`].
    pub(super) fn lose(&self, n: usize) {
        self.ctx.log(format!("node {} is lost", n + 1));
        self.ctx.count("crashes");
        let mut cluster = self.ctx.cluster();
        cluster.lose_power(n);
        cluster.nodes[n].in_service = false;
    }

    pub(super) async fn start(&self, n: usize) {
        self.ctx.cluster().nodes[n].in_service = true;
        lifecycle::start(&self.ctx, n).await;
    }

    /// Lets `time` pass. Returns `None` once an invariant is broken, which ends the scenario.
    pub(super) async fn pass(&self, time: Duration) -> Option<()> {
        self.ctx.wait(time, |_| false).await;
        self.ctx.violation().is_none().then_some(())
    }

    pub(super) fn require(
        &self,
        invariant: &'static str,
        holds: bool,
        detail: impl FnOnce() -> String,
    ) -> Option<()> {
        if !holds && self.ctx.violation().is_none() {
            self.ctx.violate(invariant, detail());
        }
        self.ctx.violation().is_none().then_some(())
    }

    /// Requires that `condition` holds within `limit`.
    pub(super) async fn expect(
        &self,
        invariant: &'static str,
        limit: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Option<()> {
        let holds = self.ctx.wait(limit, |_| condition(self)).await;
        let status = if holds { None } else { self.status().await };
        self.require(invariant, holds, || {
            format!("{status:?}; {}", diagnose(&self.ctx))
        })
    }

    /// What `rivven-node balancer` would show.
    pub(super) async fn status(&self) -> Option<BalancerStatus> {
        for node in self.ctx.running() {
            if let Ok(status) = Balancing::of(&node.coordinator).status(DEADLINE).await {
                return Some(status);
            }
        }
        None
    }

    /// Requires that the status satisfies `condition` within `limit`.
    pub(super) async fn expect_status(
        &self,
        invariant: &'static str,
        limit: Duration,
        condition: impl Fn(&BalancerStatus) -> bool,
    ) -> Option<()> {
        let until = tokio::time::Instant::now() + limit;
        loop {
            let status = self.status().await;
            let holds = status.as_ref().is_some_and(&condition);
            if holds || tokio::time::Instant::now() >= until || self.ctx.violation().is_some() {
                return self.require(invariant, holds, || format!("{status:?}"));
            }
            sleep(Duration::from_millis(500)).await;
        }
    }
}

/// One of the first `count` nodes.
pub(super) fn any_of(rng: &mut Rng, count: usize) -> usize {
    usize::try_from(rng.below(count as u64)).unwrap_or(0)
}

/// The running nodes in a random order.
pub(super) fn shuffled(rng: &mut Rng) -> [usize; NODES] {
    let mut nodes = std::array::from_fn(|n| n);
    rng.shuffle(&mut nodes);
    nodes
}

/// A time below `seconds`.
pub(super) fn up_to(rng: &mut Rng, seconds: u64) -> Duration {
    Duration::from_millis(rng.below(seconds * 1_000))
}
