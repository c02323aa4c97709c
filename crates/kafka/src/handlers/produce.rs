//! Produce: validates each batch, and queues its append.

pub(crate) mod compression;
mod timestamps;

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::ResponseError as Kafka;
use kafka_protocol::messages::ProduceResponse;
use kafka_protocol::messages::produce_response::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::{BatchError, BoxFuture, BrokerId, Compression, RecordBatch};

use self::compression::{
    CompressionError, MAX_DECOMPRESSED_BYTES, MAX_DECOMPRESSED_REQUEST_BYTES, decompress,
};
use self::timestamps::Timestamps;
use super::list_offsets::partition_id;
use super::{Context, Outcome, Pending, Reply, all_within, bounded_timeout};
use crate::broker::error::{BrokerError, CurrentLeader};
use crate::broker::snapshot::{BrokerInfo, ClusterSnapshot};
use crate::broker::{Acks, Produced};
use crate::protocol::api::Call;
use crate::protocol::frame::{EncodeError, Frame};
use crate::protocol::reader::{DecodeError, Reader};
use crate::protocol::requests::ProduceRequest;
use crate::resources::admission::Admission;

/// The first version that carries leader hints (KIP-951).
const FIRST_WITH_LEADER: i16 = 10;
/// The first version that supports zstd (KIP-110).
const FIRST_WITH_ZSTD: i16 = 7;
/// Position of the magic byte, in a batch and in the older message sets.
const MAGIC_AT: usize = 16;
/// The attribute bit for the timestamp type `LogAppendTime`.
const LOG_APPEND_TIME: u16 = 0x08;
/// Maximum number of bytes decompressed inline, on the threads that also serve the partitions and
/// the other connections.
const MAX_INLINE_DECOMPRESSED_BYTES: usize = 1024 * 1024;
/// Decompressing this many bytes consumes one of the 128 units of tokio's cooperative scheduling
/// budget.
const DECOMPRESSED_BYTES_PER_BUDGET_UNIT: usize = MAX_INLINE_DECOMPRESSED_BYTES / 128;

/// Why one partition's records were rejected.
#[derive(Debug, Clone)]
struct Refusal {
    code: i16,
    message: StrBytes,
    leader: Option<CurrentLeader>,
}

impl Refusal {
    fn new(kind: Kafka, message: &'static str) -> Self {
        Self {
            code: kind.code(),
            message: StrBytes::from_static_str(message),
            leader: None,
        }
    }

    fn invalid_timestamp(message: String) -> Self {
        Self {
            code: Kafka::InvalidTimestamp.code(),
            message: StrBytes::from_string(message),
            leader: None,
        }
    }
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        Self {
            code: error.produce_code(),
            message: StrBytes::from_string(error.to_string()),
            leader: error.current_leader(),
        }
    }
}

impl From<BatchError> for Refusal {
    fn from(error: BatchError) -> Self {
        let kind = if matches!(error, BatchError::Crc { .. }) {
            Kafka::CorruptMessage
        } else if matches!(error, BatchError::Magic(_)) {
            Kafka::UnsupportedForMessageFormat
        } else if let BatchError::BadLength { length, max, .. } = &error
            && usize::try_from(*length).is_ok_and(|length| length > *max)
        {
            Kafka::MessageTooLarge
        } else {
            Kafka::InvalidRecord
        };
        Self {
            code: kind.code(),
            message: StrBytes::from_string(error.to_string()),
            leader: None,
        }
    }
}

impl From<CompressionError> for Refusal {
    fn from(error: CompressionError) -> Self {
        let kind = match error {
            CompressionError::UnknownCodec(_) => Kafka::UnsupportedCompressionType,
            CompressionError::Corrupt(_) => Kafka::InvalidRecord,
            // Producers react to this code by splitting the batch (KIP-126).
            CompressionError::TooLong(_) => Kafka::MessageTooLarge,
        };
        Self {
            code: kind.code(),
            message: StrBytes::from_string(error.to_string()),
            leader: None,
        }
    }
}

type AppendResult = Result<Produced, Refusal>;

/// Starts a Produce request. The appends are queued before this returns, which keeps a connection's
/// records in order.
pub(super) async fn start(
    context: &Context,
    call: Call,
    reader: &mut Reader,
) -> Result<Pending, DecodeError> {
    let request = ProduceRequest::decode(reader)?;
    let timeout = bounded_timeout(request.timeout_ms);
    let cluster = context.broker.cluster();
    let acks = check_request(&request);
    let mut decompress_budget = MAX_DECOMPRESSED_REQUEST_BYTES;
    let mut queued: Vec<BoxFuture<'static, AppendResult>> = Vec::new();
    let mut written = Vec::new();
    let mut pauses = Vec::new();
    let mut shape = Vec::with_capacity(request.topics.len());
    for topic in request.topics {
        let mut indexes = Vec::with_capacity(topic.partitions.len());
        for partition in topic.partitions {
            indexes.push(partition.index);
            let checked = async {
                let acks = acks.clone()?;
                let id = partition_id(&cluster, &topic.name, partition.index);
                let id = id.ok_or(BrokerError::UnknownPartition)?;
                let batch = check_batch(partition.records.unwrap_or_default(), call.version)?;
                let timestamps =
                    check_records(&batch, &mut decompress_budget, &context.admission).await?;
                timestamps
                    .check(&cluster.topic_options(&id.topic))
                    .map_err(Refusal::invalid_timestamp)?;
                // Retention and timestamp lookups use the header's maximum timestamp, which some
                // clients omit.
                Ok((id, batch.with_max_timestamp(timestamps.max()), acks))
            };
            queued.push(match checked.await {
                Ok((id, batch, acks)) => {
                    let appended = context.broker.produce(id, batch, acks, timeout);
                    written.push(id);
                    pauses.extend(context.broker.produce_backpressure(id, timeout));
                    Box::pin(async move { appended.await.map_err(Refusal::from) })
                }
                Err(refusal) => Box::pin(async move { Err(refusal) }),
            });
        }
        shape.push((topic.name, indexes));
    }
    for pause in pauses {
        pause.await;
    }
    let silent = request.acks == 0;
    let context = context.clone();
    Ok(Box::pin(async move {
        let late = Err(Refusal::from(BrokerError::TimedOut));
        let results = all_within(timeout, queued, late).await;
        let outcome = Outcome::of(results.iter().any(Result::is_err));
        if outcome == Outcome::Error {
            context.redirect_if_isolated(written.into_iter());
        }
        if silent {
            return Ok(Reply {
                frame: None,
                outcome,
                close: outcome == Outcome::Error,
            });
        }
        // After an error, use fresh metadata for the leader hints.
        let cluster = match outcome {
            Outcome::Ok => cluster,
            Outcome::Error => context.broker.cluster(),
        };
        let frame = respond(call, &cluster, shape, results)?;
        Ok(Reply::write(frame, outcome))
    }))
}

/// Validates the fields that apply to all partitions of a request.
fn check_request(request: &ProduceRequest) -> Result<Acks, Refusal> {
    if request.transactional_id.is_some() {
        return Err(Refusal::new(
            Kafka::TransactionalIdAuthorizationFailed,
            "transactions are not supported",
        ));
    }
    match request.acks {
        0 => Ok(Acks::None),
        1 => Ok(Acks::Leader),
        -1 => Ok(Acks::All),
        _ => Err(Refusal::new(
            Kafka::InvalidRequiredAcks,
            "acks must be 0, 1 or -1",
        )),
    }
}

/// Validates a partition's batch and its header, so that no invalid batch reaches a log. From
/// version 3, a partition's records must be exactly one batch with magic 2.
fn check_batch(mut records: Bytes, version: i16) -> Result<RecordBatch, Refusal> {
    let invalid = |message| Refusal::new(Kafka::InvalidRecord, message);
    if records.is_empty() {
        return Err(invalid("no record batch"));
    }
    // Check the magic byte before parsing the header, because an old-format message set may be
    // shorter than a batch header.
    if records.get(MAGIC_AT).is_some_and(|magic| *magic != 2) {
        return Err(Refusal::new(
            Kafka::UnsupportedForMessageFormat,
            "only record batches of magic 2 are supported",
        ));
    }
    let batch = RecordBatch::split_from(&mut records)?;
    if !records.is_empty() {
        return Err(invalid("more than one record batch in a partition"));
    }
    let header = batch.header();
    if header.compression() == Compression::Zstd && version < FIRST_WITH_ZSTD {
        return Err(Refusal::new(
            Kafka::UnsupportedCompressionType,
            "zstd needs version 7 of produce requests",
        ));
    }
    if header.is_control() {
        return Err(invalid("clients must not write control batches"));
    }
    if header.is_transactional() {
        return Err(Refusal::new(
            Kafka::InvalidTxnState,
            "transactions are not supported",
        ));
    }
    if header.attributes & LOG_APPEND_TIME != 0 {
        return Err(Refusal::new(
            Kafka::InvalidTimestamp,
            "clients must not set the timestamp type to LogAppendTime",
        ));
    }
    if header.producer_id >= 0 && (header.producer_epoch < 0 || header.base_sequence < 0) {
        return Err(invalid("an idempotent batch without epoch or sequence"));
    }
    Ok(batch)
}

/// Checks the records against their batch's header and returns the range of their timestamps. Decompressed
/// bytes are charged to `decompress_budget`. Large batches are decompressed on another thread, so that other
/// connections do not wait.
async fn check_records(
    batch: &RecordBatch,
    decompress_budget: &mut usize,
    admission: &Admission,
) -> Result<Timestamps, Refusal> {
    if batch.header().compression() == Compression::None {
        return Ok(Timestamps::of(batch.records())?);
    }
    let max_bytes = MAX_DECOMPRESSED_BYTES.min(*decompress_budget);
    let mut checked = check_decompressed(batch, max_bytes.min(MAX_INLINE_DECOMPRESSED_BYTES));
    if matches!(checked, Err(CompressionError::TooLong(tried)) if tried < max_bytes) {
        let (batch, permit) = (batch.clone(), admission.decompressor().await);
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            check_decompressed(&batch, max_bytes)
        });
        checked = task.await.map_err(|_| BrokerError::Unavailable)?;
    }
    let plain_bytes = checked.as_ref().map_or(max_bytes, |(length, _)| *length);
    *decompress_budget -= plain_bytes;
    for _ in 0..=plain_bytes.min(MAX_INLINE_DECOMPRESSED_BYTES) / DECOMPRESSED_BYTES_PER_BUDGET_UNIT
    {
        tokio::task::coop::consume_budget().await;
    }
    let (_, timestamps) = checked?;
    Ok(timestamps?)
}

/// Returns the decompressed size of the records, and their timestamps if they are valid.
fn check_decompressed(
    batch: &RecordBatch,
    max_bytes: usize,
) -> Result<(usize, Result<Timestamps, BatchError>), CompressionError> {
    let plain = decompress(batch, max_bytes)?;
    Ok((plain.len(), Timestamps::of(batch.records_of(&plain))))
}

fn respond(
    call: Call,
    cluster: &ClusterSnapshot,
    shape: Vec<(StrBytes, Vec<i32>)>,
    results: Vec<AppendResult>,
) -> Result<Frame, EncodeError> {
    let mut results = results.into_iter();
    let mut leaders: BTreeMap<BrokerId, &BrokerInfo> = BTreeMap::new();
    let mut topics = Vec::with_capacity(shape.len());
    for (name, indexes) in shape {
        let mut partitions = Vec::with_capacity(indexes.len());
        for (index, result) in indexes.into_iter().zip(&mut results) {
            let mut response = partition_response(index, &result);
            let leader = result.err().and_then(|refusal| refusal.leader);
            let broker = leader.and_then(|leader| cluster.broker(leader.broker));
            if let (Some(leader), Some(broker)) = (leader, broker)
                && call.version >= FIRST_WITH_LEADER
            {
                leaders.insert(leader.broker, broker);
                response.current_leader = LeaderIdAndEpoch::default()
                    .with_leader_id(leader.broker.get().into())
                    .with_leader_epoch(leader.epoch.get());
            }
            partitions.push(response);
        }
        topics.push(
            TopicProduceResponse::default()
                .with_name(name.into())
                .with_partition_responses(partitions),
        );
    }
    let response = ProduceResponse::default()
        .with_responses(topics)
        .with_node_endpoints(leaders.into_values().map(endpoint).collect());
    Frame::encode(call, &response)
}

fn partition_response(index: i32, result: &AppendResult) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default().with_index(index);
    match result {
        Ok(produced) => response
            .with_base_offset(produced.base_offset.get())
            .with_log_append_time_ms(produced.log_append_time.unwrap_or(-1))
            .with_log_start_offset(produced.log_start.get()),
        Err(refusal) => response
            .with_error_code(refusal.code)
            .with_base_offset(-1)
            .with_error_message(Some(refusal.message.clone())),
    }
}

fn endpoint(broker: &BrokerInfo) -> NodeEndpoint {
    let text = |text: &str| StrBytes::from_string(text.to_owned());
    NodeEndpoint::default()
        .with_node_id(broker.id.get().into())
        .with_host(text(&broker.host))
        .with_port(i32::from(broker.port))
        .with_rack(broker.rack.as_ref().map(|rack| text(rack.as_str())))
}
