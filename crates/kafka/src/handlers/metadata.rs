use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::protocol::StrBytes;
use rivven_auth::Operation;
use rivven_coordinator::metadata::Configs;
use rivven_coordinator::offsets_topic;
use rivven_core_types::{BrokerId, TopicId, TopicName};
use uuid::Uuid;

use super::addresses::Addresses;
use super::admin::create_topics::{RESERVED_NAMES, call_broker};
use super::throttle::Mutations;
use super::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, SMALL_RESPONSE_BYTES, authorized};
use crate::access::{Resource, Rights};
use crate::broker::compat::NewTopic;
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, PartitionInfo, TopicInfo};
use crate::broker::{CreateTopics, TopicFailure};
use crate::protocol::api::Call;
use crate::protocol::requests::{MetadataRequest, MetadataTopicRequest};

/// Maximum number of topics that one Metadata request creates. Further topics stay unknown until
/// they are requested again.
const MAX_AUTO_CREATED: usize = 100;
/// Approximate size of a topic and of a partition in a response, in bytes.
const TOPIC_BYTES: usize = 64;
const PARTITION_BYTES: usize = 48;
/// The broker id that means "none".
const NO_BROKER: i32 = -1;
/// The first version whose clients know `LISTENER_NOT_FOUND`.
const FIRST_WITH_LISTENER_ERROR: i16 = 6;
const DENIED: i16 = ResponseError::TopicAuthorizationFailed.code();

/// The cluster as one client sees it.
struct View<'a> {
    cluster: &'a ClusterSnapshot,
    /// The brokers that have the client's listener.
    brokers: BTreeMap<BrokerId, BrokerInfo>,
    rights: &'a Rights,
    version: i16,
}

pub(super) async fn start(context: Context, call: Call, request: MetadataRequest) -> Handled {
    let rights = context.rights(call);
    let failures = auto_create(&context, &rights, &request).await;
    let is_internal = |topic: &MetadataTopicRequest| {
        topic.id == *offsets_topic::ID.as_bytes()
            || topic.name.as_deref() == Some(offsets_topic::NAME.as_str())
    };
    if (request.topics.as_ref()).is_none_or(|asked| asked.iter().any(is_internal)) {
        context.broker.locate_offsets_topic().await;
    }
    let cluster = context.broker.latest_cluster();
    let size = |topic: &Arc<TopicInfo>| TOPIC_BYTES + topic.partitions.len() * PARTITION_BYTES;
    let bytes = match &request.topics {
        // Stop counting early. It only matters whether the response is small.
        None => cluster
            .topics()
            .take(SMALL_RESPONSE_BYTES / TOPIC_BYTES)
            .map(size)
            .sum(),
        Some(asked) => {
            let found = asked
                .iter()
                .map(|topic| find(&cluster, call.version, topic));
            found.map(|topic| topic.map_or(TOPIC_BYTES, size)).sum()
        }
    };
    // A large response may have to wait, so it uses the metadata as of when it is built.
    let builder = context.clone();
    let cluster = (bytes <= SMALL_RESPONSE_BYTES).then_some(cluster);
    let build = move || {
        let cluster = cluster.unwrap_or_else(|| builder.broker.latest_cluster());
        let client = (&rights, &builder.addresses());
        respond(call, &cluster, client, &request, &failures)
    };
    context.respond(bytes, build).await
}

fn respond(
    call: Call,
    cluster: &ClusterSnapshot,
    (rights, addresses): (&Rights, &Addresses),
    request: &MetadataRequest,
    failures: &[(StrBytes, i16)],
) -> Handled {
    let view = View {
        cluster,
        brokers: addresses.all(cluster),
        rights,
        version: call.version,
    };
    let mut topics = match &request.topics {
        None => {
            let visible = cluster
                .listed_topics()
                .filter(|t| rights.sees_topic(t.name.as_str()));
            visible.map(|topic| describe(&view, topic)).collect()
        }
        Some(asked) => lookup(&view, asked, failures),
    };
    let asked = request.include_topic_authorized_operations;
    for topic in topics.iter_mut().filter(|topic| topic.error_code != DENIED) {
        if let Some(name) = &topic.name {
            let operations = authorized::operations(asked, rights, Resource::Topic(name));
            topic.topic_authorized_operations = operations;
        }
    }
    let asked = request.include_cluster_authorized_operations;
    let operations = authorized::operations(asked, rights, Resource::Cluster);
    let mut outcome = Outcome::Ok;
    for topic in topics.iter().filter(|topic| topic.error_code != 0) {
        let name = topic.name.as_ref().map_or("", |name| name.as_str());
        outcome.add(topic.error_code, name, &"");
    }
    let brokers = view.brokers.values();
    let first = brokers.clone().next().map(|broker| broker.id);
    let controller = addresses.controller(cluster, first);
    let controller = controller.map_or(NO_BROKER, BrokerId::get);
    let response = MetadataResponse::default()
        .with_brokers(brokers.map(broker).collect())
        .with_cluster_id(Some(text(cluster.cluster_id())))
        .with_controller_id(controller.into())
        .with_cluster_authorized_operations(operations)
        .with_topics(topics);
    Reply::encode(call, &response, outcome)
}

/// Creates the requested topics that are unknown, if auto-creation is allowed. Returns, for each of
/// them, the error code to report if it is still missing from the metadata. `LEADER_NOT_AVAILABLE`
/// (5) makes the client retry.
async fn auto_create(
    context: &Context,
    rights: &Rights,
    request: &MetadataRequest,
) -> Vec<(StrBytes, i16)> {
    if !(request.allow_auto_topic_creation && context.broker.auto_create_topics()) {
        return Vec::new();
    }
    let cluster = context.broker.latest_cluster();
    let asked = request.topics.iter().flatten();
    let unknown = asked
        .filter_map(|topic| topic.name.as_ref())
        .filter(|name| !RESERVED_NAMES.contains(&name.as_str()))
        .filter(|name| cluster.topic(name).is_none() && rights.sees_topic(name));
    let (mut missing, mut failures) = (BTreeSet::new(), Vec::new());
    for name in unknown {
        if let Err(denied) = rights.require_on_cluster_or(Operation::Create, name) {
            failures.push((name.clone(), denied.code()));
        } else if missing.len() < MAX_AUTO_CREATED {
            missing.extend(TopicName::new(name.as_str()));
        }
    }
    if !missing.is_empty() {
        // Metadata has no code for a quota. The client asks again for a topic that stays unknown.
        let mut quota = Mutations::new(context, Some(&request.client_id), true);
        missing.retain(|name| quota.admit(name.as_str(), None).is_ok());
        failures.extend(create(context, &missing, &mut quota).await);
    }
    failures.sort_unstable_by(|(a, _), (b, _)| a.as_str().cmp(b.as_str()));
    failures
}

async fn create(
    context: &Context,
    missing: &BTreeSet<TopicName>,
    quota: &mut Mutations<'_>,
) -> Vec<(StrBytes, i16)> {
    let detail = "created by a Metadata request";
    let begin = |name| context.begin_change("create_topic", format_args!("Topic:{name}"), detail);
    let changes: Vec<_> = missing.iter().map(begin).collect();
    let topics = missing.iter().cloned().map(NewTopic::with_defaults);
    let create = CreateTopics {
        topics: topics.collect(),
        validate_only: false,
        timeout: DEFAULT_TIMEOUT,
    };
    let configs = vec![Configs::new(); missing.len()];
    let mut results = call_broker(context, create, configs).await.into_iter();
    missing
        .iter()
        .zip(changes)
        .map(|(name, change)| {
            let result = results
                .next()
                .unwrap_or_else(|| Err(TopicFailure::timed_out()));
            if result.is_err() {
                quota.refund(name.as_str());
            }
            let code = match authorized::audited(Some(change), result) {
                Err(failure) if !may_exist_later(failure.error) => failure.error.code(),
                _ => ResponseError::LeaderNotAvailable.code(),
            };
            (text(name.as_str()), code)
        })
        .collect()
}

const fn may_exist_later(error: BrokerError) -> bool {
    error.is_retriable() || matches!(error, BrokerError::TopicExists)
}

const fn is_by_id(version: i16, topic: &MetadataTopicRequest) -> bool {
    version >= 12 && u128::from_be_bytes(topic.id) != 0
}

fn find<'a>(
    cluster: &'a ClusterSnapshot,
    version: i16,
    topic: &MetadataTopicRequest,
) -> Option<&'a Arc<TopicInfo>> {
    if is_by_id(version, topic) {
        cluster.topic_by_id(&TopicId::from_bytes(topic.id))
    } else {
        cluster.topic(topic.name.as_ref()?)
    }
}

fn lookup(
    view: &View<'_>,
    asked: &[MetadataTopicRequest],
    failures: &[(StrBytes, i16)],
) -> Vec<MetadataResponseTopic> {
    // Describe each topic once. A request that repeats a large topic could otherwise take minutes.
    let (mut described, mut unknown) = (HashSet::new(), HashSet::new());
    let mut topics = Vec::with_capacity(asked.len());
    for topic in asked {
        let found = find(view.cluster, view.version, topic);
        let is_by_id = is_by_id(view.version, topic);
        let given = topic.name.as_deref().filter(|_| !is_by_id);
        let name = found.map(|found| found.name.as_str()).or(given);
        let require = |name| {
            view.rights
                .require(Operation::Describe, Resource::Topic(name))
        };
        let is_denied = name.is_some_and(|name| require(name).is_err());
        if let Some(found) = found.filter(|_| !is_denied) {
            topics.extend(described.insert(found.id).then(|| describe(view, found)));
            continue;
        }
        // A denial repeats only what the client has sent, whether or not the topic exists.
        let reply = match &topic.name {
            _ if is_by_id && is_denied => unknown_id(topic.id).with_error_code(DENIED),
            _ if is_by_id => unknown_id(topic.id),
            Some(name) if is_denied => MetadataResponseTopic::default()
                .with_error_code(DENIED)
                .with_name(Some(name.clone().into())),
            Some(name) => unknown_name(name, failures),
            // Before version 12, the response cannot have a null name.
            None => MetadataResponseTopic::default()
                .with_error_code(ResponseError::InvalidRequest.code()),
        };
        if unknown.insert((reply.name.clone(), *reply.topic_id.as_bytes())) {
            topics.push(reply);
        }
    }
    topics
}

fn unknown_id(id: [u8; 16]) -> MetadataResponseTopic {
    MetadataResponseTopic::default()
        .with_error_code(ResponseError::UnknownTopicId.code())
        .with_name(None)
        .with_topic_id(Uuid::from_bytes(id))
}

fn unknown_name(name: &StrBytes, failures: &[(StrBytes, i16)]) -> MetadataResponseTopic {
    let at = failures.binary_search_by(|(failed, _)| failed.as_str().cmp(name.as_str()));
    let code = match at.ok().and_then(|at| failures.get(at)) {
        Some((_, code)) => *code,
        None if TopicName::new(name.as_str()).is_err() => BrokerError::InvalidTopic.code(),
        None => BrokerError::UnknownPartition.code(),
    };
    MetadataResponseTopic::default()
        .with_error_code(code)
        .with_name(Some(name.clone().into()))
}

fn describe(view: &View<'_>, topic: &TopicInfo) -> MetadataResponseTopic {
    let partitions = (0i32..).zip(&topic.partitions);
    MetadataResponseTopic::default()
        .with_name(Some(text(topic.name.as_str()).into()))
        .with_topic_id(Uuid::from_bytes(*topic.id.as_bytes()))
        .with_is_internal(view.version >= 1 && topic.is_internal())
        .with_partitions(partitions.map(|(i, p)| partition(view, i, p)).collect())
}

/// Describes a partition. A leader that is missing from the response's broker list is reported as
/// no leader, because clients would raise an error to the application. A partition without a leader
/// has `LEADER_NOT_AVAILABLE` (5), or `LISTENER_NOT_FOUND` (72) if its leader lacks the listener.
fn partition(view: &View<'_>, index: i32, partition: &PartitionInfo) -> MetadataResponsePartition {
    let listed = |id: &BrokerId| view.brokers.contains_key(id);
    let leader = partition.leader.filter(listed);
    let lacks_listener = |id| view.cluster.broker(id).is_some();
    let error = match partition.leader {
        _ if leader.is_some() => 0,
        Some(id) if lacks_listener(id) && view.version >= FIRST_WITH_LISTENER_ERROR => {
            ResponseError::ListenerNotFound.code()
        }
        _ => ResponseError::LeaderNotAvailable.code(),
    };
    let offline = partition
        .replicas
        .iter()
        .filter(|id| !listed(id) || partition.offline_replicas.contains(id));
    MetadataResponsePartition::default()
        .with_error_code(error)
        .with_partition_index(index)
        .with_leader_id(leader.map_or(NO_BROKER, BrokerId::get).into())
        .with_leader_epoch(partition.leader_epoch.get())
        .with_replica_nodes(ids(&partition.replicas))
        .with_isr_nodes(ids(&partition.isr))
        .with_offline_replicas(ids(offline))
}

fn ids<'a>(
    brokers: impl IntoIterator<Item = &'a BrokerId>,
) -> Vec<kafka_protocol::messages::BrokerId> {
    brokers.into_iter().map(|id| id.get().into()).collect()
}

fn broker(broker: &BrokerInfo) -> MetadataResponseBroker {
    MetadataResponseBroker::default()
        .with_node_id(broker.id.get().into())
        .with_host(text(&broker.host))
        .with_port(i32::from(broker.port))
        .with_rack(broker.rack.as_ref().map(|rack| text(rack.as_str())))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}
