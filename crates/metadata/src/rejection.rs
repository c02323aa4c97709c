//! The reasons for rejecting a command.

use serde::{Deserialize, Serialize};

use crate::levels::{LevelRange, MetadataLevel};
use crate::security::SecurityError;

use rivven_core_types::{
    BrokerId, ClusterId, NodeEpoch, PartitionEpoch, PartitionId, RaftNodeId, TopicId, TopicName,
};

/// The reason that a command was rejected. The state is unchanged.
///
/// [`Rejection::is_retriable`] says whether the same request may succeed later. Each variant names
/// the corresponding error of Kafka's controller. `rivven-kafka` chooses the codes that clients get.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Rejection {
    /// The cluster has no id yet. Retriable. (REQUEST_TIMED_OUT)
    #[error("the cluster is not formed yet")]
    NotFormed,
    /// The cluster has a different id. (INCONSISTENT_CLUSTER_ID)
    #[error("this cluster is {ours}, not {theirs}")]
    ForeignCluster {
        /// This cluster's id.
        ours: ClusterId,
        /// The id in the command.
        theirs: ClusterId,
    },
    /// The broker does not exist. (BROKER_ID_NOT_REGISTERED; INVALID_REPLICA_ASSIGNMENT in
    /// CreateTopics)
    #[error("unknown broker {broker}")]
    UnknownBroker {
        /// The broker in the command.
        broker: BrokerId,
    },
    /// The node epoch is not that of the broker's current registration. The sender must register
    /// again. (STALE_BROKER_EPOCH)
    #[error("node epoch {found} of broker {broker} is not its current one, {current}")]
    StaleNodeEpoch {
        /// The broker.
        broker: BrokerId,
        /// The epoch in the request.
        found: NodeEpoch,
        /// The broker's current epoch.
        current: NodeEpoch,
    },
    /// The broker has started a controlled shutdown, and must register again to become active.
    /// (STALE_BROKER_EPOCH)
    #[error("broker {broker} is shutting down; it must register again")]
    BrokerShuttingDown {
        /// The broker.
        broker: BrokerId,
    },
    /// Another broker, or another incarnation of this one, has this Raft id.
    /// (DUPLICATE_BROKER_REGISTRATION)
    #[error("raft id {raft_id} is in use by broker {owner}, which has another name or incarnation")]
    RaftIdInUse {
        /// The Raft id.
        raft_id: RaftNodeId,
        /// The broker that has it.
        owner: BrokerId,
    },
    /// The cluster has reached its maximum number of brokers. (POLICY_VIOLATION)
    #[error("the cluster has had {max} brokers already, which is the limit")]
    TooManyBrokers {
        /// The limit.
        max: u32,
    },
    /// A topic of that name exists. (TOPIC_ALREADY_EXISTS)
    #[error("topic {name} exists already")]
    TopicExists {
        /// The name.
        name: TopicName,
    },
    /// The topic id is in use; generate another. (TOPIC_ALREADY_EXISTS)
    #[error("the topic id is in use by topic {name}")]
    TopicIdExists {
        /// The topic that has the id.
        name: TopicName,
    },
    /// The topic does not exist. (UNKNOWN_TOPIC_OR_PARTITION)
    #[error("unknown topic {name}")]
    UnknownTopic {
        /// The name in the command.
        name: TopicName,
    },
    /// The partition does not exist. (UNKNOWN_TOPIC_OR_PARTITION)
    #[error("unknown partition {partition}")]
    UnknownPartition {
        /// The partition in the command.
        partition: PartitionId,
    },
    /// Too few or too many partitions. (INVALID_PARTITIONS)
    #[error("a partition count of {found} is out of range 1..={max}")]
    InvalidPartitionCount {
        /// The requested number of partitions.
        found: u32,
        /// The number of partitions that can still be added.
        max: u32,
    },
    /// Too few or too many replicas, or not the same number in every partition.
    /// (INVALID_REPLICATION_FACTOR)
    #[error(
        "partition {index} has {found} replicas; each partition needs 1 to {max}, and as many as \
         partition 0 ({expected})"
    )]
    InvalidReplicationFactor {
        /// The partition's index.
        index: u32,
        /// The partition's number of replicas.
        found: u32,
        /// The number of replicas of partition 0.
        expected: u32,
        /// The limit.
        max: u32,
    },
    /// A partition lists a broker twice. (INVALID_REPLICA_ASSIGNMENT)
    #[error("partition {index} names broker {broker} twice")]
    DuplicateReplica {
        /// The partition's index.
        index: u32,
        /// The broker.
        broker: BrokerId,
    },
    /// None of the replicas is active. Retriable. (INVALID_REPLICA_ASSIGNMENT in CreateTopics,
    /// ELIGIBLE_LEADERS_NOT_AVAILABLE in elections)
    #[error("no replica of partition {index} is active")]
    NoActiveReplica {
        /// The partition's index.
        index: u32,
    },
    /// `min.insync.replicas` is not between 1 and the replication factor. (INVALID_CONFIG)
    #[error("min.insync.replicas {found} is out of range 1..={replication_factor}")]
    InvalidMinIsr {
        /// The requested value.
        found: u32,
        /// The replication factor.
        replication_factor: u32,
    },
    /// Too many items in one request. (POLICY_VIOLATION)
    #[error("{found} items in one request; at most {max} are allowed")]
    TooManyItems {
        /// The number of items in the request.
        found: u32,
        /// The limit.
        max: u32,
    },
    /// All producer ids are used up. (UNKNOWN_SERVER_ERROR)
    #[error("no producer ids are left")]
    ProducerIdsExhausted,
    /// The partition has changed since the request was made. Retriable with the current partition
    /// epoch and, for an election, new reports of the replicas' logs. (INVALID_UPDATE_VERSION)
    #[error("partition epoch {found} is not the current one, {current}")]
    StalePartitionEpoch {
        /// The epoch in the request.
        found: PartitionEpoch,
        /// The current epoch.
        current: PartitionEpoch,
    },
    /// The partition already has a leader. (ELECTION_NOT_NEEDED)
    #[error("the partition is led by broker {leader}")]
    ElectionNotNeeded {
        /// The leader.
        leader: BrokerId,
    },
    /// A replica that holds all committed records may still return. Wait for it, or request an
    /// unclean election. Retriable. (ELIGIBLE_LEADERS_NOT_AVAILABLE)
    #[error("broker {broker} holds every committed record and is expected to return")]
    AwaitingEligibleReplica {
        /// The first such replica.
        broker: BrokerId,
    },
    /// A replica that must report its log for an election has no valid `ReplicaClaim`, or is not
    /// active. Retriable. (ELIGIBLE_LEADERS_NOT_AVAILABLE)
    #[error("broker {broker} must report its log, but has no valid claim")]
    MissingClaim {
        /// The replica.
        broker: BrokerId,
    },
    /// A `ReplicaClaim` is from a broker that is not a replica, is a duplicate, or has a future
    /// leader epoch. (INVALID_REQUEST)
    #[error("invalid claim of broker {broker}")]
    InvalidClaim {
        /// The broker.
        broker: BrokerId,
    },
    /// An epoch or the log index has reached the end of its range. (UNKNOWN_SERVER_ERROR)
    #[error("an epoch has reached the end of its range")]
    EpochsExhausted,
    /// An operator has permanently removed this incarnation of the broker. (STALE_BROKER_EPOCH)
    #[error("broker {broker} was removed from the cluster with this data directory")]
    BrokerRemoved {
        /// The broker.
        broker: BrokerId,
    },
    /// The broker cannot be removed, because it is active and holds replicas. (INVALID_REQUEST)
    #[error(
        "broker {broker} is active and holds {replicas} replicas: stop it, or move them away first"
    )]
    BrokerInUse {
        /// The broker.
        broker: BrokerId,
        /// The number of replicas on the broker.
        replicas: u32,
    },
    /// The broker cannot be removed, because it is a partition's only electable replica.
    /// (INVALID_REQUEST)
    #[error(
        "without broker {broker} partition {partition} has no electable replica: records would be lost"
    )]
    LastElectableReplica {
        /// The broker.
        broker: BrokerId,
        /// The first such partition.
        partition: PartitionId,
    },
    /// A topic setting is out of range. (INVALID_CONFIG)
    #[error("{key} is out of range {range}")]
    InvalidTopicConfig {
        /// The setting's Kafka name.
        key: String,
        /// The allowed range.
        range: String,
    },
    /// A reassignment's target is empty, has duplicate or unknown brokers, or would need too many
    /// replicas at once. (INVALID_REPLICA_ASSIGNMENT)
    #[error("the target of partition {partition} is no valid set of replicas")]
    InvalidTarget {
        /// The partition.
        partition: PartitionId,
    },
    /// The partition is not being reassigned. (NO_REASSIGNMENT_IN_PROGRESS)
    #[error("partition {partition} is not being reassigned")]
    NoReassignment {
        /// The partition.
        partition: PartitionId,
    },
    /// The reassignment would drop replicas that hold committed records while too few others are in
    /// sync. Retriable. (INVALID_REPLICA_ASSIGNMENT)
    #[error("too few other replicas of partition {partition} are in sync")]
    UnsafeReassignment {
        /// The partition.
        partition: PartitionId,
    },
    /// The command needs a metadata level that is not active yet, because not every broker supports
    /// it. Retriable. (UNSUPPORTED_VERSION)
    #[error("metadata level {needed} is needed; {active} is active until all nodes are upgraded")]
    LevelTooLow {
        /// The level of the command.
        needed: MetadataLevel,
        /// The active level.
        active: MetadataLevel,
    },
    /// A broker's build does not support the metadata level. Run a build that does, or remove the
    /// broker.
    #[error("metadata level {level} is not among those that {}'s build understands, {levels}",
        broker.map_or_else(|| "the node".to_owned(), |b| format!("broker {b}")))]
    LevelUnsupported {
        /// The broker; `None` if it has never been registered.
        broker: Option<BrokerId>,
        /// The active or requested level.
        level: MetadataLevel,
        /// The levels that the build supports.
        levels: LevelRange,
    },
    /// The active metadata level has changed, or the command would lower it.
    #[error("metadata level {active} is active, not {found}; a level cannot be lowered")]
    StaleLevel {
        /// The level that the command expected to be active.
        found: MetadataLevel,
        /// The active level.
        active: MetadataLevel,
    },
    /// A config is unknown, or its value is invalid or not supported. (INVALID_CONFIG)
    #[error("{reason}")]
    InvalidConfig {
        /// The problem, with the config's name.
        reason: String,
    },
    /// No topic has this id. (UNKNOWN_TOPIC_OR_PARTITION)
    #[error("unknown topic id {id}")]
    UnknownTopicId {
        /// The id in the command.
        id: TopicId,
    },
    /// Another topic's name differs only in `.` and `_`. (INVALID_TOPIC_EXCEPTION)
    #[error(
        "topic {name} collides with the existing topic {existing}: names must differ in more than '.' and '_'"
    )]
    TopicNameCollides {
        /// The new name.
        name: TopicName,
        /// The other topic.
        existing: TopicName,
    },
    /// A change of users, ACLs, quotas or endpoints is invalid, or exceeds a limit.
    #[error(transparent)]
    Security(#[from] SecurityError),
    /// The balancer's settings or its safety rules forbid the command.
    #[error("the balancer may not do this: {reason}")]
    BalancerRefused {
        /// The rule.
        reason: String,
    },
    /// The state of a mirror link forbids the command. (POLICY_VIOLATION)
    #[error("{reason}")]
    MirrorRefused {
        /// Why.
        reason: String,
    },
    /// A [`crate::BucketCommand`] is outdated or too large. (POLICY_VIOLATION)
    #[error("{reason}")]
    BucketRefused {
        /// Why.
        reason: String,
    },
}

impl Rejection {
    /// Returns whether the same request may succeed later, with no change other than fresh epochs.
    pub const fn is_retriable(&self) -> bool {
        matches!(
            self,
            Self::NotFormed
                | Self::NoActiveReplica { .. }
                | Self::StalePartitionEpoch { .. }
                | Self::AwaitingEligibleReplica { .. }
                | Self::MissingClaim { .. }
                | Self::UnsafeReassignment { .. }
                | Self::LevelTooLow { .. }
        )
    }
}
