//! Notes since when the source's logs and offsets have been at rest.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{MonoTime, Offset, PartitionId, TopicId};

use super::view::View;
use crate::notice::Notice;
use crate::ports::Offsets;
use crate::ports::values::Group;

/// How long an offset that has gone is remembered as a change.
const GONE_FOR: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Clone, Copy)]
struct Seen {
    offset: Option<Offset>,
    since: MonoTime,
    /// Whether it had another value before, and is not just new to the link.
    has_changed: bool,
}

type Series = BTreeMap<PartitionId, Seen>;

#[derive(Debug, Default)]
pub(super) struct Rest {
    starts: Offsets,
    ends: Series,
    groups: BTreeMap<String, Series>,
}

/// Returns whether something differs from the last time.
fn update(series: &mut Series, offsets: &Offsets, now: MonoTime) -> bool {
    let mut differs = false;
    for (id, seen) in series.iter_mut() {
        let offset = offsets.get(id).copied();
        if offset != seen.offset {
            *seen = Seen {
                offset,
                since: now,
                has_changed: offset.is_some() && seen.offset.is_some(),
            };
            differs = true;
        }
    }
    for (id, offset) in offsets {
        differs |= !series.contains_key(id);
        series.entry(*id).or_insert(Seen {
            offset: Some(*offset),
            since: now,
            has_changed: false,
        });
    }
    series.retain(|_, seen| seen.offset.is_some() || now.since(seen.since) < GONE_FOR);
    differs
}

impl Rest {
    /// Returns whether the source has changed since the last call.
    pub(super) fn observe(&mut self, view: &View, groups: &[Group], now: MonoTime) -> bool {
        let starts = Offsets::from_iter(view.known().map(|(id, it)| (id, it.source.start)));
        let mut differs = std::mem::replace(&mut self.starts, starts) != self.starts;
        // A failed call is no change. An end only rises, so the next answer shows whether it has moved meanwhile.
        let last = |id: &PartitionId| Some((*id, self.ends.get(id)?.offset?));
        let mut ends = Offsets::from_iter(view.partitions.keys().filter_map(last));
        ends.extend(view.ends());
        differs |= update(&mut self.ends, &ends, now);
        let mut unlisted = std::mem::take(&mut self.groups);
        for group in groups {
            let mut series = unlisted.remove(&group.name).unwrap_or_default();
            differs |= update(&mut series, &group.offsets, now);
            self.groups.insert(group.name.clone(), series);
        }
        for (name, mut series) in unlisted {
            differs |= update(&mut series, &Offsets::new(), now);
            if !series.is_empty() {
                self.groups.insert(name, series);
            }
        }
        differs
    }

    /// What has not rested for `period` before `now` in these topics.
    pub(super) fn unrest(
        &self,
        view: &View,
        is_meant: impl Fn(TopicId) -> bool,
        now: MonoTime,
        period: Duration,
    ) -> Vec<Notice> {
        let mut busy = Vec::new();
        let mut is_quiet = true;
        let of_groups = self
            .groups
            .iter()
            .map(|(name, series)| (Some(name), series));
        for (group, series) in [(None, &self.ends)].into_iter().chain(of_groups) {
            for (id, seen) in series {
                let topic = view.names.get(&id.topic).filter(|_| is_meant(id.topic));
                let is_known = group.is_some() || seen.offset.is_some();
                let Some(topic) = topic.filter(|_| is_known && now.since(seen.since) < period)
                else {
                    continue;
                };
                is_quiet = false;
                busy.extend(seen.has_changed.then(|| match group {
                    Some(group) => Notice::GroupBusy {
                        group: group.clone(),
                    },
                    None => Notice::TopicBusy {
                        topic: topic.clone(),
                    },
                }));
            }
        }
        busy.dedup();
        busy.extend((!is_quiet).then_some(Notice::NotQuiet));
        busy
    }
}
