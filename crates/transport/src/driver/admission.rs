//! Limits on the number of unauthenticated connections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use super::lock;
use crate::config::TransportLimits;

#[derive(Debug, Default)]
struct Counts {
    total: usize,
    per_source: BTreeMap<IpAddr, usize>,
}

/// Counts the accepted connections that have not finished the handshake.
#[derive(Debug, Clone, Default)]
pub(super) struct HandshakeLimiter(Arc<Mutex<Counts>>);

/// Counts one unauthenticated connection against the limits until it is dropped.
#[derive(Debug)]
pub(super) struct HandshakeSlot {
    limiter: HandshakeLimiter,
    source: IpAddr,
}

impl HandshakeLimiter {
    /// The number of unauthenticated connections.
    #[cfg(feature = "quic")]
    pub(super) fn in_progress(&self) -> usize {
        lock(&self.0).total
    }

    /// Counts a new unauthenticated connection from `source`. Returns `None` at the total limit or
    /// at the limit for that source.
    pub(super) fn admit(&self, source: IpAddr, limits: &TransportLimits) -> Option<HandshakeSlot> {
        let mut counts = lock(&self.0);
        let from_source = counts.per_source.get(&source).copied().unwrap_or(0);
        let full = counts.total >= limits.max_unauthenticated
            || from_source >= limits.max_unauthenticated_per_source;
        if full {
            return None;
        }
        counts.total += 1;
        counts.per_source.insert(source, from_source + 1);
        let limiter = self.clone();
        Some(HandshakeSlot { limiter, source })
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        let mut counts = lock(&self.limiter.0);
        counts.total = counts.total.saturating_sub(1);
        if let Some(from_source) = counts.per_source.get_mut(&self.source) {
            *from_source = from_source.saturating_sub(1);
            if *from_source == 0 {
                counts.per_source.remove(&self.source);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_source_cannot_take_every_handshake_slot() {
        let limits = TransportLimits {
            max_unauthenticated: 3,
            max_unauthenticated_per_source: 2,
            ..TransportLimits::default()
        };
        let (a, b) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let limiter = HandshakeLimiter::default();
        let first = limiter.admit(a, &limits).unwrap();
        let _second = limiter.admit(a, &limits).unwrap();
        assert!(limiter.admit(a, &limits).is_none());
        let _third = limiter.admit(b, &limits).unwrap();
        assert!(
            limiter.admit(b, &limits).is_none(),
            "the total limit is reached"
        );
        drop(first);
        assert!(limiter.admit(a, &limits).is_some());
        assert_eq!(lock(&limiter.0).per_source.len(), 2);
    }
}
