use kafka_protocol::ResponseError;
use kafka_protocol::messages::DeleteTopicsResponse;
use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_core_types::{BoxFuture, TopicId, TopicName};
use uuid::Uuid;

use super::{message, too_many, topic_timeout};
use crate::access::{Resource, Rights};
use crate::broker::TopicFailure;
use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::handlers::authorized::{Refused, audited};
use crate::handlers::throttle::Mutations;
use crate::handlers::{Context, Handled, Outcome, Reply, all_within};
use crate::protocol::api::Call;
use crate::protocol::requests::{DeleteTopic, DeleteTopicsRequest};
use crate::quote::Quoted;

/// The first version whose clients retry after exceeding a quota (KIP-599).
const FIRST_WITH_QUOTA: i16 = 5;

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: DeleteTopicsRequest,
) -> Handled {
    let timeout = topic_timeout(request.timeout_ms);
    // Use the latest metadata, because a topic that was just recreated has a new id.
    let cluster = context.broker.latest_cluster();
    let mut deletions: Vec<BoxFuture<'static, Result<(), Refused>>> = Vec::new();
    let mut named = Vec::with_capacity(request.topics.len());
    let allowed = too_many(request.topics.len(), "topics").map_err(Refused::from);
    let rights = context.rights(call);
    let mut quota = Mutations::new(
        &context,
        Some(&request.client_id),
        call.version >= FIRST_WITH_QUOTA,
    );
    for topic in request.topics {
        let found = allowed
            .clone()
            .and_then(|()| find(&cluster, &rights, &topic, &mut quota));
        let (name, id) = match &found {
            Ok((name, id)) => (Some(name.to_string()), *id.as_bytes()),
            Err(_) => (visible_name(&cluster, &rights, &topic), topic.id),
        };
        named.push((name, id));
        deletions.push(match found {
            Ok((name, id)) => {
                let change = context.begin_change("delete_topic", format_args!("Topic:{name}"), "");
                let deleted = context.broker.delete_topic(name, id, timeout);
                Box::pin(async move { Ok(audited(Some(change), deleted.await)?) })
            }
            Err(refused) => Box::pin(async move { Err(refused) }),
        });
    }
    drop(cluster);
    let late = TopicFailure::timed_out().into();
    let results = all_within(timeout, deletions, Err(late)).await;
    let outcome = Outcome::of_results(&results);
    let responses = named.into_iter().zip(results).map(|((name, id), result)| {
        let response = DeletableTopicResult::default()
            .with_name(name.map(|name| StrBytes::from_string(name).into()))
            .with_topic_id(Uuid::from_bytes(id));
        match result {
            Ok(()) => response.with_error_message(None),
            Err(refused) => response
                .with_error_code(refused.code)
                .with_error_message(message(refused)),
        }
    });
    let response = DeleteTopicsResponse::default()
        .with_throttle_time_ms(quota.finish(call.api))
        .with_responses(responses.collect());
    Reply::encode(call, &response, outcome)
}

/// The name in the request, or else that of the requested id if the client may describe the topic.
fn visible_name(cluster: &ClusterSnapshot, rights: &Rights, topic: &DeleteTopic) -> Option<String> {
    if let Some(name) = &topic.name {
        return Some(name.to_string());
    }
    let name = &cluster.topic_by_id(&TopicId::from_bytes(topic.id))?.name;
    rights.sees_topic(name.as_str()).then(|| name.to_string())
}

/// Finds the requested topic, and checks that the client may delete it. An unknown id has its own
/// error code (KIP-516).
fn find(
    cluster: &ClusterSnapshot,
    rights: &Rights,
    topic: &DeleteTopic,
    quota: &mut Mutations<'_>,
) -> Result<(TopicName, TopicId), Refused> {
    let found = match &topic.name {
        Some(_) if topic.id != [0; 16] => {
            let message = "give either the name or the id of a topic, not both";
            return Err(TopicFailure::new(BrokerError::InvalidRequest, message).into());
        }
        Some(name) => {
            let resource = Resource::Topic(name);
            // Only a client that may describe the topic learns whether it exists.
            if !rights.has(Operation::Delete, Resource::Cluster)
                && !rights.has(Operation::Describe, resource)
            {
                rights.require(Operation::Delete, resource)?;
                rights.require(Operation::Describe, resource)?;
            }
            cluster.topic(name).ok_or_else(|| {
                let message = format!("there is no topic {}", Quoted(name.as_str()));
                TopicFailure::new(BrokerError::UnknownPartition, message)
            })?
        }
        None => {
            let found = cluster.topic_by_id(&TopicId::from_bytes(topic.id));
            found.ok_or_else(|| Refused {
                code: ResponseError::UnknownTopicId.code(),
                message: "there is no topic with this id".to_owned(),
            })?
        }
    };
    rights.require_on_cluster_or(Operation::Delete, found.name.as_str())?;
    super::changeable(found)?;
    quota.admit(found.name.as_str(), Some(found.partitions.len()))?;
    Ok((found.name.clone(), found.id))
}
