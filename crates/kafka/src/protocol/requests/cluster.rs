//! The requests that describe and change brokers, log directories, the quorum and features.

use kafka_protocol::protocol::StrBytes;

use super::{MAX_CONFIGS, MAX_NAMED, MAX_PARTITIONS, MAX_TOPICS};
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::reader::{DecodeError, Reader};

/// Maximum number of log directories in one request.
const MAX_LOG_DIRS: usize = 1_000;
/// The endpoint type of a broker (KIP-919).
pub(crate) const BROKER_ENDPOINT: i8 = 1;

/// Topic names, each with partition indexes.
pub(crate) type TopicPartitions = Vec<(StrBytes, Vec<i32>)>;

/// A request about the cluster.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ClusterRequest {
    /// DescribeCluster (KIP-700).
    Describe(DescribeClusterRequest),
    /// DescribeTopicPartitions (KIP-966).
    TopicPartitions(DescribeTopicPartitionsRequest),
    /// DescribeLogDirs (KIP-113). `None` asks for all partitions.
    LogDirs(Option<TopicPartitions>),
    /// AlterReplicaLogDirs (KIP-113): each directory with the replicas that should move to it.
    AlterLogDirs(Vec<(StrBytes, TopicPartitions)>),
    /// DescribeProducers (KIP-664).
    Producers(TopicPartitions),
    /// DescribeQuorum (KIP-595).
    Quorum(TopicPartitions),
    /// UnregisterBroker (KIP-631), with the broker id.
    Unregister(i32),
    /// UpdateFeatures (KIP-584): each feature with its new level.
    UpdateFeatures(Vec<(StrBytes, i16)>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DescribeClusterRequest {
    pub(crate) include_authorized_operations: bool,
    pub(crate) endpoint_type: i8,
    pub(crate) include_fenced_brokers: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DescribeTopicPartitionsRequest {
    /// Empty for all topics.
    pub(crate) topics: Vec<StrBytes>,
    pub(crate) partition_limit: i32,
    /// The topic and the partition to start at.
    pub(crate) cursor: Option<(StrBytes, i32)>,
}

impl ClusterRequest {
    /// Decodes a request of one of the APIs above.
    pub(crate) fn decode(reader: &mut Reader, call: Call) -> Result<Self, DecodeError> {
        let version = call.version;
        let request = match call.api {
            ApiKey::DescribeTopicPartitions => Self::TopicPartitions(paged_topics(reader)?),
            ApiKey::DescribeLogDirs => Self::LogDirs(nullable_topics(reader)?),
            ApiKey::AlterReplicaLogDirs => {
                Self::AlterLogDirs(reader.array("directories", MAX_LOG_DIRS, 3, |reader| {
                    let dir = (reader.string("directory")?, topics(reader)?);
                    reader.skip_tags().map(|()| dir)
                })?)
            }
            ApiKey::DescribeProducers => Self::Producers(topics(reader)?),
            ApiKey::DescribeQuorum => Self::Quorum(quorum_topics(reader)?),
            ApiKey::UnregisterBroker => Self::Unregister(reader.i32("broker id")?),
            ApiKey::UpdateFeatures => Self::UpdateFeatures(feature_updates(reader, version)?),
            _ => Self::Describe(DescribeClusterRequest {
                include_authorized_operations: reader.bool("include_authorized_operations")?,
                endpoint_type: match version {
                    0 => BROKER_ENDPOINT,
                    _ => reader.i8("endpoint type")?,
                },
                include_fenced_brokers: version >= 2 && reader.bool("include_fenced_brokers")?,
            }),
        };
        reader.skip_tags()?;
        Ok(request)
    }
}

fn nullable_topics(reader: &mut Reader) -> Result<Option<TopicPartitions>, DecodeError> {
    reader.nullable_array("topics", MAX_NAMED, 3, |reader| {
        let name = reader.string("topic name")?;
        let partitions = reader.array("partitions", MAX_PARTITIONS, 4, |r| r.i32("partition"))?;
        reader.skip_tags().map(|()| (name, partitions))
    })
}

fn topics(reader: &mut Reader) -> Result<TopicPartitions, DecodeError> {
    nullable_topics(reader)?.ok_or(DecodeError::Null { what: "topics" })
}

fn quorum_topics(reader: &mut Reader) -> Result<TopicPartitions, DecodeError> {
    reader.array("topics", MAX_TOPICS, 3, |reader| {
        let name = reader.string("topic name")?;
        let partitions = reader.array("partitions", MAX_PARTITIONS, 5, |reader| {
            let index = reader.i32("partition")?;
            reader.skip_tags().map(|()| index)
        })?;
        reader.skip_tags().map(|()| (name, partitions))
    })
}

fn paged_topics(reader: &mut Reader) -> Result<DescribeTopicPartitionsRequest, DecodeError> {
    let topics = reader.array("topics", MAX_NAMED, 2, |reader| {
        let name = reader.string("topic name")?;
        reader.skip_tags().map(|()| name)
    })?;
    let partition_limit = reader.i32("response_partition_limit")?;
    let mut cursor = None;
    if reader.i8("cursor")? >= 0 {
        cursor = Some((reader.string("topic name")?, reader.i32("partition")?));
        reader.skip_tags()?;
    }
    Ok(DescribeTopicPartitionsRequest {
        topics,
        partition_limit,
        cursor,
    })
}

/// No update changes anything, so the timeout, the upgrade type and `validate_only` are ignored.
fn feature_updates(reader: &mut Reader, version: i16) -> Result<Vec<(StrBytes, i16)>, DecodeError> {
    reader.i32("timeout_ms")?;
    let updates = reader.array("features", MAX_CONFIGS, 5, |reader| {
        let update = (reader.string("feature")?, reader.i16("level")?);
        reader.i8("upgrade type")?;
        reader.skip_tags().map(|()| update)
    })?;
    if version >= 1 {
        reader.bool("validate_only")?;
    }
    Ok(updates)
}
