//! OffsetCommit, OffsetFetch, OffsetDelete.

use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka_protocol::messages::{OffsetCommitResponse, OffsetDeleteResponse, OffsetFetchResponse};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::consumer_groups::{
    CommittedOffset, Committer, Epoch, GroupError, GroupId, GroupsState, MAX_OFFSET_METADATA_BYTES,
    OffsetToCommit, Op, Request, SubscribedTopics,
};
use rivven_core_types::{PartitionId, TopicId};
use uuid::Uuid;

use super::{activity, done, group_id, instance_id, member_id, refuse, size_of_groups, text};
use crate::access::{Denied, Resource, Rights};
use crate::broker::snapshot::{ClusterSnapshot, TopicInfo};
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::requests::{
    CommitPartition, NamedPartitions, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest,
    OffsetTopic,
};

impl OffsetTopic {
    fn find<'a>(&self, cluster: &'a ClusterSnapshot) -> Option<&'a Arc<TopicInfo>> {
        match self {
            Self::Name(name) => cluster.topic(name),
            Self::Id(id) => cluster.topic_by_id(&TopicId::from_bytes(*id)),
        }
    }

    /// Returns one of the topic's partitions, or the error code that says why there is none.
    fn partition(&self, cluster: &ClusterSnapshot, index: i32) -> Result<PartitionId, i16> {
        let unknown = GroupError::UnknownPartition.code();
        let topic = self.find(cluster).ok_or(match self {
            Self::Name(_) => unknown,
            Self::Id(_) => ResponseError::UnknownTopicId.code(),
        })?;
        let exists = usize::try_from(index).is_ok_and(|index| index < topic.partitions.len());
        let id = exists.then(|| PartitionId::new(topic.id, index.unsigned_abs()));
        id.ok_or(unknown)
    }

    /// Checks the client's right on the topic. The error is a code. An unknown id has no name to
    /// check, and is reported as unknown later.
    fn require(
        &self,
        cluster: &ClusterSnapshot,
        rights: &Rights,
        operation: Operation,
    ) -> Result<(), i16> {
        let name = match self {
            Self::Name(name) => Some(name.as_str()),
            Self::Id(_) => self.find(cluster).map(|topic| topic.name.as_str()),
        };
        let require = |name| rights.require(operation, Resource::Topic(name));
        name.map_or(Ok(()), require).map_err(Denied::code)
    }

    /// The name and id for a response. Each version encodes only one of them.
    pub(in crate::handlers) fn into_fields(self) -> (StrBytes, Uuid) {
        match self {
            Self::Name(name) => (name, Uuid::nil()),
            Self::Id(id) => (StrBytes::default(), Uuid::from_bytes(id)),
        }
    }
}

/// The partitions of a commit by topic, each with its error code, which is 0 if it is valid.
type Checked = Vec<(OffsetTopic, Vec<(i32, i16)>)>;

/// Validates each partition of a commit, and also returns the valid offsets in order.
pub(in crate::handlers) fn check_commit(
    context: &Context,
    rights: &Rights,
    in_group: Result<(), Denied>,
    request: &OffsetCommitRequest,
) -> (Vec<OffsetToCommit>, Checked) {
    // Older metadata could store the offset of a re-created topic under the deleted topic's id.
    let cluster = context.broker.latest_cluster();
    let mut offsets = Vec::new();
    let check = |topic: &OffsetTopic, partition: &CommitPartition| -> Result<OffsetToCommit, i16> {
        let id = topic.partition(&cluster, partition.index)?;
        let metadata = partition.metadata.as_ref().map_or("", |m| m.as_str());
        if metadata.len() > MAX_OFFSET_METADATA_BYTES {
            return Err(GroupError::MetadataTooLarge(MAX_OFFSET_METADATA_BYTES).code());
        }
        Ok(OffsetToCommit {
            partition: id,
            offset: partition.offset,
            leader_epoch: partition.leader_epoch,
            metadata: metadata.into(),
        })
    };
    let mut checked = Vec::new();
    for (topic, partitions) in &request.topics {
        let allowed = in_group.map_err(Denied::code);
        let allowed = allowed.and_then(|()| topic.require(&cluster, rights, Operation::Read));
        let mut codes = Vec::with_capacity(partitions.len());
        for partition in partitions {
            match allowed.and_then(|()| check(topic, partition)) {
                Ok(offset) => {
                    offsets.push(offset);
                    codes.push((partition.index, 0));
                }
                Err(code) => codes.push((partition.index, code)),
            }
        }
        checked.push((topic.clone(), codes));
    }
    (offsets, checked)
}

/// The group of a commit, and who makes it.
pub(in crate::handlers) fn committer(
    request: &OffsetCommitRequest,
) -> Result<(GroupId, Committer), GroupError> {
    let by = Committer {
        member: member_id(&request.member)?,
        instance: instance_id(request.instance.as_ref())?,
        epoch: Epoch::new(request.generation),
    };
    Ok((group_id(&request.group)?, by))
}

pub(in crate::handlers) fn commit(
    context: &Context,
    call: Call,
    request: OffsetCommitRequest,
) -> Pending {
    let rights = context.rights(call);
    let in_group = rights.require(Operation::Read, Resource::Group(&request.group));
    let (offsets, checked) = check_commit(context, &rights, in_group, &request);
    // If no partition is valid, nothing is written and no group is created.
    let is_empty = offsets.is_empty();
    let asked = || {
        let (group, by) = committer(&request)?;
        Ok(Request::Propose(Op::Commit { group, by, offsets }))
    };
    let call_group = |request| (!is_empty).then(|| context.broker.groups().call(request));
    let reply = asked().map(call_group);
    let group = request.group.clone();
    let sample = (!is_empty && context.client.takes_sample()).then(|| context.clone());
    Box::pin(async move {
        let outcome = match reply {
            Err(error) => Err(error),
            Ok(None) => Ok(()),
            Ok(Some(reply)) => done(reply.await),
        };
        let code = match &outcome {
            Ok(()) => 0,
            // OffsetCommit returns `GROUP_ID_NOT_FOUND` only from version 9 (KIP-848).
            Err(GroupError::GroupNotFound(_)) if call.version < 9 => {
                ResponseError::IllegalGeneration.code()
            }
            Err(GroupError::StateFull(_)) => ResponseError::InvalidCommitOffsetSize.code(),
            Err(error) => error.code(),
        };
        let ended = match (&outcome, in_group) {
            (_, Err(denied)) => Outcome::of_code(denied.code(), &group, &""),
            (Err(error), _) => Outcome::of_code(code, &group, error),
            (Ok(()), _) => Outcome::Ok,
        };
        if let Some(context) = sample.filter(|_| ended == Outcome::Ok) {
            context.served(crate::handlers::Service::Other, &group);
        }
        Reply::encode(call, &commit_response(checked, code), ended)
    })
}

/// `code` is the result of the partitions that have no error code of their own.
fn commit_response(checked: Checked, code: i16) -> OffsetCommitResponse {
    let topics = checked.into_iter().map(|(topic, codes)| {
        let (name, id) = topic.into_fields();
        let partitions = codes.into_iter().map(|(index, own)| {
            let code = if own == 0 { code } else { own };
            OffsetCommitResponsePartition::default()
                .with_partition_index(index)
                .with_error_code(code)
        });
        OffsetCommitResponseTopic::default()
            .with_topic_id(id)
            .with_name(name.into())
            .with_partitions(partitions.collect())
    });
    OffsetCommitResponse::default().with_topics(topics.collect())
}

/// The first version of OffsetFetch with a top-level error code.
const FIRST_WITH_ERROR: i16 = 2;

/// A partition's committed offset if it has one, or an error code.
type Fetched = Result<Option<CommittedOffset>, i16>;
/// The partitions of each topic.
type Found = Vec<(OffsetTopic, Vec<(i32, Fetched)>)>;

pub(in crate::handlers) fn fetch(
    context: &Context,
    call: Call,
    request: OffsetFetchRequest,
) -> Pending {
    let context = context.clone();
    let rights = context.rights(call);
    let require =
        |(group, _): &(StrBytes, _)| rights.require(Operation::Describe, Resource::Group(group));
    let allowed: Vec<_> = request.groups.iter().map(require).collect();
    let is_all_denied = !allowed.is_empty() && allowed.iter().all(Result::is_err);
    // Let any voter serve the read, because librdkafka's admin client keeps asking a former
    // coordinator whatever that responds.
    let read = (!is_all_denied).then(|| context.broker.groups().read_on_voter());
    Box::pin(async move {
        let state = match read {
            Some(read) => read.await,
            None => Ok(Arc::default()),
        };
        if matches!(state, Err(GroupError::NotCoordinator)) {
            // There is no error code on which all clients look up the coordinator again, and
            // clients outside a group have no heartbeat that would trigger a lookup. They would
            // retry here forever. Closing the connection makes consumers look it up.
            return Ok(Reply::close_connection());
        }
        let cluster = context.broker.latest_cluster();
        // Never use `COORDINATOR_NOT_AVAILABLE`, `NOT_COORDINATOR` or a partition-level error,
        // because librdkafka then never fetches the partition again. It does retry
        // `COORDINATOR_LOAD_IN_PROGRESS` at the group level.
        let code = match &state {
            Ok(_) => 0,
            Err(_) => ResponseError::CoordinatorLoadInProgress.code(),
        };
        let names = request.groups.iter().map(|(group, _)| group);
        let bytes = state
            .as_ref()
            .map_or(0, |state| size_of_groups(state, names));
        let node = context.broker.node();
        let node = node.filter(|_| request.wants_activity).cloned();
        let build = move || {
            let groups = request.groups.into_iter().zip(allowed);
            let found = groups.map(|((group, asked), allowed)| {
                let (code, found) = match (allowed, &state) {
                    (Err(denied), _) => (denied.code(), unknown(call.version, asked)),
                    (_, Ok(state)) => (
                        0,
                        find(
                            call.version,
                            state,
                            (&cluster, &rights),
                            &group,
                            asked,
                            request.require_stable,
                        ),
                    ),
                    (_, Err(_)) => (code, unknown(call.version, asked)),
                };
                (group, code, found)
            });
            let found: Vec<_> = found.collect();
            let outcome = Outcome::of_codes(found.iter().map(|(_, code, _)| *code));
            let mut response = fetch_response(call.version, found);
            if let Some(node) = &node {
                response
                    .groups
                    .iter_mut()
                    .for_each(|g| activity::add(node, g));
            }
            Reply::encode(call, &response, outcome)
        };
        context.respond(bytes, build).await
    })
}

/// The partitions to list when the offsets cannot be read. Before version 2, only partitions can
/// carry an error. An omitted partition looks like one without an offset, so its records would be
/// skipped or read again.
fn unknown(version: i16, asked: Option<NamedPartitions>) -> Found {
    let asked = asked.filter(|_| version < FIRST_WITH_ERROR);
    let topics = asked.into_iter().flatten();
    let topics = topics.map(|(name, indexes)| (name, indexes.into_iter().map(|i| (i, Ok(None)))));
    topics.map(|(name, none)| (name, none.collect())).collect()
}

fn find(
    version: i16,
    state: &Arc<GroupsState>,
    (cluster, rights): (&ClusterSnapshot, &Rights),
    group: &str,
    asked: Option<NamedPartitions>,
    require_stable: bool,
) -> Found {
    let group = group_id(group).ok().and_then(|id| state.group(&id));
    let offset = |id: &PartitionId| match group {
        Some(group) if require_stable && group.has_staged_offset(id) => {
            Err(GroupError::UnstableOffset.code())
        }
        _ => Ok(group.and_then(|group| group.offset(id)).cloned()),
    };
    if let Some(asked) = asked {
        let topics = asked.into_iter().map(|(topic, indexes)| {
            let allowed = topic.require(cluster, rights, Operation::Describe);
            let fetch = |index| match topic.partition(cluster, index) {
                Ok(id) => offset(&id),
                Err(code) if code == ResponseError::UnknownTopicId.code() => Err(code),
                // An unknown name or partition merely has no offset.
                Err(_) => Ok(None),
            };
            let offsets = indexes
                .into_iter()
                .map(|index| (index, allowed.and_then(|()| fetch(index))));
            let offsets = offsets.collect();
            (topic, offsets)
        });
        return topics.collect();
    }
    let mut found: Found = Vec::new();
    let mut last: Option<TopicId> = None;
    for (partition, _) in group.into_iter().flat_map(|g| g.offsets()) {
        let topic = cluster.topic_by_id(&partition.topic);
        let Some(topic) = topic.filter(|topic| rights.sees_topic(topic.name.as_str())) else {
            continue;
        };
        if last != Some(partition.topic) {
            last = Some(partition.topic);
            let topic = if version >= OffsetTopic::FIRST_WITH_IDS {
                OffsetTopic::Id(*topic.id.as_bytes())
            } else {
                OffsetTopic::Name(text(topic.name.as_str()))
            };
            found.push((topic, Vec::new()));
        }
        if let Some((.., offsets)) = found.last_mut() {
            let index = i32::try_from(partition.index.get()).unwrap_or(i32::MAX);
            offsets.push((index, offset(partition)));
        }
    }
    found
}

const fn split(fetched: &Fetched) -> (i16, Option<&CommittedOffset>) {
    match fetched {
        Ok(offset) => (0, offset.as_ref()),
        Err(code) => (*code, None),
    }
}

/// `found` has each group with its error code. Before version 8 there is one group.
fn fetch_response(version: i16, found: Vec<(StrBytes, i16, Found)>) -> OffsetFetchResponse {
    let response = OffsetFetchResponse::default();
    if version >= 8 {
        let groups = found.into_iter().map(|(group, code, topics)| {
            let topics = topics.into_iter().map(|(topic, partitions)| {
                let (name, id) = topic.into_fields();
                let partitions = partitions.into_iter().map(|(index, offset)| {
                    let partition =
                        OffsetFetchResponsePartitions::default().with_partition_index(index);
                    let (own, offset) = split(&offset);
                    partition
                        .with_error_code(own)
                        .with_committed_offset(offset.map_or(-1, |o| o.offset))
                        .with_committed_leader_epoch(
                            offset.map_or(-1, CommittedOffset::epoch_for_clients),
                        )
                        .with_metadata(Some(text(offset.map_or("", |o| &o.metadata))))
                });
                OffsetFetchResponseTopics::default()
                    .with_topic_id(id)
                    .with_name(name.into())
                    .with_partitions(partitions.collect())
            });
            OffsetFetchResponseGroup::default()
                .with_group_id(group.into())
                .with_topics(topics.collect())
                .with_error_code(code)
        });
        return response.with_groups(groups.collect());
    }
    let code = found.first().map_or(0, |(_, code, _)| *code);
    let topics = found.into_iter().flat_map(|(.., topics)| topics);
    let topics = topics.map(|(topic, partitions)| {
        let (name, _) = topic.into_fields();
        let partitions = partitions.into_iter().map(|(index, offset)| {
            let partition = OffsetFetchResponsePartition::default().with_partition_index(index);
            let (own, offset) = split(&offset);
            let partition = partition
                .with_error_code(own)
                .with_committed_offset(offset.map_or(-1, |o| o.offset))
                .with_metadata(Some(text(offset.map_or("", |o| &o.metadata))));
            match version {
                ..FIRST_WITH_ERROR if code != 0 => partition.with_error_code(code),
                5.. => partition.with_committed_leader_epoch(
                    offset.map_or(-1, CommittedOffset::epoch_for_clients),
                ),
                _ => partition,
            }
        });
        OffsetFetchResponseTopic::default()
            .with_name(name.into())
            .with_partitions(partitions.collect())
    });
    let response = response.with_topics(topics.collect());
    if version >= FIRST_WITH_ERROR {
        response.with_error_code(code)
    } else {
        response
    }
}

pub(in crate::handlers) fn delete(
    context: &Context,
    call: Call,
    request: OffsetDeleteRequest,
) -> Pending {
    let rights = context.rights(call);
    if let Err(denied) = rights.require(Operation::Delete, Resource::Group(&request.group)) {
        let response = OffsetDeleteResponse::default().with_error_code(denied.code());
        return refuse(call, &response, denied, &request.group);
    }
    let context = context.clone();
    let groups = context.broker.groups();
    Box::pin(async move {
        let cluster = context.broker.latest_cluster();
        let checked = (groups.read().await).and_then(|state| subscriptions(&state, &request.group));
        let mut code = checked.as_ref().err().map_or(0, GroupError::code);
        let mut wanted: Vec<PartitionId> = Vec::new();
        let mut topics = Vec::new();
        for (topic, indexes) in request.topics {
            let (name, _) = topic.clone().into_fields();
            let subscribed = checked
                .as_ref()
                .is_ok_and(|(_, _, s)| s.contains(name.as_str()));
            let allowed = topic.require(&cluster, &rights, Operation::Read);
            let partitions = indexes.into_iter().map(|index| {
                let own = match allowed.and_then(|()| topic.partition(&cluster, index)) {
                    Err(code) => code,
                    Ok(_) if subscribed => GroupError::SubscribedToTopic.code(),
                    Ok(id) => {
                        wanted.push(id);
                        0
                    }
                };
                OffsetDeleteResponsePartition::default()
                    .with_partition_index(index)
                    .with_error_code(own)
            });
            let partitions = partitions.collect();
            topics.push(
                OffsetDeleteResponseTopic::default()
                    .with_name(name.into())
                    .with_partitions(partitions),
            );
        }
        if let (Ok((group, epoch, _)), false) = (checked, wanted.is_empty()) {
            // A concurrent subscription changes the group's epoch, and the client is told to retry.
            let op = Op::RemoveOffsets {
                group,
                epoch,
                partitions: wanted,
            };
            let outcome = done(groups.call(Request::Propose(op)).await);
            code = outcome.err().map_or(0, |e| e.code());
        }
        let response = OffsetDeleteResponse::default().with_error_code(code);
        let response = if code == 0 {
            response.with_topics(topics)
        } else {
            response
        };
        Reply::encode(call, &response, Outcome::of_codes([code]))
    })
}

/// A group with its epoch and the topics that its members subscribe to.
fn subscriptions(
    state: &GroupsState,
    name: &str,
) -> Result<(GroupId, Epoch, SubscribedTopics), GroupError> {
    let id = group_id(name)?;
    let group = state
        .group(&id)
        .ok_or_else(|| GroupError::GroupNotFound(id.clone()))?;
    match SubscribedTopics::of(group) {
        // The members' subscriptions are unknown.
        None if group.member_count() > 0 => Err(GroupError::NonEmptyGroup(id)),
        subscribed => Ok((id, group.epoch(), subscribed.unwrap_or_default())),
    }
}
