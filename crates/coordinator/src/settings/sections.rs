//! The sections of a [`super::ClusterConfig`], before validation. [`super::declare`] explains the rows.

use std::path::{Path, PathBuf};

use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_metadata::MAX_PARTITIONS;
use rivven_placement::MAX_VIRTUAL_NODES;
use serde::{Deserialize, Serialize};

use super::declare::section;

pub(super) const MAX_DATA_THREADS: usize = 256;

/// The protocol between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TransportKind {
    /// TCP only.
    Tcp,
    /// QUIC in addition to TCP. Needs mutual TLS and the feature `quic`.
    Quic,
}

/// The defaults of the `raft`, `swim`, `session` and `replication` sections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Preset {
    /// For nodes in one region.
    #[default]
    Lan,
    /// For nodes up to 300 ms of round trip apart. Failures take longer to detect.
    Wan,
    /// For more than about 30 nodes in one region. Idle nodes exchange fewer messages, and failures
    /// take longer to detect.
    Large,
}

/// Compression of large messages between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CompressionKind {
    /// No compression.
    None,
    /// zstd. Needs the feature `compression`.
    Zstd,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum LogFormatKind {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

section! {
    /// The `metrics` section, for `rivven-node`.
    #[derive(Default)]
    MetricsSettings "metrics" {
        /// The maximum number of series of one metric that are labelled with a topic or a group.
        max_labelled_series: Option<usize>, Count, "Series per metric that are labelled with a topic or a group",
            within 0..=1_000_000;
    }
}

section! {
    /// The `lifecycle` section, for `rivven-node` under a supervisor such as Kubernetes.
    #[derive(Default)]
    LifecycleSettings "lifecycle" {
        /// How long a node keeps serving after SIGTERM or SIGINT, while a partition needs it for its min
        /// ISR or the Raft quorum needs its vote. It then stops anyway. Nodes with this key
        /// take turns, unless all running nodes are stopping. Default: 0.
        stop_wait_secs: Option<u64>, SECONDS, "Longest wait after a stop signal until the cluster can spare this node",
            within 0..=86_400;
        /// Whether a removed node can come back. It then stays idle after its removal. At its next start
        /// it renames its data directory to `NAME.removed-ID` and exits, and at the start after that it
        /// joins as a new member. Default: false.
        rejoin_after_removal: Option<bool>, Switch,
            "Keeps a removed node idle; once restarted, it renames its data directory to join as a new member";
    }
}

/// An entry of `initial_members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct MemberSettings {
    /// The name of the node.
    pub node_id: String,
    /// The `host:port` at which peers reach it.
    pub cluster_addr: String,
}

impl MemberSettings {
    /// Creates the entry for the node `node_id` at `cluster_addr`.
    pub fn new(node_id: impl ToString, cluster_addr: impl ToString) -> Self {
        Self {
            node_id: node_id.to_string(),
            cluster_addr: cluster_addr.to_string(),
        }
    }
}

/// How peers authenticate. All nodes must use the same mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SecurityKind {
    /// TLS 1.3 with a certificate on both sides. Needs the feature `tls`.
    MutualTls,
    /// A secret that all nodes share. Authenticates every message, but does not encrypt.
    SharedSecret,
    /// No authentication. For development only.
    InsecureDev,
}

impl SecurityKind {
    /// The name of the mode in YAML.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::MutualTls => "mutual_tls",
            Self::SharedSecret => "shared_secret",
            Self::InsecureDev => "insecure_dev",
        }
    }
}

/// Whether SWIM datagrams are encrypted. They are authenticated in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum GossipEncryptionKind {
    /// The node does not ask for encryption.
    Off,
    /// The node encrypts for the peers that can decrypt.
    Preferred,
    /// The node encrypts for all peers.
    Required,
}

section! {
    /// The `security` section.
    ///
    /// Setting a file that the mode does not use is an error. A secret has at least 16 bytes, not counting
    /// trailing line breaks. Its file has at most 1,024 bytes, and the other files have at most 8 MiB.
    SecuritySettings "security" {
        /// How peers authenticate. Required, unless `rivven-node` is given a secret, which implies
        /// `shared_secret`.
        #[serde(deserialize_with = "super::lenient::choice")]
        mode: SecurityKind, Choice(&["mutual_tls", "shared_secret", "insecure_dev"]), "How peers authenticate";
        /// The shared secret. Required for `shared_secret`.
        secret_file: Option<PathBuf>, Path, "The file with the shared secret";
        /// A second secret that `shared_secret` accepts during a rotation. The file may be empty.
        previous_secret_file: Option<PathBuf>, Path, "The file with the secret being rotated out";
        /// The CAs to trust, in PEM. Required for `mutual_tls`.
        ca_file: Option<PathBuf>, Path, "The trusted CAs, in PEM";
        /// The certificate of this node, in PEM. Required for `mutual_tls`.
        certificate_file: Option<PathBuf>, Path, "This node's certificate chain, in PEM";
        /// The private key of the certificate, in PEM, with file mode 600 or 640. Required for `mutual_tls`.
        key_file: Option<PathBuf>, Path, "This node's private key, in PEM";
        /// The peers that `mutual_tls` rejects despite a valid certificate: one node name or certificate
        /// SHA-256 per line.
        denied_file: Option<PathBuf>, Path, "The list of denied peers";
        /// The secret for SWIM datagrams, which TLS does not cover. Required for `mutual_tls`.
        gossip_secret_file: Option<PathBuf>, Path, "The file with the secret for SWIM datagrams";
        /// A second gossip secret that `mutual_tls` accepts during a rotation. The file may be empty.
        previous_gossip_secret_file: Option<PathBuf>, Path, "The file with the gossip secret being rotated out";
        /// Whether SWIM datagrams are encrypted. Needs a secret. Default: `off`.
        #[serde(
            default,
            skip_serializing_if = "Option::is_none",
            deserialize_with = "super::lenient::optional_choice"
        )]
        gossip_encryption: Option<GossipEncryptionKind>, Choice(&["off", "preferred", "required"]),
            "Whether SWIM datagrams are encrypted";
    }
}

impl SecuritySettings {
    /// Accepts every peer without authentication. For development only.
    pub const fn insecure_dev() -> Self {
        Self {
            mode: SecurityKind::InsecureDev,
            secret_file: None,
            previous_secret_file: None,
            ca_file: None,
            certificate_file: None,
            key_file: None,
            denied_file: None,
            gossip_secret_file: None,
            previous_gossip_secret_file: None,
            gossip_encryption: None,
        }
    }

    /// Authenticates peers with the secret in `secret_file`.
    pub fn shared_secret(secret_file: impl AsRef<Path>) -> Self {
        Self {
            mode: SecurityKind::SharedSecret,
            secret_file: Some(secret_file.as_ref().to_owned()),
            ..Self::insecure_dev()
        }
    }

    /// Uses mutual TLS between nodes, and the secret in `gossip_secret_file` for SWIM.
    pub fn mutual_tls(
        ca_file: impl AsRef<Path>,
        certificate_file: impl AsRef<Path>,
        key_file: impl AsRef<Path>,
        gossip_secret_file: impl AsRef<Path>,
    ) -> Self {
        Self {
            mode: SecurityKind::MutualTls,
            ca_file: Some(ca_file.as_ref().to_owned()),
            certificate_file: Some(certificate_file.as_ref().to_owned()),
            key_file: Some(key_file.as_ref().to_owned()),
            gossip_secret_file: Some(gossip_secret_file.as_ref().to_owned()),
            ..Self::insecure_dev()
        }
    }
}

section! {
    /// The `swim` section. The defaults are those of `rivven_swim::SwimConfig`.
    #[derive(Default)]
    SwimSettings "swim" {
        /// The time between two probes.
        ping_interval_ms: Option<u64>, MILLIS, "Time between probes",
            within 10..=60_000, sets coordinator.swim.ping_interval, preset Wan Large;
        /// The time to wait for the ack of a direct ping. It must be below `ping_interval_ms`.
        ping_timeout_ms: Option<u64>, MILLIS, "Wait for the ack of a direct ping",
            within 1..=60_000, sets coordinator.swim.ping_timeout, preset Wan Large;
        /// How many members are asked to probe a member that did not reply.
        indirect_probes: Option<u32>, Count, "Members asked to probe indirectly",
            within 0..=16, sets coordinator.swim.indirect_probes;
        /// Scales the time that a suspected member has to refute the suspicion.
        suspicion_multiplier: Option<u32>, Count, "Scales the suspicion timeout",
            within 1..=100, sets coordinator.swim.suspicion_multiplier;
    }
}

section! {
    /// The `raft` section.
    ///
    /// These keys apply to both Raft groups: the metadata and the consumer groups.
    #[derive(Default)]
    RaftConfig "raft" {
        /// The interval of the leader's heartbeats.
        heartbeat_interval_ms: Option<u64>, MILLIS, "The Raft leader's heartbeat interval",
            within 10..=10_000, sets coordinator.raft.heartbeat_interval_ms, preset Wan Large;
        /// The lower bound of the random election timeout. It must be at least twice the heartbeat
        /// interval.
        election_timeout_min_ms: Option<u64>, MILLIS, "Shortest election timeout",
            within 20..=60_000, sets coordinator.raft.election_timeout_min_ms, preset Wan Large;
        /// The upper bound of the random election timeout, and the leader's lease. It must be above the
        /// lower bound.
        election_timeout_max_ms: Option<u64>, MILLIS, "Longest election timeout",
            within 30..=60_000, sets coordinator.raft.election_timeout_max_ms, preset Wan Large;
        /// The number of log entries between snapshots. After a snapshot of 1 MiB or more, the next one
        /// also waits until the log has grown by that size.
        snapshot_threshold: Option<u64>, Count, "Log entries between snapshots",
            within 100..=1_000_000_000, sets coordinator.raft.snapshot_threshold;
        /// How many nodes vote. The other nodes are learners. Range: 1, 3, 5 or 7.
        voters: Option<u64>, Count, "Number of voters: 1, 3, 5 or 7",
            shows coordinator.raft.voters;
    }
}

section! {
    /// The `replication` section. The defaults are those of [`crate::replication::ReplicationConfig`].
    ///
    /// The two throttles correspond to Kafka's `leader.replication.throttled.rate` and
    /// `follower.replication.throttled.rate` (KIP-73). They apply to the new replicas of a reassignment and
    /// to replicas that have left the ISR, unless a topic's own throttle covers them. They never apply to
    /// an ISR member, or to a joining replica that `acks=all` writes already wait for.
    #[derive(Default)]
    ReplicationSettings "replication" {
        /// The default `min.insync.replicas` of topics. It is capped at the replication factor of each
        /// topic.
        min_isr: Option<u32>, Count, "The default min.insync.replicas",
            within 1..=15, sets coordinator.replication.min_isr;
        /// The lag in records above which the metric `rivven_isr_lagging_followers` counts a follower. A
        /// lag in records never changes the ISR (KIP-16).
        replica_lag_max_messages: Option<u64>, Count,
            "Lag in records above which metrics count a follower as lagging",
            within 1..=u64::MAX, sets coordinator.replication.replica_lag_max_messages;
        /// How long a replica may lag before it leaves the ISR.
        replica_lag_max_time_secs: Option<u64>, SECONDS, "Lag after which a follower leaves the ISR",
            within 1..=3_600, sets coordinator.replication.replica_lag_max_time, preset Wan Large;
        /// A follower's pause after a failed fetch. After a new leader's first two refusals, the pauses are
        /// at most 50 and 250 ms.
        fetch_interval_ms: Option<u64>, MILLIS, "A follower's pause after a failed fetch",
            within 1..=60_000, sets coordinator.replication.fetch_interval, preset Large;
        /// The rate limit on the records that this node sends to replicas that are catching up outside the
        /// ISR.
        leader_throttled_bytes_per_second: Option<u64>, Bytes, "Rate of sending to replicas outside the ISR",
            within 1_024..=u64::MAX, sets coordinator.replication.leader_throttled_bytes_per_second;
        /// The rate limit on the records that this node fetches for its replicas that are catching up
        /// outside the ISR. It is checked per fetch, so up to 8 MiB arrive at a time.
        follower_throttled_bytes_per_second: Option<u64>, Bytes, "Rate of fetching for replicas outside the ISR",
            within 1_024..=u64::MAX, sets coordinator.replication.follower_throttled_bytes_per_second;
        /// How many files of partition logs stay open. Default: a quarter of the limit on open files,
        /// between 16 and 16,384; 512 in an embedded node.
        max_open_log_files: Option<u32>, Count, "Log files kept open",
            within 16..=1_000_000, sets coordinator.max_open_log_files;
        /// The free disk space below which the node accepts no more records. It is capped at 5 % of the
        /// disk.
        disk_reserve_bytes: Option<u64>, Bytes, "Free space below which the broker refuses records",
            sets coordinator.replication.disk_reserve_bytes;
        /// How long the disk may make no progress before the broker asks to be fenced.
        disk_stall_timeout_secs: Option<u64>, SECONDS, "Disk stall after which the broker asks to be fenced",
            within 1..=3_600, sets coordinator.replication.disk_stall_timeout;
        /// Whether consumers may read from an in-sync follower in their rack (KIP-392).
        follower_reads: Option<bool>, Switch, "Whether consumers may read from a follower in their rack",
            sets coordinator.replication.follower_reads;
        /// The memory in which the log cleaner maps keys (Kafka's `log.cleaner.dedupe.buffer.size`). Range:
        /// 1 KiB to `limits.memory_bytes`. Default: 128 MiB, or an eighth of the memory if lower.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cleaner_dedupe_buffer_bytes: Option<usize>, Bytes, "Memory in which the log cleaner maps keys",
            shows state_limits.cleaner_dedupe_buffer_bytes;
        /// The rate limit on the log cleaner's reads and writes (Kafka's
        /// `log.cleaner.io.max.bytes.per.second`).
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cleaner_io_max_bytes_per_second: Option<u64>, Bytes, "Rate of the log cleaner's reads and writes",
            within 1_024..=u64::MAX, sets state_limits.cleaner_io_max_bytes_per_second;
        /// The rate at which the scrubber reads the logs to find corruption.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        scrub_bytes_per_second: Option<u64>, Bytes, "Rate at which logs are read to find corruption",
            within 1_024..=u64::MAX, sets coordinator.replication.scrub_bytes_per_second;
        /// The most record bytes of one partition in a follower's fetch. It exceeds 1 MiB only over a long link.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        fetch_partition_max_bytes: Option<usize>, Bytes, "Bytes of one partition in a follower's fetch",
            within 1_024..=8 << 20, sets coordinator.replication.fetch_partition_max_bytes;
        /// The size of the journal through which one sync covers many partition logs.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        journal_bytes: Option<usize>, Bytes, "Size of the journal that all partition logs share",
            within 1 << 20..=1 << 30, sets coordinator.log_journal_bytes;
    }
}

section! {
    /// The `limits` section.
    #[derive(Default)]
    LimitSettings "limits" {
        /// The memory size from which the default limits on buffers, caches and replicated state are
        /// derived. Range: from 512 MiB. Default: the memory of the machine, or the cgroup limit if lower.
        memory_bytes: Option<usize>, Bytes, "Memory from which the node computes its limits";
        /// The maximum number of partitions in the cluster. Default: 100,000, or one per 32 KiB of
        /// memory if lower.
        max_partitions: Option<usize>, Count, "Partitions of all topics",
            within 1..=MAX_PARTITIONS as usize, sets state_limits.max_partitions;
        /// The maximum size of all consumer and share groups, offsets and transactions. Default: 256 MiB,
        /// or a sixteenth of the memory if lower.
        max_group_state_bytes: Option<usize>, Bytes, "Size of consumer and share groups, offsets and transactions",
            within 1_048_576..=usize::MAX, sets state_limits.max_group_state_bytes;
        /// The worker threads for records and clients. Default: one fewer than the cores that the process
        /// may use, and at least one.
        data_threads: Option<usize>, Count, "Worker threads for records and clients",
            within 1..=MAX_DATA_THREADS, sets data_threads;
    }
}

section! {
    /// The `clients` section, for the Kafka port of `rivven-node`.
    #[derive(Default)]
    ClientSettings "clients" {
        /// The maximum number of client connections. If the hard limit on open files is too low, the node
        /// accepts fewer and warns at startup. Default: 100,000, or fewer with little memory.
        max_connections: Option<u32>, Count, "Kafka connections",
            within 1..=10_000_000;
        /// The maximum number of client connections from one IP address.
        max_connections_per_address: Option<u32>, Count, "Kafka connections per IP address",
            within 1..=10_000_000;
        /// How long the small Produce requests of a busy node may wait, so that they share their replication
        /// and their syncs. A lone record never waits. 0 gives the lowest latency, and takes the most CPU time.
        produce_linger_ms: Option<u64>, MILLIS, "Wait of small writes for others on a busy node",
            within 0..=20;
    }
}

section! {
    /// The `session` section.
    #[derive(Default)]
    SessionSettings "session" {
        /// How long a broker may miss heartbeats before the controller fences it. It must be at least three
        /// heartbeat intervals and twice `raft.election_timeout_max_ms`, and its default rises to that
        /// minimum. Range: up to 600,000.
        timeout_ms: Option<u64>, MILLIS, "Silence after which the controller fences a broker",
            shows coordinator.session.timeout, preset Wan Large;
        /// The interval of a broker's heartbeats to the controller.
        heartbeat_interval_ms: Option<u64>, MILLIS, "A broker's heartbeat interval",
            within 10..=60_000, sets coordinator.session.heartbeat_interval, preset Wan Large;
    }
}

section! {
    /// The `transactions` section.
    #[derive(Default)]
    TransactionSettings "transactions" {
        /// The longest timeout that a producer may choose (Kafka's `transaction.max.timeout.ms`).
        max_timeout_ms: Option<u64>, MILLIS, "Longest timeout that a producer may choose",
            within 1..=2_147_483_647, sets state_limits.max_transaction_timeout;
        /// How long a transactional id without a transaction is kept (Kafka's
        /// `transactional.id.expiration.ms`).
        id_expiration_ms: Option<u64>, MILLIS, "Retention of an idle transactional id",
            within 1_000..=2_147_483_647, sets state_limits.transactional_id_expiration;
    }
}

section! {
    /// The `groups` section. The defaults are those of [`crate::consumer_groups::GroupConfig`].
    #[derive(Default)]
    GroupSettings "groups" {
        /// How long the committed offsets of an empty group are kept.
        offsets_retention_minutes: Option<u64>, MINUTES, "Retention of committed offsets",
            within 1..=5_256_000, sets coordinator.groups.offsets_retention;
        /// The session timeout of members that use the consumer protocol (KIP-848).
        // At peak load, members send a heartbeat only every ten seconds.
        consumer_session_timeout_ms: Option<u64>, MILLIS, "Session timeout of KIP-848 members",
            within 30_000..=1_800_000, sets coordinator.groups.consumer_session_timeout;
        /// The shortest session timeout that a classic member may request.
        min_session_timeout_ms: Option<u64>, MILLIS, "Lowest session timeout of a classic member",
            within 1..=86_400_000, sets coordinator.groups.min_session_timeout;
        /// The longest session timeout that a classic member may request. Range: `min_session_timeout_ms`
        /// to 86,400,000.
        max_session_timeout_ms: Option<u64>, MILLIS, "Highest session timeout of a classic member",
            shows coordinator.groups.max_session_timeout;
        /// How long the first rebalance of an empty classic group waits for more members. Each further
        /// member that joins extends the wait, up to 3 s in total. A delay above 3 s is not extended.
        initial_rebalance_delay_ms: Option<u64>, MILLIS, "Wait for more members in an empty classic group",
            within 0..=60_000, sets coordinator.groups.initial_rebalance_delay;
    }
}

section! {
    /// The `topic_defaults` section.
    ///
    /// `partitions` and `replication_factor` apply to topics that are created automatically, and when a
    /// CreateTopics request gives -1.
    #[derive(Default)]
    TopicSettings "topic_defaults" {
        /// The number of partitions.
        partitions: Option<u32>, Count, "Partitions of a new topic",
            within 1..=MAX_PARTITIONS_PER_TOPIC, sets coordinator.topic_defaults.partitions;
        /// The number of replicas of each partition, at most the number of nodes, including those that are down.
        /// A standalone node takes only 1. Default: 3, or 1 on a standalone node.
        replication_factor: Option<u32>, Count, "Replicas of a new topic",
            within 1..=15, sets coordinator.topic_defaults.replication_factor;
        /// Whether a Metadata request for an unknown topic creates it, if the client allows that.
        auto_create: Option<bool>, Switch, "Whether a Metadata request may create a topic",
            sets coordinator.topic_defaults.auto_create;
    }
}

section! {
    /// The `placement` section. The defaults are those of [`crate::placement::PlacementConfig`] and
    /// [`crate::placement::Limits`].
    ///
    /// One replica may always move, even if it exceeds a limit on bytes.
    #[derive(Default)]
    PlacementSettings "placement" {
        /// The name of the placement strategy for new topics, such as `copyset:10`. With `balanced`, the
        /// controller also keeps the numbers of preferred leaders even.
        strategy: Option<String>, Text, "The placement strategy for new topics";
        /// Whether the replicas of a partition are spread over racks.
        rack_aware: Option<bool>, Switch, "Whether replicas prefer distinct racks",
            sets coordinator.placement.rack_aware;
        /// The number of points on the ring of the consistent hashing strategy, for a node with the default
        /// weight of 100.
        virtual_nodes: Option<u32>, Count, "Points per node on the hash ring",
            within 1..=MAX_VIRTUAL_NODES, sets coordinator.placement.virtual_nodes;
        /// The maximum number of replicas on one node. 0 means no limit.
        max_partitions_per_node: Option<u32>, Count, "Maximum replicas on one node; 0 is unlimited",
            sets coordinator.placement.max_partitions_per_node;
        /// The maximum number of concurrent replica moves.
        max_moves: Option<usize>, Count, "Concurrent replica moves",
            within 1..=10_000, sets coordinator.move_limits.max_concurrent;
        /// The maximum number of concurrent replica moves per node.
        max_moves_per_node: Option<usize>, Count, "Concurrent replica moves per node",
            within 1..=10_000, sets coordinator.move_limits.max_moves_per_node;
        /// The maximum total size of the replicas being moved. 0 means no limit.
        max_bytes_in_flight: Option<u64>, Bytes, "Total size of moving replicas; 0 is unlimited",
            sets coordinator.move_limits.max_bytes_in_flight;
        /// The maximum size of the replicas being moved to one node. 0 means no limit.
        max_bytes_in_per_node: Option<u64>, Bytes, "Size of replicas moving to one node; 0 is unlimited",
            sets coordinator.move_limits.max_bytes_in_per_node;
        /// The maximum size of the replicas being moved from one node. 0 means no limit.
        max_bytes_out_per_node: Option<u64>, Bytes, "Size of replicas moving from one node; 0 is unlimited",
            sets coordinator.move_limits.max_bytes_out_per_node;
    }
}
