//! The free space that kept records and waiting deletions must leave to the logs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rivven_core_types::DiskRoom;

const DEFAULT_BYTES: u64 = 8 << 30;
/// The headroom is at most the disk size divided by this.
const DISK_DIVISOR: u64 = 10;

/// Clones share the value.
#[derive(Debug, Clone)]
pub(crate) struct Headroom(Arc<AtomicU64>);

impl Default for Headroom {
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(DEFAULT_BYTES)))
    }
}

impl Headroom {
    pub(crate) fn set(&self, bytes: u64) {
        self.0.store(bytes, Ordering::Relaxed);
    }

    /// The space that must be freed before `bytes` fit above the headroom.
    pub(crate) fn shortfall(&self, room: DiskRoom, bytes: u64) -> u64 {
        let headroom = (room.total / DISK_DIVISOR).min(self.0.load(Ordering::Relaxed));
        headroom.saturating_add(bytes).saturating_sub(room.free)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_disk_keeps_a_tenth_free_and_a_large_one_a_fixed_amount() {
        let headroom = Headroom::default();
        let shortfall = |free: u64, total: u64| {
            let (free, total) = (free << 30, total << 30);
            headroom.shortfall(DiskRoom { free, total }, 1 << 30) >> 30
        };
        assert_eq!([shortfall(3, 20), shortfall(2, 20)], [0, 1]);
        assert_eq!([shortfall(9, 4_000), shortfall(8, 4_000)], [0, 1]);
        headroom.set(100 << 30);
        assert_eq!([shortfall(3, 20), shortfall(9, 4_000)], [0, 92]);
    }
}
