//! ConsumerGroupHeartbeat (KIP-848).

use kafka_protocol::messages::ConsumerGroupHeartbeatResponse;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use rivven_auth::Operation;
use rivven_coordinator::consumer_groups::{
    ClientInfo, Epoch, GroupError, Heartbeat, HeartbeatAnswer, Partitions, Request, Response,
};
use rivven_core_types::{PartitionId, TopicId, TopicName};
use uuid::Uuid;

use super::{client, fresh_id, group_id, instance_id, member_id, refuse, text};
use crate::access::{Denied, Resource, Rights};
use crate::broker::snapshot::ClusterSnapshot;
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::requests::ConsumerHeartbeatRequest;
use crate::quote::shorten;

pub(in crate::handlers) fn heartbeat(
    context: &Context,
    call: Call,
    request: ConsumerHeartbeatRequest,
) -> Pending {
    let rights = context.rights(call);
    if let Err(denied) = authorize(&rights, &request) {
        let response = ConsumerGroupHeartbeatResponse::default()
            .with_error_code(denied.code())
            .with_error_message(Some(text(&denied.message())));
        return refuse(call, &response, denied, &request.group);
    }
    let groups = context.broker.groups();
    let (client, group) = (client(context, &request.client_id), request.group.clone());
    let asked = heartbeat_request(request, client, groups.random_id());
    let reply = asked.map(|beat| match rights.viewer() {
        Some(viewer) => groups.call(Request::HeartbeatOf(Box::new(beat), viewer)),
        None => groups.call(Request::Heartbeat(Box::new(beat))),
    });
    let limited = rights.are_limited().then(|| context.clone());
    Box::pin(async move {
        let mut outcome = match reply {
            Err(error) => Err(error),
            Ok(reply) => match reply.await {
                Response::Heartbeat(outcome) => outcome,
                _ => Err(GroupError::LoadInProgress),
            },
        };
        let assignment = outcome.as_mut().ok().and_then(|r| r.assignment.as_mut());
        if let Some((assignment, context)) = assignment.zip(limited) {
            // Filter by the client's current rights. The coordinator has used those, and they may
            // have grown during a join.
            let cluster = context.broker.latest_cluster();
            *assignment = visible(assignment, &context.rights(call), &cluster);
        }
        let ended = Outcome::of_group(outcome.as_ref().err(), &group);
        Reply::encode(call, &response(outcome), ended)
    })
}

fn authorize(rights: &Rights, request: &ConsumerHeartbeatRequest) -> Result<(), Denied> {
    rights.require(Operation::Read, Resource::Group(&request.group))?;
    let mut topics = request.topics.iter().flatten();
    topics.try_for_each(|name| rights.require(Operation::Describe, Resource::Topic(name)))
}

/// The partitions of the topics that the client may describe. An assignment has others only if it
/// was computed for a client with more rights, such as a static member's predecessor.
fn visible(assignment: &Partitions, rights: &Rights, cluster: &ClusterSnapshot) -> Partitions {
    let is_visible = |partition: &&PartitionId| {
        let topic = cluster.topic_by_id(&partition.topic);
        topic.is_none_or(|topic| rights.sees_topic(topic.name.as_str()))
    };
    assignment.iter().filter(is_visible).copied().collect()
}

fn heartbeat_request(
    request: ConsumerHeartbeatRequest,
    client: ClientInfo,
    random: [u8; 16],
) -> Result<Heartbeat, GroupError> {
    // A name that no topic can have is a topic that does not exist.
    let topics = request.topics.map(|names| {
        let names = names.iter().map(|name| TopicName::new(name.as_str()));
        names.filter_map(Result::ok).collect()
    });
    let owned = request.owned.map(|topics| {
        let partitions = topics.into_iter().flat_map(|(id, indexes)| {
            let id = TopicId::from_bytes(id);
            let indexes = indexes.into_iter().filter_map(|i| u32::try_from(i).ok());
            indexes.map(move |index| PartitionId::new(id, index))
        });
        partitions.collect::<Partitions>()
    });
    let rack = request.rack.filter(|rack| !rack.is_empty());
    let member = member_id(&request.member)?;
    let joins = request.epoch == Epoch::JOIN.get();
    Ok(Heartbeat {
        group: group_id(&request.group)?,
        member: match member {
            Some(member) => member,
            // In version 0, the coordinator chooses the member id.
            None if joins => fresh_id(&client, random),
            None => return Err(GroupError::UnknownMember),
        },
        instance: instance_id(request.instance.as_ref())?,
        epoch: Epoch::new(request.epoch),
        // Treat an invalid rack name as no rack. An error would terminate the Java consumer.
        rack: rack.and_then(|rack| rack.as_str().parse().ok()),
        client,
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms).ok(),
        topics,
        pattern: request.pattern.map(|p| p.to_string()),
        assignor: request.assignor.map(|a| a.to_string()),
        owned,
    })
}

fn response(outcome: Result<HeartbeatAnswer, GroupError>) -> ConsumerGroupHeartbeatResponse {
    let response = ConsumerGroupHeartbeatResponse::default();
    match outcome {
        Err(error) => response
            .with_error_code(error.code())
            .with_error_message(Some(text(shorten(&error.to_string())))),
        Ok(reply) => {
            let interval = i32::try_from(reply.interval_ms).unwrap_or(i32::MAX);
            let assignment = reply.assignment.map(|partitions| {
                let topics = partitions.by_topic().into_iter().map(|(topic, indexes)| {
                    let indexes = indexes.into_iter().filter_map(|i| i32::try_from(i).ok());
                    TopicPartitions::default()
                        .with_topic_id(Uuid::from_bytes(*topic.as_bytes()))
                        .with_partitions(indexes.collect())
                });
                Assignment::default().with_topic_partitions(topics.collect())
            });
            response
                .with_member_id(Some(text(reply.member.as_str())))
                .with_member_epoch(reply.epoch.get())
                .with_heartbeat_interval_ms(interval)
                .with_assignment(assignment)
        }
    }
}
