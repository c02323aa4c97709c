//! The requests that the commands send for a share group, in place of those for a consumer group.

use std::collections::BTreeMap;

use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::share_group_describe_response::DescribedGroup;
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequest, ListGroupsRequest, ShareGroupDescribeRequest,
    ShareGroupHeartbeatRequest,
};

use super::positions::TopicPartition;
use crate::kafka_client::{Client, Result, check, text};

/// The type of a share group in ListGroups.
pub(super) const KIND: &str = "share";
pub(super) const LIST_GROUPS_VERSION: i16 = 5;
const MEMBERS_VERSION: i16 = 1;
const OFFSETS_VERSION: i16 = 0;
/// The tagged field in which a node sends the lag at that version.
const LAG_TAG: i32 = 10_000;
/// The member epoch with which a member leaves.
const LEAVE: i32 = -1;

/// Whether the group is a share group. Older nodes understand only this way of asking.
pub(super) fn exists(client: &mut Client, group: &str) -> Result<bool> {
    let request = ListGroupsRequest::default().with_types_filter(vec![text(KIND)]);
    let found = client.at_coordinator(group, LIST_GROUPS_VERSION, &request, |a| a.error_code)?;
    check(found.error_code, || format!("group {group}"))?;
    Ok(found.groups.iter().any(|g| g.group_id.as_str() == group))
}

/// The caller checks the error code.
pub(super) fn describe(client: &mut Client, group: &str) -> Result<DescribedGroup> {
    let request = ShareGroupDescribeRequest::default().with_group_ids(vec![text(group).into()]);
    let mut found = client.at_coordinator(group, MEMBERS_VERSION, &request, |a| {
        a.groups.first().map_or(0, |group| group.error_code)
    })?;
    Ok(found.groups.pop().unwrap_or_default())
}

/// The start offsets, and the lags of the partitions whose leaders have responded.
pub(super) fn offsets(
    client: &mut Client,
    group: &str,
) -> Result<[BTreeMap<TopicPartition, i64>; 2]> {
    let all = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(text(group).into())
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![all]);
    let mut found = client.at_coordinator(group, OFFSETS_VERSION, &request, |a| {
        a.groups.first().map_or(0, |group| group.error_code)
    })?;
    let found = found.groups.pop().unwrap_or_default();
    check(found.error_code, || format!("group {group}"))?;
    let (mut starts, mut lags) = (BTreeMap::new(), BTreeMap::new());
    for topic in found.topics {
        for partition in topic.partitions.iter().filter(|p| p.start_offset >= 0) {
            let at = (topic.topic_name.to_string(), partition.partition_index);
            let lag = partition.unknown_tagged_fields.get(&LAG_TAG);
            let lag = lag.and_then(|bytes| Some(i64::from_be_bytes(*bytes.first_chunk()?)));
            lags.extend(lag.filter(|lag| *lag >= 0).map(|lag| (at.clone(), lag)));
            starts.insert(at, partition.start_offset);
        }
    }
    Ok([starts, lags])
}

/// Sets start offsets, which are sorted by topic. Returns the error code of each partition.
pub(super) fn reset(
    client: &mut Client,
    group: &str,
    starts: &[(&str, i32, i64)],
) -> Result<Vec<(TopicPartition, i16)>> {
    let topics = starts.chunk_by(|a, b| a.0 == b.0).map(|run| {
        let partitions = run.iter().map(|(_, index, start)| {
            AlterShareGroupOffsetsRequestPartition::default()
                .with_partition_index(*index)
                .with_start_offset(*start)
        });
        AlterShareGroupOffsetsRequestTopic::default()
            .with_topic_name(text(run[0].0).into())
            .with_partitions(partitions.collect())
    });
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(text(group).into())
        .with_topics(topics.collect());
    let response = client.at_coordinator(group, OFFSETS_VERSION, &request, |a| a.error_code)?;
    check(response.error_code, || format!("group {group}"))?;
    let codes = response.responses.iter().flat_map(|topic| {
        topic.partitions.iter().map(|p| {
            (
                (topic.topic_name.to_string(), p.partition_index),
                p.error_code,
            )
        })
    });
    Ok(codes.collect())
}

/// Deletes the state of the topics of `partitions`, which are sorted. Returns the error code of each.
pub(super) fn delete_offsets(
    client: &mut Client,
    group: &str,
    partitions: &[TopicPartition],
) -> Result<Vec<(TopicPartition, i16)>> {
    let topics = partitions.chunk_by(|a, b| a.0 == b.0).map(|run| {
        DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(text(&run[0].0).into())
    });
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(text(group).into())
        .with_topics(topics.collect());
    let response = client.at_coordinator(group, OFFSETS_VERSION, &request, |a| a.error_code)?;
    check(response.error_code, || format!("group {group}"))?;
    let codes = response.responses.iter().flat_map(|topic| {
        let named = partitions
            .iter()
            .filter(|at| at.0 == topic.topic_name.as_str());
        named.map(|at| (at.clone(), topic.error_code))
    });
    Ok(codes.collect())
}

/// Returns the error code.
pub(super) fn remove_member(client: &mut Client, group: &str, member: &str) -> Result<i16> {
    let request = ShareGroupHeartbeatRequest::default()
        .with_group_id(text(group).into())
        .with_member_id(text(member))
        .with_member_epoch(LEAVE);
    Ok(client
        .at_coordinator(group, MEMBERS_VERSION, &request, |a| a.error_code)?
        .error_code)
}
