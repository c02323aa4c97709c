//! A source's topics, and the configs of its topics and groups.

use std::collections::BTreeMap;

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use rivven_cluster::coordinator::mirroring::Origin;
use rivven_cluster::metadata::{ConfigKey, Configs, MirrorState};
use rivven_cluster::mirror::{Catalog, LinkConfig, MirrorError, Topic};
use rivven_cluster::types::{Gather as _, TopicId};
use rivven_kafka_client::requests::text;

use super::connections::{Result, check};
use super::routes::Cluster;

const RESOURCES_PER_REQUEST: usize = 500;
/// The sources of a config's value.
const TOPIC_OVERRIDE: i8 = 1;
const BUILT_IN_DEFAULT: i8 = 5;
const GROUP_OVERRIDE: i8 = 8;
/// Kafka before 3.6 has this one limit in place of the two below.
const OLD_TIMESTAMP_LIMIT: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_LIMITS: [&str; 2] = [
    "message.timestamp.before.max.ms",
    "message.timestamp.after.max.ms",
];

/// A resource type, with its code.
#[derive(Clone, Copy)]
enum Kind {
    Topic = 2,
    Group = 32,
}

/// Returns the entries that `keeps` selects, by resource. `key` asks for one config instead of all.
async fn describe(
    cluster: &Cluster,
    kind: Kind,
    names: Vec<&str>,
    key: Option<&str>,
    keeps: fn(&DescribeConfigsResourceResult) -> bool,
) -> Result<BTreeMap<String, Configs>> {
    let (routes, mut all) = (cluster.known().await?, BTreeMap::new());
    let noun = match kind {
        Kind::Topic => "topic",
        Kind::Group => "group",
    };
    // Brokers may have different defaults, so it is always the same one.
    let to = routes.brokers.values().next().unwrap_or(&routes.from);
    for part in names.chunks(RESOURCES_PER_REQUEST) {
        let mut request = DescribeConfigsRequest::default();
        for name in part {
            let resource = DescribeConfigsResource::default()
                .with_resource_type(kind as i8)
                .with_resource_name(text(name));
            request
                .resources
                .push(resource.with_configuration_keys(key.map(|key| vec![text(key)])));
        }
        for result in cluster.connections.call(to, 2..=4, request).await?.results {
            check(
                result.error_code,
                format_args!("DescribeConfigs on the {noun} {}", result.resource_name),
            )?;
            let entries = result.configs.into_iter().filter(keeps);
            let configs = entries
                .filter_map(|entry| Some((entry.name.to_string(), entry.value?.to_string())));
            all.insert(result.resource_name.to_string(), configs.gather());
        }
    }
    Ok(all)
}

/// Only the topics that `config` selects get their configs, so the others need no right.
pub(super) async fn catalog(cluster: &Cluster, config: LinkConfig) -> Result<Catalog> {
    let (routes, mut topics) = (cluster.current().await?, Vec::new());
    for (name, id) in &routes.ids {
        if let Some(listed) = routes.topics.get(id).filter(|topic| !topic.is_internal) {
            let partitions = listed
                .partitions
                .len()
                .try_into()
                .map_err(MirrorError::new)?;
            topics.push(Topic::new(
                *id,
                name.parse().map_err(MirrorError::new)?,
                partitions,
            ));
        }
    }
    let names = topics
        .iter()
        .map(|topic| topic.name.as_str())
        .filter(|name| config.selects(name))
        .collect();
    let mut configs = describe(cluster, Kind::Topic, names, None, matters).await?;
    for topic in topics
        .iter_mut()
        .filter(|topic| config.selects(topic.name.as_str()))
    {
        let missing = || MirrorError::new(format!("the source has not described {}", topic.name));
        topic.configs = configs.remove(topic.name.as_str()).ok_or_else(missing)?;
        if let Some(limit) = topic.configs.remove(OLD_TIMESTAMP_LIMIT) {
            for key in TIMESTAMP_LIMITS {
                let own = topic
                    .configs
                    .remove(key)
                    .filter(|own| own.parse() != Ok(i64::MAX));
                topic
                    .configs
                    .insert(key.to_owned(), own.unwrap_or_else(|| limit.clone()));
            }
        }
    }
    Ok(Catalog::new(&routes.cluster_id, topics))
}

/// A config that is unknown here is worth a notice only if somebody has set it.
fn matters(entry: &DescribeConfigsResourceResult) -> bool {
    match entry.name.as_str() {
        "message.format.version" => entry.config_source == TOPIC_OVERRIDE,
        name => {
            entry.config_source != BUILT_IN_DEFAULT
                || ConfigKey::TOPIC.iter().any(|key| key.name() == name)
        }
    }
}

pub(super) async fn of_groups(
    cluster: &Cluster,
    names: Vec<&str>,
) -> Result<BTreeMap<String, Configs>> {
    describe(cluster, Kind::Group, names, None, |entry| {
        entry.config_source == GROUP_OVERRIDE
    })
    .await
}

pub(super) async fn origins(
    cluster: &Cluster,
    mut topics: Vec<Topic>,
) -> Result<BTreeMap<TopicId, Origin>> {
    let (routes, key) = (cluster.current().await?, MirrorState::ORIGIN_CONFIG);
    topics.retain(|topic| routes.topics.contains_key(&topic.id));
    let names = topics.iter().map(|topic| topic.name.as_str()).collect();
    let configs = describe(cluster, Kind::Topic, names, Some(key), |_| true).await?;
    let origin = |topic: &Topic| {
        Some((
            topic.id,
            Origin::parse(configs.get(topic.name.as_str())?.get(key)?)?,
        ))
    };
    Ok(topics.iter().filter_map(origin).gather())
}
