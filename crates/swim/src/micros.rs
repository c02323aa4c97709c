//! The detector's time unit: whole microseconds, which take half the space of a [`MonoTime`].

use std::ops::{Add, Sub};
use std::time::Duration;

use rivven_core_types::MonoTime;

/// A time on this node's monotonic clock, or a duration, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Micros(pub(crate) u64);

impl Micros {
    /// Later than any real time.
    pub(crate) const NEVER: Self = Self(u64::MAX);

    /// Multiplies the duration, saturating.
    pub(crate) const fn times(self, factor: u64) -> Self {
        Self(self.0.saturating_mul(factor))
    }

    /// Converts a duration to a [`Duration`].
    pub(crate) const fn as_duration(self) -> Duration {
        Duration::from_micros(self.0)
    }

    /// Converts a time to a [`MonoTime`].
    pub(crate) const fn as_mono(self) -> MonoTime {
        MonoTime::from_origin(self.as_duration())
    }
}

impl From<Duration> for Micros {
    fn from(span: Duration) -> Self {
        let whole = span.as_secs().saturating_mul(1_000_000);
        Self(whole.saturating_add(u64::from(span.subsec_micros())))
    }
}

impl From<MonoTime> for Micros {
    /// Rounds up, so that a timer that is due on the driver's clock is also due in the detector.
    fn from(point: MonoTime) -> Self {
        let since = point.since_origin();
        let rest = u64::from(!since.subsec_nanos().is_multiple_of(1_000));
        let whole = Self::from(since);
        Self(whole.0.saturating_add(rest))
    }
}

impl Add for Micros {
    type Output = Self;
    fn add(self, span: Self) -> Self {
        Self(self.0.saturating_add(span.0))
    }
}

/// Saturates at zero.
impl Sub for Micros {
    type Output = Self;
    fn sub(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }
}
