//! A partition's state in the cluster metadata, and the proposal with which its leader changes the
//! ISR. The metadata state machine decides this state, and the replication core acts on it.

use serde::{Deserialize, Serialize};

use crate::cluster::epochs::{LeaderEpoch, NodeEpoch, PartitionEpoch};
use crate::cluster::ids::{BrokerId, PartitionId};

/// When a record counts as stored by a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Durability {
    /// A record counts as stored once it has been synced to stable storage.
    #[default]
    Fsync,
    /// A record counts as stored once it has been appended, even if it is only in the page cache.
    /// This is Kafka's behavior.
    Replicated,
}

/// A topic's retention and segment settings.
///
/// Retention deletes only whole segments of committed records. By default, all records are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogConfig {
    /// `retention.ms`: a segment is deleted once its newest record is older than this. `None` means
    /// no time limit. If timestamps are missing or in the future, the segment's arrival time is
    /// used instead.
    pub retention_ms: Option<u64>,
    /// `retention.bytes`: the oldest segments are deleted as long as the remaining ones total at
    /// least this size. `None` means no size limit.
    pub retention_bytes: Option<u64>,
    /// `segment.bytes`: the log rolls to a new segment before the active one would exceed this
    /// size.
    pub segment_bytes: u64,
    /// `segment.ms`: the log rolls to a new segment once the active one spans more than this time,
    /// so that a slow trickle of records cannot keep old ones from expiring.
    pub segment_ms: u64,
}

impl LogConfig {
    /// The minimum `segment.bytes`.
    pub const MIN_SEGMENT_BYTES: u64 = 1024 * 1024;
    /// The maximum `segment.bytes`. In Kafka the setting is a 32-bit integer.
    pub const MAX_SEGMENT_BYTES: u64 = 2_147_483_647;
    /// The minimum `segment.ms` that [`LogConfig::out_of_range`] accepts.
    pub const MIN_SEGMENT_MS: u64 = 1_000;

    /// Returns the Kafka name and the allowed range of the first setting that is out of range.
    pub fn out_of_range(&self) -> Option<(&'static str, &'static str)> {
        let max = i64::MAX.unsigned_abs();
        let beyond = |value: Option<u64>| value.is_some_and(|value| value > max);
        let segments = Self::MIN_SEGMENT_BYTES..=Self::MAX_SEGMENT_BYTES;
        if !segments.contains(&self.segment_bytes) {
            Some(("segment.bytes", "1048576..=2147483647"))
        } else if !(Self::MIN_SEGMENT_MS..=max).contains(&self.segment_ms) {
            Some(("segment.ms", "1000..=9223372036854775807"))
        } else if beyond(self.retention_ms) {
            Some(("retention.ms", "-1..=9223372036854775807"))
        } else if beyond(self.retention_bytes) {
            Some(("retention.bytes", "-1..=9223372036854775807"))
        } else {
            None
        }
    }

    /// Like [`LogConfig::out_of_range`], with Kafka's ranges: `segment.ms` may be as low as 1. Logs
    /// work with these values, but the metadata accepts them only from level 4 on.
    pub fn out_of_kafka_range(&self) -> Option<(&'static str, &'static str)> {
        if !(1..=i64::MAX.unsigned_abs()).contains(&self.segment_ms) {
            return Some(("segment.ms", "1..=9223372036854775807"));
        }
        let segment_ms = Self::MIN_SEGMENT_MS;
        Self {
            segment_ms,
            ..*self
        }
        .out_of_range()
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            retention_ms: None,
            retention_bytes: None,
            segment_bytes: 256 << 20,
            segment_ms: 7 * 24 * 60 * 60 * 1000,
        }
    }
}

/// Whether the partition has recovered from an unclean election.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum RecoveryState {
    /// No records are known to be missing.
    #[default]
    Recovered,
    /// An unclean leader was elected and has not finished recovery. The ISR contains only that
    /// leader.
    Recovering,
}

/// A broker's state, as the controller sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FencedState {
    /// The broker may lead partitions and be in an ISR.
    Active,
    /// The broker has lost its session, or has not yet caught up with the metadata.
    Fenced,
    /// The broker is in controlled shutdown, and is handing over its leaderships (KIP-841).
    ShuttingDown,
    /// An operator has removed the broker. Its data directory (incarnation) can never rejoin. A
    /// node with a new data directory may register under the same name, and takes over the broker
    /// id and the replicas.
    Removed,
}

/// One partition's state in the cluster metadata.
///
/// # Invariants
/// The metadata state machine asserts these after every command:
/// - `isr`, `elr` and the leader are among `replicas`. No list has duplicates, and `isr` and `elr`
///   are disjoint.
/// - The leader is in the ISR.
/// - `leader_epoch` increases with every change of leader, and `partition_epoch` with every change
///   of any field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionState {
    /// The partition's id.
    pub id: PartitionId,
    /// The assigned replicas. The first is the preferred leader.
    pub replicas: Vec<BrokerId>,
    /// The in-sync replicas. Each has every committed record.
    pub isr: Vec<BrokerId>,
    /// The eligible leader replicas (KIP-966). They left the ISR while it was below the minimum
    /// size, so they still have every committed record.
    pub elr: Vec<BrokerId>,
    /// The members of the last non-empty ISR. They are used for recovery when no replica is
    /// electable.
    pub last_known_isr: Vec<BrokerId>,
    /// The leader, if there is one.
    pub leader: Option<BrokerId>,
    /// Increases with every change of leader.
    pub leader_epoch: LeaderEpoch,
    /// Increases with every change of this state.
    pub partition_epoch: PartitionEpoch,
    /// State of recovery from an unclean election.
    pub recovery: RecoveryState,
    /// The topic's `min.insync.replicas`. During a reassignment, it is capped at the partition's
    /// previous number of replicas.
    pub min_isr: u32,
    /// Whether a replica must sync a record before the record counts as stored there.
    pub durability: Durability,
}

impl PartitionState {
    /// The minimum ISR size needed to commit records: `min(min_isr, replicas)`, and at least 1.
    pub fn effective_min_isr(&self) -> usize {
        usize::try_from(self.min_isr)
            .unwrap_or(usize::MAX)
            .min(self.replicas.len())
            .max(1)
    }

    /// Whether the ISR is too small to commit records.
    pub fn is_under_min_isr(&self) -> bool {
        self.isr.len() < self.effective_min_isr()
    }

    /// Whether `broker` is an assigned replica.
    pub fn is_replica(&self, broker: BrokerId) -> bool {
        self.replicas.contains(&broker)
    }
}

/// A replica that a leader proposes for the ISR. It carries the node epoch (Kafka's broker epoch)
/// from the replica's fetch requests, so that the controller can reject it if the broker has
/// registered again since (KIP-903).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsrMember {
    /// The broker.
    pub broker: BrokerId,
    /// The node epoch (Kafka's broker epoch) that the broker sent in its fetch requests.
    pub node_epoch: NodeEpoch,
}

/// A leader's proposal of a new ISR for one partition (KIP-497).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterPartitionProposal {
    /// The partition.
    pub partition: PartitionId,
    /// The proposer's leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal is based on.
    pub partition_epoch: PartitionEpoch,
    /// The complete new ISR.
    pub new_isr: Vec<IsrMember>,
    /// The new recovery state.
    pub recovery: RecoveryState,
}

/// The controller's response for one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlterPartitionOutcome {
    /// The partition.
    pub partition: PartitionId,
    /// The partition's new state, or why the proposal was rejected.
    pub result: Result<PartitionState, AlterPartitionError>,
}

/// Why an ISR proposal was rejected. Nothing changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AlterPartitionError {
    /// No such partition. The leader waits for newer metadata.
    #[error("unknown partition")]
    UnknownPartition,
    /// The proposal's epochs are ahead of this node's state, so this node is no longer the
    /// controller (KAFKA-14154). Retry at the current controller.
    #[error("not the controller")]
    NotController,
    /// A newer leader epoch exists. The sender is no longer the leader, and waits for newer
    /// metadata.
    #[error("fenced by a newer leader epoch")]
    FencedLeaderEpoch,
    /// The partition epoch is stale. The leader waits for newer metadata and proposes again.
    #[error("the partition epoch is not current")]
    InvalidUpdateVersion,
    /// A proposed member is fenced, shutting down or unknown, or has a stale node epoch (KIP-841,
    /// KIP-903). The leader reverts to the last committed ISR.
    #[error("a proposed replica is not eligible")]
    IneligibleReplica,
    /// The sender is not the partition's leader, or the proposed ISR omits the leader or includes a
    /// broker that is not a replica.
    #[error("invalid request")]
    InvalidRequest,
    /// The sender's own node epoch is stale. It must register again.
    #[error("stale node epoch")]
    StaleNodeEpoch,
}
