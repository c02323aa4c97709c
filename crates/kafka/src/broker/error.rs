//! The broker's errors, and the Kafka error code of each in every API.

use kafka_protocol::ResponseError as Kafka;
use rivven_core_types::transaction::TransactionError;
use rivven_core_types::{BrokerId, LeaderEpoch};

/// A partition's leader, as a hint for the client (KIP-951).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentLeader {
    /// The leader.
    pub broker: BrokerId,
    /// The leader's epoch.
    pub epoch: LeaderEpoch,
}

/// Why a [`Broker`](crate::Broker) operation failed.
///
/// [`BrokerError::code`] gives the general Kafka error code. Some APIs respond with a different
/// code, because clients handle only certain codes well in each API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BrokerError {
    /// No such topic or partition. Nothing changed; retriable, since the topic may be new.
    #[error("unknown topic or partition")]
    UnknownPartition,
    /// This broker does not lead the partition. Nothing changed; retriable elsewhere.
    #[error("not the leader of the partition")]
    NotLeader {
        /// The current leader, if this broker knows it.
        leader: Option<CurrentLeader>,
    },
    /// The client's leader epoch is older than this broker's. Nothing changed; retriable.
    #[error("the leader epoch is older than the current one")]
    FencedLeaderEpoch {
        /// The current leader, if this broker knows it.
        leader: Option<CurrentLeader>,
    },
    /// The client's leader epoch is newer than this broker's. Nothing changed; retriable.
    #[error("the leader epoch is newer than this broker knows")]
    UnknownLeaderEpoch,
    /// The partition has no leader. Nothing changed; retriable.
    #[error("the partition has no leader")]
    LeaderNotAvailable,
    /// The offset is outside the log. Never return this from a follower that is merely lagging.
    #[error("the offset is outside the log")]
    OffsetOutOfRange,
    /// A new leader's high watermark is not known yet (KIP-207). Retriable.
    #[error("the offset is not available yet")]
    OffsetNotAvailable,
    /// The ISR is smaller than `min.insync.replicas`. Nothing changed; retriable.
    #[error("fewer in-sync replicas than required")]
    NotEnoughReplicas,
    /// The batch was appended, but the ISR is smaller than `min.insync.replicas`. Retriable; a
    /// retry may duplicate the batch unless the producer is idempotent.
    #[error("appended, but fewer in-sync replicas than required")]
    NotEnoughReplicasAfterAppend,
    /// The operation did not complete in time, and may still complete. Retriable.
    #[error("timed out")]
    TimedOut,
    /// The partition's disk failed. Retriable once another broker leads the partition.
    #[error("storage error")]
    Storage,
    /// The broker is temporarily unavailable: it is starting, has no controller, or has a full
    /// queue. Nothing changed; retriable.
    #[error("temporarily unavailable")]
    Unavailable,
    /// The batch exceeds the size limit. Nothing changed.
    #[error("the batch is too large")]
    MessageTooLarge,
    /// The batch is invalid. Nothing changed.
    #[error("invalid record")]
    InvalidRecord,
    /// The idempotent producer skipped a sequence number. Nothing changed.
    #[error("out of order sequence number")]
    OutOfOrderSequence,
    /// The batch duplicates an old one that is stored, but whose offset is no longer known. Nothing
    /// changed.
    #[error("duplicate sequence number")]
    DuplicateSequence,
    /// A producer with this id and a newer epoch exists. Nothing changed.
    #[error("invalid producer epoch")]
    InvalidProducerEpoch,
    /// The broker has no state for this producer, which must restart with a new id. Nothing
    /// changed.
    #[error("unknown producer id")]
    UnknownProducerId,
    /// The topic exists already. Nothing changed.
    #[error("the topic already exists")]
    TopicExists,
    /// The topic's name is not allowed. Nothing changed.
    #[error("invalid topic name")]
    InvalidTopic,
    /// The number of partitions is not allowed. Nothing changed.
    #[error("invalid number of partitions")]
    InvalidPartitions,
    /// The replication factor is not allowed, or there are too few brokers. Nothing changed.
    #[error("invalid replication factor")]
    InvalidReplicationFactor,
    /// The replicas chosen by the client are not allowed. Nothing changed.
    #[error("invalid replica assignment")]
    InvalidReplicaAssignment,
    /// A configuration entry is unknown or not allowed. Nothing changed.
    #[error("invalid configuration")]
    InvalidConfig,
    /// The request is invalid or inconsistent. Nothing changed.
    #[error("invalid request")]
    InvalidRequest,
    /// Not every broker runs a version that supports the request. Nothing changed.
    #[error("not supported until all brokers are upgraded")]
    UnsupportedVersion,
    /// This broker is not the controller and could not reach it. Nothing changed; retriable.
    #[error("not the controller")]
    NotController,
    /// The partition needs no election: it has a leader, or the preferred replica already leads.
    /// Nothing changed.
    #[error("the partition has a leader")]
    ElectionNotNeeded,
    /// The preferred replica is not in sync, or not active. Nothing changed; retriable.
    #[error("the preferred leader is not available")]
    PreferredLeaderNotAvailable,
    /// The partition is not being reassigned. Nothing changed.
    #[error("no reassignment is in progress")]
    NoReassignmentInProgress,
    /// No replica that could lead is active. Nothing changed; retriable.
    #[error("no eligible replica is active")]
    EligibleLeadersNotAvailable,
    /// The request would exceed a limit of the cluster. Nothing changed.
    #[error("forbidden by policy")]
    PolicyViolation,
    /// The broker failed for a reason that the client did not cause, and that no other variant
    /// describes. Not retriable.
    #[error("internal error")]
    Internal,
    /// A user name or a SCRAM credential is not allowed. Nothing changed.
    #[error("unacceptable credential")]
    UnacceptableCredential,
    /// The request changes the same credential twice. Nothing changed.
    #[error("duplicate resource")]
    DuplicateResource,
    /// The credential to delete does not exist. Nothing changed.
    #[error("resource not found")]
    ResourceNotFound,
    /// The transaction coordinator refused the write, or could not be asked.
    #[error(transparent)]
    Transaction(TransactionError),
    /// The partition has as many open transactions as it may have producers. Nothing changed;
    /// retriable.
    #[error("the partition has too many open transactions")]
    TooManyOpenTransactions,
    /// The topic copies one of another cluster. Nothing changed.
    #[error("the topic is a mirror, and is read-only until its link is promoted")]
    ReadOnlyMirror,
    /// The batch is a retry, and a salvage has given up the original. Nothing changed.
    #[error("the batch is a retry, and a salvage has given up its records")]
    SalvagedBatch,
}

/// The general Kafka error of a transaction's error.
#[deny(clippy::wildcard_enum_match_arm)]
const fn transaction_error(error: TransactionError) -> Kafka {
    use TransactionError as E;
    match error {
        E::NotCoordinator => Kafka::NotCoordinator,
        E::Unavailable => Kafka::CoordinatorNotAvailable,
        E::Concurrent => Kafka::ConcurrentTransactions,
        E::Fenced => Kafka::ProducerFenced,
        E::UnknownProducer => Kafka::InvalidProducerIdMapping,
        E::InvalidState => Kafka::InvalidTxnState,
        E::InvalidTimeout { .. } => Kafka::InvalidTransactionTimeout,
        E::InvalidId => Kafka::InvalidRequest,
        E::OverBudget | E::TooLarge => Kafka::PolicyViolation,
        E::NotEnabled => Kafka::UnsupportedVersion,
        _ => Kafka::UnknownServerError,
    }
}

impl BrokerError {
    /// All variants, for tests that cover every response.
    #[cfg(test)]
    pub(crate) fn all(leader: Option<CurrentLeader>) -> Vec<Self> {
        vec![
            Self::UnknownPartition,
            Self::NotLeader { leader },
            Self::FencedLeaderEpoch { leader },
            Self::UnknownLeaderEpoch,
            Self::LeaderNotAvailable,
            Self::OffsetOutOfRange,
            Self::OffsetNotAvailable,
            Self::NotEnoughReplicas,
            Self::NotEnoughReplicasAfterAppend,
            Self::TimedOut,
            Self::Storage,
            Self::Unavailable,
            Self::MessageTooLarge,
            Self::InvalidRecord,
            Self::OutOfOrderSequence,
            Self::DuplicateSequence,
            Self::InvalidProducerEpoch,
            Self::UnknownProducerId,
            Self::TopicExists,
            Self::InvalidTopic,
            Self::InvalidPartitions,
            Self::InvalidReplicationFactor,
            Self::InvalidReplicaAssignment,
            Self::InvalidConfig,
            Self::InvalidRequest,
            Self::UnsupportedVersion,
            Self::NotController,
            Self::ElectionNotNeeded,
            Self::PreferredLeaderNotAvailable,
            Self::NoReassignmentInProgress,
            Self::EligibleLeadersNotAvailable,
            Self::PolicyViolation,
            Self::Internal,
            Self::UnacceptableCredential,
            Self::DuplicateResource,
            Self::ResourceNotFound,
            Self::Transaction(TransactionError::InvalidState),
            Self::TooManyOpenTransactions,
            Self::ReadOnlyMirror,
            Self::SalvagedBatch,
        ]
    }

    const fn kafka(self) -> Kafka {
        match self {
            Self::UnknownPartition => Kafka::UnknownTopicOrPartition,
            Self::NotLeader { .. } => Kafka::NotLeaderOrFollower,
            Self::FencedLeaderEpoch { .. } => Kafka::FencedLeaderEpoch,
            Self::UnknownLeaderEpoch => Kafka::UnknownLeaderEpoch,
            Self::LeaderNotAvailable => Kafka::LeaderNotAvailable,
            Self::OffsetOutOfRange => Kafka::OffsetOutOfRange,
            Self::OffsetNotAvailable => Kafka::OffsetNotAvailable,
            Self::NotEnoughReplicas | Self::TooManyOpenTransactions => Kafka::NotEnoughReplicas,
            Self::NotEnoughReplicasAfterAppend => Kafka::NotEnoughReplicasAfterAppend,
            Self::TimedOut | Self::Unavailable => Kafka::RequestTimedOut,
            Self::Storage => Kafka::KafkaStorageError,
            Self::MessageTooLarge => Kafka::MessageTooLarge,
            Self::InvalidRecord => Kafka::InvalidRecord,
            Self::OutOfOrderSequence | Self::SalvagedBatch => Kafka::OutOfOrderSequenceNumber,
            Self::DuplicateSequence => Kafka::DuplicateSequenceNumber,
            Self::InvalidProducerEpoch => Kafka::InvalidProducerEpoch,
            Self::UnknownProducerId => Kafka::UnknownProducerId,
            Self::TopicExists => Kafka::TopicAlreadyExists,
            Self::InvalidTopic => Kafka::InvalidTopicException,
            Self::InvalidPartitions => Kafka::InvalidPartitions,
            Self::InvalidReplicationFactor => Kafka::InvalidReplicationFactor,
            Self::InvalidReplicaAssignment => Kafka::InvalidReplicaAssignment,
            Self::InvalidConfig => Kafka::InvalidConfig,
            Self::InvalidRequest => Kafka::InvalidRequest,
            Self::UnsupportedVersion => Kafka::UnsupportedVersion,
            Self::NotController => Kafka::NotController,
            Self::ElectionNotNeeded => Kafka::ElectionNotNeeded,
            Self::PreferredLeaderNotAvailable => Kafka::PreferredLeaderNotAvailable,
            Self::NoReassignmentInProgress => Kafka::NoReassignmentInProgress,
            Self::EligibleLeadersNotAvailable => Kafka::EligibleLeadersNotAvailable,
            Self::PolicyViolation | Self::ReadOnlyMirror => Kafka::PolicyViolation,
            Self::Internal => Kafka::UnknownServerError,
            Self::UnacceptableCredential => Kafka::UnacceptableCredential,
            Self::DuplicateResource => Kafka::DuplicateResource,
            Self::ResourceNotFound => Kafka::ResourceNotFound,
            Self::Transaction(error) => transaction_error(error),
        }
    }

    /// The general Kafka error code.
    pub const fn code(self) -> i16 {
        self.kafka().code()
    }

    /// Whether the same request may succeed later, here or at another broker.
    pub const fn is_retriable(self) -> bool {
        if let Self::Transaction(error) = self {
            return error.is_retriable();
        }
        matches!(
            self,
            Self::UnknownPartition
                | Self::NotLeader { .. }
                | Self::FencedLeaderEpoch { .. }
                | Self::UnknownLeaderEpoch
                | Self::LeaderNotAvailable
                | Self::OffsetNotAvailable
                | Self::NotEnoughReplicas
                | Self::NotEnoughReplicasAfterAppend
                | Self::TimedOut
                | Self::Storage
                | Self::Unavailable
                | Self::NotController
                | Self::PreferredLeaderNotAvailable
                | Self::EligibleLeadersNotAvailable
                | Self::TooManyOpenTransactions
        )
    }

    /// The leader hint for the client, if the error carries one.
    pub const fn current_leader(self) -> Option<CurrentLeader> {
        if let Self::NotLeader { leader } | Self::FencedLeaderEpoch { leader } = self {
            leader
        } else {
            None
        }
    }

    /// The code for a Produce response. Every leadership error becomes `NOT_LEADER_OR_FOLLOWER`
    /// (6). librdkafka fails the delivery on `FENCED_LEADER_EPOCH` (74), which is fatal to an
    /// idempotent producer. It does the same on `UNKNOWN_SERVER_ERROR` (-1), although another leader
    /// may accept the batch, so an internal error becomes `KAFKA_STORAGE_ERROR` (56).
    pub(crate) const fn produce_code(self) -> i16 {
        if let Self::Transaction(error) = self {
            if matches!(error, TransactionError::Fenced) {
                return Kafka::InvalidProducerEpoch.code();
            }
            // Report these errors as `NOT_ENOUGH_REPLICAS`, because producers do not retry a
            // coordinator's error codes in a Produce response. `NotEnabled` is retriable too: a
            // producer gets this far only once transactions are enabled, so this node's metadata is
            // merely behind.
            if error.is_retriable() || matches!(error, TransactionError::NotEnabled) {
                return Kafka::NotEnoughReplicas.code();
            }
        }
        if matches!(self, Self::Internal) {
            return Kafka::KafkaStorageError.code();
        }
        if matches!(
            self,
            Self::NotLeader { .. }
                | Self::FencedLeaderEpoch { .. }
                | Self::UnknownLeaderEpoch
                | Self::LeaderNotAvailable
                | Self::NotController
                | Self::OffsetNotAvailable
        ) {
            return Kafka::NotLeaderOrFollower.code();
        }
        self.code()
    }

    /// The code for a Fetch response. Errors without a Fetch code of their own become
    /// `KAFKA_STORAGE_ERROR` (56), which clients retry silently, whereas `REQUEST_TIMED_OUT` (7)
    /// and `UNSUPPORTED_COMPRESSION_TYPE` (76) reach the application. An unknown partition
    /// requested by topic id becomes `UNKNOWN_TOPIC_ID` (100).
    pub(crate) const fn fetch_code(self, by_id: bool) -> i16 {
        if by_id && matches!(self, Self::UnknownPartition) {
            return Kafka::UnknownTopicId.code();
        }
        if matches!(
            self,
            Self::LeaderNotAvailable | Self::OffsetNotAvailable | Self::NotController
        ) {
            return Kafka::NotLeaderOrFollower.code();
        }
        if matches!(
            self,
            Self::UnknownPartition
                | Self::NotLeader { .. }
                | Self::FencedLeaderEpoch { .. }
                | Self::UnknownLeaderEpoch
                | Self::OffsetOutOfRange
        ) {
            return self.code();
        }
        Kafka::KafkaStorageError.code()
    }

    /// The code for a ListOffsets response. `OFFSET_NOT_AVAILABLE` (78) exists only from version 5
    /// (KIP-207), and the leader epoch codes only from version 4. Temporary errors other than
    /// storage errors become `LEADER_NOT_AVAILABLE` (5).
    pub(crate) const fn list_offsets_code(self, version: i16) -> i16 {
        let epoch = matches!(
            self,
            Self::FencedLeaderEpoch { .. } | Self::UnknownLeaderEpoch
        );
        if epoch && version < 4 {
            return Kafka::NotLeaderOrFollower.code();
        }
        let early = matches!(self, Self::OffsetNotAvailable) && version < 5;
        if early
            || matches!(
                self,
                Self::TimedOut | Self::Unavailable | Self::NotController
            )
        {
            return Kafka::LeaderNotAvailable.code();
        }
        self.code()
    }

    /// The code for a failed idempotent InitProducerId: `COORDINATOR_LOAD_IN_PROGRESS`, which all clients
    /// retry. A request without a transactional id may go to any broker, so
    /// `COORDINATOR_NOT_AVAILABLE` (15) and `NOT_COORDINATOR` (16) are never used. kafka-python
    /// hangs on those two.
    pub(crate) const INIT_PRODUCER_ID_CODE: i16 = Kafka::CoordinatorLoadInProgress.code();
}
