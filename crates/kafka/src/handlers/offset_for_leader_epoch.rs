use kafka_protocol::messages::OffsetForLeaderEpochResponse;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use rivven_auth::Operation;
use rivven_core_types::{BoxFuture, EpochEnd, LeaderEpoch};

use super::list_offsets::partition_id;
use super::{Context, DEFAULT_TIMEOUT, Handled, Outcome, Reply, all_within};
use crate::access::Resource;
use crate::broker::Broker;
use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::protocol::api::Call;
use crate::protocol::requests::{EpochPartition, OffsetForLeaderEpochRequest};

type Found = Result<Option<EpochEnd>, i16>;

/// Reports where leader epochs end, so that a consumer can detect whether records that it has read
/// were truncated after a leader change (KIP-320).
pub(super) async fn start(
    context: Context,
    call: Call,
    request: OffsetForLeaderEpochRequest,
) -> Handled {
    let cluster = context.broker.cluster();
    let rights = context.rights(call);
    let is_broker = rights.has(Operation::ClusterAction, Resource::Cluster);
    let asked = request.topics.iter().flat_map(|(name, partitions)| {
        let require = || rights.require(Operation::Describe, Resource::Topic(name));
        let allowed = if is_broker { Ok(()) } else { require() };
        let one = |p| match allowed {
            Ok(()) => look_up(context.broker.as_ref(), &cluster, name, p),
            Err(denied) => Box::pin(async move { Err(denied.code()) }),
        };
        partitions.iter().map(one).collect::<Vec<_>>()
    });
    let asked = asked.collect();
    drop(cluster);
    let late = Err(code(BrokerError::TimedOut));
    let mut replies = all_within(DEFAULT_TIMEOUT, asked, late).await.into_iter();
    let mut outcome = Outcome::Ok;
    let mut topics = Vec::with_capacity(request.topics.len());
    for (name, partitions) in request.topics {
        let mut results = Vec::with_capacity(partitions.len());
        for (partition, reply) in partitions.iter().zip(&mut replies) {
            outcome.add(reply.as_ref().err().map_or(0, |code| *code), &name, &"");
            results.push(result(partition.index, reply));
        }
        topics.push(
            OffsetForLeaderTopicResult::default()
                .with_topic(name.into())
                .with_partitions(results),
        );
    }
    let response = OffsetForLeaderEpochResponse::default().with_topics(topics);
    Reply::encode(call, &response, outcome)
}

fn look_up(
    broker: &dyn Broker,
    cluster: &ClusterSnapshot,
    name: &str,
    partition: &EpochPartition,
) -> BoxFuture<'static, Found> {
    let Some(id) = partition_id(cluster, name, partition.index) else {
        return Box::pin(async { Err(code(BrokerError::UnknownPartition)) });
    };
    // A negative value means "no epoch", which has no end offset.
    if partition.asked < 0 {
        return Box::pin(async { Ok(None) });
    }
    let current = partition.current_leader_epoch;
    let current = (current >= 0).then(|| LeaderEpoch::new(current));
    let found = broker.epoch_end(id, LeaderEpoch::new(partition.asked), current);
    Box::pin(async move { found.await.map_err(code) })
}

/// Consumers handle the same codes here as in Fetch.
const fn code(error: BrokerError) -> i16 {
    error.fetch_code(false)
}

fn result(index: i32, reply: Found) -> EpochEndOffset {
    let result = EpochEndOffset::default().with_partition(index);
    match reply {
        Err(code) => result.with_error_code(code),
        Ok(None) => result,
        Ok(Some(found)) => result
            .with_leader_epoch(found.epoch.get())
            .with_end_offset(found.end.get()),
    }
}
