//! One request on the serving side, from its last byte to its response.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BoxFuture, RpcKind};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tracing::instrument::Instrumented;

use super::in_flight::InFlight;
use super::replies::Replies;
use crate::driver::connection::CallResult;
use crate::driver::connection::memory::Reservation;
use crate::driver::connection::writer::Outgoing;
use crate::driver::metrics::{self, Served};
use crate::failure::{FailedAnswer, encode_failure};
use crate::frame::{Frame, FrameHeader, FrameType};

/// A permit under `max_in_flight_requests`, and the memory that the request lacked.
pub(super) type Permits = (OwnedSemaphorePermit, Option<Reservation>);

/// The caller's deadline for a request that started to arrive at `received`.
pub(super) fn deadline_of(header: &FrameHeader, received: Instant) -> Instant {
    received + Duration::from_millis(u64::from(header.budget_ms))
}

/// A completely received request.
pub(super) struct Incoming {
    pub(super) frame: Frame,
    /// The memory reserved for the request as it arrived.
    pub(super) reservation: Option<Reservation>,
    /// The memory reserved for its body after decompression.
    pub(super) decompressed: Option<Reservation>,
    /// When the request started to arrive. The timeout in its header runs from then.
    pub(super) received: Instant,
}

impl Incoming {
    pub(super) const fn new(
        frame: Frame,
        reservation: Option<Reservation>,
        received: Instant,
    ) -> Self {
        Self {
            frame,
            reservation,
            decompressed: None,
            received,
        }
    }

    pub(super) const fn correlation(&self) -> u32 {
        self.frame.header.correlation
    }

    pub(super) fn deadline(&self) -> Instant {
        deadline_of(&self.frame.header, self.received)
    }

    /// The bytes that the request still has to reserve.
    pub(super) fn unreserved(&self) -> usize {
        match (&self.reservation, &self.decompressed) {
            (None, None) => self.frame.meta.len() + self.frame.body.len(),
            _ => 0,
        }
    }
}

/// A request whose response is produced by a task.
pub(super) struct Deferred {
    pub(super) response: Instrumented<BoxFuture<'static, CallResult>>,
    pub(super) responder: Responder,
    pub(super) memory: [Option<Reservation>; 2],
}

impl Deferred {
    pub(super) const fn correlation(&self) -> u32 {
        self.responder.correlation
    }

    pub(super) const fn kind(&self) -> RpcKind {
        self.responder.kind
    }

    pub(super) const fn deadline(&self) -> Instant {
        self.responder.deadline
    }

    /// Spawns the task.
    pub(super) fn start(self, (permit, reservation): Permits, in_flight: &mut InFlight) {
        let Self {
            response,
            responder,
            memory,
        } = self;
        // The permit is dropped last, so once a connection has no tasks, all their memory has been
        // returned.
        let holds = (memory, reservation, permit);
        in_flight.start(responder.correlation, async move {
            responder.respond(response).await;
            drop(holds);
        });
    }
}

/// Sends the response of a [`Deferred`] request.
pub(super) struct Responder {
    pub(super) replies: Arc<Replies>,
    pub(super) times: Arc<Served>,
    pub(super) kind: RpcKind,
    pub(super) correlation: u32,
    pub(super) started: Instant,
    pub(super) deadline: Instant,
}

impl Responder {
    /// Runs the handler's future until it completes or the deadline passes, and sends the response.
    async fn respond(self, response: Instrumented<BoxFuture<'static, CallResult>>) {
        match timeout_at(self.deadline, response).await {
            Ok(result) => {
                self.times.finished(self.started.elapsed());
                let result = result.map_err(|error| FailedAnswer::from_future(&error));
                let replies = &self.replies;
                replies.send(self.correlation, result, self.deadline).await;
            }
            Err(_) => metrics::request_expired(self.kind),
        }
    }
}

impl Drop for Responder {
    /// Reports a panic of the handler to the caller, so that the caller does not wait for its
    /// deadline.
    fn drop(&mut self) {
        if std::thread::panicking() {
            let failed = FailedAnswer::Failed("the handler panicked".to_owned());
            if let Ok(meta) = encode_failure(&failed) {
                let mut frame = Outgoing::bare(FrameType::Failure, self.correlation);
                frame.meta = meta;
                let _sent = self.replies.queue.try_send(frame).is_ok();
            }
        }
    }
}
