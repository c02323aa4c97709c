//! The requests of consumer group members and of group administration tools.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

use super::ANY_COUNT;
use crate::protocol::reader::{DecodeError, Reader};

type Decoded<T> = Result<T, DecodeError>;

/// Reads a nullable string that only some versions have. `is` is true if the request's version has
/// the field.
fn since(reader: &mut Reader, is: bool, what: &'static str) -> Decoded<Option<StrBytes>> {
    if is {
        reader.nullable_string(what)
    } else {
        Ok(None)
    }
}

/// FindCoordinator.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FindCoordinatorRequest {
    /// 0 for groups, 1 for transactions, 2 for share groups.
    pub(crate) key_type: i8,
    pub(crate) keys: Vec<StrBytes>,
}

impl FindCoordinatorRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let mut keys = Vec::new();
        if version < 4 {
            keys.push(reader.string("key")?);
        }
        let key_type = if version >= 1 {
            reader.i8("key type")?
        } else {
            0
        };
        if version >= 4 {
            keys = reader.array("keys", ANY_COUNT, 1, |r| r.string("key"))?;
        }
        reader.skip_tags()?;
        Ok(Self { key_type, keys })
    }
}

/// JoinGroup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct JoinGroupRequest {
    pub(crate) client_id: StrBytes,
    pub(crate) group: StrBytes,
    pub(crate) session_timeout_ms: i32,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) member: StrBytes,
    pub(crate) instance: Option<StrBytes>,
    pub(crate) protocol_type: StrBytes,
    pub(crate) protocols: Vec<(StrBytes, Bytes)>,
}

impl JoinGroupRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let group = reader.string("group id")?;
        let session_timeout_ms = reader.i32("session timeout")?;
        let rebalance_timeout_ms = if version >= 1 {
            reader.i32("rebalance timeout")?
        } else {
            session_timeout_ms
        };
        let member = reader.string("member id")?;
        let instance = since(reader, version >= 5, "group instance id")?;
        let protocol_type = reader.string("protocol type")?;
        let protocols = reader.array("protocols", ANY_COUNT, 2, |reader| {
            let name = reader.string("protocol name")?;
            let metadata = reader.nullable_bytes("protocol metadata")?;
            reader.skip_tags()?;
            Ok((name, metadata.unwrap_or_default()))
        })?;
        since(reader, version >= 8, "reason")?;
        reader.skip_tags()?;
        Ok(Self {
            client_id: reader.client_id().cloned().unwrap_or_default(),
            group,
            session_timeout_ms,
            rebalance_timeout_ms,
            member,
            instance,
            protocol_type,
            protocols,
        })
    }
}

/// SyncGroup.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SyncGroupRequest {
    pub(crate) group: StrBytes,
    pub(crate) generation: i32,
    pub(crate) member: StrBytes,
    pub(crate) instance: Option<StrBytes>,
    pub(crate) protocol_type: Option<StrBytes>,
    pub(crate) protocol: Option<StrBytes>,
    pub(crate) assignments: Vec<(StrBytes, Bytes)>,
}

impl SyncGroupRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let request = Self {
            group: reader.string("group id")?,
            generation: reader.i32("generation")?,
            member: reader.string("member id")?,
            instance: since(reader, version >= 3, "group instance id")?,
            protocol_type: since(reader, version >= 5, "protocol type")?,
            protocol: since(reader, version >= 5, "protocol name")?,
            assignments: reader.array("assignments", ANY_COUNT, 2, |reader| {
                let member = reader.string("member id")?;
                let assignment = reader.nullable_bytes("assignment")?;
                reader.skip_tags()?;
                Ok((member, assignment.unwrap_or_default()))
            })?,
        };
        reader.skip_tags()?;
        Ok(request)
    }
}

/// Heartbeat.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HeartbeatRequest {
    pub(crate) group: StrBytes,
    pub(crate) generation: i32,
    pub(crate) member: StrBytes,
    pub(crate) instance: Option<StrBytes>,
}

impl HeartbeatRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let request = Self {
            group: reader.string("group id")?,
            generation: reader.i32("generation")?,
            member: reader.string("member id")?,
            instance: since(reader, version >= 3, "group instance id")?,
        };
        reader.skip_tags()?;
        Ok(request)
    }
}

/// LeaveGroup: member ids with their instance ids.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LeaveGroupRequest {
    pub(crate) group: StrBytes,
    pub(crate) members: Vec<(StrBytes, Option<StrBytes>)>,
}

impl LeaveGroupRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let group = reader.string("group id")?;
        let members = if version < 3 {
            vec![(reader.string("member id")?, None)]
        } else {
            reader.array("members", ANY_COUNT, 2, |reader| {
                let member = reader.string("member id")?;
                let instance = reader.nullable_string("group instance id")?;
                since(reader, version >= 5, "reason")?;
                reader.skip_tags()?;
                Ok((member, instance))
            })?
        };
        reader.skip_tags()?;
        Ok(Self { group, members })
    }
}

/// A topic in a request about offsets. From version 10, OffsetCommit and OffsetFetch use ids.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum OffsetTopic {
    Name(StrBytes),
    Id([u8; 16]),
}

impl OffsetTopic {
    /// The first version of OffsetCommit and OffsetFetch with topic ids.
    pub(crate) const FIRST_WITH_IDS: i16 = 10;

    fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        if version >= Self::FIRST_WITH_IDS {
            reader.uuid("topic id").map(Self::Id)
        } else {
            reader.string("topic name").map(Self::Name)
        }
    }
}

/// An offset to be committed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CommitPartition {
    pub(crate) index: i32,
    pub(crate) offset: i64,
    pub(crate) leader_epoch: i32,
    pub(crate) metadata: Option<StrBytes>,
}

impl CommitPartition {
    pub(super) fn decode(reader: &mut Reader, has_epoch: bool) -> Decoded<Self> {
        let partition = Self {
            index: reader.i32("partition")?,
            offset: reader.i64("offset")?,
            leader_epoch: if has_epoch {
                reader.i32("leader epoch")?
            } else {
                -1
            },
            metadata: reader.nullable_string("metadata")?,
        };
        reader.end(partition)
    }
}

/// OffsetCommit.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OffsetCommitRequest {
    pub(crate) group: StrBytes,
    pub(crate) generation: i32,
    pub(crate) member: StrBytes,
    pub(crate) instance: Option<StrBytes>,
    pub(crate) topics: Vec<(OffsetTopic, Vec<CommitPartition>)>,
}

impl OffsetCommitRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let group = reader.string("group id")?;
        let generation = reader.i32("generation")?;
        let member = reader.string("member id")?;
        if version <= 4 {
            reader.i64("retention time")?;
        }
        let instance = since(reader, version >= 7, "group instance id")?;
        let topics = reader.array("topics", ANY_COUNT, 2, |reader| {
            let topic = OffsetTopic::decode(reader, version)?;
            let partitions = reader.array("partitions", ANY_COUNT, 12, |reader| {
                CommitPartition::decode(reader, version >= 6)
            })?;
            reader.skip_tags()?;
            Ok((topic, partitions))
        })?;
        reader.skip_tags()?;
        Ok(Self {
            group,
            generation,
            member,
            instance,
            topics,
        })
    }
}

/// Topics with their partitions.
pub(crate) type NamedPartitions = Vec<(OffsetTopic, Vec<i32>)>;

fn named_partitions(reader: &mut Reader, version: i16) -> Decoded<Option<NamedPartitions>> {
    reader.nullable_array("topics", ANY_COUNT, 2, |reader| {
        let topic = OffsetTopic::decode(reader, version)?;
        let partitions = reader.array("partitions", ANY_COUNT, 4, |r| r.i32("partition"))?;
        reader.skip_tags()?;
        Ok((topic, partitions))
    })
}

/// OffsetFetch: the groups, each with its requested partitions, or `None` for all.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OffsetFetchRequest {
    pub(crate) groups: Vec<(StrBytes, Option<NamedPartitions>)>,
    /// Whether to refuse offsets that an open transaction may still change (KIP-447).
    pub(crate) require_stable: bool,
    /// Whether `rivven-node group` asks for the activity of the groups.
    pub(crate) wants_activity: bool,
}

/// The tagged field of OffsetFetch that asks for the activity. Some clients fail on tagged fields in
/// a response, so only those that ask get any.
const ACTIVITY_TAG: u32 = 10_000;

impl OffsetFetchRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let mut groups = if version <= 7 {
            let group = reader.string("group id")?;
            vec![(group, named_partitions(reader, version)?)]
        } else {
            reader.array("groups", ANY_COUNT, 2, |reader| {
                let group = reader.string("group id")?;
                if version >= 9 {
                    reader.nullable_string("member id")?;
                    reader.i32("member epoch")?;
                }
                let topics = named_partitions(reader, version)?;
                reader.skip_tags()?;
                Ok((group, topics))
            })?
        };
        let require_stable = version >= 7 && reader.bool("require stable")?;
        let mut wants_activity = false;
        reader.tags(|tag, _| {
            wants_activity |= tag == ACTIVITY_TAG;
            Ok(false)
        })?;
        // Remove repeated groups and partitions. A few request bytes can expand to kilobytes of
        // offset metadata in the response, or to all offsets of a group.
        let (mut whole, mut single) = (HashSet::new(), HashMap::<_, HashSet<_>>::new());
        groups.retain(|(group, topics)| topics.is_some() || whole.insert(group.clone()));
        for (group, topics) in &mut groups {
            for (topic, partitions) in topics.iter_mut().flatten() {
                let asked = single.entry((group.clone(), topic.clone())).or_default();
                partitions.retain(|partition| asked.insert(*partition));
            }
        }
        Ok(Self {
            groups,
            require_stable,
            wants_activity,
        })
    }
}

/// OffsetDelete.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OffsetDeleteRequest {
    pub(crate) group: StrBytes,
    pub(crate) topics: NamedPartitions,
}

impl OffsetDeleteRequest {
    pub(crate) fn decode(reader: &mut Reader, _version: i16) -> Decoded<Self> {
        let group = reader.string("group id")?;
        let topics = named_partitions(reader, 0)?.unwrap_or_default();
        reader.skip_tags()?;
        Ok(Self { group, topics })
    }
}

/// ListGroups. The filters are in lower case and sorted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ListGroupsRequest {
    pub(crate) states: Vec<StrBytes>,
    pub(crate) types: Vec<StrBytes>,
}

impl ListGroupsRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let mut filter = |is: bool, what| {
            let mut names = Vec::new();
            if is {
                names = reader.array(what, ANY_COUNT, 1, |r| {
                    Ok(StrBytes::from_string(
                        r.string("filter")?.to_ascii_lowercase(),
                    ))
                })?;
            }
            names.sort_unstable();
            Ok(names)
        };
        let states = filter(version >= 4, "states filter")?;
        let types = filter(version >= 5, "types filter")?;
        reader.skip_tags()?;
        Ok(Self { states, types })
    }
}

/// DescribeGroups, ConsumerGroupDescribe and DeleteGroups: group ids.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct GroupIdsRequest {
    pub(crate) groups: Vec<StrBytes>,
    pub(crate) include_operations: bool,
}

impl GroupIdsRequest {
    /// Decodes DescribeGroups.
    pub(crate) fn describe(reader: &mut Reader, version: i16) -> Decoded<Self> {
        Self::read(reader, version >= 3)
    }

    /// Decodes ConsumerGroupDescribe.
    pub(crate) fn consumer_describe(reader: &mut Reader, _version: i16) -> Decoded<Self> {
        Self::read(reader, true)
    }

    /// Decodes DeleteGroups.
    pub(crate) fn delete(reader: &mut Reader, _version: i16) -> Decoded<Self> {
        Self::read(reader, false)
    }

    /// `authorized` says whether the request has the authorized operations flag.
    fn read(reader: &mut Reader, authorized: bool) -> Decoded<Self> {
        let mut groups = reader.array("groups", ANY_COUNT, 1, |r| r.string("group id"))?;
        // Deduplicate the groups, because one group's description may take megabytes.
        let mut named = HashSet::new();
        groups.retain(|group| named.insert(group.clone()));
        let include_operations = authorized && reader.bool("include authorized operations")?;
        reader.skip_tags()?;
        Ok(Self {
            groups,
            include_operations,
        })
    }
}

/// ConsumerGroupHeartbeat (KIP-848).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ConsumerHeartbeatRequest {
    pub(crate) client_id: StrBytes,
    pub(crate) group: StrBytes,
    pub(crate) member: StrBytes,
    pub(crate) epoch: i32,
    pub(crate) instance: Option<StrBytes>,
    pub(crate) rack: Option<StrBytes>,
    pub(crate) rebalance_timeout_ms: i32,
    pub(crate) topics: Option<Vec<StrBytes>>,
    pub(crate) pattern: Option<StrBytes>,
    pub(crate) assignor: Option<StrBytes>,
    pub(crate) owned: Option<Vec<([u8; 16], Vec<i32>)>>,
}

impl ConsumerHeartbeatRequest {
    pub(crate) fn decode(reader: &mut Reader, version: i16) -> Decoded<Self> {
        let request = Self {
            client_id: reader.client_id().cloned().unwrap_or_default(),
            group: reader.string("group id")?,
            member: reader.string("member id")?,
            epoch: reader.i32("member epoch")?,
            instance: reader.nullable_string("instance id")?,
            rack: reader.nullable_string("rack id")?,
            rebalance_timeout_ms: reader.i32("rebalance timeout")?,
            topics: reader.nullable_array("subscribed topics", ANY_COUNT, 1, |r| {
                r.string("topic name")
            })?,
            pattern: since(reader, version >= 1, "subscribed topic regex")?,
            assignor: reader.nullable_string("server assignor")?,
            owned: reader.nullable_array("topic partitions", ANY_COUNT, 17, |reader| {
                let id = reader.uuid("topic id")?;
                let indexes = reader.array("partitions", ANY_COUNT, 4, |r| r.i32("partition"))?;
                reader.skip_tags()?;
                Ok((id, indexes))
            })?,
        };
        reader.skip_tags()?;
        Ok(request)
    }
}
