//! The requests that describe and change brokers, log directories, the quorum and features.

use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

/// The endpoint type of a broker (KIP-919).
pub(crate) const BROKER_ENDPOINT: i8 = 1;
/// Our own tagged field of DescribeCluster. It asks for the names of the nodes, and holds them in
/// the response. Kafka numbers its tags from 0.
pub(crate) const NODE_NAMES_TAG: u32 = 10_000;

/// Topic names, each with partition indexes.
pub(crate) type TopicPartitions = Vec<(StrBytes, Vec<i32>)>;

type Result<T> = std::result::Result<T, DecodeError>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DescribeClusterRequest {
    pub(crate) include_authorized_operations: bool,
    pub(crate) endpoint_type: i8,
    pub(crate) include_fenced_brokers: bool,
    pub(crate) include_node_names: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DescribeTopicPartitionsRequest {
    /// Empty for all topics.
    pub(crate) topics: Vec<StrBytes>,
    pub(crate) partition_limit: i32,
    /// The topic and the partition to start at.
    pub(crate) cursor: Option<(StrBytes, i32)>,
}

/// DescribeCluster (KIP-700).
pub(crate) fn describe(reader: &mut Reader, version: i16) -> Result<DescribeClusterRequest> {
    let mut request = DescribeClusterRequest {
        include_authorized_operations: reader.bool("include_authorized_operations")?,
        endpoint_type: match version {
            0 => BROKER_ENDPOINT,
            _ => reader.i8("endpoint type")?,
        },
        include_fenced_brokers: version >= 2 && reader.bool("include_fenced_brokers")?,
        include_node_names: false,
    };
    reader.tags(|tag, _| {
        request.include_node_names |= tag == NODE_NAMES_TAG;
        Ok(false)
    })?;
    Ok(request)
}

/// DescribeLogDirs (KIP-113). `None` asks for all partitions.
pub(crate) fn log_dirs(reader: &mut Reader, _version: i16) -> Result<Option<TopicPartitions>> {
    let topics = nullable_topics(reader)?;
    reader.end(topics)
}

/// AlterReplicaLogDirs (KIP-113): each directory with the replicas that should move to it.
pub(crate) fn alter_log_dirs(
    reader: &mut Reader,
    _version: i16,
) -> Result<Vec<(StrBytes, TopicPartitions)>> {
    let dirs = reader.array("directories", ANY_COUNT, 3, |reader| {
        let dir = (reader.string("directory")?, topics(reader)?);
        reader.end(dir)
    })?;
    reader.end(dirs)
}

/// DescribeProducers (KIP-664).
pub(crate) fn producers(reader: &mut Reader, _version: i16) -> Result<TopicPartitions> {
    let topics = topics(reader)?;
    reader.end(topics)
}

/// UnregisterBroker (KIP-631): the broker id.
pub(crate) fn unregister(reader: &mut Reader, _version: i16) -> Result<i32> {
    let broker = reader.i32("broker id")?;
    reader.end(broker)
}

fn nullable_topics(reader: &mut Reader) -> Result<Option<TopicPartitions>> {
    reader.nullable_array("topics", ANY_COUNT, 3, |reader| {
        let name = reader.string("topic name")?;
        let partitions = reader.array("partitions", ANY_COUNT, 4, |r| r.i32("partition"))?;
        reader.end((name, partitions))
    })
}

pub(super) fn topics(reader: &mut Reader) -> Result<TopicPartitions> {
    nullable_topics(reader)?.ok_or(DecodeError::Null { what: "topics" })
}

/// DescribeQuorum (KIP-595).
pub(crate) fn quorum(reader: &mut Reader, _version: i16) -> Result<TopicPartitions> {
    let topics = reader.array("topics", ANY_COUNT, 3, |reader| {
        let name = reader.string("topic name")?;
        let partitions = reader.array("partitions", ANY_COUNT, 5, |reader| {
            let index = reader.i32("partition")?;
            reader.end(index)
        })?;
        reader.end((name, partitions))
    })?;
    reader.end(topics)
}

/// DescribeTopicPartitions (KIP-966).
pub(crate) fn topic_partitions(
    reader: &mut Reader,
    _version: i16,
) -> Result<DescribeTopicPartitionsRequest> {
    let topics = reader.array("topics", ANY_COUNT, 2, |reader| {
        let name = reader.string("topic name")?;
        reader.end(name)
    })?;
    let partition_limit = reader.i32("response_partition_limit")?;
    let mut cursor = None;
    if reader.i8("cursor")? >= 0 {
        cursor = Some((reader.string("topic name")?, reader.i32("partition")?));
        reader.skip_tags()?;
    }
    reader.end(DescribeTopicPartitionsRequest {
        topics,
        partition_limit,
        cursor,
    })
}

/// UpdateFeatures (KIP-584): each feature with its new level. No update changes anything, so the
/// timeout, the upgrade type and `validate_only` are ignored.
pub(crate) fn features(reader: &mut Reader, version: i16) -> Result<Vec<(StrBytes, i16)>> {
    reader.i32("timeout_ms")?;
    let updates = reader.array("features", ANY_COUNT, 5, |reader| {
        let update = (reader.string("feature")?, reader.i16("level")?);
        reader.i8("upgrade type")?;
        reader.end(update)
    })?;
    if version >= 1 {
        reader.bool("validate_only")?;
    }
    reader.end(updates)
}
