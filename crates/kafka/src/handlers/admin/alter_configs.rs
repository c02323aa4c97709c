//! IncrementalAlterConfigs, and the definitions that it shares with DescribeConfigs.

use std::collections::BTreeMap;

use kafka_protocol::messages::IncrementalAlterConfigsResponse;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::protocol::StrBytes;
use rivven_coordinator::metadata::{TopicChange, TopicOption};
use rivven_core_types::{BoxFuture, PartitionId, TopicId, TopicName};

use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::broker::topic_config;
use crate::broker::{Reassigning, TopicFailure};
use crate::handlers::{Context, DEFAULT_TIMEOUT, Outcome, Pending, Reply, all_within};
use crate::protocol::api::Call;
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::{AlterResource, IncrementalAlterConfigsRequest};
use crate::quote::Quoted;

/// The resource type of a topic.
pub(super) const TOPIC: i8 = 2;
/// The resource type of a broker.
pub(super) const BROKER: i8 = 4;

/// The changes to a topic's settings and to its options (timestamp limits).
type Change = (TopicChange, Vec<TopicOption>);

const SET: i8 = 0;
const DELETE: i8 = 1;

pub(in crate::handlers) fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    let request = IncrementalAlterConfigsRequest::decode(reader)?;
    let context = context.clone();
    Ok(Box::pin(async move {
        let mut repeats: BTreeMap<(i8, &str), usize> = BTreeMap::new();
        for resource in &request.resources {
            *repeats.entry((resource.kind, &resource.name)).or_default() += 1;
        }
        // Use the latest metadata, because a topic that was just recreated has a new id.
        let cluster = context.broker.latest_cluster();
        let in_progress = context.broker.reassignments();
        let mut changes: Vec<BoxFuture<'static, Result<(), TopicFailure>>> = Vec::new();
        for resource in &request.resources {
            let once = repeats.get(&(resource.kind, resource.name.as_str())) == Some(&1);
            let default_min_isr = context.broker.default_min_isr();
            let topics = (&*cluster, &in_progress);
            changes.push(match read(topics, resource, once, default_min_isr) {
                Ok(_) if request.validate_only => Box::pin(async { Ok(()) }),
                Ok(((name, id), change)) => {
                    context
                        .broker
                        .configure_topic(name, id, change, DEFAULT_TIMEOUT)
                }
                Err(failure) => Box::pin(async move { Err(failure) }),
            });
        }
        drop(cluster);
        let late = TopicFailure::timed_out();
        let results = all_within(DEFAULT_TIMEOUT, changes, Err(late)).await;
        let failed = results.iter().any(Result::is_err);
        let resources = request.resources.iter().zip(results);
        let responses = resources.map(|(resource, result)| {
            let response = AlterConfigsResourceResponse::default()
                .with_resource_type(resource.kind)
                .with_resource_name(resource.name.clone());
            match result {
                Ok(()) => response.with_error_message(None),
                Err(failure) => response
                    .with_error_code(failure.error.code())
                    .with_error_message(Some(StrBytes::from_string(failure.message))),
            }
        });
        let responses = responses.collect();
        let response = IncrementalAlterConfigsResponse::default().with_responses(responses);
        Reply::encode(call, &response, Outcome::of(failed))
    }))
}

/// Validates and parses the changes to one resource.
fn read(
    (cluster, in_progress): (&ClusterSnapshot, &BTreeMap<PartitionId, Reassigning>),
    resource: &AlterResource,
    once: bool,
    default_min_isr: u32,
) -> Result<((TopicName, TopicId), Change), TopicFailure> {
    if !once {
        let message = "the resource is named more than once in the request";
        return Err(TopicFailure::new(BrokerError::InvalidRequest, message));
    }
    if resource.kind != TOPIC {
        let message =
            "only topics can be configured by request; brokers use their configuration file";
        return Err(TopicFailure::new(BrokerError::InvalidRequest, message));
    }
    let Some(topic) = cluster.topic(&resource.name) else {
        let message = format!("there is no topic {}", Quoted(resource.name.as_str()));
        return Err(TopicFailure::new(BrokerError::UnknownPartition, message));
    };
    let first = PartitionId::new(topic.id, 0);
    let replicas = settled_count(cluster, in_progress, &first).unwrap_or(0);
    let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
    let mut change = Change::default();
    for (key, operation, value) in &resource.changes {
        let value = match (*operation, value) {
            (SET, Some(value)) => Some(value.as_str()),
            (SET, None) => {
                let message = format!("{} is to be set, but has no value", Quoted(key.as_str()));
                return Err(TopicFailure::new(BrokerError::InvalidRequest, message));
            }
            (DELETE, _) => None,
            (other, _) => {
                let message = format!(
                    "operation {other} applies only to lists, and {} is not a list",
                    Quoted(key.as_str())
                );
                return Err(TopicFailure::new(BrokerError::InvalidConfig, message));
            }
        };
        topic_config::set(&mut change, key, value, default_min_isr.min(replicas))
            .map_err(|message| TopicFailure::new(BrokerError::InvalidConfig, message))?;
    }
    // Accept values that are already set, because some tools always send the whole configuration.
    let current = cluster.topic_options(&topic.id);
    if current.with(&change.1) == current {
        // Drop options that change nothing. A cluster whose metadata level (format version) is
        // below 3 would reject them.
        change.1.clear();
    }
    let new_min_isr = change.0.min_isr.filter(|m| *m != topic.settings.min_isr);
    if new_min_isr.is_some_and(|min_isr| min_isr > replicas) {
        let message = format!(
            "{} must not exceed the {replicas} replicas",
            topic_config::MIN_ISR
        );
        return Err(TopicFailure::new(BrokerError::InvalidConfig, message));
    }
    Ok(((topic.name.clone(), topic.id), change))
}

/// A partition's number of replicas, after any reassignment in progress has completed.
fn settled_count(
    cluster: &ClusterSnapshot,
    in_progress: &BTreeMap<PartitionId, Reassigning>,
    id: &PartitionId,
) -> Option<usize> {
    if let Some(r) = in_progress.get(id) {
        return Some(r.replicas.len().saturating_sub(r.removing.len()));
    }
    let index = usize::try_from(id.index.get()).ok()?;
    let topic = cluster.topic_by_id(&id.topic)?;
    Some(topic.partitions.get(index)?.replicas.len())
}
