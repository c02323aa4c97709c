//! Validates a producer's batch, and brings it into the form that its topic stores.
//!
//! A compressed batch is decompressed once, so that no invalid record reaches a log. Long work runs
//! on another thread, so that other connections do not wait.

use bytes::Bytes;
use kafka_protocol::ResponseError as Kafka;
use rivven_coordinator::batch_rules;
use rivven_coordinator::codecs::{CompressionError, decompress_produced};
use rivven_coordinator::metadata::TopicOptions;
use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{BatchHeader, Clock as _, Compression, RecordBatch, SystemClock};

use super::refusal::Refusal;
use crate::broker::error::BrokerError;
use crate::config::KafkaConfig;
use crate::handlers::Context;
use crate::protocol::requests::ProducePartition;

/// Maximum decompressed size of a batch in bytes, unless twice the topic's limit on a batch is
/// more. Producers also limit the uncompressed size, to their maximum request size.
pub(crate) const MAX_DECOMPRESSED_BYTES: usize = 32 * 1024 * 1024;
/// Maximum total decompressed size of one request, in bytes. Its batches are decompressed one at a
/// time.
pub(crate) const MAX_DECOMPRESSED_REQUEST_BYTES: usize = 8 * MAX_DECOMPRESSED_BYTES;
/// Maximum number of bytes that are decompressed inline, on the threads that also serve the
/// partitions and the other connections.
const MAX_INLINE_BYTES: usize = MAX_RECORD_BATCH_BYTES;
/// The same for a batch that is compressed again, which is up to a thousand times slower.
const MAX_INLINE_COMPRESSED_BYTES: usize = 8 * 1024;
/// The units of tokio's cooperative scheduling budget, which the longest inline work uses up.
const TASK_BUDGET: usize = 128;
/// The first version that supports zstd (KIP-110).
const FIRST_WITH_ZSTD: i16 = 7;
/// Position of the magic byte, in a batch and in the older message sets.
const MAGIC_AT: usize = 16;

/// The size in bytes of the largest batch that this server takes for a topic.
pub(crate) fn max_batch_bytes(config: &KafkaConfig, options: &TopicOptions) -> usize {
    let topic = options.max_message_bytes as usize;
    topic.min(config.request_memory_bytes)
}

/// Validates the batches of one request.
pub(super) struct Validator<'a> {
    context: &'a Context,
    version: i16,
    /// How many bytes the request's remaining batches may decompress to.
    decompress_budget: usize,
}

impl<'a> Validator<'a> {
    pub(super) const fn new(context: &'a Context, version: i16) -> Self {
        Self {
            context,
            version,
            decompress_budget: MAX_DECOMPRESSED_REQUEST_BYTES,
        }
    }

    /// Returns the partition's batch as the topic stores it.
    pub(super) async fn check(
        &mut self,
        partition: ProducePartition,
        options: &TopicOptions,
    ) -> Result<RecordBatch, Refusal> {
        let records = partition.records.unwrap_or_default();
        self.check_size(partition.discarded.unwrap_or(records.len()), options)?;
        if partition.discarded.is_some() {
            // The batch itself is valid, so use an error code that clients retry.
            return Err(Refusal::new(
                Kafka::RequestTimedOut,
                "the broker has no memory for the rest of this request; send smaller requests",
            ));
        }
        let max_bytes = max_batch_bytes(&self.context.config, options);
        let max_plain = MAX_DECOMPRESSED_BYTES.max(2 * max_bytes);
        let max_plain = max_plain.min(self.decompress_budget);
        let compresses = BatchHeader::parse(&records).is_ok_and(|header| {
            let codec = batch_rules::stored_codec(&header, options);
            codec != header.compression() && codec != Compression::None
        });
        let max_inline = if compresses {
            MAX_INLINE_COMPRESSED_BYTES
        } else {
            MAX_INLINE_BYTES
        };
        let (size, version, options) = (records.len(), self.version, *options);
        let work = move |max_plain| {
            let batch = check_batch(records.clone(), version, max_bytes);
            batch.map_or_else(
                |e| Ok((0, Err(e))),
                |b| apply_rules(&b, &options, max_plain),
            )
        };
        let mut done = Err(CompressionError::TooLong(0));
        if size <= max_inline {
            done = work(max_plain.min(max_inline));
        }
        let is_unfinished = |tried: usize| size > max_inline || tried < max_plain;
        if matches!(done, Err(CompressionError::TooLong(tried)) if is_unfinished(tried)) {
            let shares = max_plain.div_ceil(MAX_DECOMPRESSED_BYTES);
            let permit = self.context.admission.decompressor(shares).await;
            let client = self.context.client.clone();
            let task = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                client.throttles.timed(|| work(max_plain))
            });
            done = task.await.map_err(|_| BrokerError::Unavailable)?;
        }
        let plain_bytes = done.as_ref().map_or(max_plain, |(bytes, _)| *bytes);
        self.decompress_budget -= plain_bytes;
        let worked = plain_bytes.max(if compresses { size } else { 0 });
        for _ in 0..(worked.min(max_inline) * TASK_BUDGET).div_ceil(max_inline) {
            tokio::task::coop::consume_budget().await;
        }
        done?.1
    }

    fn check_size(&self, bytes: usize, options: &TopicOptions) -> Result<(), Refusal> {
        batch_rules::check_size(bytes, options)?;
        let budget = self.context.config.request_memory_bytes;
        if bytes <= budget {
            return Ok(());
        }
        let message = format!(
            "the batch has {bytes} bytes, which its topic allows, but this broker's memory budget \
             for requests is {budget} bytes; give the broker more memory"
        );
        // Log the reason too, because some clients show only the error code.
        if let Some(suppressed) = self.context.admission.too_small.pass() {
            tracing::warn!(suppressed, "refused a batch: {message}");
        }
        Err(Refusal::new(Kafka::MessageTooLarge, message))
    }
}

/// Returns how many bytes were decompressed, and the batch as its topic stores it.
fn apply_rules(
    batch: &RecordBatch,
    options: &TopicOptions,
    max_plain: usize,
) -> Result<(usize, Result<RecordBatch, Refusal>), CompressionError> {
    let apply = |plain: &[u8]| {
        let stored = batch_rules::apply(batch, plain, options, SystemClock::default().wall());
        stored.map_err(Refusal::from)
    };
    match batch.header().compression() {
        Compression::None => Ok((0, apply(batch.payload()))),
        codec => {
            let plain = decompress_produced(codec, batch.payload(), max_plain)?;
            Ok((plain.len(), apply(&plain)))
        }
    }
}

/// Validates a partition's batch and its header, so that no invalid batch reaches a log. From
/// version 3, a partition's records must be exactly one batch with magic 2.
fn check_batch(mut records: Bytes, version: i16, max_bytes: usize) -> Result<RecordBatch, Refusal> {
    let invalid = |message: &'static str| Refusal::new(Kafka::InvalidRecord, message);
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
    let batch = RecordBatch::split_within(&mut records, max_bytes)?;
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
    if header.is_transactional() && header.producer_id < 0 {
        return Err(invalid("a transactional batch without a producer id"));
    }
    if header.append_time().is_some() {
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
