//! The requests of a member of a consumer group, in the protocol of KIP-848.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use rivven_auth::Operation;
use rivven_core_types::{Incarnation, OsEntropy};

use super::{Consumer, Key};
use crate::error::{ClientError, Result, check, is_retriable, reason};
use crate::requests::text;
use crate::rights::Resource;

const HEARTBEAT_VERSION: i16 = 1;
const DESCRIBE_VERSION: i16 = 0;
const OFFSET_COMMIT_VERSION: i16 = 9;
const OFFSET_FETCH_VERSION: i16 = 8;
const JOINING: i32 = 0;
const LEAVING: i32 = -1;
/// How long the member may take to give up a partition, in milliseconds. Kafka's default.
const REBALANCE_TIMEOUT_MS: i32 = 300_000;

/// The coordinator's response to a heartbeat.
pub(super) enum Beat {
    Alive {
        interval: Duration,
        /// The member's partitions, if the response names them.
        assignment: Option<BTreeSet<Key>>,
    },
    /// The member has lost its partitions, and joins again with the next heartbeat.
    Fenced,
}

pub(super) struct Member<'a> {
    pub(super) group: &'a str,
    id: String,
    epoch: i32,
}

fn by_topic(keys: &[Key]) -> impl Iterator<Item = (usize, Vec<i32>)> {
    let runs = keys.chunk_by(|a, b| a.0 == b.0);
    runs.map(|run| (run[0].0, run.iter().map(|key| key.1).collect()))
}

impl<'a> Member<'a> {
    pub(super) fn new(group: &'a str) -> Self {
        // The client chooses the id, so a repeated join adds no second member (KIP-1082).
        let (id, epoch) = (Incarnation::random(&OsEntropy).to_string(), JOINING);
        Self { group, id, epoch }
    }

    fn check(&self, code: i16) -> Result<()> {
        check(code, || {
            match code == ResponseError::UnstableOffsetCommit.code() {
                true => format!("an open transaction holds offsets of group {}", self.group),
                false => format!("group {}", self.group),
            }
        })
    }

    fn request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest {
        ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(self.group).into())
            .with_member_id(text(&self.id))
            .with_member_epoch(epoch)
    }

    /// Subscribes to the consumer's topics, and says which partitions it holds.
    pub(super) fn heartbeat(&mut self, consumer: &mut Consumer) -> Result<Beat> {
        let (routes, group) = (&consumer.routes, self.group);
        let held: Vec<Key> = consumer.cursors.keys().copied().collect();
        let held = by_topic(&held).map(|(topic, partitions)| {
            TopicPartitions::default()
                .with_topic_id(routes[topic].topic.topic_id)
                .with_partitions(partitions)
        });
        let names = routes.iter().map(|route| text(route.name()).into());
        let request = (self.request(self.epoch))
            .with_rebalance_timeout_ms(REBALANCE_TIMEOUT_MS)
            .with_subscribed_topic_names(Some(names.collect()))
            .with_topic_partitions(Some(held.collect()));
        let client = &mut consumer.client;
        let found = client.at_coordinator(group, HEARTBEAT_VERSION, &request, |r| r.error_code)?;
        let code = found.error_code;
        match ResponseError::try_from_code(code) {
            Some(ResponseError::FencedMemberEpoch | ResponseError::UnknownMemberId)
            | Some(ResponseError::GroupIdNotFound)
                if self.epoch != JOINING =>
            {
                self.epoch = JOINING;
                return Ok(Beat::Fenced);
            }
            Some(_) if !is_retriable(code) => {
                let reason = reason(code, found.error_message.as_ref());
                return Err(ClientError::Failed(format!("group {group}: {reason}")));
            }
            _ => self.check(code)?,
        }
        self.epoch = found.member_epoch;
        let assignment = found.assignment.map(|assignment| {
            let mut keys = BTreeSet::new();
            for of in assignment.topic_partitions {
                let topic = routes.iter().position(|r| r.topic.topic_id == of.topic_id);
                keys.extend(of.partitions.iter().filter_map(|p| Some((topic?, *p))));
            }
            keys
        });
        let interval =
            Duration::from_millis(found.heartbeat_interval_ms.max(0).unsigned_abs().into());
        Ok(Beat::Alive {
            interval,
            assignment,
        })
    }

    /// Whether the member has every partition that the group means to give it.
    pub(super) fn is_settled(&self, consumer: &mut Consumer) -> Result<bool> {
        let request =
            ConsumerGroupDescribeRequest::default().with_group_ids(vec![text(self.group).into()]);
        let code = |r: &ConsumerGroupDescribeResponse| r.groups.first().map_or(0, |g| g.error_code);
        let client = &mut consumer.client;
        let found = client.at_coordinator(self.group, DESCRIBE_VERSION, &request, code)?;
        let Some(group) = found.groups.first().filter(|group| group.error_code == 0) else {
            return Ok(false);
        };
        let own = group.members.iter().find(|m| *m.member_id == *self.id);
        let target = own.map(|own| own.target_assignment.topic_partitions.iter());
        let target = target.map(|topics| topics.map(|topic| topic.partitions.len()).sum());
        Ok(
            [group.group_epoch, group.assignment_epoch] == [self.epoch; 2]
                && target == Some(consumer.cursors.len()),
        )
    }

    /// The group's offsets in those of `keys` that have one. With `must_be_stable`, it fails with a
    /// retriable error while a transaction holds one of them (KIP-447).
    pub(super) fn committed(
        &self,
        consumer: &mut Consumer,
        keys: &[Key],
        must_be_stable: bool,
    ) -> Result<BTreeMap<Key, i64>> {
        let (routes, client) = (&consumer.routes, &mut consumer.client);
        let topics = by_topic(keys).map(|(topic, partitions)| {
            OffsetFetchRequestTopics::default()
                .with_name(text(routes[topic].name()).into())
                .with_partition_indexes(partitions)
        });
        let group = OffsetFetchRequestGroup::default()
            .with_group_id(text(self.group).into())
            .with_topics(Some(topics.collect()));
        let request = OffsetFetchRequest::default()
            .with_groups(vec![group])
            .with_require_stable(must_be_stable);
        let code = |r: &OffsetFetchResponse| r.groups.first().map_or(0, |g| g.error_code);
        let found = client.at_coordinator(self.group, OFFSET_FETCH_VERSION, &request, code)?;
        self.check(code(&found))?;
        let mut offsets = BTreeMap::new();
        for found in found.groups.iter().flat_map(|group| &group.topics) {
            let topic = routes.iter().position(|r| r.name() == found.name.as_str());
            for partition in &found.partitions {
                self.check(partition.error_code)?;
                if let (Some(topic), 0..) = (topic, partition.committed_offset) {
                    offsets.insert(
                        (topic, partition.partition_index),
                        partition.committed_offset,
                    );
                }
            }
        }
        Ok(offsets)
    }

    /// Commits `offsets`. It fails with [`is_stale`] if the member needs a heartbeat first.
    pub(super) fn commit(&self, consumer: &mut Consumer, offsets: &[(Key, i64)]) -> Result<()> {
        let (routes, client) = (&consumer.routes, &mut consumer.client);
        let one = |((_, index), offset): &(Key, i64)| {
            OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(*offset)
        };
        let topics = offsets.chunk_by(|a, b| a.0.0 == b.0.0).map(|run| {
            OffsetCommitRequestTopic::default()
                .with_name(text(routes[run[0].0.0].name()).into())
                .with_partitions(run.iter().map(one).collect())
        });
        let request = OffsetCommitRequest::default()
            .with_group_id(text(self.group).into())
            .with_member_id(text(&self.id))
            .with_generation_id_or_member_epoch(self.epoch)
            .with_topics(topics.collect());
        // A denied topic must not be reported as a denied group.
        let denied = ResponseError::TopicAuthorizationFailed.code();
        let code = |response: &OffsetCommitResponse| {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            let mut codes = partitions.map(|partition| partition.error_code);
            codes.find(|code| ![0, denied].contains(code)).unwrap_or(0)
        };
        let found = client.at_coordinator(self.group, OFFSET_COMMIT_VERSION, &request, code)?;
        for topic in &found.topics {
            for partition in topic.partitions.iter().filter(|p| p.error_code == denied) {
                let topic = Resource::Topic(&topic.name);
                client.require(partition.error_code, Operation::Read, topic)?;
            }
        }
        self.check(code(&found))
    }

    /// Leaves the group. If that fails, the coordinator removes the member when its session ends.
    pub(super) fn leave(&self, consumer: &mut Consumer) {
        if self.epoch != JOINING {
            let (request, client) = (self.request(LEAVING), &mut consumer.client);
            drop(client.at_coordinator(self.group, HEARTBEAT_VERSION, &request, |r| r.error_code));
        }
    }
}

/// Whether the coordinator has refused a request for the member's epoch.
pub(super) fn is_stale(error: &ClientError) -> bool {
    let stale = [
        ResponseError::StaleMemberEpoch,
        ResponseError::FencedMemberEpoch,
        ResponseError::UnknownMemberId,
        ResponseError::GroupIdNotFound,
        ResponseError::IllegalGeneration,
    ];
    matches!(error, ClientError::Refused { code, .. } if stale.iter().any(|e| e.code() == *code))
}
