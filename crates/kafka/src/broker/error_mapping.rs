//! The only place that converts the cluster's errors into a [`BrokerError`].
//!
//! Every variant is listed. The enums are `#[non_exhaustive]`, so each match also needs a wildcard,
//! but the lint below fails as soon as a new variant would reach it. A temporary condition or an
//! unknown outcome always maps to an error that clients retry.
#![deny(clippy::wildcard_enum_match_arm)]

use rivven_auth::SecurityError;
use rivven_coordinator::CoordinatorError;
use rivven_coordinator::metadata::Rejection;
use rivven_coordinator::placement::PlacementError;
use rivven_coordinator::replication::ReplicationError;
use rivven_core_types::{PartitionState, ProposeError};

use super::TopicFailure;
use super::error::{BrokerError, CurrentLeader};

/// The kind of admin operation that failed. For a few errors, Kafka's code depends on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Creates a topic or adds partitions.
    Create,
    /// Like `Create`, with replicas that the client has chosen.
    CreateAssigned,
    /// Changes or deletes a topic, reassigns a partition, or elects a leader.
    Change,
}

/// Converts the error of an admin operation, and keeps its text for the client.
pub(crate) fn admin_failure(error: &CoordinatorError, operation: Operation) -> TopicFailure {
    TopicFailure::new(coordinator_error(error, operation), error.to_string())
}

impl From<SecurityError> for TopicFailure {
    fn from(error: SecurityError) -> Self {
        Self::new(security_error(&error), error.to_string())
    }
}

/// Converts the error of a fetch or a produce. `partition` is the affected partition's state in
/// this node's metadata, and supplies the leader hint.
pub(crate) fn replication_error(
    error: &ReplicationError,
    partition: Option<&PartitionState>,
) -> BrokerError {
    use ReplicationError as E;
    let leader = partition.and_then(|partition| {
        Some(CurrentLeader {
            broker: partition.leader?,
            epoch: partition.leader_epoch,
        })
    });
    match error {
        // The metadata may list the partition before its replica has been opened on this node.
        E::UnknownPartition { .. } if partition.is_some() => BrokerError::NotLeader { leader },
        E::UnknownPartition { .. } => BrokerError::UnknownPartition,
        E::NotLeader { .. } | E::ControllerContactLost | E::Shutdown => {
            BrokerError::NotLeader { leader }
        }
        E::NoLeader { .. } => BrokerError::LeaderNotAvailable,
        E::NotEnoughReplicas { .. } => BrokerError::NotEnoughReplicas,
        E::NotEnoughReplicasAfterAppend { .. } => BrokerError::NotEnoughReplicasAfterAppend,
        E::OutOfOrderSequence { .. } => BrokerError::OutOfOrderSequence,
        E::InvalidProducerEpoch { .. } => BrokerError::InvalidProducerEpoch,
        E::OffsetOutOfRange { .. } => BrokerError::OffsetOutOfRange,
        E::OffsetNotAvailable => BrokerError::OffsetNotAvailable,
        E::FencedLeaderEpoch { .. } => BrokerError::FencedLeaderEpoch { leader },
        E::UnknownLeaderEpoch { .. } | E::UnknownReplica { .. } | E::StaleNodeEpoch { .. } => {
            BrokerError::UnknownLeaderEpoch
        }
        E::InvalidRequest(_) => BrokerError::InvalidRecord,
        E::RequestTimedOut { .. } => BrokerError::TimedOut,
        E::Overloaded { .. } | E::NoDescriptor => BrokerError::Unavailable,
        E::LogUnavailable { .. } | E::OffsetsExhausted | E::DiskFull => BrokerError::Storage,
        E::InvalidConfig { .. } => internal(error),
        E::Transaction(error) => BrokerError::Transaction(*error),
        E::TooManyOpenTransactions { .. } => BrokerError::TooManyOpenTransactions,
        E::SalvagedBatch => BrokerError::SalvagedBatch,
        E::ReadOnlyMirror => BrokerError::ReadOnlyMirror,
        _ => internal(error),
    }
}

fn coordinator_error(error: &CoordinatorError, operation: Operation) -> BrokerError {
    use CoordinatorError as E;
    match error {
        E::Rejected(rejection) => rejection_error(rejection, operation),
        E::Placement(error) => placement_error(error),
        E::Propose(error) => propose_error(error),
        E::Replication(error) => replication_error(error, None),
        E::InvalidRequest(_) if operation == Operation::Change => BrokerError::InvalidRequest,
        // The number of partitions does not increase, or is too large for one metadata command.
        E::InvalidRequest(_) => BrokerError::InvalidPartitions,
        E::InvalidAssignment(_) => BrokerError::InvalidReplicaAssignment,
        E::TooManyPartitions { .. } => BrokerError::PolicyViolation,
        E::PreferredLeaderNotAvailable { .. } => BrokerError::PreferredLeaderNotAvailable,
        // The metadata command may have been applied, or may still be.
        E::NotYet | E::RaftStore(_) | E::Rpc(_) | E::Task(_) | E::UnexpectedAnswer(_) => {
            BrokerError::TimedOut
        }
        // This node is starting or stopping. A retry may succeed, here or at another broker.
        E::NotRegistered
        | E::NotReady { .. }
        | E::Shutdown
        | E::Failed(_)
        | E::JobPanicked { .. } => BrokerError::Unavailable,
        E::DataDir(_) | E::LogStore(_) | E::Log(_) => BrokerError::Storage,
        // These errors keep a node from starting, so no request should cause them.
        E::Config(_)
        | E::Runtime(_)
        | E::Resolve { .. }
        | E::Transport(_)
        | E::Swim(_)
        | E::NameTaken { .. }
        | E::Removed { .. }
        | E::Cloned { .. }
        | E::StaleDataDir { .. }
        | E::Excluded { .. }
        | E::OtherHistory { .. }
        | E::DataDirLost { .. }
        | E::RecoveryInterrupted => internal(error),
        _ => internal(error),
    }
}

fn rejection_error(rejection: &Rejection, operation: Operation) -> BrokerError {
    use Rejection as E;
    match rejection {
        E::TopicExists { .. } | E::TopicIdExists { .. } => BrokerError::TopicExists,
        E::Security(error) => security_error(error),
        E::TopicNameCollides { .. } => BrokerError::InvalidTopic,
        E::UnknownTopic { .. } | E::UnknownTopicId { .. } | E::UnknownPartition { .. } => {
            BrokerError::UnknownPartition
        }
        E::InvalidPartitionCount { .. } => BrokerError::InvalidPartitions,
        E::InvalidReplicationFactor { .. } if operation == Operation::CreateAssigned => {
            BrokerError::InvalidReplicaAssignment
        }
        E::InvalidReplicationFactor { .. } => BrokerError::InvalidReplicationFactor,
        E::InvalidMinIsr { .. } | E::InvalidTopicConfig { .. } | E::InvalidConfig { .. } => {
            BrokerError::InvalidConfig
        }
        E::NoActiveReplica { .. } if operation == Operation::Change => {
            BrokerError::EligibleLeadersNotAvailable
        }
        E::NoActiveReplica { .. }
        | E::DuplicateReplica { .. }
        | E::UnknownBroker { .. }
        | E::InvalidTarget { .. }
        | E::UnsafeReassignment { .. } => BrokerError::InvalidReplicaAssignment,
        E::NoReassignment { .. } => BrokerError::NoReassignmentInProgress,
        E::ElectionNotNeeded { .. } => BrokerError::ElectionNotNeeded,
        E::AwaitingEligibleReplica { .. } | E::MissingClaim { .. } => {
            BrokerError::EligibleLeadersNotAvailable
        }
        E::TooManyItems { .. }
        | E::TooManyBrokers { .. }
        | E::MirrorRefused { .. }
        | E::BucketRefused { .. } => BrokerError::PolicyViolation,
        E::LevelTooLow { .. } | E::LevelUnsupported { .. } => BrokerError::UnsupportedVersion,
        E::InvalidClaim { .. } | E::BrokerInUse { .. } | E::LastElectableReplica { .. } => {
            BrokerError::InvalidRequest
        }
        // The cluster is still bootstrapping, or its metadata has changed since this node built the
        // command.
        E::NotFormed
        | E::StalePartitionEpoch { .. }
        | E::StaleNodeEpoch { .. }
        | E::StaleLevel { .. }
        | E::BrokerShuttingDown { .. } => BrokerError::Unavailable,
        E::ProducerIdsExhausted | E::EpochsExhausted => internal(rejection),
        // Kafka sends such errors only from the controller to a broker, never to a client.
        E::ForeignCluster { .. }
        | E::RaftIdInUse { .. }
        | E::BrokerRemoved { .. }
        | E::BalancerRefused { .. } => internal(rejection),
        _ => internal(rejection),
    }
}

fn security_error(error: &SecurityError) -> BrokerError {
    use SecurityError as E;
    match error {
        E::Invalid { .. } => BrokerError::InvalidRequest,
        E::UnacceptableCredential { .. } => BrokerError::UnacceptableCredential,
        E::DuplicateCredential { .. } => BrokerError::DuplicateResource,
        E::UnknownCredential { .. } => BrokerError::ResourceNotFound,
        E::LimitExceeded { .. } => BrokerError::PolicyViolation,
        _ => internal(error),
    }
}

fn placement_error(error: &PlacementError) -> BrokerError {
    use PlacementError as E;
    match error {
        E::NotEnoughNodes { .. }
        | E::NoCapacity { .. }
        | E::NoRackCapacity { .. }
        | E::InvalidReplicationFactor { .. } => BrokerError::InvalidReplicationFactor,
        E::PartitionOutOfRange { .. } => BrokerError::InvalidPartitions,
        E::DuplicateReplica { .. } => BrokerError::InvalidReplicaAssignment,
        E::InvalidTopic(_) => BrokerError::InvalidTopic,
        // A newer build placed the topic's existing partitions, with an algorithm that this build
        // lacks.
        E::UnknownStrategy { .. } | E::NewerAlgorithm { .. } => BrokerError::UnsupportedVersion,
        // This node's configuration is invalid.
        E::InvalidVirtualNodes { .. } | E::InvalidScatterWidth { .. } | E::InvalidNode(_) => {
            internal(error)
        }
        _ => internal(error),
    }
}

fn propose_error(error: &ProposeError) -> BrokerError {
    use ProposeError as E;
    match error {
        E::Unknown { .. } => BrokerError::TimedOut,
        // The node has already retried until the deadline. A Kafka broker that cannot forward a
        // request to the controller also reports a timeout.
        E::NotLeader { .. } | E::NotInitialized | E::Overloaded | E::Unavailable { .. } => {
            BrokerError::Unavailable
        }
        E::TooLarge { .. } | E::BatchTooLarge { .. } => BrokerError::PolicyViolation,
        E::NotUnderstood { .. } => BrokerError::UnsupportedVersion,
        _ => internal(error),
    }
}

/// Logs the cause, which the error code does not convey.
fn internal(error: &dyn std::error::Error) -> BrokerError {
    tracing::warn!(%error, "a Kafka request failed with an internal error");
    BrokerError::Internal
}
