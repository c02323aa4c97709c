//! Converts the coordinator's errors into the errors that clients receive.

use rivven_coordinator::metadata::Rejection;
use rivven_coordinator::placement::PlacementError;
use rivven_coordinator::replication::ReplicationError;
use rivven_coordinator::{ClusterCoordinator, CoordinatorError};
use rivven_core_types::PartitionId;

use crate::broker::TopicFailure;
use crate::broker::error::{BrokerError, CurrentLeader};

fn current_leader(
    partition: PartitionId,
    coordinator: &ClusterCoordinator,
) -> Option<CurrentLeader> {
    let state = coordinator.cluster_state();
    let record = state.partition(&partition)?;
    Some(CurrentLeader {
        broker: record.leader?,
        epoch: record.leader_epoch,
    })
}

/// Converts a replication error.
pub(crate) fn broker_error(
    error: ReplicationError,
    partition: PartitionId,
    coordinator: &ClusterCoordinator,
) -> BrokerError {
    use ReplicationError as E;
    let leader = || current_leader(partition, coordinator);
    match error {
        // The metadata may list the partition before its replica has been opened on this node.
        E::UnknownPartition { .. }
            if coordinator.cluster_state().partition(&partition).is_some() =>
        {
            BrokerError::NotLeader { leader: leader() }
        }
        E::UnknownPartition { .. } => BrokerError::UnknownPartition,
        E::NotLeader { .. } | E::ControllerContactLost | E::Shutdown => {
            BrokerError::NotLeader { leader: leader() }
        }
        E::NotEnoughReplicas { .. } => BrokerError::NotEnoughReplicas,
        E::NotEnoughReplicasAfterAppend { .. } => BrokerError::NotEnoughReplicasAfterAppend,
        E::OutOfOrderSequence { .. } => BrokerError::OutOfOrderSequence,
        E::InvalidProducerEpoch { .. } => BrokerError::InvalidProducerEpoch,
        E::OffsetOutOfRange { .. } => BrokerError::OffsetOutOfRange,
        E::OffsetNotAvailable => BrokerError::OffsetNotAvailable,
        E::FencedLeaderEpoch { .. } => BrokerError::FencedLeaderEpoch { leader: leader() },
        E::UnknownLeaderEpoch { .. } | E::UnknownReplica { .. } | E::StaleNodeEpoch { .. } => {
            BrokerError::UnknownLeaderEpoch
        }
        E::InvalidRequest(_) => BrokerError::InvalidRecord,
        E::RequestTimedOut { .. } => BrokerError::TimedOut,
        E::Overloaded { .. } | E::NoDescriptor => BrokerError::Unavailable,
        E::LogUnavailable { .. } | E::OffsetsExhausted | E::DiskFull => BrokerError::Storage,
        other => {
            tracing::warn!(error = %other, "an error without a Kafka code of its own");
            BrokerError::Unavailable
        }
    }
}

/// Converts the error of an admin operation on an existing topic or partition.
pub(crate) fn admin_failure(error: &CoordinatorError) -> TopicFailure {
    let kind = match error {
        CoordinatorError::Rejected(
            Rejection::UnknownTopic { .. } | Rejection::UnknownPartition { .. },
        ) => BrokerError::UnknownPartition,
        CoordinatorError::Rejected(Rejection::ElectionNotNeeded { .. }) => {
            BrokerError::ElectionNotNeeded
        }
        CoordinatorError::Rejected(Rejection::NoActiveReplica { .. }) => {
            BrokerError::EligibleLeadersNotAvailable
        }
        CoordinatorError::PreferredLeaderNotAvailable { .. } => {
            BrokerError::PreferredLeaderNotAvailable
        }
        CoordinatorError::Rejected(Rejection::NoReassignment { .. }) => {
            BrokerError::NoReassignmentInProgress
        }
        CoordinatorError::Rejected(
            Rejection::InvalidTarget { .. } | Rejection::UnsafeReassignment { .. },
        ) => BrokerError::InvalidReplicaAssignment,
        other => topic_error(other),
    };
    TopicFailure {
        error: kind,
        message: error.to_string(),
    }
}

pub(crate) fn topic_error(error: &CoordinatorError) -> BrokerError {
    match error {
        CoordinatorError::Rejected(rejection) => match rejection {
            Rejection::TopicExists { .. } | Rejection::TopicIdExists { .. } => {
                BrokerError::TopicExists
            }
            Rejection::InvalidPartitionCount { .. } => BrokerError::InvalidPartitions,
            Rejection::InvalidReplicationFactor { .. } => BrokerError::InvalidReplicationFactor,
            Rejection::InvalidMinIsr { .. } | Rejection::InvalidTopicConfig { .. } => {
                BrokerError::InvalidConfig
            }
            Rejection::DuplicateReplica { .. }
            | Rejection::UnknownBroker { .. }
            | Rejection::NoActiveReplica { .. } => BrokerError::InvalidReplicaAssignment,
            Rejection::TooManyItems { .. } => BrokerError::PolicyViolation,
            Rejection::LevelTooLow { .. } => BrokerError::UnsupportedVersion,
            _ => BrokerError::InvalidRequest,
        },
        CoordinatorError::Placement(placement) => match placement {
            PlacementError::PartitionOutOfRange { .. } => BrokerError::InvalidPartitions,
            PlacementError::DuplicateReplica { .. } => BrokerError::InvalidReplicaAssignment,
            PlacementError::InvalidTopic(_) => BrokerError::InvalidTopic,
            _ => BrokerError::InvalidReplicationFactor,
        },
        CoordinatorError::TooManyPartitions { .. } => BrokerError::PolicyViolation,
        CoordinatorError::InvalidAssignment(_) => BrokerError::InvalidReplicaAssignment,
        CoordinatorError::InvalidRequest(_) => BrokerError::InvalidPartitions,
        _ => BrokerError::TimedOut,
    }
}

/// Converts a CreatePartitions error. It maps like a CreateTopics error, except for an unknown
/// topic.
pub(crate) fn partitions_failure(error: &CoordinatorError) -> TopicFailure {
    let kind = match error {
        CoordinatorError::Rejected(Rejection::UnknownTopic { .. }) => BrokerError::UnknownPartition,
        other => topic_error(other),
    };
    TopicFailure {
        error: kind,
        message: error.to_string(),
    }
}
