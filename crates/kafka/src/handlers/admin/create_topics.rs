use std::collections::HashMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::CreateTopicsResponse;
use kafka_protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult,
};
use rivven_auth::Operation::{Create, DescribeConfigs};
use rivven_coordinator::metadata::{ConfigChange, ConfigResource, Configs, Rejection, TopicLayout};
use rivven_coordinator::reports::Blame;
use rivven_core_types::{Arrange as _, BrokerId, Gather as _, InvalidId, TopicId, TopicName};
use uuid::Uuid;

use super::describe_configs::RESOURCE_BYTES;
use super::{compat, config_entries, creation_code, message, too_many, topic_timeout};
use crate::access::{Resource, Rights};
use crate::audit::Change;
use crate::broker::compat::NewTopic;
use crate::broker::error::BrokerError;
use crate::broker::error_mapping::{Operation, admin_failure};
use crate::broker::snapshot::ClusterSnapshot;
use crate::broker::{CreateTopics, CreatedTopic, TopicFailure};
use crate::handlers::authorized::{Refused, audited};
use crate::handlers::throttle::Mutations;
use crate::handlers::{Context, Handled, Outcome, Reply, within};
use crate::protocol::api::Call;
use crate::protocol::requests::{CreateTopicsRequest, TopicRequest};
use crate::quote::Quoted;

/// The partition count or replication factor that selects the cluster's default (KIP-464).
const DEFAULT: i32 = -1;
/// The first version whose clients retry after exceeding a quota (KIP-599).
const FIRST_WITH_QUOTA: i16 = 6;
/// Kafka's internal topics. Tools would misread an ordinary topic of such a name.
pub(in crate::handlers) const RESERVED_NAMES: [&str; 4] = [
    "__cluster_metadata",
    "__consumer_offsets",
    "__share_group_state",
    "__transaction_state",
];

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: CreateTopicsRequest,
) -> Handled {
    let cluster = context.broker.latest_cluster();
    let mut repeats: HashMap<&str, usize> = HashMap::new();
    for topic in &request.topics {
        *repeats.entry(&topic.name).or_default() += 1;
    }
    let rights = context.rights(call);
    let payer = (!request.validate_only).then_some(&request.client_id);
    let mut quota = Mutations::new(&context, payer, call.version >= FIRST_WITH_QUOTA);
    let read = |topic: &TopicRequest| -> Result<Checked, Refused> {
        too_many(request.topics.len(), "topics")?;
        if repeats.get(topic.name.as_str()) != Some(&1) {
            let message = "the topic is named more than once in the request";
            return Err(TopicFailure::new(BrokerError::InvalidRequest, message).into());
        }
        rights.require_on_cluster_or(Create, &topic.name)?;
        let checked = check(topic).and_then(|new| with_configs(new, topic, &cluster));
        // As in Kafka, a taken name is reported before any other fault.
        let checked = checked.map_err(|failure| match cluster.topic(&topic.name) {
            Some(taken) => refusal(Rejection::TopicExists {
                name: taken.name.clone(),
            }),
            None => failure,
        })?;
        if cluster.topic(&topic.name).is_none() {
            let assigned = Some(topic.assignments.len()).filter(|count| *count > 0);
            quota.admit(
                &topic.name,
                assigned.or_else(|| topic.num_partitions.try_into().ok()),
            )?;
        }
        Ok(checked)
    };
    let checked: Vec<_> = request.topics.iter().map(read).collect();
    let results = create(&context, &rights, &request, checked).await;
    for (topic, _) in request
        .topics
        .iter()
        .zip(&results)
        .filter(|(_, r)| r.is_err())
    {
        quota.refund(&topic.name);
    }
    let throttle_time_ms = quota.finish(call.api);
    let (bytes, min_isr) = (
        results.len() * RESOURCE_BYTES,
        context.broker.default_min_isr(),
    );
    let build = move || {
        let mut outcome = Outcome::of_results(&results);
        for (topic, result) in request.topics.iter().zip(&results) {
            // If the cluster has enough brokers for the replication factor, the failure is due to a
            // drain or a placement limit.
            let (wanted, brokers) = (topic.replication_factor, cluster.brokers().count());
            let is_fair =
                usize::try_from(wanted).map_or(wanted == -1, |n| (1..=brokers).contains(&n));
            let no_room = BrokerError::InvalidReplicationFactor.code();
            if let Err(Refused { code, message }) = result
                && is_fair
                && *code == no_room
            {
                outcome.add_blamed(Blame::Cluster, no_room, &topic.name, message);
            }
        }
        let topics = request
            .topics
            .into_iter()
            .zip(results)
            .map(|(topic, result)| {
                let may_see = rights.allows(DescribeConfigs, Resource::Topic(&topic.name));
                let response = CreatableTopicResult::default().with_name(topic.name.into());
                match result {
                    Ok(created) if may_see => describe(response, created, &cluster, min_isr),
                    Ok((created, _)) => without_configs(response, created),
                    Err(refused) => response
                        .with_error_code(creation_code(refused.code, request.timeout_ms))
                        .with_error_message(message(refused)),
                }
            });
        let response = CreateTopicsResponse::default()
            .with_throttle_time_ms(throttle_time_ms)
            .with_topics(topics.collect());
        Reply::encode(call, &response, outcome)
    };
    context.respond(bytes, build).await
}

/// A topic that has passed the server's checks.
struct Checked {
    topic: NewTopic,
    overrides: Configs,
}

/// Has the broker create the checked topics. Returns each with its overrides, in request order.
async fn create(
    context: &Context,
    rights: &Rights,
    request: &CreateTopicsRequest,
    checked: Vec<Result<Checked, Refused>>,
) -> Vec<Result<(CreatedTopic, Configs), Refused>> {
    let mut valid = CreateTopics {
        topics: Vec::new(),
        validate_only: request.validate_only,
        timeout: topic_timeout(request.timeout_ms),
    };
    let (mut configs, mut changes) = (Vec::new(), Vec::new());
    for checked in checked.iter().flatten() {
        changes.extend((!request.validate_only).then(|| begin_change(context, checked)));
        valid.topics.push(checked.topic.clone());
        configs.push(checked.overrides.clone());
    }
    let mut results = call_broker(context, valid, configs).await.into_iter();
    let mut changes = changes.into_iter();
    let result = |checked: Result<Checked, Refused>| {
        let checked = checked?;
        let created = results
            .next()
            .unwrap_or_else(|| Err(TopicFailure::timed_out()));
        match audited(changes.next(), created) {
            Ok(created) => Ok((created, checked.overrides)),
            // The name is valid, so it collides with that of another topic. Replace the cluster's
            // message, which would reveal that topic to the client.
            Err(failure) if failure.error == BrokerError::InvalidTopic && rights.are_limited() => {
                let name = &checked.topic.name;
                let message = format!(
                    "topic {name} collides with an existing topic: names must differ in more than \
                     '.' and '_'"
                );
                Err(TopicFailure::new(failure.error, message).into())
            }
            Err(failure) => Err(failure.into()),
        }
    };
    checked.into_iter().map(result).collect()
}

/// Has the broker create topics with their overrides. A topic without a result has timed out.
pub(in crate::handlers) async fn call_broker(
    context: &Context,
    request: CreateTopics,
    configs: Vec<Configs>,
) -> Vec<Result<CreatedTopic, TopicFailure>> {
    let (broker, timeout) = (&*context.broker, request.timeout);
    if request.topics.is_empty() {
        return Vec::new();
    }
    if !broker.latest_cluster().stores_overrides() {
        return compat::create_topics(broker, request, configs).await;
    }
    let created = broker.create_topics_with_configs(request, configs);
    within(timeout, created).await.unwrap_or_default()
}

fn begin_change(context: &Context, checked: &Checked) -> Change {
    let resource = format_args!("Topic:{}", checked.topic.name);
    let configs = checked.overrides.iter().map(|(k, v)| format!("{k}={v}"));
    let detail = configs.collect::<Vec<_>>().join(", ");
    context.begin_change("create_topic", resource, detail)
}

/// Reports a new topic to a client that may not describe its configs (KIP-525).
fn without_configs(response: CreatableTopicResult, topic: CreatedTopic) -> CreatableTopicResult {
    response
        .with_topic_id(Uuid::from_bytes(*topic.id.as_bytes()))
        .with_error_message(None)
        .with_topic_config_error_code(ResponseError::TopicAuthorizationFailed.code())
}

fn describe(
    response: CreatableTopicResult,
    (topic, overrides): (CreatedTopic, Configs),
    cluster: &ClusterSnapshot,
    default_min_isr: u32,
) -> CreatableTopicResult {
    let min_isr = default_min_isr.min(topic.replication_factor.into());
    let entries = config_entries::of_topic(cluster.configs(), &overrides, min_isr);
    let configs = entries.into_iter().map(|entry| {
        CreatableTopicConfigs::default()
            .with_name(entry.name)
            .with_value(entry.value)
            .with_config_source(entry.source as i8)
    });
    response
        .with_topic_id(Uuid::from_bytes(*topic.id.as_bytes()))
        .with_error_message(None)
        .with_num_partitions(i32::try_from(topic.partitions).unwrap_or(i32::MAX))
        .with_replication_factor(i16::try_from(topic.replication_factor).unwrap_or(i16::MAX))
        .with_configs(Some(configs.collect()))
}

fn refusal(rejection: Rejection) -> TopicFailure {
    admin_failure(&rejection.into(), Operation::Create)
}

/// Validates the requested configs.
fn with_configs(
    topic: NewTopic,
    request: &TopicRequest,
    cluster: &ClusterSnapshot,
) -> Result<Checked, TopicFailure> {
    // A config without a value is skipped, so the cluster applies its default.
    let given = request.configs.iter();
    let given =
        given.filter_map(|(key, value)| Some((key.to_string(), value.as_ref()?.to_string())));
    let (change, store) = (ConfigChange::setting(given.gather()), cluster.configs());
    let resource = ConfigResource::Topic(TopicId::from_bytes([0; 16]));
    let overrides = store
        .changed(&resource, Configs::new(), &change)
        .map_err(refusal)?;
    Ok(Checked { topic, overrides })
}

/// Parses a topic's name and layout, and runs the checks that do not need the cluster's state.
fn check(topic: &TopicRequest) -> Result<NewTopic, TopicFailure> {
    let name = TopicName::new(topic.name.as_str()).map_err(|error| {
        let message = match error {
            InvalidId::BadCharacter {
                character, allowed, ..
            } => {
                let name = Quoted(&topic.name);
                format!("topic name {name} has the character {character:?}; allowed are {allowed}")
            }
            other => other.to_string(),
        };
        TopicFailure::new(BrokerError::InvalidTopic, message)
    })?;
    if RESERVED_NAMES.contains(&name.as_str()) {
        let message = format!("the name {name} is reserved for an internal topic");
        return Err(TopicFailure::new(BrokerError::InvalidRequest, message));
    }
    let assignments = assignments(topic)?;
    let partitions = count(
        topic.num_partitions,
        "number of partitions",
        BrokerError::InvalidPartitions,
    );
    let factor = count(
        topic.replication_factor.into(),
        "replication factor",
        BrokerError::InvalidReplicationFactor,
    );
    let validate = |layout: TopicLayout<'_>, operation| {
        let checked = layout.validate(None);
        checked.map_err(|rejection| admin_failure(&rejection.into(), operation))
    };
    let (partitions, replication_factor) = if assignments.is_empty() {
        let (partitions, factor): (_, Option<u16>) = (partitions?, factor?);
        let replication_factor = factor.map(u32::from);
        validate(
            TopicLayout::Counts {
                partitions,
                replication_factor,
            },
            Operation::Create,
        )?;
        (partitions, factor)
    } else {
        validate(
            TopicLayout::Assigned(&assignments),
            Operation::CreateAssigned,
        )?;
        if !matches!((partitions, factor), (Ok(None), Ok(None))) {
            let message = "give either replica assignments or the two numbers, not both";
            return Err(TopicFailure::new(BrokerError::InvalidRequest, message));
        }
        (None, None)
    };
    Ok(NewTopic {
        partitions,
        replication_factor,
        assignments,
        ..NewTopic::with_defaults(name)
    })
}

/// Parses a count. [`DEFAULT`] gives `None`, and any other negative value gives `error`.
fn count<T: TryFrom<i32>>(
    value: i32,
    what: &str,
    error: BrokerError,
) -> Result<Option<T>, TopicFailure> {
    if value == DEFAULT {
        return Ok(None);
    }
    T::try_from(value).map(Some).map_err(|_| {
        let message = format!("{value} is not a valid {what}; use -1 for the default");
        TopicFailure::new(error, message)
    })
}

/// Returns the replicas of each partition in index order. Each index from 0 must appear once.
fn assignments(topic: &TopicRequest) -> Result<Vec<Vec<BrokerId>>, TopicFailure> {
    let mut sorted: Vec<_> = topic.assignments.iter().collect();
    sorted.arrange_by_key(|(index, _)| *index);
    if (0i32..)
        .zip(&sorted)
        .any(|(expected, (index, _))| *index != expected)
    {
        let message = "the partitions must be numbered 0, 1, 2, ... without gaps or duplicates";
        return Err(TopicFailure::new(
            BrokerError::InvalidReplicaAssignment,
            message,
        ));
    }
    let ids = |brokers: &[i32]| brokers.iter().copied().map(BrokerId::new).collect();
    Ok(sorted
        .into_iter()
        .map(|(_, brokers)| ids(brokers))
        .collect())
}
