//! Holds the groups' offsets back until the records that precede them are copied.
//!
//! An application writes its output before it commits its input. The offsets are read before the log
//! ends, so all output for them lies below those ends, in whichever topic it is.

use std::collections::BTreeMap;

use rivven_core_types::{Gather as _, MonoTime, PartitionId, UnixMillis};

use super::view::View;
use crate::notice::Notice;
use crate::ports::values::Group;
use crate::ports::{MirrorError, Offsets};

/// The source's groups at one time, and its log ends just afterwards.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) at: UnixMillis,
    pub(super) groups: Vec<Group>,
    pub(super) ends: Offsets,
}

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The oldest one that waits. It is kept, because a busy copy never reaches the latest.
    waiting: Option<Snapshot>,
    /// The latest one, and since when its content has been the same.
    latest: Option<(Snapshot, MonoTime)>,
}

impl Snapshots {
    /// Adds a snapshot. Returns the newest one that may be published, or a partition that prevents it.
    pub(super) fn add(
        &mut self,
        new: Snapshot,
        now: MonoTime,
        view: &View,
    ) -> Result<Snapshot, PartitionId> {
        let same = (self.latest.take())
            .filter(|(old, _)| old.groups == new.groups && old.ends == new.ends);
        self.latest = Some((new.clone(), same.map_or(now, |(_, since)| since)));
        if view.first_short_of(&new.ends).is_none() {
            self.waiting = None;
            return Ok(new);
        }
        let waiting = self.waiting.get_or_insert_with(|| new.clone());
        match view.first_short_of(&waiting.ends) {
            Some(partition) => Err(partition),
            None => {
                let mut ready = std::mem::replace(waiting, new);
                // Meanwhile the source may have lost a topic, or the end of a log.
                view.confine(&mut ready.groups, &mut Vec::new());
                Ok(ready)
            }
        }
    }

    pub(super) const fn latest(&self) -> Option<&(Snapshot, MonoTime)> {
        self.latest.as_ref()
    }
}

/// The offsets to commit. With `renews`, they include those that the sink already has.
pub(super) fn commits(
    wanted: Vec<Group>,
    local: &[Group],
    renews: bool,
    notices: &mut Vec<Notice>,
) -> Vec<Group> {
    let local: BTreeMap<&str, &Group> = local.iter().map(|g| (g.name.as_str(), g)).gather();
    let mut commits = Vec::new();
    for mut group in wanted {
        if let Some(here) = local.get(group.name.as_str()) {
            if here.has_members || here.kind != group.kind {
                notices.push(Notice::GroupInUse { group: group.name });
                continue;
            }
            group.offsets.retain(|id, offset| {
                renews
                    || here.offsets.get(id) != Some(offset)
                    || here.metadata.get(id) != group.metadata.get(id)
            });
            group
                .configs
                .retain(|key, value| here.configs.get(key) != Some(value));
        }
        if !group.offsets.is_empty() || !group.configs.is_empty() {
            group
                .metadata
                .retain(|id, _| group.offsets.contains_key(id));
            group.subscribed.clear();
            commits.push(Group {
                has_members: false,
                ..group
            });
        }
    }
    commits
}

/// Leaves out the configs that the sink does not take.
pub(super) fn check_configs(
    groups: &mut [Group],
    check: impl Fn(&str, &str) -> Result<(), MirrorError>,
    notices: &mut Vec<Notice>,
) {
    for Group { name, configs, .. } in groups {
        configs.retain(|key, value| {
            let refused = |error| {
                notices.push(Notice::GroupConfigRefused {
                    group: name.clone(),
                    key: key.clone(),
                    error,
                })
            };
            check(key, value).map_err(refused).is_ok()
        });
    }
}
