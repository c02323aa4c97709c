//! Finds committed offsets that lie outside their partition's log.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_cluster::types::{BrokerId, Offset, PartitionId};

use crate::snapshot::Sources;

/// How long an offset must stay outside. The reports of groups and of logs differ in age.
const SETTLING_TIME: Duration = Duration::from_secs(4);

/// A committed offset outside the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stray {
    pub(super) group: String,
    /// The topic, `-` and the index.
    pub(super) partition: String,
    pub(super) committed: u64,
    /// The start of the log if the offset lies before it, and otherwise its end.
    pub(super) bound: u64,
}

impl Stray {
    /// The records that the group has missed, or will miss when they are written.
    pub(super) const fn skipped(&self) -> u64 {
        self.committed.abs_diff(self.bound)
    }
}

/// Since when each offset has been outside, and what it was then.
#[derive(Debug, Default)]
pub(super) struct Strays(BTreeMap<(String, PartitionId), (Duration, u64)>);

impl Strays {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the offsets that have been outside for long enough. `has_reported` says whether the
    /// logs that a broker leads are current.
    pub(super) fn update(
        &mut self,
        now: Duration,
        sources: &Sources,
        has_reported: &dyn Fn(BrokerId) -> bool,
    ) -> Vec<Stray> {
        let (before, mut strays) = (std::mem::take(&mut self.0), Vec::new());
        for group in (sources.groups.groups.iter()).filter(|g| !sources.is_redrive(&g.id)) {
            for (id, committed) in &group.offsets {
                let Some(log) = sources.logs.get(id) else {
                    continue;
                };
                let committed = &sources.markers.skip(*id, *committed);
                let [start, end] = [log.log_start, log.log_end].map(|at| at.since(Offset::ZERO));
                let leader = || sources.state.partition(id)?.leader;
                if (start..=end).contains(committed) || !leader().is_some_and(has_reported) {
                    continue;
                }
                let key = (group.id.clone(), *id);
                let first = first_seen(before.get(&key).copied(), (now, *committed), start, end);
                self.0.insert(key, first);
                if let Some(topic) = sources.state.topic_by_id(&id.topic)
                    && now >= first.0 + SETTLING_TIME
                {
                    strays.push(Stray {
                        group: group.id.clone(),
                        partition: format!("{}-{}", topic.name, id.index),
                        committed: *committed,
                        bound: if *committed < start { start } else { end },
                    });
                }
            }
        }
        strays
    }
}

/// A group that keeps up is always a little ahead of the latest report of the log. So an offset
/// beyond the end starts anew whenever the log has reached the earlier one.
fn first_seen(
    earlier: Option<(Duration, u64)>,
    current: (Duration, u64),
    start: u64,
    end: u64,
) -> (Duration, u64) {
    let still_holds = |(_, then): &(Duration, u64)| match current.1 < start {
        true => *then < start,
        false => *then > end,
    };
    earlier.filter(still_holds).unwrap_or(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_that_keeps_up_with_a_growing_log_is_never_beyond_its_end_for_long() {
        let at = |second, offset| (Duration::from_secs(second), offset);
        assert_eq!(first_seen(Some(at(0, 110)), at(2, 210), 0, 200), at(2, 210));
        assert_eq!(
            first_seen(Some(at(0, 5_000)), at(2, 5_000), 0, 200),
            at(0, 5_000)
        );
        assert_eq!(first_seen(Some(at(0, 5)), at(2, 50), 90, 200), at(0, 5));
    }
}
