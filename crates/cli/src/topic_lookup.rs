//! Finds the topics and partitions that a command names.

use std::time::{Duration, Instant};

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{BrokerId, MetadataResponse};
use rivven_cluster::types::TopicName;
use rivven_kafka_client::requests::{self, METADATA_VERSION};
use rivven_kafka_client::{Route, find_topic, name_of, pause};

use crate::failure::Failure;
use crate::kafka_client::{Client, Operation, all_topics};
use crate::spelling::closest;

/// How long a node may take to learn of a topic that was created through another node.
const PROPAGATION: Duration = Duration::from_millis(500);
/// How long the offsets of a partition are retried, which covers a leader that is starting.
pub(super) const OFFSETS_PATIENCE: Duration = Duration::from_secs(2);
/// How long a broker may take for a change, in milliseconds.
pub(super) const TIMEOUT_MS: i32 = 20_000;

/// Parses a topic name on the command line.
pub(crate) fn topic_name(name: &str) -> Result<String, String> {
    let checked = TopicName::new(name).map_err(|error| error.to_string());
    checked.map(|_| name.to_owned())
}

pub(super) fn ids(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| id.0).collect()
}

/// The metadata of topics that must all exist.
pub(crate) fn existing(client: &mut Client, names: &[String]) -> Result<MetadataResponse, Failure> {
    let started = Instant::now();
    loop {
        let metadata = client.metadata(names)?;
        client.require_visible(&metadata)?;
        let Some(name) = names
            .iter()
            .find(|name| find_topic(&metadata, name).is_none())
        else {
            return Ok(metadata);
        };
        if started.elapsed() < PROPAGATION {
            pause();
            continue;
        }
        let all = all_topics(client)?;
        let hint = match closest(name, all.topics.iter().map(name_of)) {
            Some(similar) => format!("did you mean {similar:?}?"),
            None => format!("`rivven-node topic create {name}` creates it"),
        };
        let message = format!("there is no topic {name:?}; {hint}");
        return Err(Failure::BadInput(message));
    }
}

/// Whether the client has a right on a topic (KIP-430). Asking leaves no denial in the audit log.
pub(super) fn may(client: &mut Client, operation: Operation, name: &str) -> Result<bool, Failure> {
    let request = requests::metadata([name]).with_include_topic_authorized_operations(true);
    let metadata = client.any(METADATA_VERSION, &request)?;
    let bits =
        find_topic(&metadata, name).map_or(i32::MIN, |topic| topic.topic_authorized_operations);
    // `i32::MIN` means that the broker has not reported the operations.
    Ok(bits == i32::MIN || bits & (1 << operation.code()) != 0)
}

/// The route of a topic that must exist.
pub(crate) fn route(client: &mut Client, name: &str) -> Result<Route, Failure> {
    Ok(Route::new(&existing(client, &[name.to_owned()])?, name)?)
}

/// Like [`route`], for a command that changes the topic or its records.
pub(super) fn writable_route(client: &mut Client, name: &str) -> Result<Route, Failure> {
    let route = route(client, name)?;
    refuse_internal(&route.topic)?;
    Ok(route)
}

pub(super) fn refuse_internal(topic: &MetadataResponseTopic) -> Result<(), Failure> {
    if topic.is_internal {
        let message = format!(
            "{} is internal and read-only; nothing is changed",
            name_of(topic)
        );
        return Err(Failure::BadInput(message));
    }
    Ok(())
}

/// The partitions that are `named`, or else all, in order.
pub(crate) fn chosen_partitions(route: &Route, named: &[i32]) -> Result<Vec<i32>, Failure> {
    let count = route.partition_count();
    let check = |index: &i32| check_partition(route.name(), count, *index);
    named
        .iter()
        .try_for_each(check)
        .map_err(Failure::BadInput)?;
    let is_chosen = |index: &i32| named.is_empty() || named.contains(index);
    Ok((0..count).filter(is_chosen).collect())
}

pub(super) fn check_partition(topic: &str, count: i32, partition: i32) -> Result<(), String> {
    if (0..count).contains(&partition) {
        return Ok(());
    }
    let last = count - 1;
    Err(format!(
        "{topic} has no partition {partition}; its partitions are 0 to {last}"
    ))
}
