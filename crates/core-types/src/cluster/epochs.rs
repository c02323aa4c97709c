//! Epochs, offsets and terms: the numbers that safety depends on.
//!
//! | Epoch | Increases when | Protects against |
//! |---|---|---|
//! | [`LeaderEpoch`] | the leader changes | log divergence: truncation is by epoch (KIP-101, KIP-279, KIP-320) |
//! | [`PartitionEpoch`] | the partition's state changes in any way | concurrent ISR changes (KIP-497) |
//! | [`NodeEpoch`] | a process registers | requests from a broker's earlier registration (KIP-841, KIP-903) |

use crate::cluster::ids::{InvalidId, number_type};
use serde::{Deserialize, Serialize};
use std::fmt;

number_type! {
    /// A partition leader's epoch, starting at 0. The value `-1` means "none", and appears only on
    /// the wire.
    LeaderEpoch, i32
}
number_type! {
    /// The version of a partition's state in the cluster metadata. Every change increments it.
    PartitionEpoch, i32
}
number_type! {
    /// The epoch of a broker's registration (Kafka's broker epoch): the Raft log index at which it
    /// was committed.
    NodeEpoch, i64
}
number_type! {
    /// A Raft term.
    Term, u64
}
number_type! {
    /// A Raft log index.
    LogIndex, u64
}

impl LeaderEpoch {
    /// The next epoch, or `None` on overflow.
    pub fn next(self) -> Option<Self> {
        self.get().checked_add(1).map(Self::new)
    }
}

impl PartitionEpoch {
    /// The next epoch, or `None` on overflow.
    pub fn next(self) -> Option<Self> {
        self.get().checked_add(1).map(Self::new)
    }
}

/// A record's position in a partition, starting at 0. An end offset (log end, high watermark,
/// durable end) is exclusive: it is the position of the next record.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Offset(i64);

impl Offset {
    /// The first offset.
    pub const ZERO: Self = Self(0);
    /// The greatest offset.
    pub const MAX: Self = Self(i64::MAX);

    /// Creates an offset. Fails if `value` is negative.
    pub fn new(value: i64) -> Result<Self, InvalidId> {
        if value < 0 {
            return Err(InvalidId::OutOfRange {
                what: "offset",
                value,
                min: 0,
                max: i64::MAX,
            });
        }
        Ok(Self(value))
    }

    /// The offset as a number, which is never negative.
    pub const fn get(self) -> i64 {
        self.0
    }

    /// Adds `records` to the offset. Returns `None` if the result would exceed [`Offset::MAX`].
    pub fn checked_add(self, records: u64) -> Option<Self> {
        let records = i64::try_from(records).ok()?;
        self.0.checked_add(records).map(Self)
    }

    /// The number of records from `earlier` up to this offset, or 0 if `earlier` is not smaller.
    pub fn since(self, earlier: Self) -> u64 {
        u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0)
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_bounded_at_both_ends() {
        assert!(Offset::new(-1).is_err());
        assert_eq!(Offset::MAX.checked_add(1), None);
        assert_eq!(Offset::ZERO.checked_add(u64::MAX), None);
        assert_eq!(Offset::ZERO.since(Offset::MAX), 0);
    }

    #[test]
    fn an_epoch_does_not_wrap() {
        assert_eq!(LeaderEpoch::new(i32::MAX).next(), None);
    }
}
