//! The writing half of a connection. It takes queued frames in batches and writes each batch with
//! one vectored write if the kernel accepts it.
//!
//! Large bodies are split into parts and sent round-robin, and small frames go ahead of the next
//! parts. On the control lane, which carries Raft, a request waits for earlier requests of the same
//! `RpcKind`.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::Lane;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout};

use super::reader::Liveness;
use crate::driver::metrics::ByteCounter;
use crate::error::FrameError;
use crate::frame::{
    FrameEncoder, FrameHeader, FrameType, MAX_OPEN_BODIES, MAX_SLICES, PART_BYTES, WriteBatch,
};

/// Maximum number of frames taken from the queue at once.
const BATCH_FRAMES: usize = 256;
/// Parts of large bodies are added to a batch until it has this many bytes. This bounds the data
/// that a small frame waits behind, apart from the kernel's buffer.
const BATCH_BYTES: usize = 4 * PART_BYTES;
/// Maximum number of frames waiting behind large bodies. At the limit the writer stops reading the
/// queue, whose bounds then slow the callers down.
const WAITING_FRAMES: usize = 1024;

/// A frame in the send queue.
pub(crate) struct Outgoing {
    pub(crate) header: FrameHeader,
    pub(crate) meta: Bytes,
    pub(crate) body: Bytes,
    /// A request's deadline. The writer puts the remaining time into the header, and drops a
    /// request that has expired.
    pub(crate) deadline: Option<Instant>,
    /// The frame's permits for bytes in the queue, released once it is written.
    pub(crate) byte_permit: Option<OwnedSemaphorePermit>,
}

impl Outgoing {
    /// A frame that consists of a header only.
    pub(crate) const fn bare(frame_type: FrameType, correlation: u32) -> Self {
        let mut header = FrameHeader::new(0, frame_type);
        header.correlation = correlation;
        Self {
            header,
            meta: Bytes::new(),
            body: Bytes::new(),
            deadline: None,
            byte_permit: None,
        }
    }

    /// Writes the time left until the deadline into the header. Returns `false` if the request has
    /// expired.
    fn in_time(&mut self, now: Instant) -> bool {
        let Some(deadline) = self.deadline else {
            return true;
        };
        let left = deadline.saturating_duration_since(now).as_millis();
        self.header.budget_ms = u32::try_from(left).unwrap_or(u32::MAX);
        left > 0
    }
}

/// A body with parts still to be sent.
struct OpenBody {
    correlation: u32,
    /// The request's kind, if requests of one kind must stay in order.
    kind: Option<u16>,
    remaining: Bytes,
    byte_permit: Option<OwnedSemaphorePermit>,
}

/// The writer's state between batches.
struct WriterState {
    encoder: FrameEncoder,
    batch: WriteBatch,
    /// Whether requests of one kind stay in order, so that a small one waits for a large one.
    /// Raft's pipelined appends need this (openraft, `stream_append`): an append that overtakes its
    /// predecessor makes the follower report a conflict. Only the control lane, which carries the
    /// appends, pays that cost.
    ordered: bool,
    /// Large bodies being sent round-robin. `waiting` holds the frames that have not started.
    open: VecDeque<OpenBody>,
    waiting: VecDeque<Outgoing>,
    /// The byte permits to release when the batch is written, merged into one.
    byte_permits: Option<OwnedSemaphorePermit>,
    has_ping: bool,
}

impl WriterState {
    fn has_bodies(&self) -> bool {
        !(self.open.is_empty() && self.waiting.is_empty())
    }

    /// The frame's request kind, if it must not overtake earlier requests of that kind.
    fn order_of(&self, header: &FrameHeader) -> Option<u16> {
        (self.ordered && header.frame_type == FrameType::Request).then_some(header.kind)
    }

    /// Whether a large body of this request kind is partly sent.
    fn is_open(&self, kind: Option<u16>) -> bool {
        kind.is_some() && self.open.iter().any(|body| body.kind == kind)
    }

    /// Whether an earlier request of this kind has not been sent in full.
    fn is_behind(&self, kind: Option<u16>) -> bool {
        let waits = |f: &Outgoing| self.order_of(&f.header) == kind;
        self.is_open(kind) || (kind.is_some() && self.waiting.iter().any(waits))
    }

    /// Builds the next batch from `frames` and the next parts of the large bodies being sent.
    fn fill(&mut self, frames: &mut Vec<Outgoing>) -> Result<(), FrameError> {
        let now = Instant::now();
        for mut frame in frames.drain(..) {
            let correlation = frame.header.correlation;
            match frame.header.frame_type {
                FrameType::Ping => self.has_ping = true,
                FrameType::Cancel => {
                    self.open.retain(|body| body.correlation != correlation);
                    let waits = |f: &Outgoing| f.header.correlation == correlation;
                    self.waiting.retain(|frame| !waits(frame));
                }
                FrameType::Handshake
                | FrameType::Request
                | FrameType::Response
                | FrameType::Failure
                | FrameType::Pong
                | FrameType::Part
                | FrameType::GoAway => {}
            }
            let behind = || self.is_behind(self.order_of(&frame.header));
            if frame.body.len() > PART_BYTES || behind() {
                self.waiting.push_back(frame);
            } else if frame.in_time(now) {
                self.send_whole(frame)?;
            }
        }
        self.add_parts(now)
    }

    /// Holds `byte_permit` until the batch is written. Merging is safe, because all permits come
    /// from the same semaphore, that of this writer's queue.
    fn release_with_batch(&mut self, byte_permit: Option<OwnedSemaphorePermit>) {
        match (&mut self.byte_permits, byte_permit) {
            (Some(byte_permits), Some(byte_permit)) => byte_permits.merge(byte_permit),
            (none @ None, byte_permit) => *none = byte_permit,
            (Some(_), None) => {}
        }
    }

    /// Appends a frame with its complete body to the batch.
    fn send_whole(&mut self, frame: Outgoing) -> Result<(), FrameError> {
        self.release_with_batch(frame.byte_permit);
        let batch = &mut self.batch;
        self.encoder
            .encode(frame.header, &frame.meta, frame.body, batch)
    }

    /// Takes the first waiting frame that may start now.
    fn next_waiting(&mut self) -> Option<Outgoing> {
        if self.open.len() >= MAX_OPEN_BODIES {
            // Not even a small frame may start, because a large one of its kind may be waiting
            // ahead of it.
            return None;
        }
        let free = |f: &Outgoing| !self.is_open(self.order_of(&f.header));
        let at = self.waiting.iter().position(free)?;
        self.waiting.remove(at)
    }

    /// Starts sending a frame taken from `waiting`. Returns whether the whole frame was added to
    /// the batch.
    fn begin(&mut self, mut frame: Outgoing, now: Instant) -> Result<bool, FrameError> {
        if !frame.in_time(now) {
            return Ok(false);
        }
        if frame.body.len() <= PART_BYTES {
            self.send_whole(frame)?;
            return Ok(true);
        }
        let length = frame.body.len();
        let batch = &mut self.batch;
        self.encoder
            .announce(frame.header, &frame.meta, length, batch)?;
        self.open.push_back(OpenBody {
            correlation: frame.header.correlation,
            kind: self.order_of(&frame.header),
            remaining: frame.body,
            byte_permit: frame.byte_permit,
        });
        Ok(false)
    }

    /// Adds parts of the large bodies being sent, round-robin, until the batch is full. It adds at
    /// least one, so that small frames that fill every batch cannot starve large bodies.
    fn add_parts(&mut self, now: Instant) -> Result<(), FrameError> {
        let mut has_added = false;
        while !has_added || self.batch.pending() < BATCH_BYTES {
            let full = self.batch.pending() >= BATCH_BYTES;
            if (self.open.is_empty() || !full)
                && let Some(frame) = self.next_waiting()
            {
                has_added |= self.begin(frame, now)?;
                continue;
            }
            let Some(mut body) = self.open.pop_front() else {
                break;
            };
            has_added = true;
            let part = body
                .remaining
                .split_to(PART_BYTES.min(body.remaining.len()));
            let mut header = FrameHeader::new(0, FrameType::Part);
            header.correlation = body.correlation;
            self.encoder
                .encode(header, &Bytes::new(), part, &mut self.batch)?;
            if body.remaining.is_empty() {
                self.release_with_batch(body.byte_permit);
            } else {
                self.open.push_back(body);
            }
        }
        Ok(())
    }
}

/// Writes frames until the queue is closed and empty, then shuts the stream down. Fails if the
/// socket fails or accepts no data for `stall`.
pub(crate) async fn write_loop<W: AsyncWrite + Unpin>(
    mut io: W,
    encoder: FrameEncoder,
    mut queue: mpsc::Receiver<Outgoing>,
    lane: Lane,
    liveness: &Liveness,
    stall: Duration,
) -> io::Result<()> {
    let mut frames = Vec::new();
    let byte_counter = ByteCounter::new("out");
    let mut state = WriterState {
        encoder,
        batch: WriteBatch::default(),
        ordered: lane == Lane::Control,
        open: VecDeque::new(),
        waiting: VecDeque::new(),
        byte_permits: None,
        has_ping: false,
    };
    loop {
        if !state.has_bodies() {
            if queue.recv_many(&mut frames, BATCH_FRAMES).await == 0 {
                return timeout(stall, io.shutdown())
                    .await
                    .unwrap_or_else(|_| stalled());
            }
            // Callers that were woken together queue their frames one after another. Yielding lets
            // them finish, so that one write replaces a write per frame. With 256 calls in flight,
            // those writes cost a third of the CPU time.
            tokio::task::yield_now().await;
        }
        let space = WAITING_FRAMES.saturating_sub(state.waiting.len());
        while frames.len() < BATCH_FRAMES.min(space) {
            let Ok(frame) = queue.try_recv() else { break };
            frames.push(frame);
        }
        state.fill(&mut frames).map_err(io::Error::other)?;
        state.batch.close_segment();
        let mark = std::mem::take(&mut state.has_ping).then(|| liveness.mark());
        write_batch(&mut io, &mut state.batch, stall, &byte_counter).await?;
        state.byte_permits = None;
        if let Some(mark) = mark {
            liveness.pinged(mark);
        }
    }
}

async fn write_batch<W: AsyncWrite + Unpin>(
    io: &mut W,
    batch: &mut WriteBatch,
    stall: Duration,
    byte_counter: &ByteCounter,
) -> io::Result<()> {
    while !batch.is_empty() {
        let mut space = [IoSlice::new(&[]); MAX_SLICES];
        let slices = batch.slices(&mut space);
        let written = within(stall, io.write_vectored(slices)).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        byte_counter.by(written);
        batch.advance(written);
    }
    // TLS may still buffer data that the socket did not accept.
    within(stall, io.flush()).await
}

/// Runs `writing` with a timeout of `stall`. The kernel usually accepts the data at once, so the
/// timer starts only if the first poll is pending.
async fn within<T>(stall: Duration, writing: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let mut writing = pin!(writing);
    match poll_fn(|cx| Poll::Ready(writing.as_mut().poll(cx))).await {
        Poll::Ready(written) => written,
        Poll::Pending => timeout(stall, writing).await.unwrap_or_else(|_| stalled()),
    }
}

fn stalled<T>() -> io::Result<T> {
    Err(io::Error::new(
        io::ErrorKind::TimedOut,
        "the peer takes no data",
    ))
}
