//! Committed offsets of consumer groups.

use std::collections::BTreeMap;
use std::time::Duration;

use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{GroupId, OffsetCommitRequest, OffsetFetchRequest};
use kafka_protocol::protocol::StrBytes;

use super::client::{KafkaClient, topic_name};
use super::error::ClientError;
use crate::failure::Failure;

const OFFSET_COMMIT_VERSION: i16 = 8;
const OFFSET_FETCH_VERSION: i16 = 7;

impl KafkaClient {
    /// Commits an offset for a group without members.
    pub async fn commit_offset(
        &self,
        group: &str,
        (topic, index): (&str, i32),
        offset: i64,
        limit: Duration,
    ) -> Result<(), Failure> {
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(topic_name(topic))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(group_id(group))
            .with_topics(vec![topic]);
        let what = format!("committing an offset of {group}");
        self.retry(&what, limit, &request, OFFSET_COMMIT_VERSION, |response| {
            let result = response.topics.first().and_then(|t| t.partitions.first());
            let result = result.ok_or_else(|| ClientError::malformed("no partition"))?;
            ClientError::check(result.error_code, || what.clone())
        })
        .await
    }

    /// All committed offsets of a group with their metadata, by `<topic>-<partition>`. Waits while
    /// an open transaction has some.
    pub async fn committed_offsets(
        &self,
        group: &str,
        limit: Duration,
    ) -> Result<BTreeMap<String, (i64, String)>, Failure> {
        let request = OffsetFetchRequest::default()
            .with_group_id(group_id(group))
            .with_require_stable(true)
            .with_topics(None);
        let what = format!("fetching the offsets of {group}");
        self.retry(&what, limit, &request, OFFSET_FETCH_VERSION, |response| {
            ClientError::check(response.error_code, || what.clone())?;
            let mut offsets = BTreeMap::new();
            for topic in response.topics {
                for partition in topic.partitions {
                    ClientError::check(partition.error_code, || what.clone())?;
                    let name = format!("{}-{}", topic.name.0, partition.partition_index);
                    let metadata = partition.metadata.unwrap_or_default().to_string();
                    offsets.insert(name, (partition.committed_offset, metadata));
                }
            }
            Ok(offsets)
        })
        .await
    }
}

pub(super) fn group_id(name: &str) -> GroupId {
    GroupId(StrBytes::from_string(name.to_owned()))
}
