use std::collections::BTreeMap;

use kafka_protocol::messages::CreateTopicsResponse;
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::protocol::StrBytes;
use rivven_coordinator::metadata::{TopicLayout, TopicOptions};
use rivven_core_types::{BrokerId, InvalidId, LogConfig, TopicName};
use uuid::Uuid;

use crate::broker::compat::NewTopic;
use crate::broker::error::BrokerError;
use crate::broker::error_mapping::{Operation, admin_failure};
use crate::broker::topic_config;
use crate::broker::{CreateTopics, CreatedTopic, TopicFailure};
use crate::handlers::{Context, Outcome, Pending, Reply, bounded_timeout, within};
use crate::protocol::api::Call;
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::{CreateTopicsRequest, TopicRequest};
use crate::quote::Quoted;

/// The partition count or replication factor that selects the cluster's default (KIP-464).
const DEFAULT: i32 = -1;

pub(in crate::handlers) fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    let request = CreateTopicsRequest::decode(reader)?;
    let context = context.clone();
    Ok(Box::pin(async move {
        let mut repeats: BTreeMap<StrBytes, usize> = BTreeMap::new();
        for topic in &request.topics {
            *repeats.entry(topic.name.clone()).or_default() += 1;
        }
        let mut slots = Vec::with_capacity(request.topics.len());
        let (mut topics, mut options) = (Vec::new(), Vec::new());
        for topic in &request.topics {
            let repeated = repeats.get(&topic.name).is_some_and(|count| *count > 1);
            slots.push(check(topic, repeated).map(|(topic, its_options)| {
                topics.push(topic);
                options.push(its_options);
            }));
        }
        let timeout = bounded_timeout(request.timeout_ms);
        let create = CreateTopics {
            topics,
            validate_only: request.validate_only,
            timeout,
        };
        let mut created = if create.topics.is_empty() {
            Vec::new()
        } else {
            within(
                timeout,
                context.broker.create_topics_with_options(create, options),
            )
            .await
            .unwrap_or_default()
        }
        .into_iter();
        let mut failed = false;
        let mut results = Vec::with_capacity(slots.len());
        for (topic, slot) in request.topics.into_iter().zip(slots) {
            let result = slot.and_then(|()| {
                created
                    .next()
                    .unwrap_or_else(|| Err(TopicFailure::timed_out()))
            });
            failed |= result.is_err();
            results.push(respond(topic.name, result));
        }
        let response = CreateTopicsResponse::default().with_topics(results);
        Reply::encode(call, &response, Outcome::of(failed))
    }))
}

fn respond(name: StrBytes, result: Result<CreatedTopic, TopicFailure>) -> CreatableTopicResult {
    let response = CreatableTopicResult::default().with_name(name.into());
    match result {
        Ok(topic) => response
            .with_topic_id(Uuid::from_bytes(*topic.id.as_bytes()))
            .with_error_message(None)
            .with_num_partitions(i32::try_from(topic.partitions).unwrap_or(i32::MAX))
            .with_replication_factor(i16::try_from(topic.replication_factor).unwrap_or(i16::MAX)),
        Err(failure) => response
            .with_error_code(failure.error.code())
            .with_error_message(Some(StrBytes::from_string(failure.message))),
    }
}

/// Parses a topic of the request, and runs the checks that do not need the cluster's state.
fn check(topic: &TopicRequest, repeated: bool) -> Result<(NewTopic, TopicOptions), TopicFailure> {
    if repeated {
        return Err(TopicFailure::new(
            BrokerError::InvalidRequest,
            "the topic is named more than once in the request",
        ));
    }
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
    let mut settings = Default::default();
    for (key, value) in topic.configs.iter().filter(|(_, value)| value.is_some()) {
        // A config without a value is skipped, so the cluster applies its default.
        topic_config::set(&mut settings, key, value.as_deref(), 1)
            .map_err(|message| TopicFailure::new(BrokerError::InvalidConfig, message))?;
    }
    let (settings, options) = settings;
    let new = NewTopic {
        name,
        partitions,
        replication_factor,
        assignments,
        min_isr: settings.min_isr,
        durability: settings.durability,
        log: settings.apply_to(LogConfig::default()),
    };
    Ok((new, TopicOptions::default().with(&options)))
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
    sorted.sort_by_key(|(index, _)| *index);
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
