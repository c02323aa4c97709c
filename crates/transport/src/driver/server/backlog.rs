//! The requests of one connection that wait for their turn, in the order of their arrival.
//!
//! The requests wait here and not in the socket, so that the frames behind them are read:
//! cancellations, pings and the end of the connection.

use std::collections::VecDeque;
use std::future::pending;

use bytes::Bytes;
use rivven_core_types::{BoxFuture, RpcKind};
use tokio::time::{Instant, timeout_at};

use super::request::{Deferred, Incoming, Permits};
use crate::driver::metrics;
use crate::frame::PART_BYTES;

/// Maximum bytes of the requests that wait without a reservation, because the memory budgets are
/// exhausted.
const MAX_UNRESERVED_BYTES: usize = 1024 * 1024;

/// A request whose handler has returned a future, which is not polled before it has its permits.
struct Blocked {
    deferred: Deferred,
    /// The bytes that `permits` still has to reserve.
    unreserved: usize,
    permits: BoxFuture<'static, Option<Permits>>,
}

/// What the first waiting request can do now.
pub(super) enum Turn {
    /// The request's future has got its permits and can run.
    Start(Deferred, Permits),
    /// The request can be passed to the handler.
    Handle(Incoming),
    /// Nothing, but requests may have expired.
    Pass,
}

/// The waiting requests. The handler has seen at most the first.
///
/// A request that holds memory must not wait behind one that needs it. So the connection reserves
/// nothing for a new request while [`Backlog::lacks_memory`].
pub(super) struct Backlog {
    blocked: Option<Box<Blocked>>,
    queued: VecDeque<Incoming>,
    max_queued: usize,
    /// The bytes in `blocked` and `queued` that have no reservation.
    unreserved: usize,
    /// No waiting request expires before this time.
    earliest: Option<Instant>,
}

impl Backlog {
    pub(super) const fn new(max_queued: usize) -> Self {
        Self {
            blocked: None,
            queued: VecDeque::new(),
            max_queued,
            unreserved: 0,
            earliest: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocked.is_none() && self.queued.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.queued.len() >= self.max_queued
    }

    /// Whether a request waits for memory.
    pub(super) const fn lacks_memory(&self) -> bool {
        self.unreserved > 0
    }

    /// Whether `length` more bytes may wait without a reservation.
    pub(super) const fn fits_unreserved(&self, length: usize) -> bool {
        self.unreserved + length <= MAX_UNRESERVED_BYTES
    }

    /// Makes `deferred` the first waiting request, until `permits` completes. No other request may
    /// be blocked.
    pub(super) fn block(
        &mut self,
        deferred: Deferred,
        unreserved: usize,
        permits: BoxFuture<'static, Option<Permits>>,
    ) {
        self.note(deferred.deadline(), unreserved);
        self.blocked = Some(Box::new(Blocked {
            deferred,
            unreserved,
            permits,
        }));
    }

    /// Appends a request that the handler has not seen.
    pub(super) fn push(&mut self, mut request: Incoming) {
        // A slice of the receive buffer would keep the whole buffer alive, which no budget counts.
        let frame = &mut request.frame;
        frame.meta = Bytes::copy_from_slice(&frame.meta);
        if frame.body.len() <= PART_BYTES {
            frame.body = Bytes::copy_from_slice(&frame.body);
        }
        self.note(request.deadline(), request.unreserved());
        self.queued.push_back(request);
    }

    fn note(&mut self, deadline: Instant, unreserved: usize) {
        self.unreserved += unreserved;
        self.earliest = Some(self.earliest.map_or(deadline, |at| at.min(deadline)));
    }

    /// Takes the first request, unless it waits for its permits.
    pub(super) fn pop(&mut self) -> Option<Incoming> {
        if self.blocked.is_some() {
            return None;
        }
        let request = self.queued.pop_front()?;
        self.unreserved -= request.unreserved();
        Some(request)
    }

    /// Waits until the first request can proceed, or a request may have expired. Cancel safe.
    pub(super) async fn turn(&mut self) -> Turn {
        let Some(blocked) = &mut self.blocked else {
            return match self.pop() {
                Some(request) => Turn::Handle(request),
                None => pending().await,
            };
        };
        let deadline = blocked.deferred.deadline();
        let permits = timeout_at(self.earliest.unwrap_or(deadline), &mut blocked.permits).await;
        let now = Instant::now();
        match permits {
            Ok(permits) if now < deadline => {
                let blocked = self.take_blocked(|_| true).zip(permits);
                blocked.map_or(Turn::Pass, |(first, permits)| Turn::Start(first, permits))
            }
            _ => {
                self.expire(now);
                Turn::Pass
            }
        }
    }

    fn take_blocked(&mut self, is_taken: impl FnOnce(&Deferred) -> bool) -> Option<Deferred> {
        let blocked = self.blocked.take_if(|first| is_taken(&first.deferred))?;
        self.unreserved -= blocked.unreserved;
        Some(blocked.deferred)
    }

    /// Drops the queued requests for which `is_dropped` returns true.
    pub(super) fn drop_queued(&mut self, mut is_dropped: impl FnMut(&Incoming) -> bool) {
        self.queued.retain(|request| {
            let is_dropped = is_dropped(request);
            if is_dropped {
                self.unreserved -= request.unreserved();
            }
            !is_dropped
        });
    }

    fn expire(&mut self, now: Instant) {
        if let Some(first) = self.take_blocked(|first| first.deadline() <= now) {
            metrics::request_expired(first.kind());
        }
        self.drop_queued(|request| {
            let is_over = request.deadline() <= now;
            if is_over {
                metrics::request_expired(RpcKind(request.frame.header.kind));
            }
            is_over
        });
        let first = self.blocked.iter().map(|first| first.deferred.deadline());
        self.earliest = first
            .chain(self.queued.iter().map(Incoming::deadline))
            .min();
    }

    /// Drops the requests with this id. Returns whether there was one.
    pub(super) fn cancel(&mut self, correlation: u32) -> bool {
        let before = self.queued.len();
        self.drop_queued(|request| request.correlation() == correlation);
        let first = self.take_blocked(|first| first.correlation() == correlation);
        first.is_some() || self.queued.len() < before
    }

    /// Frees the queue's memory if it is empty.
    pub(super) fn shrink_if_idle(&mut self) {
        if self.queued.is_empty() {
            self.queued = VecDeque::new();
        }
    }
}
