//! The epochs of groups and members.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A group epoch, target assignment epoch or member epoch (KIP-848). In the classic protocol, the
/// group epoch is the generation.
///
/// A group's epoch never decreases, even if the group is deleted and recreated.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Epoch(i32);

impl Epoch {
    /// The epoch in a heartbeat that joins a group.
    pub const JOIN: Self = Self(0);
    /// The epoch in a heartbeat that leaves a group. In an offset commit, it means "no epoch".
    pub const LEAVE: Self = Self(-1);
    /// The epoch in the heartbeat of a static member that leaves temporarily.
    pub const LEAVE_STATIC: Self = Self(-2);

    /// Creates an epoch from its number.
    pub const fn new(value: i32) -> Self {
        Self(value)
    }

    /// Returns the epoch's number.
    pub const fn get(self) -> i32 {
        self.0
    }

    /// Returns the next epoch, or `None` if it does not fit in the protocol's 32 bits.
    pub(crate) fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}
