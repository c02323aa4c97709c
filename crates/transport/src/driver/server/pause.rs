//! A pause in reading a connection, because a request has arrived for which there is no room.
//!
//! Flow control slows the peer down during a pause. The peer's cancellations are not read either,
//! although they may be the only thing that can make room. A pause is therefore short. If it ends
//! without room, such requests are refused at once for an equally long time.

use std::future::pending;
use std::time::Duration;

use rivven_core_types::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::request::Incoming;
use crate::driver::connection::memory::{Memory, Reservation};
use crate::frame::Frame;

/// What needs the room.
pub(super) enum Stalled {
    /// A body that follows in parts, and the time of its announcement.
    Announced(Frame, Instant),
    /// A request that is still to be decompressed.
    Compressed(Incoming),
    /// A request that is ready for the handler.
    Plain(Incoming),
}

impl Stalled {
    pub(super) const fn correlation(&self) -> u32 {
        match self {
            Self::Announced(frame, _) => frame.header.correlation,
            Self::Compressed(request) | Self::Plain(request) => request.correlation(),
        }
    }
}

struct Waiting {
    stalled: Stalled,
    length: usize,
    reservation: BoxFuture<'static, Option<Reservation>>,
    until: Instant,
}

/// Whether a connection's reading is paused, and whether it may be.
pub(super) struct Pause {
    longest: Duration,
    waiting: Option<Box<Waiting>>,
    barred_until: Option<Instant>,
}

impl Pause {
    pub(super) const fn new(longest: Duration) -> Self {
        Self {
            longest,
            waiting: None,
            barred_until: None,
        }
    }

    pub(super) const fn is_on(&self) -> bool {
        self.waiting.is_some()
    }

    /// Whether the pause waits for memory, and not only for a place in the backlog.
    pub(super) fn needs_memory(&self) -> bool {
        let waiting = self.waiting.as_ref();
        waiting.is_some_and(|waiting| waiting.length > 0)
    }

    pub(super) fn may_begin(&self) -> bool {
        self.barred_until.is_none_or(|end| end <= Instant::now())
    }

    /// Permits a pause again, because room is about to become free.
    pub(super) const fn permit(&mut self) {
        self.barred_until = None;
    }

    /// Pauses until there is room for `stalled`, which needs `length` bytes.
    pub(super) fn begin(&mut self, stalled: Stalled, length: usize, memory: &Memory) {
        let memory = memory.clone();
        self.waiting = Some(Box::new(Waiting {
            stalled,
            length,
            reservation: Box::pin(async move { memory.reserve(length).await }),
            until: Instant::now() + self.longest,
        }));
    }

    /// Waits for the end of the pause. Returns what was stalled, with its memory if there is room
    /// now. Unless `may_reserve`, only the time ends the pause. Cancel safe.
    pub(super) async fn end(&mut self, may_reserve: bool) -> (Stalled, Option<Reservation>) {
        let Some(waiting) = &mut self.waiting else {
            return pending().await;
        };
        let reserved = async {
            if !may_reserve {
                pending::<()>().await;
            }
            waiting.reservation.as_mut().await
        };
        let reservation = timeout_at(waiting.until, reserved).await.ok().flatten();
        if reservation.is_none() {
            self.barred_until = Some(Instant::now() + self.longest);
        }
        match self.abandon() {
            Some(stalled) => (stalled, reservation),
            None => pending().await,
        }
    }

    /// Ends the pause at once.
    pub(super) fn abandon(&mut self) -> Option<Stalled> {
        self.waiting.take().map(|waiting| waiting.stalled)
    }
}
