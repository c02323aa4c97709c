//! Lifeguard's local health: the signs that this node, and not its peer, is at fault.

use crate::micros::Micros;

/// Maximum local health multiplier (Lifeguard, section IV-A).
const MAX_MULTIPLIER: u32 = 8;

/// The local health multiplier, and the time since this node last received a datagram.
#[derive(Debug)]
pub(crate) struct LocalHealth {
    /// From 0 (healthy) to 8.
    multiplier: u32,
    /// When the last authenticated datagram arrived, or the last pause of the process ended.
    silent_since: Micros,
}

impl LocalHealth {
    pub(crate) const fn new(now: Micros) -> Self {
        Self {
            multiplier: 0,
            silent_since: now,
        }
    }

    pub(crate) const fn multiplier(&self) -> u32 {
        self.multiplier
    }

    /// Lengthens an interval or timeout according to the multiplier.
    pub(crate) fn scale(&self, time: Micros) -> Micros {
        time.times(u64::from(1 + self.multiplier))
    }

    /// Raises the multiplier after a sign of a local fault.
    pub(crate) fn worsen(&mut self, by: u32) {
        self.multiplier = (self.multiplier + by).min(MAX_MULTIPLIER);
    }

    /// Lowers the multiplier after a successful probe.
    pub(crate) const fn improve(&mut self) {
        self.multiplier = self.multiplier.saturating_sub(1);
    }

    pub(crate) const fn silent_since(&self) -> Micros {
        self.silent_since
    }

    pub(crate) const fn end_silence(&mut self, now: Micros) {
        self.silent_since = now;
    }
}
