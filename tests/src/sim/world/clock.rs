//! The clock of a simulated node. It follows tokio's paused clock, but may drift, jump and stall.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use rivven_coordinator::NodeScope;
use rivven_core_types::{Clock, MonoTime, UnixMillis};
use tokio::time::Instant;

/// The initial time of synchronised wall clocks. It is late enough for records to carry older
/// timestamps.
const WALL_ORIGIN: i64 = 1_700_000_000_000;

/// The time of a synchronised wall clock that started at `origin`.
pub(crate) fn synchronised_wall(origin: Instant) -> UnixMillis {
    let millis = i64::try_from(origin.elapsed().as_millis()).unwrap_or(i64::MAX);
    UnixMillis(WALL_ORIGIN.saturating_add(millis))
}

/// Reads the clock of a simulated node.
#[derive(Debug)]
pub struct SimClock {
    scope: NodeScope,
    origin: Instant,
    /// When the wall clock showed `WALL_ORIGIN`, if it is synchronised.
    wall_origin: Option<Instant>,
    /// By how many milliseconds a synchronised wall clock is wrong.
    wall_error: Arc<AtomicI64>,
}

impl SimClock {
    /// The clock of this node, whose origin is now.
    pub fn new(scope: NodeScope) -> Self {
        let origin = scope.local_now();
        Self {
            scope,
            origin,
            wall_origin: None,
            wall_error: Arc::default(),
        }
    }

    /// With an origin, the wall clock shows true time. Without one it counts from the start of the process.
    pub(crate) fn with_wall_origin(
        mut self,
        origin: Option<Instant>,
        error: Arc<AtomicI64>,
    ) -> Self {
        self.wall_error = error;
        self.wall_origin = origin;
        self
    }
}

impl Clock for SimClock {
    fn now(&self) -> MonoTime {
        let elapsed = self
            .scope
            .local_now()
            .saturating_duration_since(self.origin);
        MonoTime::from_origin(elapsed)
    }

    fn wall(&self) -> UnixMillis {
        if let Some(origin) = self.wall_origin {
            let error = self.wall_error.load(Ordering::Relaxed);
            return UnixMillis(synchronised_wall(origin).0 + error);
        }
        let millis = self.now().since_origin().as_millis();
        UnixMillis(i64::try_from(millis).unwrap_or(i64::MAX))
    }
}
