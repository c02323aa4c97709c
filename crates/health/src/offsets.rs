//! Finds committed offsets that lie outside their partition's log.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use rivven_cluster::types::{BrokerId, Offset, PartitionId};

use crate::snapshot::Sources;

/// How long an offset must stay outside the log before it is reported. A group and a log are reported
/// at different times, so a valid offset can briefly seem to be outside.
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

/// A committed offset that was seen outside the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sighting {
    at: Duration,
    committed: u64,
}

/// The first sighting of each offset that is outside its log, by group and partition.
#[derive(Debug, Default)]
pub(super) struct Strays(BTreeMap<(String, PartitionId), Sighting>);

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
                let committed = sources.markers.skip(*id, *committed);
                let [start, end] = [log.log_start, log.log_end].map(|at| at.since(Offset::ZERO));
                let leader = || sources.state.partition(id)?.leader;
                if (start..=end).contains(&committed) || !leader().is_some_and(has_reported) {
                    continue;
                }
                let key = (group.id.clone(), *id);
                let current = Sighting { at: now, committed };
                let first = first_sighting(before.get(&key).copied(), current, &(start..=end));
                self.0.insert(key, first);
                if let Some(topic) = sources.state.topic_by_id(&id.topic)
                    && now >= first.at + SETTLING_TIME
                {
                    strays.push(Stray {
                        group: group.id.clone(),
                        partition: format!("{}-{}", topic.name, id.index),
                        committed,
                        bound: if committed < start { start } else { end },
                    });
                }
            }
        }
        strays
    }
}

/// Returns the sighting from which [`SETTLING_TIME`] counts: `earlier` if that offset is still outside
/// `log` on the same side as the `current` one, and otherwise `current`.
///
/// A group that keeps up with a growing log is always a little beyond the end that was last reported.
/// The log soon reaches each of its offsets, so the time keeps restarting and nothing is reported.
fn first_sighting(
    earlier: Option<Sighting>,
    current: Sighting,
    log: &RangeInclusive<u64>,
) -> Sighting {
    let is_still_outside = |earlier: &Sighting| match current.committed < *log.start() {
        true => earlier.committed < *log.start(),
        false => earlier.committed > *log.end(),
    };
    earlier.filter(is_still_outside).unwrap_or(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second from which an offset counts as outside `log`, if the group had committed `earlier`
    /// at second 0 and has committed `current` at second 2.
    fn outside_since(earlier: u64, current: u64, log: &RangeInclusive<u64>) -> u64 {
        let sighting = |second, committed| Sighting {
            at: Duration::from_secs(second),
            committed,
        };
        let first = first_sighting(Some(sighting(0, earlier)), sighting(2, current), log);
        assert!([sighting(0, earlier), sighting(2, current)].contains(&first));
        first.at.as_secs()
    }

    #[test]
    fn a_group_that_keeps_up_with_a_growing_log_is_never_beyond_its_end_for_long() {
        assert_eq!(outside_since(110, 210, &(0..=200)), 2, "keeps up");
        assert_eq!(outside_since(5_000, 5_000, &(0..=200)), 0, "beyond the end");
        assert_eq!(outside_since(5, 50, &(90..=200)), 0, "before the start");
    }
}
