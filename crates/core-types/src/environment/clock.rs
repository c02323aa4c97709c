//! The clock interface. Protocol logic without I/O takes `now` as an argument, and only the task
//! that drives it reads a clock.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// An instant on one process's monotonic clock, up to 584 years after its origin. It is never sent
/// to another node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MonoTime {
    /// Nanoseconds since the origin, plus 1, so that `Option<MonoTime>` needs no extra space. Each
    /// partition stores several.
    nanos: NonZeroU64,
}

impl MonoTime {
    /// The instant `since_origin` after the clock's arbitrary origin. Saturates at the maximum.
    pub const fn from_origin(since_origin: Duration) -> Self {
        let nanos = NonZeroU64::MIN.saturating_add(nanos_of(since_origin));
        Self { nanos }
    }

    /// Time since the clock's arbitrary origin.
    pub const fn since_origin(self) -> Duration {
        Duration::from_nanos(self.nanos.get() - 1)
    }

    /// Time elapsed since `earlier`, or zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanos.get().saturating_sub(earlier.nanos.get()))
    }
}

const fn nanos_of(duration: Duration) -> u64 {
    let whole = duration.as_secs().saturating_mul(1_000_000_000);
    whole.saturating_add(duration.subsec_nanos() as u64)
}

impl Default for MonoTime {
    fn default() -> Self {
        Self::from_origin(Duration::ZERO)
    }
}

impl fmt::Debug for MonoTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MonoTime({:?})", self.since_origin())
    }
}

impl std::ops::Add<Duration> for MonoTime {
    type Output = Self;
    fn add(self, rhs: Duration) -> Self {
        let nanos = self.nanos.saturating_add(nanos_of(rhs));
        Self { nanos }
    }
}

/// Wall-clock time, in milliseconds since 1970-01-01 UTC. It is for display and for record
/// timestamps. No safety rule may depend on it.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct UnixMillis(pub i64);

impl fmt::Display for UnixMillis {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// The clocks of one node. [`SystemClock`] is the production implementation.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time, which never decreases.
    fn now(&self) -> MonoTime;
    /// Wall-clock time, which may jump.
    fn wall(&self) -> UnixMillis;
}

/// The operating system's clocks.
#[derive(Debug)]
pub struct SystemClock {
    origin: std::time::Instant,
}

impl Default for SystemClock {
    fn default() -> Self {
        Self {
            origin: std::time::Instant::now(),
        }
    }
}

impl Clock for SystemClock {
    fn now(&self) -> MonoTime {
        MonoTime::from_origin(self.origin.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        let since_epoch = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap_or_default();
        UnixMillis(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
    }
}
