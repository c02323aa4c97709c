//! A moment at which a source's logs agree with its groups' offsets.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Offset, PartitionId, UnixMillis};

use super::values::Group;

/// The logs and offsets of a source at one moment. A transaction has either all its commit markers
/// below the ends and its offsets in the groups, or none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cut {
    /// When the link asked for it. A source leaves this at its default.
    pub at: UnixMillis,
    /// The logs. One that is neither here nor in `unknown` did not exist yet.
    pub logs: BTreeMap<PartitionId, CutPoint>,
    /// The logs that the source could not describe.
    pub unknown: BTreeSet<PartitionId>,
    /// The groups with their offsets.
    pub groups: Vec<Group>,
}

/// One log of a [`Cut`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CutPoint {
    /// The log start offset just before the cut. The groups may still need the records from here on.
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark.
    pub end: Offset,
}

impl CutPoint {
    /// Creates the point.
    pub const fn new(start: Offset, stable: Offset, end: Offset) -> Self {
        Self { start, stable, end }
    }
}

/// Whether a sink can go back to a [`Cut`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum CutState {
    /// The source offers no cuts, or the link has given up waiting for one.
    #[default]
    Unavailable,
    /// The source offers cuts, and the copy has yet to reach one.
    Awaited,
    /// The sink has all records of this one.
    Stored(Cut),
}
