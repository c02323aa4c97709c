//! DescribeProducers (KIP-664).

use kafka_protocol::ResponseError;
use rivven_auth::Operation;
use rivven_coordinator::offsets_topic;
use rivven_coordinator::replication::ActiveProducer;
use rivven_core_types::{Offset, PartitionId, TopicName};
use tokio::time::{Instant, timeout_at};

use super::{node, reply};
use crate::access::Resource;
use crate::broker::error::BrokerError;
use crate::broker::error_mapping::replication_error;
use crate::handlers::list_offsets::partition_id;
use crate::handlers::{Context, DEFAULT_TIMEOUT, Handled};
use crate::protocol::api::Call;
use crate::protocol::requests::TopicPartitions;
use crate::protocol::writer::Writer;

/// A response with this many producers, about 4 MB, refuses its remaining partitions.
const MAX_PRODUCERS: usize = 100_000;

pub(in crate::handlers) async fn describe(
    context: Context,
    call: Call,
    topics: TopicPartitions,
) -> Handled {
    let cluster = context.broker.latest_cluster();
    let rights = context.rights(call);
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    let (mut out, mut failed, mut count) = (Writer::new(call), false, 0);
    out.not_throttled().count(topics.len());
    for (name, indexes) in &topics {
        out.string(name).count(indexes.len());
        let is_valid = TopicName::new(name.as_str()).is_ok();
        let require = || rights.require(Operation::Read, Resource::Topic(name));
        let allowed = if is_valid { require() } else { Ok(()) };
        for index in indexes {
            out.i32(*index);
            if let Err(denied) = allowed {
                failed = true;
                out.error(denied.code(), &denied.message());
                out.count(0).end_struct();
                continue;
            }
            let found = match partition_id(&cluster, name, *index) {
                None if is_valid => Err(BrokerError::UnknownPartition),
                None => Err(BrokerError::InvalidTopic),
                Some(id) if id.topic == offsets_topic::ID => Ok(Vec::new()),
                Some(_) if count >= MAX_PRODUCERS => Err(BrokerError::PolicyViolation),
                Some(_) if Instant::now() >= deadline => Err(BrokerError::TimedOut),
                Some(id) => {
                    let found = timeout_at(deadline, producers(&context, id)).await;
                    found.unwrap_or(Err(BrokerError::TimedOut))
                }
            };
            failed |= found.is_err();
            write_error(&mut out, found.as_ref().err().copied());
            let found = found.unwrap_or_default();
            count += found.len();
            out.structs(found, write_producer).end_struct();
        }
        out.end_struct();
    }
    reply(out, failed)
}

async fn producers(context: &Context, id: PartitionId) -> Result<Vec<ActiveProducer>, BrokerError> {
    let node = node(context).map_err(|failure| failure.error)?;
    let replication = node.replication().ok_or(BrokerError::Unavailable)?;
    let found = replication.active_producers(id).await;
    found.map_err(|error| replication_error(&error, node.cluster_state().partition(&id)))
}

fn write_error(out: &mut Writer, error: Option<BrokerError>) {
    let code = match error {
        None => 0,
        // Use `NOT_LEADER_OR_FOLLOWER`, the only code on which the Java client looks for the leader
        // again.
        Some(BrokerError::LeaderNotAvailable) => ResponseError::NotLeaderOrFollower.code(),
        Some(error) => error.code(),
    };
    let is_full = error == Some(BrokerError::PolicyViolation);
    let message = is_full.then_some("too many producers; ask for fewer partitions");
    out.i16(code).nullable_string(message);
}

fn write_producer(out: &mut Writer, producer: ActiveProducer) {
    out.i64(producer.id.get()).i32(producer.epoch.get().into());
    out.i32(producer.last_sequence);
    out.i64(producer.last_timestamp.unwrap_or(-1));
    // A marker has the transaction's number in place of Kafka's coordinator epoch.
    out.i32(producer.last_marker.map_or(-1, |number| number.get()));
    out.i64(producer.transaction_start.map_or(-1, Offset::get));
}
