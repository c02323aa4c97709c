//! Counts of the records that a group has redelivered or given up.

use rivven_core_types::UnixMillis;
use serde::{Deserialize, Serialize};

/// How many records of a group were delivered again or given up, since its offsets were last reset.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RecordCounts {
    /// Deliveries after a record's first one.
    pub redelivered: u64,
    /// Records that a member has rejected.
    pub rejected: u64,
    /// Records that have reached the delivery limit.
    pub exhausted: u64,
    /// Rejected or exhausted records whose dead letter was stored while the log had them.
    pub dead_lettered: u64,
    /// When a record was last rejected.
    pub rejected_at: Option<UnixMillis>,
    /// When a record last reached the delivery limit.
    pub exhausted_at: Option<UnixMillis>,
}

impl RecordCounts {
    /// The sums of the counts, and the later times.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            redelivered: self.redelivered.saturating_add(other.redelivered),
            rejected: self.rejected.saturating_add(other.rejected),
            exhausted: self.exhausted.saturating_add(other.exhausted),
            dead_lettered: self.dead_lettered.saturating_add(other.dead_lettered),
            rejected_at: self.rejected_at.max(other.rejected_at),
            exhausted_at: self.exhausted_at.max(other.exhausted_at),
        }
    }
}

/// The stored counts of one partition. A leader writes its counts since its claim, so that a write
/// can be repeated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) before_claim: RecordCounts,
    pub(crate) since_claim: RecordCounts,
}

impl Tally {
    pub(crate) fn total(self) -> RecordCounts {
        self.before_claim.plus(self.since_claim)
    }

    /// The tally of the next claim.
    pub(crate) fn carried_over(self) -> Self {
        Self {
            before_claim: self.total(),
            since_claim: RecordCounts::default(),
        }
    }
}
