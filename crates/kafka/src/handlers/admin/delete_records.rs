use std::future::ready;
use std::time::Duration;

use kafka_protocol::messages::DeleteRecordsResponse;
use kafka_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use rivven_auth::Operation;
use rivven_coordinator::offsets_topic;
use rivven_core_types::{BoxFuture, Offset};

use crate::access::Resource;
use crate::broker::error::BrokerError;
use crate::broker::snapshot::ClusterSnapshot;
use crate::handlers::list_offsets::partition_id;
use crate::handlers::{Context, Handled, Outcome, Reply, all_within, bounded_timeout};
use crate::protocol::api::Call;
use crate::protocol::requests::DeleteRecordsRequest;

/// The offset value that means "the high watermark".
const HIGH_WATERMARK: i64 = -1;
/// The low watermark reported for a failed partition.
const UNKNOWN: i64 = -1;

/// Yields the new log start offset, or an error code.
type Deletion = BoxFuture<'static, Result<Offset, i16>>;

pub(in crate::handlers) async fn start(
    context: Context,
    call: Call,
    request: DeleteRecordsRequest,
) -> Handled {
    let timeout = bounded_timeout(request.timeout_ms);
    let cluster = context.broker.cluster();
    let rights = context.rights(call);
    let mut deletions: Vec<Deletion> = Vec::new();
    for topic in &request.topics {
        let allowed = rights.require(Operation::Delete, Resource::Topic(&topic.name));
        for (index, before) in &topic.partitions {
            let partition = (topic.name.as_str(), *index);
            let started = allowed.map_err(|denied| denied.code()).and_then(|()| {
                delete(&context, &cluster, partition, *before, timeout).map_err(BrokerError::code)
            });
            deletions.push(started.unwrap_or_else(|code| Box::pin(ready(Err(code)))));
        }
    }
    drop(cluster);
    let late = Err(BrokerError::TimedOut.code());
    let mut results = all_within(timeout, deletions, late).await.into_iter();
    let mut outcome = Outcome::Ok;
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for ((index, _), result) in topic.partitions.iter().zip(&mut results) {
            outcome.add(result.err().unwrap_or(0), &topic.name, &"");
            let low_watermark = result.map_or(UNKNOWN, Offset::get);
            let code = result.err().unwrap_or(0);
            partitions.push(
                DeleteRecordsPartitionResult::default()
                    .with_partition_index(*index)
                    .with_low_watermark(low_watermark)
                    .with_error_code(code),
            );
        }
        topics.push(
            DeleteRecordsTopicResult::default()
                .with_name(topic.name.into())
                .with_partitions(partitions),
        );
    }
    let response = DeleteRecordsResponse::default().with_topics(topics);
    Reply::encode(call, &response, outcome)
}

/// Validates the deletion from one partition, and starts it.
fn delete(
    context: &Context,
    cluster: &ClusterSnapshot,
    (name, index): (&str, i32),
    offset: i64,
    timeout: Duration,
) -> Result<Deletion, BrokerError> {
    let id = partition_id(cluster, name, index).ok_or(BrokerError::UnknownPartition)?;
    if id.topic == offsets_topic::ID {
        return Err(BrokerError::InvalidTopic);
    }
    let policy = cluster.topic_options(&id.topic).cleanup;
    // As in Kafka, a topic that is only compacted keeps the last value of each key.
    if policy.compact && !policy.delete {
        return Err(BrokerError::PolicyViolation);
    }
    let (before, detail) = if offset == HIGH_WATERMARK {
        (None, format!("partition {index} before its high watermark"))
    } else {
        let before = Offset::new(offset).map_err(|_| BrokerError::OffsetOutOfRange)?;
        (
            Some(before),
            format!("partition {index} before offset {offset}"),
        )
    };
    let change = context.begin_change("delete_records", format_args!("Topic:{name}"), detail);
    let deleted = context.broker.delete_records(id, before, timeout);
    Ok(Box::pin(async move {
        let deleted = deleted.await;
        change.finish(deleted.err());
        deleted.map_err(BrokerError::code)
    }))
}
