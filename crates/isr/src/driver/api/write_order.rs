//! The order of a caller's pipelined writes.
//!
//! A write that is refused under load is retried later. If the writes behind it were appended
//! meanwhile, the log would hold them in the wrong order. Sequence numbers prevent that only for an
//! idempotent producer.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::error::ReplicationError;

/// Refuses a caller's later writes once an earlier one was refused for load or for lack of disk
/// space. See [`crate::ProduceOptions::turn`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct WriteOrder(Arc<State>);

#[derive(Debug)]
struct State {
    next: AtomicU64,
    /// The first turn with a refused write, or `u64::MAX`.
    refused: AtomicU64,
}

impl Default for State {
    fn default() -> Self {
        Self {
            next: AtomicU64::new(0),
            refused: AtomicU64::new(u64::MAX),
        }
    }
}

impl WriteOrder {
    /// The next turn. Writes to different partitions may share it, and then do not affect each
    /// other.
    pub fn next_turn(&self) -> WriteTurn {
        WriteTurn {
            state: Arc::clone(&self.0),
            number: self.0.next.fetch_add(1, Ordering::Relaxed),
            was_stopped: Arc::default(),
        }
    }

    /// Whether a write was refused, so that those of later turns are refused too.
    pub fn is_interrupted(&self) -> bool {
        self.0.refused.load(Ordering::Acquire) != u64::MAX
    }

    /// Accepts writes again. Call it only when no write is in flight, and the next one is known to
    /// be the earliest that is not stored.
    pub fn resume(&self) {
        self.0.refused.store(u64::MAX, Ordering::Release);
    }
}

/// A place in a [`WriteOrder`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct WriteTurn {
    state: Arc<State>,
    number: u64,
    was_stopped: Arc<AtomicBool>,
}

impl WriteTurn {
    /// Records that a write of this turn was refused and will be retried.
    pub fn refuse(&self) {
        let _before = self.state.refused.fetch_min(self.number, Ordering::AcqRel);
    }

    /// Whether a write of this turn may be appended. If not, the caller must refuse it.
    pub fn admit(&self) -> bool {
        let overtakes = self.state.refused.load(Ordering::Acquire) < self.number;
        if overtakes {
            self.was_stopped.store(true, Ordering::Release);
        }
        !overtakes
    }

    /// Whether [`Self::admit`] has stopped a write of this turn.
    pub fn was_stopped(&self) -> bool {
        self.was_stopped.load(Ordering::Acquire)
    }

    /// Calls [`Self::refuse`] if `error` is a temporary shortage, which the next write might not
    /// run into.
    pub(crate) fn failed(&self, error: &ReplicationError) {
        use ReplicationError::{DiskFull, NoDescriptor, Overloaded};
        if matches!(error, Overloaded { .. } | NoDescriptor | DiskFull) {
            self.refuse();
        }
    }
}
