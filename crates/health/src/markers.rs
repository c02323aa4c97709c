//! Finds the committed offsets that point at transaction markers. A consumer commits the offset
//! after its last record, so it stays before the marker that follows.

use std::collections::BTreeMap;

use rivven_cluster::coordinator::reports::{GroupsReport, LogReport};
use rivven_cluster::types::{Gather as _, Offset, PartitionId};

/// For each such offset, the end of the markers that start there.
#[derive(Debug, Clone, Default)]
pub(super) struct Markers(BTreeMap<(PartitionId, u64), u64>);

impl Markers {
    /// A leader reports only the markers at the end of its log. They are remembered for as long as
    /// a group stays before them.
    pub(super) fn updated(
        &self,
        groups: &GroupsReport,
        logs: &BTreeMap<PartitionId, LogReport>,
    ) -> Self {
        let offsets = groups.groups.iter().flat_map(|group| &group.offsets);
        let found = offsets.filter_map(|at @ (id, committed)| {
            let log = logs.get(id)?;
            let end = log.log_end.since(Offset::ZERO);
            let markers = end.saturating_sub(log.trailing_markers.into())..end;
            let known = self.0.get(at).copied().filter(|next| *next <= end);
            let next = self.skip(*id, *committed).min(end);
            Some((*at, markers.contains(&next).then_some(end).or(known)?))
        });
        Self(found.gather())
    }

    /// The first offset from `committed` on that is not known to be a marker.
    pub(super) fn skip(&self, id: PartitionId, committed: u64) -> u64 {
        self.0.get(&(id, committed)).copied().unwrap_or(committed)
    }
}
