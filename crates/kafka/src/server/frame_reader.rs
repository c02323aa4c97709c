//! Reads request frames from a socket.

pub(crate) mod large_produce;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::KafkaConfig;
use crate::handlers::Context;
use crate::metrics::ByteCounter;
use crate::protocol::api::{Call, FIXED_HEADER_BYTES};
use crate::protocol::reader::DecodeError;
use crate::protocol::requests::ProduceRequest;
use crate::resources::memory::{Account, Grant, Progress};

/// Size of a frame's length prefix.
const LENGTH_BYTES: usize = 4;
/// The buffer's initial growth step, and the maximum read-ahead beyond a frame. Small pipelined
/// requests then arrive in one read.
const CHUNK_BYTES: usize = 16 * 1024;

/// Why no further request can be read from a connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("the client closed the connection")]
    Closed,
    #[error("no request for {0:?}")]
    Idle(Duration),
    #[error("the frame was still incomplete after {0:?}")]
    Slow(Duration),
    #[error("a frame of {length} bytes; allowed are {FIXED_HEADER_BYTES}..={max}")]
    Length { length: i32, max: usize },
    #[error("malformed produce request: {0}")]
    Malformed(#[from] DecodeError),
    #[error("the memory for requests is used up")]
    Memory,
    #[error("the client stalls within a frame while other clients wait for memory")]
    Evicted,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A request frame without its length prefix, and the memory granted to it.
#[derive(Debug)]
pub(crate) struct RequestFrame {
    pub(crate) bytes: Bytes,
    /// A Produce request above the frame limit, which is decoded as it arrives. `bytes` is then empty.
    pub(crate) large: Option<(Call, ProduceRequest)>,
    pub(crate) memory: Grant,
}

/// Splits a byte stream into frames.
pub(crate) struct FrameReader<R> {
    io: R,
    buffer: BytesMut,
    config: Arc<KafkaConfig>,
    memory: Arc<Account>,
    /// Supplies the topics' limits and the client's rights for a Produce request above the frame
    /// limit.
    context: Option<Context>,
    waits_for_memory: bool,
    /// Length of the previous frame. The client really sent that many bytes, so the buffer may grow
    /// by as much in one step.
    last_frame: usize,
    counter: ByteCounter,
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub(crate) fn new(io: R, config: Arc<KafkaConfig>, memory: Arc<Account>) -> Self {
        Self {
            io,
            buffer: BytesMut::new(),
            config,
            memory,
            context: None,
            waits_for_memory: false,
            last_frame: 0,
            counter: ByteCounter::new("in"),
        }
    }

    /// Accepts Produce requests above the frame limit, for the topics that the client may write.
    pub(crate) fn with_context(mut self, context: Context) -> Self {
        self.context = Some(context);
        self
    }

    /// Waits until the next frame starts. `busy` reports whether requests are in flight, in which
    /// case the connection is not idle.
    pub(crate) async fn first_byte(&mut self, busy: impl Fn() -> bool) -> Result<(), ReadError> {
        let idle = self.config.idle_timeout;
        while self.buffer.is_empty() {
            match timeout(idle, self.read_some(LENGTH_BYTES)).await {
                Ok(read) => drop(read?),
                Err(_) if busy() => {}
                Err(_) => return Err(ReadError::Idle(idle)),
            }
        }
        Ok(())
    }

    /// Reads the next frame. `busy` is that of [`Self::first_byte`].
    pub(crate) async fn next(
        &mut self,
        busy: impl Fn() -> bool,
    ) -> Result<RequestFrame, ReadError> {
        self.first_byte(busy).await?;
        self.memory.wait_for_share().await;
        // A frame's deadline starts at its first byte. This limits how long a client can hold
        // memory by sending one byte at a time.
        let limit = self.config.frame_timeout;
        timeout_at(Instant::now() + limit, self.rest_of_frame())
            .await
            .unwrap_or_else(|_| Err(self.late(limit)))
    }

    /// Returns the error for a frame that missed its deadline. A wait for memory is not the
    /// client's fault.
    const fn late(&self, limit: Duration) -> ReadError {
        if self.waits_for_memory {
            ReadError::Memory
        } else {
            ReadError::Slow(limit)
        }
    }

    async fn rest_of_frame(&mut self) -> Result<RequestFrame, ReadError> {
        while self.buffer.len() < LENGTH_BYTES {
            self.read_some(LENGTH_BYTES).await?;
        }
        let max = self.config.max_frame_bytes;
        let length = self
            .buffer
            .first_chunk()
            .map_or(0, |b| i32::from_be_bytes(*b));
        let refused = ReadError::Length { length, max };
        let size = usize::try_from(length).unwrap_or(0);
        self.buffer.advance(LENGTH_BYTES);
        if size > max {
            return large_produce::read(self, size).await?.ok_or(refused);
        }
        if size < FIXED_HEADER_BYTES {
            return Err(refused);
        }
        let mut memory = self.memory.charge(size.min(CHUNK_BYTES));
        if self.buffer.len() < size {
            self.receive(size, (&mut memory, 0), &mut Progress::new())
                .await?;
        }
        memory.add(size - memory.bytes());
        let bytes = self.split_off(size);
        self.last_frame = size;
        self.counter.add(LENGTH_BYTES + size);
        Ok(RequestFrame {
            bytes,
            large: None,
            memory,
        })
    }

    fn split_off(&mut self, size: usize) -> Bytes {
        let bytes = self.buffer.split_to(size).freeze();
        if size > CHUNK_BYTES {
            // Copy the bytes that follow. They share the allocation, and would keep it alive on an
            // idle connection.
            self.buffer = BytesMut::from(self.buffer.as_ref());
        }
        bytes
    }

    /// Reads until the buffer holds `size` bytes. The buffer and its reservation `memory` grow in
    /// steps no larger than what has arrived of this frame or the previous one. A forged length
    /// prefix therefore costs no memory, while a stream of large frames is not copied between
    /// buffers. `held` is the part of `memory` that is reserved for other bytes.
    async fn receive(
        &mut self,
        size: usize,
        (memory, held): (&mut Grant, usize),
        progress: &mut Progress,
    ) -> Result<(), ReadError> {
        while self.buffer.len() < size {
            let received = self.buffer.len();
            let step = received.max(self.last_frame).max(CHUNK_BYTES);
            let target = size.min(received + step);
            if held + target > memory.bytes() {
                let missing = held + target - memory.bytes();
                self.reserve(missing, memory, progress).await;
            }
            self.fill(target, progress).await?;
        }
        Ok(())
    }

    /// Waits until `memory` can grow by `bytes`.
    async fn reserve(&mut self, bytes: usize, memory: &mut Grant, progress: &mut Progress) {
        self.waits_for_memory = true;
        let asked = Instant::now();
        memory.grow(bytes).await;
        progress.pause(asked.elapsed());
        self.waits_for_memory = false;
    }

    /// Reads until the buffer holds `target` bytes, for which memory has been reserved.
    async fn fill(&mut self, target: usize, progress: &mut Progress) -> Result<(), ReadError> {
        while self.buffer.len() < target {
            let (missing, account) = (target - self.buffer.len(), Arc::clone(&self.memory));
            let read = tokio::select! {
                biased;
                read = self.read_some(missing) => read?,
                () = progress.evicted(|| account.blocks_others()) => return Err(ReadError::Evicted),
            };
            progress.advance(read);
        }
        Ok(())
    }

    /// Reads once, with space for at least `missing` bytes, and returns the number of bytes read.
    /// It reads at most the larger of `missing` and `CHUNK_BYTES`, because no more memory has been
    /// reserved.
    async fn read_some(&mut self, missing: usize) -> Result<usize, ReadError> {
        let limit = missing.max(CHUNK_BYTES);
        if self.buffer.capacity() - self.buffer.len() < missing {
            self.buffer.reserve(limit);
        }
        let mut io = (&mut self.io).take(u64::try_from(limit).unwrap_or(u64::MAX));
        match io.read_buf(&mut self.buffer).await? {
            0 => Err(ReadError::Closed),
            read => Ok(read),
        }
    }

    /// How much memory the buffer holds, in bytes.
    #[cfg(test)]
    pub(crate) fn capacity(&self) -> usize {
        self.buffer.capacity()
    }
}
