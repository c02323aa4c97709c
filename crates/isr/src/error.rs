//! The errors of replication calls.

use std::time::Duration;

use rivven_core_types::transaction::TransactionError;
use rivven_core_types::{
    BrokerId, LeaderEpoch, LogError, NodeEpoch, Offset, PartitionId, ProducerEpoch,
};

/// Why a replication call failed.
///
/// Each variant states whether the log may have changed, and maps to one Kafka error code
/// ([`ReplicationError::kafka_code`]).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReplicationError {
    /// The partition has no replica on this node. Nothing changed; retriable after a metadata
    /// refresh.
    #[error("partition {partition} has no replica on this node")]
    UnknownPartition {
        /// The partition.
        partition: PartitionId,
    },
    /// This node does not lead the partition. If the write was refused before the append, nothing
    /// changed. A write that was waiting for its acknowledgement when leadership ended may still
    /// commit. Retriable at the leader.
    #[error("not the leader of the partition (leader: {leader_hint:?})")]
    NotLeader {
        /// The leader, if it is known.
        leader_hint: Option<BrokerId>,
    },
    /// The leader's controller session has expired, so another leader may exist. It refuses writes
    /// with acks=0 or acks=1, and requests for the latest offset. Nothing changed; retriable.
    #[error("the leader has lost contact with the controller")]
    ControllerContactLost,
    /// The ISR is smaller than `min.insync.replicas`, so the write was refused before the append.
    /// Nothing changed; retriable.
    #[error("{in_sync} in-sync replicas; acks=all needs {required}")]
    NotEnoughReplicas {
        /// The size of the committed ISR.
        in_sync: usize,
        /// The required size.
        required: usize,
    },
    /// The ISR fell below `min.insync.replicas` after the append. The record is in the log and may
    /// commit later. Retriable; an idempotent producer's retry is deduplicated.
    #[error("only {in_sync} in-sync replicas are left after the append; acks=all needs {required}")]
    NotEnoughReplicasAfterAppend {
        /// The size of the committed ISR.
        in_sync: usize,
        /// The required size.
        required: usize,
    },
    /// The batch's sequence number does not follow the producer's previous one (KIP-98). Nothing
    /// changed; retriable once the preceding batch has been appended.
    #[error("sequence {found} does not continue the producer's last; expected {expected}")]
    OutOfOrderSequence {
        /// The expected sequence number.
        expected: i32,
        /// The batch's sequence number.
        found: i32,
    },
    /// The producer has already written with a newer epoch (KIP-98, KIP-360). Nothing changed; not
    /// retriable.
    #[error("producer epoch {found} is lower than the current {current}")]
    InvalidProducerEpoch {
        /// The current epoch.
        current: ProducerEpoch,
        /// The batch's epoch.
        found: ProducerEpoch,
    },
    /// The offset lies outside the log. Nothing changed; the caller must choose another offset.
    #[error("offset {requested} is outside {log_start}..={log_end}")]
    OffsetOutOfRange {
        /// The requested offset.
        requested: Offset,
        /// The log start offset.
        log_start: Offset,
        /// The end of the readable range.
        log_end: Offset,
    },
    /// The replica does not know yet how far the log is committed, as after a leader change
    /// (KIP-207). Nothing changed; retriable.
    #[error("the high watermark of the new leader epoch is not known yet")]
    OffsetNotAvailable,
    /// The caller's leader epoch is older than the leader's (KIP-320). Nothing changed; retriable
    /// after a metadata refresh.
    #[error("leader epoch {requested} is fenced by {current}")]
    FencedLeaderEpoch {
        /// The leader's epoch.
        current: LeaderEpoch,
        /// The epoch in the request.
        requested: LeaderEpoch,
    },
    /// The caller's leader epoch is newer than this node's metadata (KIP-320). Nothing changed;
    /// retriable.
    #[error("leader epoch {requested} is not known yet; this node is at {current}")]
    UnknownLeaderEpoch {
        /// This node's epoch.
        current: LeaderEpoch,
        /// The epoch in the request.
        requested: LeaderEpoch,
    },
    /// The fetching broker is not an assigned replica. Nothing changed; retriable while the
    /// metadata propagates.
    #[error("broker {broker} is not an assigned replica")]
    UnknownReplica {
        /// The broker.
        broker: BrokerId,
    },
    /// The fetch carries a different node epoch than the broker's registration in the metadata
    /// (KIP-903). Nothing changed; retriable once the two agree.
    #[error("broker {broker} fetched under node epoch {found:?}; the metadata says {expected:?}")]
    StaleNodeEpoch {
        /// The broker.
        broker: BrokerId,
        /// The epoch in this node's metadata, if the broker is known.
        expected: Option<NodeEpoch>,
        /// The epoch in the request.
        found: NodeEpoch,
    },
    /// The request is invalid. Nothing changed; not retriable.
    #[error("invalid request: {0}")]
    InvalidRequest(&'static str),
    /// The write was not acknowledged in time. The record may be in the log and may commit;
    /// retriable for an idempotent producer.
    #[error("not acknowledged within {waited:?}")]
    RequestTimedOut {
        /// How long the call waited.
        waited: Duration,
    },
    /// A queue is full. Nothing changed; retry later.
    #[error("the {queue} queue is full")]
    Overloaded {
        /// The queue's name.
        queue: &'static str,
    },
    /// The log could not open a file because the process is out of file descriptors. Nothing
    /// changed; retry later.
    #[error("no file descriptor is left")]
    NoDescriptor,
    /// The disk is full, or down to the reserve for metadata and deletion. Nothing changed; retry
    /// later.
    #[error("the disk of this node is full")]
    DiskFull,
    /// The partition's log is offline because its disk failed or its data is corrupt (fail-stop). A
    /// write that was waiting may or may not be stored; retriable at another leader.
    #[error("the log of the partition is offline: {reason}")]
    LogUnavailable {
        /// What failed.
        reason: String,
    },
    /// The partition has run out of offsets. Nothing changed; not retriable.
    #[error("no offsets are left in the partition")]
    OffsetsExhausted,
    /// A configuration value is out of range. Nothing changed; fix the configuration.
    #[error("replication config: {field} {problem}")]
    InvalidConfig {
        /// The field.
        field: &'static str,
        /// What is wrong and what is allowed.
        problem: &'static str,
    },
    /// The manager is shutting down. A write that was waiting may be stored; retriable at another
    /// node.
    #[error("replication is shutting down")]
    Shutdown,
    /// The partition got no leader in time. Nothing changed; retriable.
    #[error(
        "partition {partition} has had no leader for {waited:?}; are all its replicas running?"
    )]
    NoLeader {
        /// The partition.
        partition: PartitionId,
        /// How long the call waited.
        waited: Duration,
    },
    /// The transaction coordinator has refused the write, or the write does not fit its producer's
    /// transaction in this partition. Nothing was appended; retriable if the cause is.
    #[error(transparent)]
    Transaction(#[from] TransactionError),
    /// The partition has as many open transactions as
    /// [`max_producers`](crate::ReplicationConfig::max_producers) allows. Nothing changed; retriable
    /// once one of them has ended.
    #[error("the partition already has {max} open transactions")]
    TooManyOpenTransactions {
        /// The limit.
        max: usize,
    },
    /// The partition copies that of another cluster, and nothing else may change it. Nothing changed.
    #[error("the topic is a mirror, and is read-only until its link is promoted")]
    ReadOnlyMirror,
    /// The batch is a retry, and a salvage has given up the original. Nothing changed; not retriable
    /// with the same sequence number.
    #[error("the batch is a retry, and a salvage has given up its records")]
    SalvagedBatch,
}

impl ReplicationError {
    /// The Kafka protocol's error code for this error.
    pub const fn kafka_code(&self) -> i16 {
        match self {
            Self::OffsetOutOfRange { .. } => 1,
            Self::UnknownPartition { .. } => 3,
            Self::NoLeader { .. } => 5,
            Self::NotLeader { .. } | Self::ControllerContactLost | Self::Shutdown => 6,
            // Kafka has no code for overload. This one makes every client back off and retry.
            Self::RequestTimedOut { .. } | Self::Overloaded { .. } | Self::NoDescriptor => 7,
            Self::UnknownReplica { .. } => 9,
            Self::NotEnoughReplicas { .. } => 19,
            Self::NotEnoughReplicasAfterAppend { .. } => 20,
            Self::InvalidRequest(_) => 42,
            Self::ReadOnlyMirror => 44,
            Self::OutOfOrderSequence { .. } | Self::SalvagedBatch => 45,
            Self::InvalidProducerEpoch { .. } => 47,
            Self::LogUnavailable { .. } | Self::OffsetsExhausted | Self::DiskFull => 56,
            Self::FencedLeaderEpoch { .. } => 74,
            Self::UnknownLeaderEpoch { .. } => 75,
            Self::StaleNodeEpoch { .. } => 77,
            Self::OffsetNotAvailable => 78,
            Self::InvalidConfig { .. } => 40,
            Self::TooManyOpenTransactions { .. } => 7,
            Self::Transaction(error) => match error {
                TransactionError::NotEnabled => 35,
                TransactionError::InvalidId => 42,
                TransactionError::OverBudget | TransactionError::TooLarge => 44,
                TransactionError::Fenced => 47,
                TransactionError::UnknownProducer => 49,
                // As in Kafka: every client retries a write after this code.
                error if error.is_retriable() => 19,
                _ => 48,
            },
        }
    }

    /// Whether the same call may succeed later, here or at the leader.
    pub const fn is_retriable(&self) -> bool {
        if let Self::Transaction(error) = self {
            return error.is_retriable();
        }
        !matches!(
            self,
            Self::OffsetOutOfRange { .. }
                | Self::InvalidRequest(_)
                | Self::InvalidProducerEpoch { .. }
                | Self::OffsetsExhausted
                | Self::InvalidConfig { .. }
                | Self::ReadOnlyMirror
                | Self::SalvagedBatch
        )
    }

    /// Whether the record may be in the log although the call failed. Only an idempotent producer
    /// can retry such a write without risking a duplicate.
    pub const fn outcome_unknown(&self) -> bool {
        matches!(
            self,
            Self::NotLeader { .. }
                | Self::NotEnoughReplicasAfterAppend { .. }
                | Self::RequestTimedOut { .. }
                | Self::LogUnavailable { .. }
                | Self::Shutdown
        )
    }

    /// Converts a log error.
    pub(crate) fn from_log(error: &LogError) -> Self {
        match error {
            LogError::OutOfRange {
                requested,
                start,
                end,
            } => Self::OffsetOutOfRange {
                requested: *requested,
                log_start: *start,
                log_end: *end,
            },
            LogError::OffsetsExhausted { .. } => Self::OffsetsExhausted,
            LogError::NotContiguous { .. } => {
                Self::InvalidRequest("the batch does not continue the log")
            }
            LogError::EpochRegression { .. } => {
                Self::InvalidRequest("the batch's leader epoch is lower than the log's last")
            }
            LogError::NoDescriptor(_) => Self::NoDescriptor,
            LogError::NoSpace(_) => Self::DiskFull,
            // Continuing is unsafe after corruption, a disk failure or an unknown error.
            other => Self::LogUnavailable {
                reason: other.to_string(),
            },
        }
    }
}
