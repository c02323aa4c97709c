//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455).

use std::collections::{BTreeMap, HashSet};

use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsResponse, ListPartitionReassignmentsResponse,
};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::offsets_topic;
use rivven_core_types::limits::{MAX_BROKERS, MAX_PARTITIONS_PER_REQUEST};
use rivven_core_types::{BrokerId, PartitionId, TopicId};

use super::message;
use crate::access::Resource;
use crate::audit::Change;
use crate::broker::error::BrokerError;
use crate::broker::{Reassigning, ReplicaChange, TopicFailure};
use crate::handlers::authorized::{Refused, audited};
use crate::handlers::list_offsets::partition_id;
use crate::handlers::{Context, Handled, Outcome, Reply, bounded_timeout, within};
use crate::protocol::api::Call;
use crate::protocol::requests::{
    AlterPartitionReassignmentsRequest, ListPartitionReassignmentsRequest,
};

pub(in crate::handlers) async fn alter(
    context: Context,
    call: Call,
    request: AlterPartitionReassignmentsRequest,
) -> Handled {
    let mut response = AlterPartitionReassignmentsResponse::default().with_error_message(None);
    if call.version >= 1 {
        response.allow_replication_factor_change = request.allow_replication_factor_change;
    }
    let count: usize = request.topics.iter().map(|(_, p)| p.len()).sum();
    let allowed = context
        .rights(call)
        .require(Operation::Alter, Resource::Cluster);
    if let Err(denied) = allowed {
        response.error_code = denied.code();
        response.error_message = message(denied.into());
        let results = std::iter::repeat(Err(denied.into()));
        return respond(call, response, request, results);
    }
    if count > MAX_PARTITIONS_PER_REQUEST {
        let message = format!(
            "{count} partitions in one request; at most {MAX_PARTITIONS_PER_REQUEST} are allowed"
        );
        let response = response
            .with_error_code(BrokerError::InvalidRequest.code())
            .with_error_message(Some(StrBytes::from_string(message)));
        return Reply::encode(call, &response, Outcome::Error);
    }
    let cluster = context.broker.cluster();
    let repeated = repeated(&request);
    let mut changes = Vec::with_capacity(count);
    let mut slots = Vec::with_capacity(count);
    for (name, partitions) in &request.topics {
        for (index, target) in partitions {
            let twice = repeated.contains(&(name.as_str(), *index));
            let found = partition_id(&cluster, name, *index);
            let free = request.allow_replication_factor_change;
            let checked = check(found, target.as_deref(), twice, free);
            slots.push(checked.map(|change| {
                changes.push(change);
                begin_change(&context, name, *index, target.as_deref())
            }));
        }
    }
    drop(cluster);
    let timeout = bounded_timeout(request.timeout_ms);
    let received = if changes.is_empty() {
        Vec::new()
    } else {
        let received = within(timeout, context.broker.reassign(changes, timeout)).await;
        received.unwrap_or_default()
    };
    let mut received = received.into_iter();
    let results = slots.into_iter().map(|slot| {
        let change = slot?;
        let result = received
            .next()
            .unwrap_or_else(|| Err(TopicFailure::timed_out()));
        Ok(audited(Some(change), result)?)
    });
    respond(call, response, request, results)
}

fn begin_change(context: &Context, topic: &str, index: i32, target: Option<&[i32]>) -> Change {
    let detail = match target {
        Some(brokers) => format!("partition {index} to brokers {brokers:?}"),
        None => format!("cancel for partition {index}"),
    };
    context.begin_change("reassign_partition", format_args!("Topic:{topic}"), detail)
}

/// Adds the result of each requested partition to `response`.
fn respond(
    call: Call,
    mut response: AlterPartitionReassignmentsResponse,
    request: AlterPartitionReassignmentsRequest,
    mut results: impl Iterator<Item = Result<(), Refused>>,
) -> Handled {
    let mut outcome = Outcome::of_codes([response.error_code]);
    for (name, partitions) in request.topics {
        let partitions = partitions
            .iter()
            .zip(&mut results)
            .map(|((index, _), result)| {
                let refused = result.err();
                outcome.add_refused(refused.as_ref());
                ReassignablePartitionResponse::default()
                    .with_partition_index(*index)
                    .with_error_code(refused.as_ref().map_or(0, |refused| refused.code))
                    .with_error_message(refused.and_then(message))
            });
        let topic = ReassignableTopicResponse::default().with_name(name.into());
        response
            .responses
            .push(topic.with_partitions(partitions.collect()));
    }
    Reply::encode(call, &response, outcome)
}

/// The partitions that a request names more than once. Their target is ambiguous.
fn repeated(request: &AlterPartitionReassignmentsRequest) -> HashSet<(&str, i32)> {
    let mut seen = HashSet::new();
    let named = request.topics.iter().flat_map(|(name, partitions)| {
        let indexes = partitions.iter().map(|(index, _)| *index);
        indexes.map(|index| (name.as_str(), index))
    });
    named.filter(|partition| !seen.insert(*partition)).collect()
}

/// Runs the checks that do not depend on the partition's current state.
fn check(
    found: Option<PartitionId>,
    target: Option<&[i32]>,
    repeated: bool,
    may_change_count: bool,
) -> Result<ReplicaChange, TopicFailure> {
    if repeated {
        return Err(TopicFailure::new(
            BrokerError::InvalidRequest,
            "the partition is named more than once in the request",
        ));
    }
    let partition = found.ok_or_else(|| {
        let message = "there is no such partition";
        TopicFailure::new(BrokerError::UnknownPartition, message)
    })?;
    if partition.topic == offsets_topic::ID {
        let message = "this internal topic is always on the Raft voters";
        return Err(TopicFailure::new(
            BrokerError::InvalidReplicaAssignment,
            message,
        ));
    }
    if let Some(brokers) = target {
        let invalid =
            |message: &str| TopicFailure::new(BrokerError::InvalidReplicaAssignment, message);
        if brokers.is_empty() {
            return Err(invalid("a partition needs a replica"));
        }
        if brokers.len() > MAX_BROKERS {
            return Err(invalid("more brokers are named than a cluster can have"));
        }
        let distinct: HashSet<&i32> = brokers.iter().collect();
        if distinct.len() != brokers.len() {
            return Err(invalid("a broker is named twice for one partition"));
        }
    }
    let ids = |brokers: &[i32]| brokers.iter().map(|id| BrokerId::new(*id)).collect();
    Ok(ReplicaChange {
        partition,
        target: target.map(ids),
        may_change_count,
    })
}

pub(in crate::handlers) async fn list(
    context: Context,
    call: Call,
    request: ListPartitionReassignmentsRequest,
) -> Handled {
    let rights = context.rights(call);
    if let Err(denied) = rights.require(Operation::Describe, Resource::Cluster) {
        let response = ListPartitionReassignmentsResponse::default()
            .with_error_code(denied.code())
            .with_error_message(message(denied.into()));
        return Reply::encode(call, &response, Outcome::Error);
    }
    let cluster = context.broker.cluster();
    let in_progress = context.broker.reassignments();
    // As in Kafka, omit partitions that do not exist or are not being reassigned.
    let wanted: Option<HashSet<PartitionId>> = request.topics.map(|topics| {
        let ids = topics.iter().flat_map(|(name, indexes)| {
            let id = |index: &i32| partition_id(&cluster, name, *index);
            indexes.iter().filter_map(id)
        });
        ids.collect()
    });
    let mut topics: BTreeMap<TopicId, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for (id, reassigning) in in_progress {
        if wanted.as_ref().is_none_or(|wanted| wanted.contains(&id)) {
            let ongoing = topics.entry(id.topic).or_default();
            ongoing.push(ongoing_of(id, &reassigning));
        }
    }
    let replies = topics.into_iter().filter_map(|(id, partitions)| {
        let topic = cluster.topic_by_id(&id);
        let topic = topic.filter(|topic| rights.sees_topic(topic.name.as_str()))?;
        let name = StrBytes::from_string(topic.name.to_string());
        let topic = OngoingTopicReassignment::default().with_name(name.into());
        Some(topic.with_partitions(partitions))
    });
    let response = ListPartitionReassignmentsResponse::default()
        .with_error_message(None)
        .with_topics(replies.collect());
    Reply::encode(call, &response, Outcome::Ok)
}

fn ongoing_of(id: PartitionId, reassigning: &Reassigning) -> OngoingPartitionReassignment {
    let ids = |brokers: &[BrokerId]| brokers.iter().map(|b| b.get().into()).collect();
    OngoingPartitionReassignment::default()
        .with_partition_index(i32::try_from(id.index.get()).unwrap_or(i32::MAX))
        .with_replicas(ids(&reassigning.replicas))
        .with_adding_replicas(ids(&reassigning.adding))
        .with_removing_replicas(ids(&reassigning.removing))
}
