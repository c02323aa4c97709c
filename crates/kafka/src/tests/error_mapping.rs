//! The Kafka error code that a client gets for each error of the cluster.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::metadata::{LevelRange, MetadataLevel, Rejection};
use rivven_coordinator::placement::PlacementError;
use rivven_coordinator::replication::ReplicationError;
use rivven_coordinator::{ConfigError, CoordinatorError};
use rivven_core_types::{
    BrokerId, ClusterId, Incarnation, LogError, NodeEpoch, NodeName, PartitionEpoch, PartitionId,
    ProposeError, RaftNodeId, RpcError, TopicId,
};

use crate::BrokerError;
use crate::broker::error_mapping::{Operation, admin_failure, replication_error};

const BROKER: BrokerId = BrokerId::new(1);

fn partition() -> PartitionId {
    PartitionId::new(TopicId::from_bytes([1; 16]), 0)
}

fn io_error() -> io::Error {
    io::Error::other("failed")
}

#[track_caller]
fn assert_code(error: impl Into<CoordinatorError>, operation: Operation, expected: Kafka) {
    let error = error.into();
    let failure = admin_failure(&error, operation);
    assert_eq!(failure.error.code(), expected.code(), "{error:?}");
    assert_eq!(
        failure.error.is_retriable(),
        expected.is_retriable(),
        "{error:?}"
    );
    assert_eq!(failure.message, error.to_string());
}

/// Asserts that each error has this code in every operation.
#[track_caller]
fn assert_codes<E: Into<CoordinatorError>>(expected: Kafka, errors: impl Fn() -> Vec<E>) {
    for operation in [
        Operation::Create,
        Operation::CreateAssigned,
        Operation::Change,
    ] {
        for error in errors() {
            assert_code(error, operation, expected);
        }
    }
}

#[test]
fn temporary_errors_and_unknown_outcomes_are_retriable() {
    assert_codes(Kafka::RequestTimedOut, || {
        vec![
            CoordinatorError::NotYet,
            CoordinatorError::NotRegistered,
            CoordinatorError::Shutdown,
            CoordinatorError::Failed(Arc::new(CoordinatorError::Shutdown)),
            CoordinatorError::Task(io_error()),
            CoordinatorError::UnexpectedAnswer(String::new()),
            RpcError::Shutdown.into(),
            ProposeError::NotLeader { leader: None }.into(),
            ProposeError::NotInitialized.into(),
            ProposeError::Overloaded.into(),
            ProposeError::Unknown {
                reason: String::new(),
            }
            .into(),
            ProposeError::Unavailable {
                reason: String::new(),
            }
            .into(),
        ]
    });
    assert_codes(Kafka::RequestTimedOut, || {
        vec![
            Rejection::NotFormed,
            Rejection::BrokerShuttingDown { broker: BROKER },
            Rejection::StalePartitionEpoch {
                found: PartitionEpoch::new(1),
                current: PartitionEpoch::new(2),
            },
            Rejection::StaleNodeEpoch {
                broker: BROKER,
                found: NodeEpoch::new(1),
                current: NodeEpoch::new(2),
            },
            Rejection::StaleLevel {
                found: MetadataLevel::FIRST,
                active: MetadataLevel::SECOND,
            },
        ]
    });
    assert_codes(Kafka::EligibleLeadersNotAvailable, || {
        vec![
            Rejection::AwaitingEligibleReplica { broker: BROKER },
            Rejection::MissingClaim { broker: BROKER },
        ]
    });
    assert_codes(Kafka::KafkaStorageError, || {
        vec![
            CoordinatorError::DataDir(io_error()),
            LogError::Io(io_error()).into(),
            CoordinatorError::LogStore(LogError::Io(io_error()).into()),
            ReplicationError::DiskFull.into(),
        ]
    });
}

#[test]
fn errors_that_a_retry_cannot_fix_are_not_timeouts() {
    assert_codes::<CoordinatorError>(Kafka::PolicyViolation, || {
        vec![
            ProposeError::TooLarge { length: 2, max: 1 }.into(),
            Rejection::TooManyBrokers { max: 1 }.into(),
        ]
    });
    assert_codes::<CoordinatorError>(Kafka::UnsupportedVersion, || {
        vec![
            ProposeError::NotUnderstood {
                reason: String::new(),
            }
            .into(),
            PlacementError::NewerAlgorithm { found: 2, known: 1 }.into(),
            PlacementError::UnknownStrategy {
                found: String::new(),
            }
            .into(),
            Rejection::LevelUnsupported {
                broker: None,
                level: MetadataLevel::SECOND,
                levels: LevelRange::FIRST_ONLY,
            }
            .into(),
        ]
    });
}

#[test]
fn errors_that_the_client_did_not_cause_are_unknown_server_errors() {
    let node = || NodeName::new("node-1").unwrap();
    let [ours, theirs] = [[1; 16], [2; 16]].map(ClusterId::from_bytes);
    let [known, found] = [[1; 16], [2; 16]].map(Incarnation::from_bytes);
    assert_codes(Kafka::UnknownServerError, || {
        vec![
            CoordinatorError::Runtime(io_error()),
            CoordinatorError::Resolve {
                address: "a:1".parse().unwrap(),
                source: io_error(),
            },
            CoordinatorError::RecoveryInterrupted,
            CoordinatorError::NameTaken {
                name: node(),
                by: node(),
                known,
                found,
            },
            CoordinatorError::Removed {
                name: node(),
                by: node(),
            },
            CoordinatorError::Cloned {
                name: node(),
                by: node(),
            },
            CoordinatorError::StaleDataDir {
                name: node(),
                by: node(),
            },
            CoordinatorError::Excluded {
                name: node(),
                by: node(),
            },
            ConfigError::Malformed {
                path: None,
                reason: String::new(),
            }
            .into(),
            Rejection::ProducerIdsExhausted.into(),
            Rejection::EpochsExhausted.into(),
            Rejection::ForeignCluster { ours, theirs }.into(),
            Rejection::BrokerRemoved { broker: BROKER }.into(),
            Rejection::RaftIdInUse {
                raft_id: RaftNodeId::new(1),
                owner: BROKER,
            }
            .into(),
            PlacementError::InvalidVirtualNodes {
                virtual_nodes: 0,
                max: 1,
            }
            .into(),
            PlacementError::InvalidScatterWidth {
                scatter_width: 0,
                max: 1,
            }
            .into(),
            PlacementError::InvalidNode(NodeName::new("").unwrap_err()).into(),
        ]
    });
}

#[test]
fn a_few_codes_depend_on_the_operation() {
    use Operation::{Change, Create, CreateAssigned};
    let invalid = || CoordinatorError::InvalidRequest(String::new());
    assert_code(invalid(), Create, Kafka::InvalidPartitions);
    assert_code(invalid(), Change, Kafka::InvalidRequest);
    let inactive = || Rejection::NoActiveReplica { index: 0 };
    assert_code(inactive(), CreateAssigned, Kafka::InvalidReplicaAssignment);
    assert_code(inactive(), Change, Kafka::EligibleLeadersNotAvailable);
    let factor = || Rejection::InvalidReplicationFactor {
        index: 1,
        found: 1,
        expected: 2,
        max: 15,
    };
    assert_code(factor(), Create, Kafka::InvalidReplicationFactor);
    assert_code(factor(), CreateAssigned, Kafka::InvalidReplicaAssignment);
    let unknown = || {
        vec![Rejection::UnknownPartition {
            partition: partition(),
        }]
    };
    assert_codes(Kafka::UnknownTopicOrPartition, unknown);
}

#[test]
fn reads_and_writes_get_only_codes_that_their_clients_handle() {
    let no_leader = ReplicationError::NoLeader {
        partition: partition(),
        waited: Duration::ZERO,
    };
    let no_leader = replication_error(&no_leader, None);
    assert_eq!(no_leader, BrokerError::LeaderNotAvailable);
    assert_eq!(no_leader.produce_code(), Kafka::NotLeaderOrFollower.code());
    assert_eq!(
        no_leader.fetch_code(false),
        Kafka::NotLeaderOrFollower.code()
    );

    let config = ReplicationError::InvalidConfig {
        field: "shards",
        problem: "is 0",
    };
    let config = replication_error(&config, None);
    assert_eq!(config.code(), Kafka::UnknownServerError.code());
    assert_eq!(config.produce_code(), Kafka::KafkaStorageError.code());
    assert_eq!(config.fetch_code(false), Kafka::KafkaStorageError.code());
}
