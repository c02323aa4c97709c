//! Fetch: resolves the partitions, reads them, and assembles the response.

mod empty_batches;
pub(super) mod reading;
mod stranded;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use kafka_protocol::protocol::StrBytes;
use rivven_auth::{Operation, QuotaKey};
use rivven_coordinator::metadata::TopicCompression;
use rivven_coordinator::replication::{FetchPartition, ReadRequest};
use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};

use super::throttle::{self, Verdict};
use super::{Context, Outcome, Pending, Reply, isolation, topic_name};
use crate::access::{Resource, Rights};
use crate::broker::error::BrokerError;
use crate::broker::reader::ReadOutcome;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, TopicInfo};
use crate::config::KafkaConfig;
use crate::protocol::api::Call;
use crate::protocol::fetch_response::{FetchResponse, PartitionResponse, TopicResponse};
use crate::protocol::requests::{FetchRequest, FetchTopicRequest};
use crate::resources::fetch_sessions::FetchKind;
use crate::resources::memory::ITEM_BYTES;

/// The first version that names topics by id (KIP-516).
const FIRST_WITH_IDS: i16 = 13;
/// The first version whose clients can read zstd (KIP-110).
const FIRST_WITH_ZSTD: i16 = 10;
const DENIED: i16 = Kafka::TopicAuthorizationFailed.code();

/// The validation result of one requested partition. `Err` is the error code to respond with. `Ok`
/// means that the partition was passed to the broker, whose results are in the same order.
type Slot = Result<(), i16>;

pub(super) fn start(context: &Context, call: Call, mut request: FetchRequest) -> Pending {
    tracing::trace!(replica = ?request.replica, rack = %request.rack, "Fetch");
    let client_id = std::mem::take(&mut request.client_id);
    let context = context.clone();
    Box::pin(async move {
        let response = serve(&context, call, request, &client_id).await;
        let response = response.unwrap_or_else(|error| FetchResponse {
            error: error.code(),
            ..FetchResponse::default()
        });
        let outcome = outcome(&context, &response);
        Ok(Reply::write(response.write(call)?, outcome))
    })
}

/// Finds the gravest error, and reports a sample of the topics that were read.
fn outcome(context: &Context, response: &FetchResponse) -> Outcome {
    let mut outcome = Outcome::of_codes([response.error]);
    let is_sample = !response.topics.is_empty() && context.client.takes_sample();
    for topic in &response.topics {
        let codes = || topic.partitions.iter().map(|partition| partition.error);
        if is_sample || codes().any(|code| code != 0) {
            let cluster = context.broker.cluster();
            let name = topic_name(&cluster, &topic.name, topic.id);
            codes().for_each(|code| outcome.add(code, name, &""));
            if is_sample && codes().any(|code| code == 0) {
                context.served(super::Service::Other, name);
            }
        }
    }
    outcome
}

/// Reads the partitions of the request and its session. `Err` is an error of the session.
async fn serve(
    context: &Context,
    call: Call,
    mut request: FetchRequest,
    client_id: &StrBytes,
) -> Result<FetchResponse, Kafka> {
    let count = |request: &FetchRequest| -> usize {
        request.topics.iter().map(|t| t.partitions.len()).sum()
    };
    let (sessions, decoded) = (&context.admission.fetch_sessions, count(&request));
    let principal = context.client.identity().principal();
    let kind = sessions.begin(&mut request, call.version >= FIRST_WITH_IDS, principal)?;
    let find_quota = || throttle::find(context, QuotaKey::ConsumerByteRate, client_id);
    let quota = find_quota();
    let verdict = quota
        .as_ref()
        .map(|quota| throttle::may_fetch(context, quota));
    if let Some(verdict) = verdict.filter(|verdict| !verdict.is_served) {
        return Ok(throttled(&kind, &request, verdict));
    }
    let from_session = count(&request).saturating_sub(decoded);
    let _memory = context.client.requests.charge(from_session * ITEM_BYTES);
    let (planned, rights) = (context.broker.cluster(), context.rights(call));
    let (slots, mut fetch, max_batch_bytes) =
        plan(&planned, &context.config, &rights, call, &request);
    fetch.options.rack_brokers = rack_brokers(context, &planned, &request.rack);
    fetch.options.takes_regions = context.client.takes_regions()
        && context.broker.reader().is_some_and(|r| r.lends_regions());
    drop((planned, rights));
    let share = context
        .admission
        .fetch_share(context.config.max_fetch_bytes);
    fetch.max_bytes = fetch.max_bytes.min(share);
    if let Some(limit) = quota.as_ref().map(throttle::max_fetch_bytes) {
        fetch.max_bytes = fetch.max_bytes.min(limit);
        // Wait for at most half of the limit, because whole batches seldom add up to it exactly.
        fetch.min_bytes = fetch.min_bytes.min(limit.div_ceil(2));
    }
    let fetched = reading::read(context, fetch, max_batch_bytes).await;
    // The rights and the quota may have changed during a long poll.
    let cluster = context.broker.cluster();
    let mut response = assemble(context, &cluster, call, &request, slots, fetched);
    if !context.access.is_open() {
        withhold_revoked(
            &cluster,
            &context.rights(call),
            call,
            &request,
            &mut response,
        );
    }
    if let Some(quota) = find_quota() {
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let bytes = partitions.map(PartitionResponse::record_bytes).sum();
        let verdict = throttle::fetched(context, &quota, bytes);
        if !verdict.is_served {
            return Ok(throttled(&kind, &request, verdict));
        }
        response.throttle_time_ms = verdict.throttle_time_ms;
    }
    sessions.finish(kind, &request, &mut response)?;
    Ok(response)
}

/// The response to a fetch above the quota. As in Kafka it has no partitions, and it continues a
/// session but opens none.
fn throttled(kind: &FetchKind, request: &FetchRequest, verdict: Verdict) -> FetchResponse {
    let is_incremental = matches!(kind, FetchKind::Incremental { .. });
    FetchResponse {
        throttle_time_ms: verdict.throttle_time_ms,
        session_id: if is_incremental {
            request.session_id
        } else {
            0
        },
        ..FetchResponse::default()
    }
}

/// The right that `request` needs for a topic. As in Kafka, a fetch that names a replica needs a
/// broker's right instead of a consumer's. It is served like any other.
const fn needed<'a>(request: &FetchRequest, topic: &'a str) -> (Operation, Resource<'a>) {
    if request.replica.0 >= 0 {
        (Operation::ClusterAction, Resource::Cluster)
    } else {
        (Operation::Read, Resource::Topic(topic))
    }
}

/// Replaces what was read from topics that the client may no longer read.
fn withhold_revoked(
    cluster: &ClusterSnapshot,
    rights: &Rights,
    call: Call,
    request: &FetchRequest,
    response: &mut FetchResponse,
) {
    for (asked, topic) in request.topics.iter().zip(&mut response.topics) {
        let Some(name) = name_of(cluster, call.version, asked) else {
            continue;
        };
        let (operation, resource) = needed(request, name);
        if !rights.allows(operation, resource) {
            for partition in &mut topic.partitions {
                *partition = PartitionResponse::failed(partition.index, DENIED, None);
            }
        }
    }
}

/// Resolves the requested partitions. If any of them is invalid, the fetch does not wait, so that
/// the client gets the error immediately. Also returns the size of the largest batch to expect.
fn plan(
    cluster: &ClusterSnapshot,
    config: &KafkaConfig,
    rights: &Rights,
    call: Call,
    request: &FetchRequest,
) -> (Vec<Slot>, ReadRequest, usize) {
    let mut max_batch_bytes = MAX_RECORD_BATCH_BYTES;
    let mut slots = Vec::new();
    let mut partitions = Vec::new();
    for topic in &request.topics {
        // Authorize first, so that a topic that exists gets the same error as one that does not.
        let name = name_of(cluster, call.version, topic);
        let (operation, resource) = needed(request, name.unwrap_or_default());
        let is_checked = name.is_some() || operation == Operation::ClusterAction;
        let found = if is_checked && rights.require(operation, resource).is_err() {
            Err(DENIED)
        } else {
            find(cluster, call.version, topic)
        };
        let found = found.and_then(|info| {
            let options = cluster.topic_options(&info.id);
            if options.compression == TopicCompression::Zstd && call.version < FIRST_WITH_ZSTD {
                return Err(Kafka::UnsupportedCompressionType.code());
            }
            max_batch_bytes = max_batch_bytes.max(options.max_message_bytes as usize);
            Ok(info)
        });
        for asked in &topic.partitions {
            let slot = found.and_then(|info| {
                let index = u32::try_from(asked.index).ok();
                let known = index.and_then(|i| info.partitions.get(usize::try_from(i).ok()?));
                let (Some(index), Some(_)) = (index, known) else {
                    return Err(BrokerError::UnknownPartition.code());
                };
                let offset = Offset::new(asked.fetch_offset)
                    .map_err(|_| BrokerError::OffsetOutOfRange.code())?;
                let epoch = asked.current_leader_epoch;
                partitions.push(FetchPartition {
                    partition: PartitionId::new(info.id, index),
                    offset,
                    current_leader_epoch: (epoch >= 0).then(|| LeaderEpoch::new(epoch)),
                    max_bytes: size(asked.max_bytes).min(config.max_fetch_bytes),
                });
                Ok(())
            });
            slots.push(slot);
        }
    }
    let at_once = slots.iter().any(Result::is_err);
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let max_wait = if at_once {
        Duration::ZERO
    } else {
        max_wait.min(config.max_fetch_wait)
    };
    let limited = |bytes| size(bytes).min(config.max_fetch_bytes);
    let fetch = ReadRequest::new(partitions, limited(request.max_bytes))
        .with_wait(limited(request.min_bytes), max_wait)
        .with_isolation(isolation(request.isolation_level));
    (slots, fetch, max_batch_bytes)
}

/// The brokers in a client's rack that have its listener. Empty if the client has not named a rack.
fn rack_brokers(context: &Context, cluster: &ClusterSnapshot, rack: &str) -> Arc<[BrokerId]> {
    let is_there = |broker: &&BrokerInfo| {
        broker.rack.as_ref().is_some_and(|r| r.as_str() == rack)
            && context.addresses().at_listener(broker).is_some()
    };
    cluster.brokers().filter(is_there).map(|b| b.id).collect()
}

/// The name of a requested topic, or `None` for an unknown id.
fn name_of<'a>(
    cluster: &'a ClusterSnapshot,
    version: i16,
    topic: &'a FetchTopicRequest,
) -> Option<&'a str> {
    if version < FIRST_WITH_IDS {
        return Some(&topic.name);
    }
    Some(
        cluster
            .topic_by_id(&TopicId::from_bytes(topic.id))?
            .name
            .as_str(),
    )
}

fn find<'a>(
    cluster: &'a ClusterSnapshot,
    version: i16,
    topic: &FetchTopicRequest,
) -> Result<&'a Arc<TopicInfo>, i16> {
    if version >= FIRST_WITH_IDS {
        cluster
            .topic_by_id(&TopicId::from_bytes(topic.id))
            .ok_or(Kafka::UnknownTopicId.code())
    } else {
        cluster
            .topic(&topic.name)
            .ok_or(BrokerError::UnknownPartition.code())
    }
}

fn size(bytes: i32) -> usize {
    usize::try_from(bytes).unwrap_or(0)
}

fn assemble(
    context: &Context,
    cluster: &ClusterSnapshot,
    call: Call,
    request: &FetchRequest,
    slots: Vec<Slot>,
    fetched: Vec<ReadOutcome>,
) -> FetchResponse {
    let mut slots = slots.into_iter();
    let mut fetched = fetched.into_iter();
    let mut leaders: BTreeMap<BrokerId, BrokerInfo> = BTreeMap::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    let own_id = || Some(context.broker.node()?.replication()?.node_id());
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (asked, slot) in topic.partitions.iter().zip(&mut slots) {
            let mut reply = match slot {
                Err(code) => PartitionResponse::failed(asked.index, code, None),
                Ok(()) => {
                    let fetched = fetched.next().unwrap_or(Err(BrokerError::TimedOut));
                    reply(call.version, asked.index, fetched)
                }
            };
            if let Some(leader) = reply.leader {
                // Omit the leader hint if the response cannot include the leader's address.
                match context.addresses().of(cluster, leader.broker) {
                    Some(broker) => drop(leaders.insert(broker.id, broker)),
                    None => reply.leader = None,
                }
            }
            // Only a consumer with a rack gets redirects.
            if reply.leader.is_some()
                && !request.rack.is_empty()
                && let Some(me) = own_id()
                && let Ok(info) = find(cluster, call.version, topic)
                && let Some(partition) = info.partitions.get(size(asked.index))
            {
                stranded::redirect(&mut reply, asked.current_leader_epoch, partition, me);
            }
            partitions.push(reply);
        }
        topics.push(TopicResponse {
            name: topic.name.clone(),
            id: topic.id,
            partitions,
        });
    }
    FetchResponse {
        throttle_time_ms: 0,
        error: 0,
        session_id: 0,
        read_committed: isolation(request.isolation_level) == IsolationLevel::ReadCommitted,
        topics,
        endpoints: leaders.into_values().collect(),
    }
}

fn reply(version: i16, index: i32, fetched: ReadOutcome) -> PartitionResponse {
    match fetched {
        Ok(read) => PartitionResponse {
            index,
            error: 0,
            high_watermark: read.high_watermark.get(),
            last_stable_offset: read.last_stable_offset.get(),
            aborted: read.aborted_transactions,
            log_start: read.log_start.get(),
            leader: None,
            preferred_read_replica: read.preferred_read_replica,
            records: empty_batches::removed(read.bytes),
            region: read.region,
        },
        Err(error) => {
            let code = error.fetch_code(version >= FIRST_WITH_IDS);
            PartitionResponse::failed(index, code, error.current_leader())
        }
    }
}
