//! Decodes a Produce request above the frame limit as its bytes arrive.
//!
//! A batch is kept if the client may write to its topic and the topic allows its size. Otherwise it
//! is discarded without being buffered.
//!
//! A topic can therefore allow batches above the frame limit, and a client that sends a batch that
//! is too large gets that error instead of a closed connection, which it would retry.

use bytes::{Buf, Bytes};
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::HEADER_BYTES;
use tokio::io::AsyncRead;

use super::{CHUNK_BYTES, FrameReader, LENGTH_BYTES, ReadError, RequestFrame};
use crate::handlers::produce::validation::max_batch_bytes;
use crate::handlers::produce::{find_topic, may_write};
use crate::protocol::api::{ApiKey, Call};
use crate::protocol::reader::{DecodeError, MAX_STRING_BYTES, lossy};
use crate::protocol::requests::{
    FIRST_PRODUCE_WITH_IDS, ProducePartition, ProduceRequest, ProduceTopic,
};
use crate::resources::memory::{Grant, ITEM_BYTES, Progress};

/// Maximum size of such a request, in bytes. It is more than clients can be configured to send, and
/// less than the first four bytes of an HTTP request declare.
const MAX_REQUEST_BYTES: usize = 1 << 30;
/// Maximum total size of the batches that are kept: Kafka's `socket.request.max.bytes`.
const MAX_KEPT_BYTES: usize = 100 << 20;

/// Reads a frame of `size` bytes. Returns `None` if it is not a Produce request that may be so large.
pub(super) async fn read<R: AsyncRead + Unpin>(
    frames: &mut FrameReader<R>,
    size: usize,
) -> Result<Option<RequestFrame>, ReadError> {
    let Some(context) = frames.context.clone().filter(|_| size <= MAX_REQUEST_BYTES) else {
        return Ok(None);
    };
    let config = frames.config.clone();
    let limit = move |call: Call, topic: &ProduceTopic| {
        let cluster = context.broker.cluster();
        let found =
            find_topic(&cluster, call.version, topic).filter(|t| may_write(&context, call, t));
        found.map_or(0, |t| {
            max_batch_bytes(&config, &cluster.topic_options(&t.id))
        })
    };
    let frame = Decoder::new(frames, size).request(limit).await?;
    frames
        .counter
        .add(LENGTH_BYTES + size * usize::from(frame.is_some()));
    Ok(frame)
}

/// Decodes a frame without its length prefix, and keeps every batch.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn decode(frame: &[u8]) -> Option<ProduceRequest> {
    use std::task::{Context, Poll, Waker};

    use crate::resources::memory::{Account, MemoryPool};

    let memory = Account::new(&MemoryPool::new(usize::MAX));
    let mut frames = FrameReader::new(frame, std::sync::Arc::default(), memory);
    let decoding = Decoder::new(&mut frames, frame.len()).request(|_, _| usize::MAX);
    // One poll is enough, because neither reading the input nor reserving memory has to wait.
    match std::pin::pin!(decoding).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(Some(frame))) => frame.large.map(|(_, request)| request),
        _ => None,
    }
}

struct Decoder<'a, R> {
    frames: &'a mut FrameReader<R>,
    memory: Grant,
    progress: Progress,
    flexible: bool,
    /// The bytes of the frame that have not been consumed.
    remaining: usize,
    items_left: usize,
    /// How many more bytes of batches may be kept.
    room: usize,
}

impl<'a, R: AsyncRead + Unpin> Decoder<'a, R> {
    fn new(frames: &'a mut FrameReader<R>, size: usize) -> Self {
        Self {
            memory: frames.memory.charge(CHUNK_BYTES),
            progress: Progress::new(),
            flexible: false,
            remaining: size,
            items_left: frames.config.max_items(),
            room: MAX_KEPT_BYTES.min(frames.config.request_memory_bytes),
            frames,
        }
    }

    /// `limit` gives the size of the largest batch to keep, by request and topic.
    async fn request(
        mut self,
        limit: impl Fn(Call, &ProduceTopic) -> usize,
    ) -> Result<Option<RequestFrame>, ReadError> {
        let api = ApiKey::Produce;
        let key = i16::from_be_bytes(self.fixed("API key").await?);
        let version = i16::from_be_bytes(self.fixed("API version").await?);
        if key != api.key() || !api.versions().contains(&version) {
            return Ok(None);
        }
        let correlation = i32::from_be_bytes(self.fixed("correlation id").await?);
        let call = Call {
            api,
            version,
            correlation,
        };
        let client_id = self.string("client id").await?.unwrap_or_default();
        self.flexible = api.is_flexible(version);
        self.skip_tags().await?;
        let transactional_id = self.string("transactional id").await?;
        let mut request = ProduceRequest {
            client_id,
            transactional_id,
            acks: i16::from_be_bytes(self.fixed("acks").await?),
            timeout_ms: i32::from_be_bytes(self.fixed("timeout_ms").await?),
            topics: Vec::new(),
        };
        for _ in 0..self.count("topics").await? {
            let mut topic = self.topic(version).await?;
            let max_bytes = limit(call, &topic);
            for _ in 0..self.count("partitions").await? {
                topic.partitions.push(self.partition(max_bytes).await?);
            }
            self.skip_tags().await?;
            request.topics.push(topic);
        }
        self.skip_tags().await?;
        self.skip("trailing bytes", self.remaining).await?;
        Ok(Some(RequestFrame {
            bytes: Bytes::new(),
            large: Some((call, request)),
            memory: self.memory,
        }))
    }

    /// Reads a topic's name or id.
    async fn topic(&mut self, version: i16) -> Result<ProduceTopic, ReadError> {
        let mut topic = ProduceTopic {
            name: StrBytes::default(),
            id: [0; 16],
            partitions: Vec::new(),
        };
        self.reserve(ITEM_BYTES).await;
        if version >= FIRST_PRODUCE_WITH_IDS {
            topic.id = self.fixed("topic id").await?;
            return Ok(topic);
        }
        let what = "topic name";
        let name = self.string(what).await?;
        topic.name = name.ok_or(DecodeError::Null { what })?;
        Ok(topic)
    }

    async fn partition(&mut self, max_bytes: usize) -> Result<ProducePartition, ReadError> {
        self.reserve(ITEM_BYTES).await;
        let mut partition = ProducePartition {
            index: i32::from_be_bytes(self.fixed("partition").await?),
            records: None,
            discarded: None,
        };
        let what = "records";
        match self.length(what, true).await? {
            Some(size) if size <= max_bytes.min(self.room) => {
                self.room -= size;
                partition.records = Some(self.take(what, size).await?);
            }
            Some(size) => {
                let header = self.take(what, size.min(HEADER_BYTES)).await?;
                self.skip(what, size - header.len()).await?;
                (partition.records, partition.discarded) = (Some(header), Some(size));
            }
            None => {}
        }
        self.skip_tags().await?;
        Ok(partition)
    }

    async fn reserve(&mut self, bytes: usize) {
        let (memory, progress) = (&mut self.memory, &mut self.progress);
        self.frames.reserve(bytes, memory, progress).await;
    }

    /// Accounts for the next `needed` bytes of the frame.
    fn consume(&mut self, what: &'static str, needed: usize) -> Result<(), DecodeError> {
        let remaining = self.remaining;
        let truncated = DecodeError::Truncated {
            what,
            needed,
            remaining,
        };
        self.remaining = remaining.checked_sub(needed).ok_or(truncated)?;
        Ok(())
    }

    async fn fixed<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], ReadError> {
        self.consume(what, N)?;
        self.frames.fill(N, &mut self.progress).await?;
        let mut bytes = [0; N];
        self.frames.buffer.copy_to_slice(&mut bytes);
        Ok(bytes)
    }

    async fn take(&mut self, what: &'static str, size: usize) -> Result<Bytes, ReadError> {
        self.consume(what, size)?;
        let held = self.memory.bytes();
        let memory = (&mut self.memory, held);
        self.frames
            .receive(size, memory, &mut self.progress)
            .await?;
        self.memory.add(held + size - self.memory.bytes());
        let bytes = self.frames.split_off(size);
        if size > CHUNK_BYTES {
            return Ok(bytes);
        }
        // A slice would keep the discarded bytes around it in memory.
        Ok(Bytes::copy_from_slice(&bytes))
    }

    async fn skip(&mut self, what: &'static str, mut size: usize) -> Result<(), ReadError> {
        self.consume(what, size)?;
        while size > 0 {
            self.frames.fill(1, &mut self.progress).await?;
            let arrived = size.min(self.frames.buffer.len());
            self.frames.buffer.advance(arrived);
            size -= arrived;
        }
        Ok(())
    }

    async fn varint(&mut self, what: &'static str) -> Result<u32, ReadError> {
        let mut value = 0u64;
        for shift in (0..u32::BITS).step_by(7) {
            let [byte] = self.fixed(what).await?;
            value |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(u32::try_from(value).map_err(|_| DecodeError::BadVarint { what })?);
            }
        }
        Err(DecodeError::BadVarint { what }.into())
    }

    /// Reads a length, or `None` for null. `wide` selects that of arrays and bytes.
    async fn length(&mut self, what: &'static str, wide: bool) -> Result<Option<usize>, ReadError> {
        let length = match (self.flexible, wide) {
            (true, _) => i64::from(self.varint(what).await?) - 1,
            (false, true) => i32::from_be_bytes(self.fixed(what).await?).into(),
            (false, false) => i16::from_be_bytes(self.fixed(what).await?).into(),
        };
        match usize::try_from(length) {
            Ok(length) => Ok(Some(length)),
            Err(_) if length == -1 => Ok(None),
            Err(_) => Err(DecodeError::BadLength { what, length }.into()),
        }
    }

    async fn count(&mut self, what: &'static str) -> Result<usize, ReadError> {
        let count = self.length(what, true).await?;
        let (count, max) = (count.ok_or(DecodeError::Null { what })?, self.items_left);
        let left = max.checked_sub(count);
        self.items_left = left.ok_or(DecodeError::TooMany { what, count, max })?;
        Ok(count)
    }

    /// Reads a nullable string.
    async fn string(&mut self, what: &'static str) -> Result<Option<StrBytes>, ReadError> {
        let (Some(count), max) = (self.length(what, false).await?, MAX_STRING_BYTES) else {
            return Ok(None);
        };
        if count > max {
            return Err(DecodeError::TooMany { what, count, max }.into());
        }
        Ok(Some(lossy(self.take(what, count).await?)))
    }

    async fn skip_tags(&mut self) -> Result<(), ReadError> {
        if !self.flexible {
            return Ok(());
        }
        let (what, max) = ("tagged fields", self.items_left);
        let count = self.varint(what).await? as usize;
        self.items_left =
            max.checked_sub(count)
                .ok_or(DecodeError::TooMany { what, count, max })?;
        for _ in 0..count {
            let (_tag, size) = (self.varint(what).await?, self.varint(what).await?);
            self.skip(what, size as usize).await?;
        }
        Ok(())
    }
}
