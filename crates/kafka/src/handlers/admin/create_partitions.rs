use std::collections::HashMap;

use kafka_protocol::messages::CreatePartitionsResponse;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_core_types::BrokerId;

use super::{creation_code, message, too_many, topic_timeout};
use crate::access::{Resource, Rights};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::broker::{MorePartitions, TopicFailure};
use crate::handlers::authorized::{Refused, audited};
use crate::handlers::throttle::Mutations;
use crate::handlers::{Context, Handled, Outcome, Reply, within};
use crate::protocol::api::Call;
use crate::protocol::requests::{CreatePartitionsRequest, PartitionsRequest};
use crate::quote::Quoted;

/// The first version whose clients retry after exceeding a quota (KIP-599).
const FIRST_WITH_QUOTA: i16 = 3;

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: CreatePartitionsRequest,
) -> Handled {
    let mut repeats: HashMap<StrBytes, usize> = HashMap::new();
    for topic in &request.topics {
        *repeats.entry(topic.name.clone()).or_default() += 1;
    }
    let timeout = topic_timeout(request.timeout_ms);
    let cluster = context.broker.latest_cluster();
    let payer = (!request.validate_only).then_some(&request.client_id);
    let mut quota = Mutations::new(&context, payer, call.version >= FIRST_WITH_QUOTA);
    let mut slots = Vec::with_capacity(request.topics.len());
    let (mut topics, rights) = (Vec::new(), context.rights(call));
    for topic in &request.topics {
        let repeated = repeats.get(&topic.name).is_some_and(|count| *count > 1);
        let checked = too_many(request.topics.len(), "topics")
            .map_err(Refused::from)
            .and_then(|()| check(&cluster, &rights, topic, repeated, &mut quota));
        slots.push(checked.map(|more| {
            let resource = format!("Topic:{}", more.topic);
            let detail = format!("to {} partitions", more.total);
            topics.push(more);
            let begin = || context.begin_change("create_partitions", resource, detail);
            (!request.validate_only).then(begin)
        }));
    }
    drop(cluster);
    let mut added = if topics.is_empty() {
        Vec::new()
    } else {
        let validate_only = request.validate_only;
        let added = context
            .broker
            .create_partitions(topics, validate_only, timeout);
        within(timeout, added).await.unwrap_or_default()
    }
    .into_iter();
    let mut outcome = Outcome::Ok;
    let mut results = Vec::with_capacity(slots.len());
    for (topic, slot) in request.topics.into_iter().zip(slots) {
        let result = slot.and_then(|change| {
            let added = added
                .next()
                .unwrap_or_else(|| Err(TopicFailure::timed_out()));
            Ok(audited(change, added)?)
        });
        if result.is_err() {
            quota.refund(&topic.name);
        }
        outcome.add_refused(result.as_ref().err());
        let response = CreatePartitionsTopicResult::default().with_name(topic.name.into());
        results.push(match result {
            Ok(()) => response.with_error_message(None),
            Err(refused) => response
                .with_error_code(creation_code(refused.code, request.timeout_ms))
                .with_error_message(message(refused)),
        });
    }
    let response = CreatePartitionsResponse::default()
        .with_throttle_time_ms(quota.finish(call.api))
        .with_results(results);
    Reply::encode(call, &response, outcome)
}

/// Runs the checks that need only the metadata snapshot. `Broker::create_partitions` does the
/// others.
fn check(
    cluster: &ClusterSnapshot,
    rights: &Rights,
    topic: &PartitionsRequest,
    repeated: bool,
    quota: &mut Mutations<'_>,
) -> Result<MorePartitions, Refused> {
    if repeated {
        return Err(TopicFailure::new(
            BrokerError::InvalidRequest,
            "the topic is named more than once in the request",
        )
        .into());
    }
    rights.require(Operation::Alter, Resource::Topic(&topic.name))?;
    let found = cluster.topic(&topic.name).ok_or_else(|| {
        let message = format!("there is no topic {}", Quoted(topic.name.as_str()));
        TopicFailure::new(BrokerError::UnknownPartition, message)
    })?;
    // Reject only a negative count. The cluster compares it with the current number of partitions.
    let total = u32::try_from(topic.count).map_err(|_| {
        let message = format!("{} is not a valid number of partitions", topic.count);
        TopicFailure::new(BrokerError::InvalidPartitions, message)
    })?;
    super::changeable(found)?;
    quota.admit(
        &topic.name,
        Some((total as usize).saturating_sub(found.partitions.len())),
    )?;
    let ids = |brokers: &Vec<i32>| brokers.iter().map(|id| BrokerId::new(*id)).collect();
    let assignments = topic.assignments.as_ref();
    Ok(MorePartitions {
        topic: found.name.clone(),
        total,
        assignments: assignments.map(|lists| lists.iter().map(ids).collect()),
    })
}
