use std::collections::HashMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::ListOffsetsResponse;
use kafka_protocol::messages::list_offsets_response::{
    ListOffsetsPartitionResponse, ListOffsetsTopicResponse,
};
use rivven_auth::Operation;
use rivven_coordinator::replication::{OffsetRequest, OffsetTarget};
use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{BoxFuture, LeaderEpoch, PartitionId};

use super::{
    Context, DEFAULT_TIMEOUT, Outcome, Pending, Reply, all_within, bounded_timeout, isolation,
};
use crate::access::Resource;
use crate::broker::Broker;
use crate::broker::compat::reads::AnyReader;
use crate::broker::error::BrokerError;
use crate::broker::reader::{ListedOffset, PartitionReader};
use crate::broker::snapshot::ClusterSnapshot;
use crate::protocol::api::Call;
use crate::protocol::requests::{ListOffsetsPartitionRequest, ListOffsetsRequest};

/// The newest version that `kafka-protocol` encodes. Version 11 has the same response.
const LAST_ENCODED_VERSION: i16 = 10;

/// The timestamp with which `rivven-node group` asks for the end of the last record. Transaction
/// markers may lie between it and the latest offset.
const END_OF_RECORDS: i64 = -10_000;

type Listed = Result<Option<ListedOffset>, i16>;

pub(super) fn start(context: &Context, call: Call, request: ListOffsetsRequest) -> Pending {
    tracing::trace!(
        replica = request.replica_id,
        isolation = request.isolation_level,
        "ListOffsets"
    );
    let context = context.clone();
    Box::pin(async move {
        let limit = if request.timeout_ms > 0 {
            bounded_timeout(request.timeout_ms)
        } else {
            DEFAULT_TIMEOUT
        };
        let cluster = context.broker.cluster();
        let repeats = repeats(&request);
        let mut asked: Vec<BoxFuture<'static, Listed>> = Vec::new();
        let rights = context.rights(call);
        for topic in &request.topics {
            let allowed = rights.require(Operation::Describe, Resource::Topic(&topic.name));
            for partition in &topic.partitions {
                let repeated = repeats.get(&(topic.name.as_str(), partition.index)) == Some(&true);
                let invalid = repeated.then_some(ResponseError::InvalidRequest.code());
                if let Some(code) = allowed.err().map(|denied| denied.code()).or(invalid) {
                    asked.push(Box::pin(async move { Err(code) }));
                    continue;
                }
                let id = partition_id(&cluster, &topic.name, partition.index);
                context.redirect_if_isolated(id.into_iter());
                asked.push(look_up(
                    context.broker.as_ref(),
                    call.version,
                    id,
                    partition,
                    isolation(request.isolation_level),
                ));
            }
        }
        drop((cluster, repeats));
        let late = BrokerError::TimedOut.list_offsets_code(call.version);
        let mut replies = all_within(limit, asked, Err(late)).await.into_iter();
        let mut outcome = Outcome::Ok;
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for (partition, reply) in topic.partitions.iter().zip(&mut replies) {
                outcome.add(
                    reply.as_ref().err().map_or(0, |code| *code),
                    &topic.name,
                    &"",
                );
                partitions.push(response(call.version, partition.index, reply));
            }
            topics.push(
                ListOffsetsTopicResponse::default()
                    .with_name(topic.name.into())
                    .with_partitions(partitions),
            );
        }
        let response = ListOffsetsResponse::default().with_topics(topics);
        let version = call.version.min(LAST_ENCODED_VERSION);
        Reply::encode(Call { version, ..call }, &response, outcome)
    })
}

/// Whether the request names each of its partitions more than once, which Kafka refuses.
fn repeats(request: &ListOffsetsRequest) -> HashMap<(&str, i32), bool> {
    let mut repeats = HashMap::new();
    for topic in &request.topics {
        for partition in &topic.partitions {
            let entry = repeats.entry((topic.name.as_str(), partition.index));
            entry.and_modify(|again| *again = true).or_default();
        }
    }
    repeats
}

/// The partition `index` of the topic `name`, if both exist.
pub(super) fn partition_id(
    cluster: &ClusterSnapshot,
    name: &str,
    index: i32,
) -> Option<PartitionId> {
    let topic = cluster.topic(name)?;
    let index = u32::try_from(index).ok()?;
    topic.partitions.get(usize::try_from(index).ok()?)?;
    Some(PartitionId::new(topic.id, index))
}

fn look_up(
    broker: &dyn Broker,
    version: i16,
    id: Option<PartitionId>,
    partition: &ListOffsetsPartitionRequest,
    isolation: IsolationLevel,
) -> BoxFuture<'static, Listed> {
    let Some(id) = id else {
        return Box::pin(async { Err(BrokerError::UnknownPartition.code()) });
    };
    let target = match query(version, partition.timestamp) {
        // An application's own broker has no tiered storage, and may not know these targets.
        Query::Lookup(OffsetTarget::EarliestLocal) if broker.node().is_none() => {
            OffsetTarget::Earliest
        }
        Query::Lookup(OffsetTarget::LatestTiered | OffsetTarget::EarliestPendingUpload)
            if broker.node().is_none() =>
        {
            return Box::pin(async { Ok(None) });
        }
        Query::Lookup(target) => target,
        Query::Unsupported => {
            return Box::pin(async { Err(ResponseError::UnsupportedVersion.code()) });
        }
    };
    let epoch = partition.current_leader_epoch;
    let epoch = (epoch >= 0).then(|| LeaderEpoch::new(epoch));
    let request = OffsetRequest::new(target)
        .with_leader_epoch(epoch)
        .with_isolation(isolation);
    let listed = AnyReader(broker).find_offset(id, request);
    let node = broker
        .node()
        .filter(|_| partition.timestamp == END_OF_RECORDS);
    let markers = node.and_then(|node| node.replication()?.trailing_markers(id));
    Box::pin(async move {
        let mut listed = listed.await.map_err(|e| e.list_offsets_code(version))?;
        if let (Some(listed), Some(markers)) = (&mut listed, markers)
            && listed.offset <= markers.end
        {
            listed.offset = listed.offset.min(markers.start);
        }
        Ok(listed)
    })
}

enum Query {
    Lookup(OffsetTarget),
    Unsupported,
}

/// Interprets a request's timestamp. The negative special values are from KIP-79, KIP-734, KIP-405,
/// KIP-1005 and KIP-1023.
const fn query(version: i16, timestamp: i64) -> Query {
    match timestamp {
        0.. => Query::Lookup(OffsetTarget::Timestamp(timestamp)),
        -1 | END_OF_RECORDS => Query::Lookup(OffsetTarget::Latest),
        -2 => Query::Lookup(OffsetTarget::Earliest),
        -3 if version >= 7 => Query::Lookup(OffsetTarget::MaxTimestamp),
        -4 if version >= 8 => Query::Lookup(OffsetTarget::EarliestLocal),
        -5 if version >= 9 => Query::Lookup(OffsetTarget::LatestTiered),
        -6 if version >= 11 => Query::Lookup(OffsetTarget::EarliestPendingUpload),
        _ => Query::Unsupported,
    }
}

fn response(version: i16, index: i32, reply: Listed) -> ListOffsetsPartitionResponse {
    let response = ListOffsetsPartitionResponse::default().with_partition_index(index);
    match reply {
        Err(code) => response.with_error_code(code),
        Ok(None) => response,
        Ok(Some(found)) => {
            // The field does not exist before version 4, and the encoder fails if it is set.
            let epoch = found.leader_epoch.filter(|_| version >= 4);
            response
                .with_offset(found.offset.get())
                .with_timestamp(found.timestamp.unwrap_or(-1))
                .with_leader_epoch(epoch.map_or(-1, LeaderEpoch::get))
        }
    }
}
