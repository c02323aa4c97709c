//! The reading half of an outgoing connection. It delivers responses, sends pings, and decides when
//! to close.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{Lane, NodeName, Rng, RpcError, RpcResponse};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::calls::Pending;
use crate::driver::connection::CallResult;
use crate::driver::connection::compression::{Received, received_body};
use crate::driver::connection::memory::{Memory, Reservation};
use crate::driver::connection::reader::{FrameReader, Liveness, MAX_CONSECUTIVE_FRAMES, ReadError};
use crate::driver::connection::writer::Outgoing;
use crate::driver::link::stream::ReadSide;
use crate::driver::lock;
use crate::driver::metrics;
use crate::driver::shared::Shared;
use crate::error::FrameError;
use crate::failure::decode_answer;
use crate::frame::{Assembler, Frame, FrameType, lane_limit};

/// Why a connection ended: the metric label and the details.
type Ended = (&'static str, String);

/// Delivers responses to their callers.
pub(super) struct ResponseReader<'a> {
    shared: Arc<Shared>,
    peer: &'a NodeName,
    lane: Lane,
    pending: &'a Mutex<Pending>,
    memory: Memory,
    bodies: Assembler<Reservation>,
    /// When the connection stops taking new calls.
    retire_at: Instant,
    /// For idle detection: the value of `Pending::next_id` when the connection was last seen in
    /// use, and the time of that check.
    used: (Option<u32>, Instant),
}

impl<'a> ResponseReader<'a> {
    pub(super) fn new(
        shared: &Arc<Shared>,
        peer: &'a NodeName,
        lane: Lane,
        pending: &'a Mutex<Pending>,
    ) -> Self {
        let age = shared.limits().max_connection_age;
        let now = Instant::now();
        // Subtract up to a tenth, so that connections opened together do not close together.
        let jitter = u64::try_from(age.as_micros() / 10).unwrap_or(u64::MAX);
        let jitter = Rng::new(shared.entropy.next_u64()).below(jitter.saturating_add(1));
        Self {
            shared: Arc::clone(shared),
            peer,
            lane,
            pending,
            memory: Memory::of(shared, lane),
            bodies: Assembler::default(),
            retire_at: now + age.saturating_sub(Duration::from_micros(jitter)),
            used: (None, now),
        }
    }

    /// Reads until the connection fails or closes gracefully, and returns the reason.
    pub(super) async fn read(
        &mut self,
        mut reader: FrameReader<ReadSide>,
        liveness: &Liveness,
        queue: &mpsc::WeakSender<Outgoing>,
    ) -> Ended {
        let limits = self.shared.limits().clone();
        // Check twice per ping interval, so that a dead peer is noticed soon after `dead_after`.
        let mut ticker = self.shared.ticker(limits.ping_interval / 2);
        let mut last_ping = Instant::now();
        let mut load = metrics::Load::of(self.peer.as_str(), self.lane);
        let mut consecutive_frames = 0;
        loop {
            let buffered = if consecutive_frames >= MAX_CONSECUTIVE_FRAMES {
                consecutive_frames = 0;
                yield_now().await;
                Ok(None)
            } else {
                reader.buffered()
            };
            consecutive_frames += 1;
            let frame = match buffered {
                Ok(Some(frame)) => Ok(frame),
                Err(e) => Err(ReadError::Frame(e)),
                Ok(None) => tokio::select! {
                    frame = reader.next(Some(liveness)) => frame,
                    _ = ticker.tick() => {
                        if liveness.ping_pending_for() > limits.dead_after - limits.ping_interval {
                            return ("silent", "no response to a ping".to_owned());
                        }
                        if let Some(took) = liveness.take_round_trip() {
                            metrics::round_trip(self.peer.as_str(), took);
                        }
                        let due = last_ping.elapsed() >= limits.ping_interval;
                        if due && liveness.ping_pending_for().is_zero() {
                            last_ping = Instant::now();
                            // With a full queue no ping is needed: either the peer responds to the
                            // queued frames or the writer detects a stall.
                            if let Some(queue) = queue.upgrade() {
                                let ping = Outgoing::bare(FrameType::Ping, 0);
                                let _sent = queue.try_send(ping).is_ok();
                            }
                        }
                        self.release_unawaited();
                        let queued = queue
                            .upgrade()
                            .map_or(0, |queue| queue.max_capacity() - queue.capacity());
                        load.is(lock(self.pending).calls.len(), queued);
                        self.shared.update_memory_gauge();
                        reader.shrink_if_idle();
                        if let Some(ended) = self.retire() {
                            return ended;
                        }
                        continue;
                    }
                },
            };
            let handled = match frame {
                Ok(frame) => self.handle_frame(frame, liveness).await,
                Err(ReadError::Closed) => return ("closed", String::new()),
                Err(ReadError::Io(e)) => return ("io", e.to_string()),
                Err(ReadError::Frame(e)) => Err(e),
            };
            match handled {
                Ok(None) => {}
                Ok(Some(ended)) => return ended,
                Err(error) => {
                    metrics::frame_rejected(error.name());
                    return ("protocol", error.to_string());
                }
            }
        }
    }

    /// Releases the memory of partly received responses whose calls have ended. Every call has a
    /// deadline, so a peer that announces a response and sends no parts cannot hold memory beyond
    /// it.
    fn release_unawaited(&mut self) {
        let pending = lock(self.pending);
        self.bodies
            .release(|header, _| !pending.calls.contains_key(&header.correlation));
    }

    /// Stops taking new calls once the connection is too old or has been idle too long. Returns the
    /// reason to close when no calls remain.
    fn retire(&mut self) -> Option<Ended> {
        let now = Instant::now();
        let mut pending = lock(self.pending);
        if pending.next_id != self.used.0 || !pending.calls.is_empty() {
            self.used = (pending.next_id, now);
        }
        let idle = now.duration_since(self.used.1) >= self.shared.limits().idle_timeout;
        if idle || now >= self.retire_at {
            // Later callers find the connection unusable and dial a new one.
            pending.next_id = None;
            pending.is_graceful = true;
        }
        (pending.next_id.is_none() && pending.calls.is_empty())
            .then(|| ("retired", if idle { "idle" } else { "old" }.to_owned()))
    }

    async fn handle_frame(
        &mut self,
        frame: Frame,
        liveness: &Liveness,
    ) -> Result<Option<Ended>, FrameError> {
        let id = frame.header.correlation;
        match frame.header.frame_type {
            FrameType::Pong => return Ok(None),
            FrameType::Response if frame.header.in_parts => {
                self.announced(frame, liveness).await?;
                return Ok(None);
            }
            FrameType::Response if frame.header.compressed => {
                Box::pin(self.respond(frame, None)).await?;
            }
            FrameType::Response => {
                let (meta, body) = (frame.meta, frame.body);
                return Ok(self.deliver(id, Ok(RpcResponse { meta, body })));
            }
            FrameType::Part => {
                if let Some((frame, reservation)) = self.bodies.part(&frame)? {
                    Box::pin(self.respond(frame, Some(reservation))).await?;
                }
            }
            FrameType::Failure => {
                return Ok(self.deliver(id, Err(decode_answer(self.peer, &frame.meta))));
            }
            FrameType::GoAway => self.handle_go_away(id),
            other @ (FrameType::Handshake
            | FrameType::Request
            | FrameType::Cancel
            | FrameType::Ping) => {
                return Ok(Some(("protocol", format!("unexpected {other:?} frame"))));
            }
        }
        Ok(done(&lock(self.pending)))
    }

    /// Reserves memory for a response whose body follows in parts.
    async fn announced(&mut self, frame: Frame, liveness: &Liveness) -> Result<(), FrameError> {
        let id = frame.header.correlation;
        let awaited = lock(self.pending).calls.contains_key(&id);
        let mut reservation = None;
        if awaited {
            let length = usize::try_from(frame.header.body_len).unwrap_or(usize::MAX);
            reservation = self.memory.for_body(length, self.bodies.is_empty()).await;
            // Time in which this task did not read must not count as silence of the peer.
            liveness.record_activity();
            if reservation.is_none() {
                self.no_memory(id);
            }
        }
        self.bodies.begin(frame, reservation)
    }

    async fn respond(
        &self,
        frame: Frame,
        reservation: Option<Reservation>,
    ) -> Result<(), FrameError> {
        let id = frame.header.correlation;
        match received_body(frame, &self.memory, lane_limit(self.lane)).await? {
            Received::Plain(frame, extra) => {
                let (meta, body) = (frame.meta, frame.body);
                self.deliver(id, Ok(RpcResponse { meta, body }));
                drop((reservation, extra));
            }
            Received::NoMemory => self.no_memory(id),
        }
        Ok(())
    }

    /// Fails a call that the peer has executed but for whose response there is no memory.
    fn no_memory(&self, id: u32) {
        let failed = RpcError::AnswerFailed {
            peer: self.peer.clone(),
            reason: "there is no memory left for its response".to_owned(),
        };
        self.deliver(id, Err(failed));
    }

    /// Delivers a response to its caller. Returns the reason to close if this was the last call of
    /// a connection that takes no new ones.
    fn deliver(&self, id: u32, result: CallResult) -> Option<Ended> {
        let mut pending = lock(self.pending);
        let caller = pending.calls.remove(&id);
        let done = done(&pending);
        drop(pending);
        let delivered = caller.is_some_and(|caller| caller.send(result).is_ok());
        if !delivered {
            metrics::late_response();
        }
        done
    }

    /// Handles GOAWAY: the peer takes no more calls on this connection, and has not run those with
    /// a correlation id above `last`.
    fn handle_go_away(&self, last: u32) {
        let mut pending = lock(self.pending);
        pending.next_id = None;
        pending.is_graceful = true;
        let not_run = match last.checked_add(1) {
            Some(first) => pending.calls.split_off(&first),
            None => return,
        };
        drop(pending);
        for caller in not_run.into_values() {
            let _sent = caller.send(Err(RpcError::Unreachable {
                peer: self.peer.clone(),
                reason: "it is shutting down and has not run the call".to_owned(),
            }));
        }
    }
}

/// Returns the reason to close if the connection takes no new calls and has no pending ones.
fn done(pending: &Pending) -> Option<Ended> {
    (pending.next_id.is_none() && pending.calls.is_empty())
        .then(|| ("retired", "the peer sent GOAWAY".to_owned()))
}
