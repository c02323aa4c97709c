//! The options of a node's components. [`crate::ClusterConfig`] produces them from checked
//! settings.

use std::path::PathBuf;
use std::time::Duration;

use rivven_consumer_groups::{DEFAULT_MAX_STATE_BYTES, GroupConfig};
use rivven_core_types::{Address, NodeInfo, NodeName};
use rivven_isr::{CleanerConfig, ReplicationConfig};
use rivven_placement::{Limits, PlacementConfig};
use rivven_raft_store::{RaftLimits, RaftNodeConfig};
use rivven_swim::SwimConfig;
use rivven_transactions::TransactionConfig;
use serde::{Deserialize, Serialize};

/// Whether the node has peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterMode {
    /// The node is one of several.
    #[default]
    Cluster,
    /// The node forms a cluster of one, with the same durable storage as any other cluster.
    Standalone,
}

/// A node that forms the cluster together with this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMember {
    /// The node's name, if it is configured. Otherwise the name is learned by probing the address.
    pub name: Option<NodeName>,
    /// The node's cluster address.
    pub address: Address,
}

/// Timing and limits of Raft.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftTiming {
    /// Interval of the leader's heartbeats, in milliseconds.
    pub heartbeat_interval_ms: u64,
    /// The lower bound of the random part of an election timeout, in milliseconds.
    pub election_timeout_min_ms: u64,
    /// The upper bound of the random part of an election timeout, in milliseconds. It is also the
    /// leader's lease.
    pub election_timeout_max_ms: u64,
    /// Log entries between snapshots.
    pub snapshot_threshold: u64,
    /// How many nodes vote: 1, 3, 5 or 7. The other nodes are learners, which replicate the
    /// metadata and can replace a voter. Must be the same on all nodes.
    pub voters: usize,
    /// Limits of the Raft store.
    pub limits: RaftLimits,
}

impl Default for RaftTiming {
    fn default() -> Self {
        Self {
            heartbeat_interval_ms: 50,
            election_timeout_min_ms: 150,
            election_timeout_max_ms: 300,
            snapshot_threshold: 10_000,
            voters: 3,
            limits: RaftLimits::default(),
        }
    }
}

impl RaftTiming {
    /// Sets the `wan` preset of [`RaftNodeConfig`] and of [`RaftLimits`].
    #[must_use]
    pub fn wan(self) -> Self {
        let wan = RaftNodeConfig::default().wan();
        Self {
            heartbeat_interval_ms: wan.heartbeat_interval_ms,
            election_timeout_min_ms: wan.election_timeout_min_ms,
            election_timeout_max_ms: wan.election_timeout_max_ms,
            limits: self.limits.wan(),
            ..self
        }
    }

    /// The deadline of a call to a peer that gets `on_lan` on a local network. The election timeout
    /// tells how far apart the nodes are, so the deadline is never shorter than that.
    pub(crate) fn deadline(&self, on_lan: Duration) -> Duration {
        on_lan.max(Duration::from_millis(self.election_timeout_max_ms))
    }
}

/// Timing of the sessions between brokers and the controller (KIP-631).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionConfig {
    /// The controller fences a broker that sends no heartbeat for this long. Must be at least twice
    /// the maximum election timeout, so that a partitioned controller notices its isolation before
    /// it fences other brokers.
    pub timeout: Duration,
    /// Interval of a broker's heartbeats to the controller.
    pub heartbeat_interval: Duration,
}

impl Default for SessionConfig {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(3),
            heartbeat_interval: Duration::from_millis(250),
        }
    }
}

impl SessionConfig {
    /// Sets the `wan` preset: a heartbeat every 500 ms, and a timeout of 9 s, which outlasts the
    /// election of a controller under [`RaftTiming::wan`].
    #[must_use]
    pub const fn wan(mut self) -> Self {
        self.timeout = Duration::from_secs(9);
        self.heartbeat_interval = Duration::from_millis(500);
        self
    }

    /// The pause of a poll or retry that every node runs. It is `usual` below a heartbeat interval
    /// of 1 s, and grows to four times that at 2 s: rare heartbeats are meant to keep many nodes
    /// from loading the controller and their hosts.
    pub(crate) fn paced(&self, usual: Duration) -> Duration {
        let factor = (self.heartbeat_interval.as_millis() / 500).clamp(1, 4);
        usual * u32::try_from(factor).unwrap_or(1)
    }
}

/// Defaults for the settings that the creator of a topic leaves out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicDefaults {
    /// The number of partitions.
    pub partitions: u32,
    /// The number of replicas of each partition. If the cluster has fewer nodes, creating the topic
    /// fails.
    pub replication_factor: u32,
    /// Whether a client's request for an unknown topic creates it.
    pub auto_create: bool,
}

impl Default for TopicDefaults {
    fn default() -> Self {
        Self {
            partitions: 6,
            replication_factor: 3,
            auto_create: false,
        }
    }
}

/// All options of a [`crate::ClusterCoordinator`]. Most programs use
/// [`crate::ClusterCoordinator::builder`], which fills them in.
#[derive(Debug, Clone)]
pub struct CoordinatorConfig {
    /// This node, with the addresses at which peers and clients reach it.
    pub node: NodeInfo,
    /// Whether the node has peers.
    pub mode: ClusterMode,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The nodes that form the cluster. The list may include this node, and may list a node more
    /// than once.
    pub members: Vec<ClusterMember>,
    /// Timing and limits of Raft.
    pub raft: RaftTiming,
    /// SWIM failure detection. The coordinator sets the fields `boot_id` and `cluster` itself.
    pub swim: SwimConfig,
    /// Replication of partitions.
    pub replication: ReplicationConfig,
    /// How many files of partition logs stay open. `None` takes the log store's default.
    pub max_open_log_files: Option<usize>,
    /// The size of the journal in bytes. The journal is a write-ahead log that all partitions of
    /// the node share, so that one fsync covers many logs. `None` takes the log store's default.
    pub log_journal_bytes: Option<usize>,
    /// Broker sessions.
    pub session: SessionConfig,
    /// Consumer groups.
    pub groups: GroupConfig,
    /// Defaults of new topics.
    pub topic_defaults: TopicDefaults,
    /// How replicas are placed. Must be the same on all nodes, because the node that receives a
    /// request places the new topic and the controller rebalances it later.
    pub placement: PlacementConfig,
    /// Limits on the replica moves that the controller runs at a time.
    pub move_limits: Limits,
}

/// Limits on the size of the replicated state, and on the log cleaner. See
/// [`crate::ClusterCoordinator::start_with_limits`].
///
/// The node that receives a request checks it against its own limits, so all nodes should have the
/// same limits. State that already exceeds a limit stays usable but cannot grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateLimits {
    /// The maximum number of partitions of all topics together. Default: 100,000.
    pub max_partitions: usize,
    /// The maximum size of all consumer groups, offsets and transactions together, in bytes.
    /// Default: 256 MiB.
    pub max_group_state_bytes: usize,
    /// The memory in which the log cleaner maps keys, in bytes. Default: 128 MiB.
    pub cleaner_dedupe_buffer_bytes: usize,
    /// How many bytes the log cleaner may read and write per second. Default: 64 MiB.
    pub cleaner_io_max_bytes_per_second: u64,
    /// The longest timeout that a transactional producer may choose. Default: 15 minutes.
    pub max_transaction_timeout: Duration,
    /// How long a transactional id without a transaction is kept. Default: 7 days.
    pub transactional_id_expiration: Duration,
}

impl StateLimits {
    pub(crate) fn transactions(&self) -> TransactionConfig {
        let mut config = TransactionConfig::default();
        config.max_timeout = self.max_transaction_timeout;
        config.id_expiration = self.transactional_id_expiration;
        config.max_state_bytes = self.max_group_state_bytes;
        config
    }

    pub(crate) fn cleaner(&self) -> CleanerConfig {
        let mut cleaner = CleanerConfig::default();
        cleaner.key_map_bytes = self.cleaner_dedupe_buffer_bytes;
        cleaner.bytes_per_second = self.cleaner_io_max_bytes_per_second;
        cleaner
    }
}

impl Default for StateLimits {
    fn default() -> Self {
        let (cleaner, transactions) = (CleanerConfig::default(), TransactionConfig::default());
        Self {
            max_partitions: 100_000,
            max_group_state_bytes: DEFAULT_MAX_STATE_BYTES,
            cleaner_dedupe_buffer_bytes: cleaner.key_map_bytes,
            cleaner_io_max_bytes_per_second: cleaner.bytes_per_second,
            max_transaction_timeout: transactions.max_timeout,
            transactional_id_expiration: transactions.id_expiration,
        }
    }
}
