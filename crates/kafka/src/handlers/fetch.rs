use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError as Kafka;
use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{BrokerId, LeaderEpoch, Offset, PartitionId, TopicId};

use super::{Context, Outcome, Pending, Reply, SMALL_RESPONSE_BYTES, within};
use crate::broker::error::BrokerError;
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot, TopicInfo};
use crate::broker::{FetchPartition, FetchRequest as BrokerFetch, Fetched};
use crate::config::KafkaConfig;
use crate::protocol::api::Call;
use crate::protocol::fetch_response::{FetchResponse, PartitionResponse, TopicResponse};
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::{FetchRequest, FetchTopicRequest};

/// The first version that names topics by id (KIP-516).
const FIRST_WITH_IDS: i16 = 13;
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
    tracing::trace!(
        replica = ?request.replica,
        forgotten = request.forgotten.len(),
        rack = %request.rack,
        "Fetch"
    );
    let context = context.clone();
    Ok(Box::pin(async move {
        if request.session_epoch > 0 {
            // This server never creates fetch sessions, so the session is unknown (KIP-227). The
            // client then sends a full request.
            let response = FetchResponse {
                error: Kafka::FetchSessionIdNotFound.code(),
                ..FetchResponse::default()
            };
            return Ok(Reply::write(response.write(call)?, Outcome::Error));
        }
        let (slots, mut fetch_request) =
            plan(&context.broker.cluster(), &context.config, call, &request);
        let share = context
            .admission
            .fetch_share(context.config.max_fetch_bytes);
        fetch_request.max_bytes = fetch_request.max_bytes.min(share);
        let fetched = read(&context, fetch_request).await;
        let cluster = context.broker.cluster();
        let response = assemble(&cluster, call, request, slots, fetched);
        let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
        let outcome = Outcome::of(partitions.clone().any(|partition| partition.error != 0));
        Ok(Reply::write(response.write(call)?, outcome))
    }))
}

fn record_bytes(fetched: &Fetched) -> usize {
    fetched.result.as_ref().map_or(0, |read| read.records.len())
}

/// Reads the records that are already available, with memory reserved for the response. Returns
/// `None` if there are fewer than `min_bytes` and the fetch has to wait.
///
/// Without the reservation, records count against the response memory budget only when they are
/// written to the socket. Many lagging consumers could then all read before any of them is counted.
async fn read_backlog(context: &Context, fetch_request: &BrokerFetch) -> Option<Vec<Fetched>> {
    let memory = &context.client.responses;
    memory.pool().wait_for_space().await;
    let _reserved = memory.charge(fetch_request.max_bytes.max(MAX_RECORD_BATCH_BYTES));
    let at_once = BrokerFetch {
        max_wait: Duration::ZERO,
        ..fetch_request.clone()
    };
    let fetched = within(fetch_request.max_wait, context.broker.fetch(at_once)).await;
    let fetched = fetched.unwrap_or_default();
    let is_enough = fetched.iter().map(record_bytes).sum::<usize>() >= fetch_request.min_bytes;
    (is_enough || fetch_request.max_wait.is_zero()).then_some(fetched)
}

async fn read(context: &Context, fetch_request: BrokerFetch) -> Vec<Fetched> {
    if fetch_request.partitions.is_empty() {
        return Vec::new();
    }
    let partitions: Vec<PartitionId> = fetch_request
        .partitions
        .iter()
        .map(|p| p.partition)
        .collect();
    let mut fetched = None;
    if !context.client.is_caught_up() {
        fetched = read_backlog(context, &fetch_request).await;
    }
    // A long poll reserves no memory, because it returns as soon as a few records are available.
    if fetched.is_none() {
        fetched = within(fetch_request.max_wait, context.broker.fetch(fetch_request)).await;
    }
    let fetched = fetched.unwrap_or_default();
    if fetched.len() != partitions.len() {
        let (requested, received) = (partitions.len(), fetched.len());
        tracing::warn!(
            requested,
            received,
            "the broker returned too few fetch results"
        );
    }
    let bytes: usize = fetched.iter().map(record_bytes).sum();
    context.client.set_caught_up(bytes <= SMALL_RESPONSE_BYTES);
    // A leader that has lost the controller and cannot commit still serves its committed records.
    // Once the client has read them all, redirect it, because newer records can only be on another
    // broker.
    let at_end = partitions
        .into_iter()
        .zip(&fetched)
        .filter(|(_, fetched)| record_bytes(fetched) == 0);
    context.redirect_if_isolated(at_end.map(|(partition, _)| partition));
    fetched
}

/// Resolves the requested partitions. If any of them is invalid, the fetch does not wait, so that
/// the client gets the error immediately.
fn plan(
    cluster: &ClusterSnapshot,
    config: &KafkaConfig,
    call: Call,
    request: &FetchRequest,
) -> (Vec<Slot>, BrokerFetch) {
    let mut slots = Vec::new();
    let mut partitions = Vec::new();
    for topic in &request.topics {
        let found = find(cluster, call.version, topic);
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
    (slots, fetch)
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
    request: FetchRequest,
    slots: Vec<Slot>,
    fetched: Vec<Fetched>,
) -> FetchResponse {
    let mut slots = slots.into_iter();
    let mut fetched = fetched.into_iter();
    let mut leaders: BTreeMap<BrokerId, BrokerInfo> = BTreeMap::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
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
            name: topic.name,
            id: topic.id,
            partitions,
        });
    }
    FetchResponse {
        error: 0,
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
