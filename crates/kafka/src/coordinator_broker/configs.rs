//! The config operations of a [`crate::CoordinatorBroker`].

use std::time::Duration;

use rivven_coordinator::metadata::{
    ConfigChange, ConfigKey, ConfigResource, Configs, MetadataLevel,
};
use rivven_coordinator::{ClusterCoordinator, CoordinatorError, NewTopic};
use rivven_core_types::{Gather as _, TopicId};

use super::{MIN_ADMIN_TIMEOUT, in_sequence, within};
use crate::broker::error::BrokerError;
use crate::broker::error_mapping::{Operation, admin_failure};
use crate::broker::{CreateTopics, CreatedTopic, TopicFailure, compat};

/// How long a request waits for metadata level 4. A new cluster reaches it within this time.
const LEVEL_WAIT: Duration = Duration::from_secs(2);

/// Waits briefly for metadata level 4. The error is the active level.
async fn wait_for_level(coordinator: &ClusterCoordinator) -> Result<(), MetadataLevel> {
    let mut states = coordinator.watch_cluster_state();
    let is_active = || coordinator.cluster_state().level() >= MetadataLevel::FOURTH;
    let raised = async { while !is_active() && states.changed().await.is_ok() {} };
    match tokio::time::timeout(LEVEL_WAIT, raised).await {
        _ if is_active() => Ok(()),
        Ok(()) | Err(_) => Err(coordinator.cluster_state().level()),
    }
}

fn upgrade_needed(overrides: &Configs, active: MetadataLevel) -> TopicFailure {
    let is_default = |name: &str, value: &str| {
        let mut keys = ConfigKey::TOPIC.iter();
        keys.any(|key| key.name() == name && key.default_value() == Some(value))
    };
    let names = overrides
        .iter()
        .filter(|(key, value)| !is_default(key, value));
    let names: Vec<&str> = names.map(|(key, _)| key.as_str()).collect();
    let message = format!(
        "these configs ({}) need metadata level 4, but level {active} is active: finish the \
         upgrade of all nodes first",
        names.join(", ")
    );
    TopicFailure::new(BrokerError::UnsupportedVersion, message)
}

pub(super) async fn alter(
    coordinator: ClusterCoordinator,
    resource: ConfigResource,
    change: ConfigChange,
    validate_only: bool,
    timeout: Duration,
) -> Result<(), TopicFailure> {
    let failure = |error| admin_failure(&error, Operation::Change);
    if coordinator.cluster_state().level() < MetadataLevel::FOURTH {
        let overrides = coordinator
            .check_configs(&resource, &change)
            .map_err(failure)?;
        // Nothing is stored yet, so there is nothing to delete. Kafka's reassignment tool deletes
        // the throttles whether or not it has set them.
        if overrides.is_empty() && !matches!(resource, ConfigResource::Topic(_)) {
            return Ok(());
        }
        let waited = wait_for_level(&coordinator).await;
        waited.map_err(|active| upgrade_needed(&overrides, active))?;
    }
    if validate_only {
        return coordinator
            .check_configs(&resource, &change)
            .map(drop)
            .map_err(failure);
    }
    coordinator
        .alter_configs(resource, change, timeout)
        .await
        .map_err(failure)
}

pub(super) async fn create_topics_at_level_4(
    coordinator: ClusterCoordinator,
    request: CreateTopics,
    configs: Vec<Configs>,
) -> Vec<Result<CreatedTopic, TopicFailure>> {
    if let Err(active) = wait_for_level(&coordinator).await {
        return configs
            .iter()
            .map(|its| Err(upgrade_needed(its, active)))
            .collect();
    }
    create_topics(coordinator, request, configs).await
}

pub(super) async fn create_topics(
    coordinator: ClusterCoordinator,
    request: CreateTopics,
    configs: Vec<Configs>,
) -> Vec<Result<CreatedTopic, TopicFailure>> {
    // All topics share one deadline, because the server waits for this future only slightly longer
    // than the request's timeout.
    let deadline = coordinator.now() + request.timeout.max(MIN_ADMIN_TIMEOUT);
    let topics = request.topics.into_iter().zip(configs).collect();
    let results = in_sequence(
        topics,
        || deadline.since(coordinator.now()),
        |(topic, configs): (compat::NewTopic, _), left| {
            let topic = topic.into_coordinator_topic();
            create(&coordinator, topic, configs, request.validate_only, left)
        },
    );
    let failure = |error| admin_failure(&error, Operation::Create);
    let results = results.await.into_iter();
    results.map(|created| created.map_err(failure)).collect()
}

async fn create(
    coordinator: &ClusterCoordinator,
    topic: NewTopic,
    configs: Configs,
    validate_only: bool,
    deadline: Duration,
) -> Result<CreatedTopic, CoordinatorError> {
    if validate_only {
        let replicas = coordinator.validate_topic_with_configs(topic, configs);
        return Ok(validated(&within(deadline, replicas).await?));
    }
    let id = coordinator.create_topic_with_configs(&topic, configs, deadline);
    created(coordinator, &topic, id.await?)
}

/// The result of a dry run that chose these replicas.
fn validated<T>(replicas: &[Vec<T>]) -> CreatedTopic {
    let factor = replicas.first().map_or(0, Vec::len);
    CreatedTopic {
        id: TopicId::from_bytes([0; 16]),
        partitions: u32::try_from(replicas.len()).unwrap_or(u32::MAX),
        replication_factor: u16::try_from(factor).unwrap_or(u16::MAX),
    }
}

/// The result of creating `topic` with this id.
fn created(
    coordinator: &ClusterCoordinator,
    topic: &NewTopic,
    id: TopicId,
) -> Result<CreatedTopic, CoordinatorError> {
    let state = coordinator.cluster_state();
    let record = state.topic_by_id(&id).ok_or_else(|| {
        let name = &topic.name;
        CoordinatorError::UnexpectedAnswer(format!(
            "topic {name} was deleted just after its creation"
        ))
    })?;
    Ok(CreatedTopic {
        id,
        partitions: record.partitions,
        replication_factor: u16::try_from(record.replication_factor).unwrap_or(u16::MAX),
    })
}

/// The listeners as `NAME://host:port`. The only listener of a node that names none has the name
/// that Kafka gives it.
fn advertised_listeners(coordinator: &ClusterCoordinator) -> String {
    let endpoints = coordinator.advertised_endpoints();
    if endpoints.is_empty() {
        return format!("PLAINTEXT://{}", coordinator.config().node.client_addr);
    }
    let endpoints = endpoints.iter();
    let named =
        endpoints.map(|endpoint| format!("{}://{}", endpoint.listener(), endpoint.address()));
    named.collect::<Vec<_>>().join(",")
}

/// The node's settings under the names of Kafka's broker configs.
pub(super) fn static_configs(coordinator: &ClusterCoordinator) -> Configs {
    let config = coordinator.config();
    let (topics, groups, replication) =
        (&config.topic_defaults, &config.groups, &config.replication);
    let transactions = coordinator.transactions();
    let ms = |time: Duration| time.as_millis().to_string();
    let always = [
        ("advertised.listeners", advertised_listeners(coordinator)),
        ("auto.create.topics.enable", topics.auto_create.to_string()),
        (
            "broker.heartbeat.interval.ms",
            ms(config.session.heartbeat_interval),
        ),
        ("broker.session.timeout.ms", ms(config.session.timeout)),
        (
            "default.replication.factor",
            topics.replication_factor.to_string(),
        ),
        ("delete.topic.enable", true.to_string()),
        (
            "group.consumer.assignment.interval.ms",
            ms(groups.plan_window),
        ),
        (
            "group.consumer.heartbeat.interval.ms",
            ms(groups.heartbeat_interval),
        ),
        (
            "group.consumer.session.timeout.ms",
            ms(groups.consumer_session_timeout),
        ),
        (
            "group.initial.rebalance.delay.ms",
            ms(groups.initial_rebalance_delay),
        ),
        (
            "group.max.session.timeout.ms",
            ms(groups.max_session_timeout),
        ),
        (
            "group.min.session.timeout.ms",
            ms(groups.min_session_timeout),
        ),
        ("log.cleaner.enable", true.to_string()),
        ("log.dirs", coordinator.log_dir().display().to_string()),
        (
            "log.retention.check.interval.ms",
            ms(replication.retention_interval),
        ),
        ("num.partitions", topics.partitions.to_string()),
        (
            "offsets.retention.check.interval.ms",
            ms(groups.offsets_check_interval),
        ),
        (
            "offsets.retention.minutes",
            (groups.offsets_retention.as_secs() / 60).to_string(),
        ),
        (
            "replica.fetch.max.bytes",
            replication.fetch_partition_max_bytes.to_string(),
        ),
        (
            "replica.fetch.response.max.bytes",
            replication.fetch_max_bytes.to_string(),
        ),
        ("replica.fetch.wait.max.ms", ms(replication.fetch_max_wait)),
        (
            "replica.lag.time.max.ms",
            ms(replication.replica_lag_max_time),
        ),
        ("transaction.max.timeout.ms", ms(transactions.max_timeout())),
        (
            "transaction.partition.verification.enable",
            true.to_string(),
        ),
        ("transaction.two.phase.commit.enable", false.to_string()),
        (
            "transactional.id.expiration.ms",
            ms(transactions.id_expiration()),
        ),
    ];
    let state = coordinator.cluster_state();
    let id = state
        .broker_by_name(&config.node.name)
        .map(|own| own.id.to_string());
    let rate = |rate: Option<u64>| rate.map(|rate| rate.to_string());
    let optional = [
        ("broker.id", id.clone()),
        ("node.id", id),
        (
            "broker.rack",
            config.node.rack.as_ref().map(ToString::to_string),
        ),
        (
            "leader.replication.throttled.rate",
            rate(replication.leader_throttled_bytes_per_second),
        ),
        (
            "follower.replication.throttled.rate",
            rate(replication.follower_throttled_bytes_per_second),
        ),
    ];
    let optional = optional
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)));
    let all = always.into_iter().chain(optional);
    all.map(|(name, value)| (name.to_owned(), value)).gather()
}
