//! A simulated cluster: numbered nodes, each with a disk that outlives its process.
//!
//! # How a node crashes
//! A crash invalidates the node's network handle and disk handle at once, so nothing that its tasks
//! still do is observable, and aborts its I/O tasks. Its other tasks are shut down in the
//! background, only to free memory. A client that receives a response must check that the process
//! instance that sent it is still the current one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::consumer_groups::GroupConfig;
use rivven_coordinator::{
    ClusterCoordinator, ClusterMember, ClusterMode, CoordinatorConfig, CoordinatorError,
    CoordinatorPorts, NewTopic, NodeScope, RaftTiming, RuntimeHooks, SessionConfig, TopicDefaults,
};
use rivven_core_types::test_util::{MemVfs, SeededEntropy};
use rivven_core_types::{
    Address, BrokerId, Durability, InvalidId, LogConfig, NodeInfo, NodeName, Rng, TopicName,
    UnixMillis,
};
use rivven_isr::ReplicationConfig;
use rivven_swim::{SwimConfig, SwimSecurity};
use tokio::runtime::Handle;
use tokio::time::Instant;

use super::clock::{SimClock, synchronised_wall};
use super::disk_threads::{DiskPace, DiskThreads};
use super::limits::Limits;
use super::network::SimNetwork;
use super::settings::Settings;

/// The directory of a node's partition logs.
pub(crate) const LOGS: &str = "/data/logs";
/// Small enough that the journal fills up now and then.
pub(crate) const LOG_JOURNAL_BYTES: usize = 64 << 10;
/// The interval for polling a condition, in simulated time.
const POLL: Duration = Duration::from_millis(5);
/// How long the tasks of a crashed node may take to end.
pub(crate) const CLEANUP: Duration = Duration::from_secs(30);

/// The port of the first node; all later addresses count up from it.
const FIRST_PORT: u16 = 9000;

/// A node that runs or has run.
#[derive(Debug)]
pub struct SimNode {
    /// Its address on the simulated network.
    pub address: SocketAddr,
    /// Its disk, which outlives the process.
    pub disk: MemVfs,
    /// The coordinator, while the node runs.
    pub coordinator: Option<ClusterCoordinator>,
    /// Identifies the process instance. It grows at every crash and every start.
    pub instance: u64,
    /// Its clock, its randomness and its tasks.
    pub scope: NodeScope,
    /// Whether it has ever lost power during a disk write.
    pub lost_power_in_change: bool,
    /// Whether it is a member of the cluster, or is joining.
    pub in_service: bool,
    pub(crate) rack: Option<&'static str>,
    /// Whether an outage keeps it from starting.
    pub(crate) is_held_down: bool,
    /// The size of its disk, whichever copy of the data is on it.
    disk_bytes: Option<u64>,
    starting: bool,
    pace: Arc<DiskPace>,
    threads: Arc<DiskThreads>,
}

impl SimNode {
    /// Machine number `n` of a cluster, with an empty disk.
    fn new(n: u16, seed: u64) -> Self {
        let pace = Arc::new(DiskPace::new(seed ^ (u64::from(n) << 32)));
        let scope = NodeScope::new(seed.wrapping_mul(31) + u64::from(n));
        Self {
            address: address_of(n),
            disk: MemVfs::new(),
            coordinator: None,
            instance: 0,
            lost_power_in_change: false,
            in_service: false,
            rack: None,
            is_held_down: false,
            disk_bytes: None,
            starting: false,
            threads: Arc::new(DiskThreads::new(Arc::clone(&pace), scope.clone())),
            scope,
            pace,
        }
    }

    /// Ends its process immediately.
    fn end_process(&mut self, network: &SimNetwork) {
        self.starting = false;
        network.kill(self.address);
        self.scope.crash();
        self.threads.kill();
        if let Some(dead) = self.coordinator.take() {
            dispose(dead);
        }
    }

    /// Whether it is running or starting.
    pub const fn is_up(&self) -> bool {
        self.starting || self.coordinator.is_some()
    }

    pub(crate) fn resize_disk(&mut self, bytes: u64) {
        self.disk_bytes = Some(bytes);
        self.disk.limit_space(self.disk_bytes);
    }

    /// From now on a round of I/O takes up to `millis`; 0 makes the disk fast again.
    pub fn slow_disk(&self, millis: u64) {
        self.pace.set(millis);
    }
}

fn address_of(machine: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], FIRST_PORT + machine))
}

/// A start in progress: the node's configuration and its injected interfaces.
#[derive(Debug)]
pub struct Boot {
    /// The process instance that this start creates.
    pub instance: u64,
    scope: NodeScope,
    config: CoordinatorConfig,
    ports: CoordinatorPorts,
}

impl Boot {
    /// Runs the start.
    pub async fn run(self) -> Result<ClusterCoordinator, CoordinatorError> {
        let started = ClusterCoordinator::start(self.config, self.ports);
        self.scope.hold(started).await
    }
}

/// A cluster of simulated nodes.
#[derive(Debug)]
pub struct SimCluster {
    /// The nodes; number `n` is called `node-{n + 1}`.
    pub nodes: Vec<SimNode>,
    /// A second process on a copy of one node's disk. It is not among the nodes.
    pub clone: Option<SimNode>,
    /// The network between them.
    pub network: SimNetwork,
    /// Whether all topics have fsync durability, so that any node may lose power at any time.
    pub only_synced_counts: bool,
    /// A small value makes the usual load a heavy one, which followers divide among several fetchers.
    pub(crate) fetch_max_bytes: usize,
    pub(crate) limits: Limits,
    seed: u64,
    settings: Settings,
    /// How many nodes form the cluster; others may join it.
    founders: usize,
    last_instance: u64,
    /// How many addresses have been handed out.
    machines: u16,
    /// When the wall clocks were synchronised.
    wall_origin: Option<Instant>,
    /// By how many milliseconds the synchronised wall clocks are wrong.
    pub(crate) wall_error: Arc<std::sync::atomic::AtomicI64>,
    rng: Rng,
}

impl SimCluster {
    /// `count` uninitialized nodes that have not been started. All randomness comes from `seed`.
    /// Must be called on the paused runtime that will run them.
    pub fn stopped(count: u16, seed: u64) -> Self {
        Self::configured(count, 0, seed, Settings::default())
    }

    /// `count` nodes that form the cluster, and `spare` nodes that may join it.
    pub(crate) fn configured(count: u16, spare: u16, seed: u64, settings: Settings) -> Self {
        let nodes = (0..count + spare).map(|n| SimNode {
            in_service: n < count,
            ..SimNode::new(n, seed)
        });
        Self {
            nodes: nodes.collect(),
            clone: None,
            network: SimNetwork::new(seed),
            only_synced_counts: false,
            fetch_max_bytes: ReplicationConfig::default().fetch_max_bytes,
            limits: Limits::default(),
            seed,
            settings,
            founders: usize::from(count),
            last_instance: 0,
            machines: count + spare,
            wall_origin: None,
            wall_error: Arc::default(),
            rng: Rng::new(seed ^ 0x5eed),
        }
    }

    /// Limits the resources of nodes that have not been started yet.
    pub(crate) fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
        self.network.set_latency(limits.latency_micros);
        for node in &mut self.nodes {
            node.disk_bytes = limits.disk_bytes;
        }
    }

    /// Starts `count` uninitialized nodes. All randomness comes from `seed`.
    pub async fn start(count: u16, seed: u64) -> Result<Self, CoordinatorError> {
        Self::start_and_join(count, 0, seed).await
    }

    /// As [`SimCluster::start`], with `others` that join the cluster once it is formed.
    pub async fn start_and_join(
        count: u16,
        others: u16,
        seed: u64,
    ) -> Result<Self, CoordinatorError> {
        let mut cluster = Self::configured(count, others, seed, Settings::default());
        for n in 0..cluster.nodes.len() {
            cluster.boot(n).await?;
        }
        Ok(cluster)
    }

    /// Starts node `n` on its disk.
    pub async fn boot(&mut self, n: usize) -> Result<(), CoordinatorError> {
        let boot = self.begin_boot(n)?;
        let instance = boot.instance;
        let started = boot.run().await?;
        self.end_boot(n, instance, started);
        Ok(())
    }

    /// Begins a start of node `n`, which must be down.
    pub fn begin_boot(&mut self, n: usize) -> Result<Boot, CoordinatorError> {
        self.last_instance += 1;
        let node = &mut self.nodes[n];
        node.instance = self.last_instance;
        node.starting = true;
        if let Some(bytes) = node.disk_bytes {
            node.resize_disk(bytes);
            node.disk.limit_descriptors(self.limits.descriptors);
        }
        node.scope = node.scope.next_life();
        let threads = DiskThreads::new(Arc::clone(&node.pace), node.scope.clone());
        node.threads = Arc::new(threads);
        self.boot_on(&self.nodes[n], n)
    }

    /// The start of a process on `machine` with the name of node `n`.
    fn boot_on(&self, machine: &SimNode, n: usize) -> Result<Boot, CoordinatorError> {
        let config = self
            .config(n, machine.address.into())
            .map_err(|e| CoordinatorError::InvalidRequest(e.to_string()))?;
        let scope = machine.scope.clone();
        let clock = Arc::new(
            SimClock::new(scope.clone())
                .with_wall_origin(self.wall_origin, Arc::clone(&self.wall_error)),
        );
        if self.wall_origin.is_some() {
            machine.disk.set_clock(clock.clone());
        }
        let ports = CoordinatorPorts {
            vfs: Arc::new(machine.disk.clone()),
            clock,
            entropy: Arc::new(SeededEntropy::new(
                self.seed.wrapping_mul(1000) + machine.instance,
            )),
            io: machine.threads.clone(),
            network: self.network.factory(machine.address, scope.clone()),
            control: Handle::current(),
            runtime: RuntimeHooks::Simulated(scope.clone()),
            data: Handle::current(),
        };
        Ok(Boot {
            instance: machine.instance,
            scope,
            config,
            ports,
        })
    }

    /// Gives all processes that start from now on one wall clock, and their files modification times.
    pub fn synchronise_wall_clocks(&mut self) {
        self.wall_origin = Some(Instant::now());
    }

    /// What the wall clocks show, if they are synchronised.
    pub fn wall(&self) -> Option<UnixMillis> {
        self.wall_origin.map(synchronised_wall)
    }

    /// An address that has never been used.
    pub fn new_address(&mut self) -> SocketAddr {
        self.machines += 1;
        address_of(self.machines - 1)
    }

    /// Gives node `n`, which must be down, another address. Every node's configuration has it from its next
    /// start.
    pub fn move_node(&mut self, n: usize, address: SocketAddr) {
        self.network.use_address_books();
        self.nodes[n].address = address;
    }

    /// Begins the start of a clone: a process on `disk` with the name of node `n` and a new address. It
    /// replaces any earlier clone.
    pub fn begin_clone(&mut self, n: usize, disk: MemVfs) -> Result<Boot, CoordinatorError> {
        self.kill_clone();
        self.network.use_address_books();
        self.last_instance += 1;
        self.machines += 1;
        let clone = SimNode {
            disk,
            instance: self.last_instance,
            ..SimNode::new(self.machines - 1, self.seed)
        };
        let boot = self.boot_on(&clone, n);
        self.clone = Some(clone);
        boot
    }

    /// Completes the start of a clone.
    pub fn end_clone_boot(&mut self, started: ClusterCoordinator) {
        match &mut self.clone {
            Some(clone) => clone.coordinator = Some(started),
            None => dispose(started),
        }
    }

    /// Kills the clone, if there is one.
    pub fn kill_clone(&mut self) {
        if let Some(mut clone) = self.clone.take() {
            drop(clone.disk.restart_process());
            clone.end_process(&self.network);
        }
    }

    /// Completes a start. Returns false if the node was killed meanwhile.
    pub fn end_boot(&mut self, n: usize, instance: u64, started: ClusterCoordinator) -> bool {
        let node = &mut self.nodes[n];
        if node.instance != instance {
            dispose(started);
            return false;
        }
        node.starting = false;
        node.coordinator = Some(started);
        true
    }

    /// Prepares node `n`, which is down and not a member, to join with an empty disk.
    pub fn enlist(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        node.disk = MemVfs::new();
        node.lost_power_in_change = false;
        node.in_service = true;
    }

    /// Records a failed start.
    pub fn fail_boot(&mut self, n: usize, instance: u64) {
        if self.nodes[n].instance == instance {
            self.kill(n);
        }
    }

    /// Kills node `n` as `kill -9` does. Its writes stay in the page cache, unless its disk has
    /// lost power.
    pub fn kill(&mut self, n: usize) {
        if self.only_synced_counts && self.nodes[n].disk.is_blown() {
            return self.lose_power(n);
        }
        self.nodes[n].disk = self.nodes[n].disk.restart_process();
        self.end_instance(n);
    }

    /// Cuts the power of node `n`: unsynced writes are lost in part or whole.
    pub fn lose_power(&mut self, n: usize) {
        self.nodes[n].lost_power_in_change |= self.nodes[n].disk.is_blown();
        self.nodes[n].disk = self.nodes[n].disk.lose_power(&mut self.rng);
        self.end_instance(n);
    }

    fn end_instance(&mut self, n: usize) {
        self.last_instance += 1;
        let node = &mut self.nodes[n];
        node.instance = self.last_instance;
        node.end_process(&self.network);
    }

    /// Pauses the process of node `n` as SIGSTOP does. Time keeps advancing.
    pub fn pause(&self, n: usize) {
        let node = &self.nodes[n];
        node.scope.pause();
        self.network.pause(node.address);
    }

    /// Resumes the process of node `n`. Messages sent to it meanwhile arrive before its own timers
    /// fire.
    pub fn resume(&self, n: usize) {
        let node = &self.nodes[n];
        self.network.resume(node.address);
        node.scope.resume();
    }

    /// The running nodes.
    pub fn running(&self) -> impl Iterator<Item = &ClusterCoordinator> {
        self.nodes
            .iter()
            .filter_map(|node| node.coordinator.as_ref())
    }

    /// The first running node that considers itself the controller.
    pub fn controller(&self) -> Option<usize> {
        self.nodes.iter().position(|node| {
            node.coordinator
                .as_ref()
                .is_some_and(|c| c.health().is_leader)
        })
    }

    /// The number of the running node that has registered as `broker`.
    pub fn node_of(&self, broker: BrokerId) -> Option<usize> {
        self.nodes.iter().position(|node| {
            let local = node.coordinator.as_ref().and_then(|c| c.session().local);
            local.is_some_and(|local| local.id == broker)
        })
    }

    /// Waits, in simulated time, until `condition` holds for the cluster; false after `limit`.
    pub async fn wait(&self, limit: Duration, condition: impl Fn(&Self) -> bool) -> bool {
        let started = Instant::now();
        while !condition(self) {
            if started.elapsed() > limit {
                return false;
            }
            tokio::time::sleep(POLL).await;
        }
        true
    }

    /// A topic of fully replicated partitions.
    pub fn topic(name: &str, partitions: u32) -> Result<NewTopic, InvalidId> {
        Ok(NewTopic {
            name: TopicName::new(name)?,
            partitions: Some(partitions),
            replication_factor: Some(3),
            assignment: None,
            min_isr: Some(2),
            durability: Durability::Fsync,
            log: LogConfig::default(),
        })
    }

    fn config(&self, n: usize, own: Address) -> Result<CoordinatorConfig, InvalidId> {
        let name = |n: usize| NodeName::new(format!("node-{}", n + 1));
        let address = |n: usize| Address::from(self.nodes[n].address);
        let members = (0..self.founders).filter(|other| *other != n).map(|other| {
            Ok(ClusterMember {
                name: Some(name(other)?),
                address: address(other),
            })
        });
        let swim = SwimConfig {
            security: SwimSecurity::InsecureDev,
            ..SwimConfig::default()
        };
        let mut config = CoordinatorConfig {
            node: NodeInfo::new(name(n)?, own.clone(), own),
            mode: ClusterMode::Cluster,
            data_dir: "/data".into(),
            members: members.collect::<Result<_, InvalidId>>()?,
            raft: RaftTiming {
                snapshot_threshold: self.settings.snapshot_threshold,
                limits: self.settings.raft_limits,
                ..RaftTiming::default()
            },
            swim,
            // Few, so that every run closes and reopens log files.
            max_open_log_files: Some(4),
            log_journal_bytes: Some(LOG_JOURNAL_BYTES),
            replication: ReplicationConfig {
                replica_lag_max_time: self.settings.lag_max,
                fetch_max_wait: self.settings.fetch_wait(),
                fetch_max_bytes: self.fetch_max_bytes,
                // Often, so that idle logs are closed between writes.
                retention_interval: Duration::from_millis(500),
                log_checkpoint_bytes: if self.settings.checkpoints_often {
                    8 << 10
                } else {
                    u64::MAX
                },
                ..ReplicationConfig::default()
            },
            groups: GroupConfig {
                consumer_session_timeout: Duration::from_secs(6),
                max_flap_delay: Duration::from_secs(3),
                ..GroupConfig::default()
            },
            session: SessionConfig::default(),
            topic_defaults: TopicDefaults::default(),
            placement: rivven_coordinator::placement::PlacementConfig::default(),
            move_limits: rivven_coordinator::placement::Limits::default(),
        };
        config.node.rack = self.nodes[n].rack.map(str::parse).transpose()?;
        if let Some(distance) = &self.network.distance {
            distance.configure(&mut config);
        }
        Ok(config)
    }
}

/// Frees the memory of a crashed node.
fn dispose(dead: ClusterCoordinator) {
    drop(tokio::spawn(async move {
        // Its tasks can have no effect, so one that does not end in time only leaks memory.
        drop(tokio::time::timeout(CLEANUP, dead.abandon()).await);
    }));
}
