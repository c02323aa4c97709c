//! A source's topics, and the configs of its topics and groups.

use std::collections::BTreeMap;
use std::sync::Mutex;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use kafka_protocol::messages::{DescribeConfigsRequest, GroupId, ListConfigResourcesRequest};
use kafka_protocol::protocol::Request as _;
use rivven_cluster::coordinator::mirroring::{Origin, parse_cut};
use rivven_cluster::metadata::{ConfigKey, Configs, MirrorState};
use rivven_cluster::mirror::{Catalog, Cut, LinkConfig, MirrorError, Topic};
use rivven_cluster::types::{Arrange as _, Gather as _, TopicId, Unpoisoned as _};
use rivven_kafka_client::is_denial;
use rivven_kafka_client::requests::text;

use super::connections::{Result, check};
use super::routes::Cluster;

const RESOURCES_PER_REQUEST: usize = 500;
/// Each catalog describes so many topics again, or a share of them if that is more. Their configs are most of what
/// an idle link reads.
const MIN_REFRESHED: usize = 20;
const REFRESHED_SHARES: usize = 15;
/// The resource type of brokers. The one without a name is the cluster.
const BROKER: i8 = 4;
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

/// The configs of each topic, and the number of the catalog for which they were read.
#[derive(Default)]
pub(super) struct Cache(Mutex<BTreeMap<TopicId, (u64, Configs)>>);

impl Cache {
    pub(super) fn clear(&self) {
        self.0.lock().unpoisoned().clear();
    }

    /// The topics to describe now: those without configs, and those with the oldest.
    fn due<'a>(&self, topics: &[&'a Topic]) -> Vec<&'a Topic> {
        let cached = self.0.lock().unpoisoned();
        let read_for = |topic: &&Topic| cached.get(&topic.id).map(|(number, _)| *number);
        let mut due = topics.to_vec();
        due.arrange_by_key(read_for);
        let unknown = due.partition_point(|topic| read_for(topic).is_none());
        due.truncate(unknown + MIN_REFRESHED.max(topics.len() / REFRESHED_SHARES));
        due
    }
}

/// Returns the entries that `keeps` selects, by resource. `key` asks for one config instead of all.
async fn describe(
    cluster: &Cluster,
    kind: Kind,
    names: Vec<&str>,
    key: Option<&str>,
    keeps: fn(&DescribeConfigsResourceResult) -> bool,
) -> Result<BTreeMap<String, Result<Configs>>> {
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
            let checked = check(
                result.error_code,
                format_args!("DescribeConfigs on the {noun} {}", result.resource_name),
            );
            let entries = result.configs.into_iter().filter(keeps);
            let configs = entries
                .filter_map(|entry| Some((entry.name.to_string(), entry.value?.to_string())));
            all.insert(
                result.resource_name.to_string(),
                checked.map(|()| configs.gather()),
            );
        }
    }
    Ok(all)
}

/// Only the topics that `config` selects get their configs, so the others need no right.
pub(super) async fn catalog(
    cluster: &Cluster,
    cache: &Cache,
    config: LinkConfig,
) -> Result<Catalog> {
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
    let selected = Vec::from_iter(
        topics
            .iter()
            .filter(|topic| config.selects(topic.name.as_str())),
    );
    let due = cache.due(&selected);
    let names = due.iter().map(|topic| topic.name.as_str()).collect();
    let mut described = describe(cluster, Kind::Topic, names, None, matters).await?;

    let mut catalog = Catalog::new(&routes.cluster_id, Vec::new());
    let mut cached = cache.0.lock().unpoisoned();
    let number = cached
        .values()
        .map(|(number, _)| number + 1)
        .max()
        .unwrap_or(0);
    for topic in due {
        cached.remove(&topic.id);
        if let Some(configs) = described.remove(topic.name.as_str()) {
            match configs {
                Ok(configs) => {
                    drop(cached.insert(topic.id, (number, with_new_timestamp_limits(configs))))
                }
                Err(error) => drop(catalog.undescribed.insert(topic.name.clone(), error)),
            }
        }
    }
    cached.retain(|id, _| routes.topics.contains_key(id));
    for topic in &mut topics {
        if let Some((_, configs)) = cached.get(&topic.id) {
            topic.configs.clone_from(configs);
        } else if config.selects(topic.name.as_str()) {
            let missing = || MirrorError::new("the source has not described it");
            catalog
                .undescribed
                .entry(topic.name.clone())
                .or_insert_with(missing);
        }
    }
    catalog.topics = topics;
    Ok(catalog)
}

fn with_new_timestamp_limits(mut configs: Configs) -> Configs {
    if let Some(limit) = configs.remove(OLD_TIMESTAMP_LIMIT) {
        for key in TIMESTAMP_LIMITS {
            let own = configs
                .remove(key)
                .filter(|own| own.parse() != Ok(i64::MAX));
            configs.insert(key.to_owned(), own.unwrap_or_else(|| limit.clone()));
        }
    }
    configs
}

/// Only a cluster of ours knows the config that has a cut.
pub(super) async fn cut(cluster: &Cluster) -> Result<Option<Cut>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER)
        .with_configuration_keys(Some(vec![text(MirrorState::CUT_CONFIG)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let to = &cluster.known().await?.from;
    let response = cluster.connections.call(to, 2..=4, request).await?;
    let Some(result) = response.results.first() else {
        return Ok(None);
    };
    if let Err(error) = check(result.error_code, "DescribeConfigs on the cluster") {
        let reason = result
            .error_message
            .as_deref()
            .filter(|_| !is_denial(result.error_code));
        return Err(reason.map_or(error, MirrorError::new));
    }
    let entry = result
        .configs
        .iter()
        .find(|entry| entry.name.as_str() == MirrorState::CUT_CONFIG);
    entry
        .and_then(|entry| entry.value.as_deref())
        .map(parse_cut)
        .transpose()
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

/// The groups that have configs. Kafka lists them from 4.1 on.
pub(super) async fn configured_groups(cluster: &Cluster) -> Result<Vec<GroupId>> {
    let to = &cluster.known().await?.from;
    if !cluster
        .connections
        .offers(to, ListConfigResourcesRequest::KEY, 1)
        .await?
    {
        return Ok(Vec::new());
    }
    let request =
        ListConfigResourcesRequest::default().with_resource_types(vec![Kind::Group as i8]);
    let response = cluster.connections.call(to, 1..=1, request).await?;
    // The request for a cut needs the same right, and reports its denial.
    if !is_denial(response.error_code) {
        check(response.error_code, "DescribeConfigs on the cluster")?;
    }
    let resources = response.config_resources.into_iter();
    Ok(resources.map(|it| GroupId(it.resource_name)).collect())
}

pub(super) async fn of_groups(
    cluster: &Cluster,
    names: Vec<&str>,
) -> Result<BTreeMap<String, Result<Configs>>> {
    describe(cluster, Kind::Group, names, None, |entry| {
        entry.config_source == GROUP_OVERRIDE
    })
    .await
}

/// Kafka has share groups from 4.1 on, as it has `ListConfigResources`.
pub(super) async fn share_defaults(cluster: &Cluster) -> Result<Configs> {
    const UNUSED_GROUP: &str = "__rivven_defaults";
    let to = &cluster.known().await?.from;
    if !cluster
        .connections
        .offers(to, ListConfigResourcesRequest::KEY, 1)
        .await?
    {
        return Ok(Configs::new());
    }
    let mut described = describe(cluster, Kind::Group, vec![UNUSED_GROUP], None, |entry| {
        entry.name.starts_with("share.")
    })
    .await?;
    Ok(described
        .remove(UNUSED_GROUP)
        .transpose()?
        .unwrap_or_default())
}

pub(super) async fn origins(
    cluster: &Cluster,
    mut topics: Vec<Topic>,
) -> Result<BTreeMap<TopicId, Origin>> {
    let (routes, key) = (cluster.current().await?, MirrorState::ORIGIN_CONFIG);
    topics.retain(|topic| routes.topics.contains_key(&topic.id));
    let names = topics.iter().map(|topic| topic.name.as_str()).collect();
    let configs = describe(cluster, Kind::Topic, names, Some(key), |_| true).await?;
    let mut origins = BTreeMap::new();
    for topic in &topics {
        let configs = configs.get(topic.name.as_str()).cloned().transpose()?;
        let origin = configs.and_then(|configs| Origin::parse(configs.get(key)?));
        origins.extend(origin.map(|origin| (topic.id, origin)));
    }
    Ok(origins)
}
