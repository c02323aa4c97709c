//! The resources that config requests name, and ListConfigResources (KIP-1142).

use std::collections::BTreeMap;
use std::sync::Arc;

use kafka_protocol::messages::{ListConfigResourcesResponse, list_config_resources_response};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::metadata::{ConfigResource, Configs, TopicConfig};
use rivven_core_types::{BrokerId, PartitionId, TopicName};

use crate::access::{self, Rights};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{ClusterSnapshot, TopicInfo};
use crate::broker::{Reassigning, TopicFailure};
use crate::handlers::{Context, Outcome, Pending, Reply};
use crate::protocol::api::Call;
use crate::protocol::requests::ListConfigResourcesRequest;
use crate::quote::Quoted;

/// The resource types.
const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// Approximate size of one resource in a ListConfigResources response, in bytes.
const LISTED_BYTES: usize = 64;

/// A resource that exists, or may have configs without existing.
pub(super) enum Resource<'a> {
    Topic(&'a TopicInfo),
    Broker(BrokerId),
    Cluster,
    Logger,
    Group(&'a str),
}

/// The resource whose ACLs protect the configs of a resource, unless its type is unknown.
pub(super) const fn protected_by(kind: i8, name: &str) -> Option<access::Resource<'_>> {
    match kind {
        TOPIC => Some(access::Resource::Topic(name)),
        GROUP => Some(access::Resource::Group(name)),
        BROKER | BROKER_LOGGER | CLIENT_METRICS => Some(access::Resource::Cluster),
        _ => None,
    }
}

/// The cluster as one config request sees it.
pub(super) struct View {
    pub(super) cluster: Arc<ClusterSnapshot>,
    reassignments: BTreeMap<PartitionId, Reassigning>,
    /// The node's default of `min.insync.replicas`.
    pub(super) default_min_isr: u32,
}

/// A topic's configs.
pub(super) struct TopicView {
    pub(super) config: TopicConfig,
    pub(super) overrides: Configs,
    /// The number of replicas of the first partition, once any reassignment has completed.
    pub(super) replicas: u32,
    /// The default of `min.insync.replicas`, capped at `replicas`.
    pub(super) default_min_isr: u32,
}

impl View {
    /// Uses the latest metadata, because a topic that was just recreated has a new id, and clients
    /// expect to read what they have just set.
    pub(super) fn new(context: &Context) -> Self {
        Self {
            cluster: context.broker.latest_cluster(),
            reassignments: context.broker.reassignments(),
            default_min_isr: context.broker.default_min_isr(),
        }
    }

    pub(super) fn find<'a>(
        &'a self,
        kind: i8,
        name: &'a str,
    ) -> Result<Resource<'a>, TopicFailure> {
        let invalid = |message: String| TopicFailure::new(BrokerError::InvalidRequest, message);
        let broker = || {
            let id = name.parse().map(BrokerId::new);
            id.map_err(|_| invalid(format!("the broker id {} is not an integer", Quoted(name))))
        };
        match kind {
            TOPIC => match self.cluster.topic(name) {
                Some(topic) => Ok(Resource::Topic(topic)),
                None if TopicName::new(name).is_err() => {
                    let message = format!("{} is not a valid topic name", Quoted(name));
                    Err(TopicFailure::new(BrokerError::InvalidTopic, message))
                }
                None => {
                    let message = format!("there is no topic {}", Quoted(name));
                    Err(TopicFailure::new(BrokerError::UnknownPartition, message))
                }
            },
            BROKER if name.is_empty() => Ok(Resource::Cluster),
            BROKER => broker().map(Resource::Broker),
            BROKER_LOGGER => broker().map(|_| Resource::Logger),
            GROUP if name.is_empty() => Err(invalid("the group id must not be empty".to_owned())),
            GROUP => Ok(Resource::Group(name)),
            CLIENT_METRICS => Err(invalid(
                "client metrics (KIP-714) are not supported".to_owned(),
            )),
            _ => Err(invalid(format!("unknown resource type {kind}"))),
        }
    }

    pub(super) fn topic(&self, topic: &TopicInfo) -> TopicView {
        let replicas = match self.reassignments.get(&PartitionId::new(topic.id, 0)) {
            Some(moving) => moving.replicas.len().saturating_sub(moving.removing.len()),
            None => topic
                .partitions
                .first()
                .map_or(0, |first| first.replicas.len()),
        };
        let replicas = u32::try_from(replicas).unwrap_or(u32::MAX);
        let config = topic
            .settings
            .with_options(self.cluster.topic_options(&topic.id));
        let (store, of_node) = (
            self.cluster.configs(),
            self.default_min_isr.min(replicas).max(1),
        );
        let default_min_isr = store.default_min_isr(topic.id, &config, of_node);
        let mut overrides = store.topic_overrides(topic.id, &config, default_min_isr);
        if topic.is_internal() {
            overrides.insert("cleanup.policy".to_owned(), "compact".to_owned());
        }
        TopicView {
            config,
            overrides,
            replicas,
            default_min_isr,
        }
    }
}

pub(in crate::handlers) fn list(
    context: &Context,
    call: Call,
    request: ListConfigResourcesRequest,
) -> Pending {
    let kinds = match request.kinds {
        // Version 0 lists only the subscriptions to client metrics, of which there are none.
        _ if call.version == 0 => vec![CLIENT_METRICS],
        kinds if kinds.is_empty() => vec![GROUP, BROKER_LOGGER, BROKER, TOPIC],
        kinds => kinds,
    };
    let context = context.clone();
    Box::pin(async move {
        let known = [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP];
        let response = ListConfigResourcesResponse::default();
        let rights = context.rights(call);
        if let Err(denied) = rights.require(Operation::DescribeConfigs, access::Resource::Cluster) {
            let response = response.with_error_code(denied.code());
            return Reply::encode(call, &response, Outcome::Error);
        }
        if !kinds.iter().all(|kind| known.contains(kind)) {
            let response = response.with_error_code(BrokerError::UnsupportedVersion.code());
            return Reply::encode(call, &response, Outcome::Error);
        }
        let cluster = context.broker.latest_cluster();
        let bytes = (cluster.topics().count() + cluster.configs().iter().count()) * LISTED_BYTES;
        let build = move || {
            let wanted = known.into_iter().filter(|kind| kinds.contains(kind));
            let resources = wanted.flat_map(|kind| {
                let mut names = names(&cluster, kind);
                names.retain(|name| is_visible(&rights, kind, name));
                names.into_iter().map(move |name| {
                    list_config_resources_response::ConfigResource::default()
                        .with_resource_type(kind)
                        .with_resource_name(StrBytes::from_string(name))
                })
            });
            let response = response.with_config_resources(resources.collect());
            Reply::encode(call, &response, Outcome::Ok)
        };
        context.respond(bytes, build).await
    })
}

/// Whether the client could learn of the resource by asking for it or for its configs.
fn is_visible(rights: &Rights, kind: i8, name: &str) -> bool {
    protected_by(kind, name).is_some_and(|resource| {
        rights.allows(Operation::Describe, resource)
            || rights.allows(Operation::DescribeConfigs, resource)
    })
}

fn names(cluster: &ClusterSnapshot, kind: i8) -> Vec<String> {
    let group = |(resource, _): (&ConfigResource, _)| match resource {
        ConfigResource::Group(id) => Some(id.clone()),
        _ => None,
    };
    match kind {
        TOPIC => cluster
            .topics()
            .map(|topic| topic.name.to_string())
            .collect(),
        BROKER | BROKER_LOGGER => cluster.brokers().map(|b| b.id.to_string()).collect(),
        GROUP => cluster.configs().iter().filter_map(group).collect(),
        _ => Vec::new(),
    }
}
