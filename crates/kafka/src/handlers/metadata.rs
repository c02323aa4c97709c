use std::collections::BTreeSet;
use std::sync::Arc;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::MetadataResponse;
use kafka_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::{BrokerId, TopicId, TopicName};
use uuid::Uuid;

use super::{
    Context, DEFAULT_TIMEOUT, Outcome, Pending, Reply, SMALL_RESPONSE_BYTES, authorized, within,
};
use crate::broker::CreateTopics;
use crate::broker::compat::NewTopic;
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, PartitionInfo, TopicInfo};
use crate::protocol::api::Call;
use crate::protocol::frame::EncodeError;
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::{MetadataRequest, MetadataTopicRequest};

/// Maximum number of topics that one Metadata request creates. Further topics stay unknown until
/// they are requested again.
const MAX_AUTO_CREATED: usize = 100;
/// Approximate size of a topic and of a partition in a response, in bytes.
const TOPIC_BYTES: usize = 64;
const PARTITION_BYTES: usize = 48;
/// The broker id that means "none".
const NO_BROKER: i32 = -1;

pub(super) fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    let request = MetadataRequest::decode(reader, call.version)?;
    let context = context.clone();
    Ok(Box::pin(async move {
        let failures = auto_create(&context, &request).await;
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
        let broker = Arc::clone(&context.broker);
        let cluster = (bytes <= SMALL_RESPONSE_BYTES).then_some(cluster);
        let build = move || {
            let cluster = cluster.unwrap_or_else(|| broker.latest_cluster());
            respond(call, &cluster, &request, &failures)
        };
        context.respond(bytes, build).await
    }))
}

fn respond(
    call: Call,
    cluster: &ClusterSnapshot,
    request: &MetadataRequest,
    failures: &[(StrBytes, i16)],
) -> Result<Reply, EncodeError> {
    let mut topics = match &request.topics {
        None => cluster.topics().map(|t| describe(cluster, t)).collect(),
        Some(asked) => lookup(cluster, call.version, asked, failures),
    };
    let asked = request.include_topic_authorized_operations;
    for topic in &mut topics {
        topic.topic_authorized_operations = authorized::operations(asked, authorized::TOPIC);
    }
    let asked = request.include_cluster_authorized_operations;
    let failed = topics.iter().any(|topic| topic.error_code != 0);
    // An admin client asks for no topics before it sends a request to every broker, so it is not
    // told of the dead ones. They are listed only to help producers and consumers fail over.
    let has_topics = request
        .topics
        .as_ref()
        .is_none_or(|asked| !asked.is_empty());
    let is_listed = |id: &BrokerId| has_topics || !cluster.is_dead(*id);
    let brokers = cluster.brokers().filter(|b| is_listed(&b.id));
    let controller = cluster.controller().filter(is_listed);
    let controller = controller.map_or(NO_BROKER, BrokerId::get);
    let response = MetadataResponse::default()
        .with_brokers(brokers.map(broker).collect())
        .with_cluster_id(Some(text(cluster.cluster_id())))
        .with_controller_id(controller.into())
        .with_cluster_authorized_operations(authorized::operations(asked, authorized::CLUSTER))
        .with_topics(topics);
    Reply::encode(call, &response, Outcome::of(failed))
}

/// Creates the requested topics that are unknown, if auto-creation is allowed. Returns, for each of
/// them, the error code to report if it is still missing from the metadata. `LEADER_NOT_AVAILABLE`
/// (5) makes the client retry.
async fn auto_create(context: &Context, request: &MetadataRequest) -> Vec<(StrBytes, i16)> {
    if !(request.allow_auto_topic_creation && context.broker.auto_create_topics()) {
        return Vec::new();
    }
    let cluster = context.broker.latest_cluster();
    let asked = request.topics.iter().flatten();
    let missing: BTreeSet<TopicName> = asked
        .filter_map(|topic| topic.name.as_ref())
        .filter(|name| cluster.topic(name).is_none())
        .filter_map(|name| TopicName::new(name.as_str()).ok())
        .take(MAX_AUTO_CREATED)
        .collect();
    if missing.is_empty() {
        return Vec::new();
    }
    let topics = missing.iter().cloned().map(NewTopic::with_defaults);
    let create = CreateTopics {
        topics: topics.collect(),
        validate_only: false,
        timeout: DEFAULT_TIMEOUT,
    };
    let results = within(DEFAULT_TIMEOUT, context.broker.create_topics(create)).await;
    let mut results = results.unwrap_or_default().into_iter();
    missing
        .iter()
        .map(|name| {
            let code = match results.next() {
                Some(Err(failure)) if !may_exist_later(failure.error) => failure.error.code(),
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
    cluster: &ClusterSnapshot,
    version: i16,
    asked: &[MetadataTopicRequest],
    failures: &[(StrBytes, i16)],
) -> Vec<MetadataResponseTopic> {
    // Describe each topic once. A request that repeats a large topic could otherwise take minutes.
    let (mut described, mut unknown) = (BTreeSet::new(), BTreeSet::new());
    let mut topics = Vec::with_capacity(asked.len());
    for topic in asked {
        if let Some(found) = find(cluster, version, topic) {
            topics.extend(described.insert(found.id).then(|| describe(cluster, found)));
            continue;
        }
        let reply = match &topic.name {
            _ if is_by_id(version, topic) => unknown_id(topic.id),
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
    let code = if TopicName::new(name.as_str()).is_err() {
        ResponseError::InvalidTopicException.code()
    } else {
        failures
            .binary_search_by(|(failed, _)| failed.as_str().cmp(name.as_str()))
            .ok()
            .and_then(|at| failures.get(at))
            .map_or(BrokerError::UnknownPartition.code(), |(_, code)| *code)
    };
    MetadataResponseTopic::default()
        .with_error_code(code)
        .with_name(Some(name.clone().into()))
}

fn describe(cluster: &ClusterSnapshot, topic: &TopicInfo) -> MetadataResponseTopic {
    let partitions = (0i32..).zip(&topic.partitions);
    MetadataResponseTopic::default()
        .with_name(Some(text(topic.name.as_str()).into()))
        .with_topic_id(Uuid::from_bytes(*topic.id.as_bytes()))
        .with_partitions(partitions.map(|(i, p)| partition(cluster, i, p)).collect())
}

/// Describes a partition. A leader that is missing from the response's broker list is reported as
/// no leader, because clients would raise an error to the application. A partition without a leader
/// has `LEADER_NOT_AVAILABLE` (5).
fn partition(
    cluster: &ClusterSnapshot,
    index: i32,
    partition: &PartitionInfo,
) -> MetadataResponsePartition {
    let listed = |id: &BrokerId| cluster.broker(*id).is_some();
    let leader = partition.leader.filter(listed);
    let error = leader.map_or(ResponseError::LeaderNotAvailable.code(), |_| 0);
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
