//! Fetch: resolves the partitions, reads them, and assembles the response.

mod reading;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::metadata::TopicCompression;
use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};

use super::{Context, Outcome, Pending, Reply};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, TopicInfo};
use crate::broker::{FetchPartition, FetchRequest as BrokerFetch, Fetched};
use crate::config::KafkaConfig;
use crate::protocol::api::Call;
use crate::protocol::fetch_response::{FetchResponse, PartitionResponse, TopicResponse};
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::{FetchRequest, FetchTopicRequest};
use crate::resources::memory::ITEM_BYTES;

/// The first version that names topics by id (KIP-516).
const FIRST_WITH_IDS: i16 = 13;
/// The first version whose clients can read zstd (KIP-110).
const FIRST_WITH_ZSTD: i16 = 10;
/// The isolation level `read_committed`.
const READ_COMMITTED: i8 = 1;

/// The validation result of one requested partition. `Err` is the error code to respond with. `Ok`
/// means that the partition was passed to `Broker::fetch`, whose results are in the same order.
type Slot = Result<(), i16>;

pub(super) fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    let request = FetchRequest::decode(reader, call.version)?;
    tracing::trace!(replica = ?request.replica, rack = %request.rack, "Fetch");
    let context = context.clone();
    Ok(Box::pin(async move {
        let response = serve(&context, call, request).await;
        let response = response.unwrap_or_else(|error| FetchResponse {
            error: error.code(),
            ..FetchResponse::default()
        });
        let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let outcome = Outcome::of(response.error != 0 || partitions.any(|p| p.error != 0));
        Ok(Reply::write(response.write(call)?, outcome))
    }))
}

/// Reads the partitions of the request and its session. `Err` is an error of the session.
async fn serve(
    context: &Context,
    call: Call,
    mut request: FetchRequest,
) -> Result<FetchResponse, Kafka> {
    let count = |request: &FetchRequest| -> usize {
        request.topics.iter().map(|t| t.partitions.len()).sum()
    };
    let (sessions, decoded) = (&context.admission.fetch_sessions, count(&request));
    let kind = sessions.begin(&mut request, call.version >= FIRST_WITH_IDS)?;
    let from_session = count(&request).saturating_sub(decoded);
    let _memory = context.client.requests.charge(from_session * ITEM_BYTES);
    let (slots, mut fetch, max_batch_bytes) =
        plan(&context.broker.cluster(), &context.config, call, &request);
    let share = context
        .admission
        .fetch_share(context.config.max_fetch_bytes);
    fetch.max_bytes = fetch.max_bytes.min(share);
    let fetched = reading::read(context, fetch, max_batch_bytes).await;
    let mut response = assemble(&context.broker.cluster(), call, &request, slots, fetched);
    sessions.finish(kind, &request, &mut response)?;
    Ok(response)
}

/// Resolves the requested partitions. If any of them is invalid, the fetch does not wait, so that
/// the client gets the error immediately. Also returns the size of the largest batch to expect.
fn plan(
    cluster: &ClusterSnapshot,
    config: &KafkaConfig,
    call: Call,
    request: &FetchRequest,
) -> (Vec<Slot>, BrokerFetch, usize) {
    let mut max_batch_bytes = MAX_RECORD_BATCH_BYTES;
    let mut slots = Vec::new();
    let mut partitions = Vec::new();
    for topic in &request.topics {
        let found = find(cluster, call.version, topic).and_then(|info| {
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
    let fetch = BrokerFetch {
        partitions,
        max_wait: if at_once {
            Duration::ZERO
        } else {
            max_wait.min(config.max_fetch_wait)
        },
        min_bytes: size(request.min_bytes).min(config.max_fetch_bytes),
        max_bytes: size(request.max_bytes).min(config.max_fetch_bytes),
        rack_brokers: rack_brokers(cluster, &request.rack),
    };
    (slots, fetch, max_batch_bytes)
}

/// The brokers in a client's rack. Empty if the client has not named a rack.
fn rack_brokers(cluster: &ClusterSnapshot, rack: &str) -> Arc<[BrokerId]> {
    let is_there = |broker: &&BrokerInfo| broker.rack.as_ref().is_some_and(|r| r.as_str() == rack);
    cluster.brokers().filter(is_there).map(|b| b.id).collect()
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
    cluster: &ClusterSnapshot,
    call: Call,
    request: &FetchRequest,
    slots: Vec<Slot>,
    fetched: Vec<Fetched>,
) -> FetchResponse {
    let mut slots = slots.into_iter();
    let mut fetched = fetched.into_iter();
    let mut leaders: BTreeMap<BrokerId, BrokerInfo> = BTreeMap::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for (asked, slot) in topic.partitions.iter().zip(&mut slots) {
            let reply = match slot {
                Err(code) => PartitionResponse::failed(asked.index, code, None),
                Ok(()) => {
                    let late = || Fetched {
                        result: Err(BrokerError::TimedOut),
                    };
                    let fetched = fetched.next().unwrap_or_else(late);
                    reply(cluster, call.version, asked.index, fetched)
                }
            };
            let leader = reply.leader.and_then(|l| cluster.broker(l.broker));
            if let Some(broker) = leader {
                leaders.insert(broker.id, broker.clone());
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
        error: 0,
        session_id: 0,
        read_committed: request.isolation_level == READ_COMMITTED,
        topics,
        endpoints: leaders.into_values().collect(),
    }
}

fn reply(
    cluster: &ClusterSnapshot,
    version: i16,
    index: i32,
    fetched: Fetched,
) -> PartitionResponse {
    match fetched.result {
        Ok(read) => PartitionResponse {
            index,
            error: 0,
            high_watermark: read.high_watermark.get(),
            log_start: read.log_start.get(),
            leader: None,
            preferred_read_replica: read.preferred_read_replica,
            records: read.records,
        },
        Err(error) => {
            let code = error.fetch_code(version >= FIRST_WITH_IDS);
            // Omit the leader hint if the response cannot include the leader's address.
            let leader = error
                .current_leader()
                .filter(|leader| cluster.broker(leader.broker).is_some());
            PartitionResponse::failed(index, code, leader)
        }
    }
}
