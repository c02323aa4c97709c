//! Keeps the order of a connection's batches that have no sequence numbers.
//!
//! When a batch is refused under load, those that the client has pipelined behind it must be
//! refused too. The server cannot tell those pipelined batches from the client's retries. So it
//! refuses the next batch and closes the connection, and the client sends all of them again, in
//! order, on a new one.
//!
//! Closing is not needed if the client waits for each response, or if it received the refusal long
//! ago.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use rivven_coordinator::replication::{WriteOrder, WriteTurn};
use rivven_core_types::Unpoisoned;
use tokio::time::Instant;

/// An upper bound on the round trip. A request that arrives this long after a response must have
/// been sent after the client received that response.
pub(crate) const MAX_ROUND_TRIP: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Order {
    writes: WriteOrder,
    /// Whether a request has ever arrived before the response to an earlier one was sent.
    has_pipelined: AtomicBool,
    /// When the last response with a refusal was ready.
    refused_at: Mutex<Option<Instant>>,
}

impl Order {
    fn refused_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.refused_at.lock().unpoisoned()
    }

    /// Called at the first byte of each request. `is_pipelined` tells whether it may have
    /// arrived while others were in flight.
    pub(crate) fn request_arrives(&self, is_pipelined: bool) {
        if is_pipelined {
            self.has_pipelined.store(true, Ordering::Relaxed);
        } else if self.writes.is_interrupted() {
            let is_old = self
                .refused_at()
                .is_some_and(|at| at.elapsed() >= MAX_ROUND_TRIP);
            if is_old || !self.has_pipelined.load(Ordering::Relaxed) {
                self.writes.resume();
            }
        }
    }

    /// The turn of the next Produce request.
    pub(crate) fn next_turn(&self) -> WriteTurn {
        self.writes.next_turn()
    }

    /// Called when the response to a Produce request has an error.
    pub(crate) fn request_failed(&self) {
        *self.refused_at() = Some(Instant::now());
    }
}
