//! Holds the groups' offsets back until the records that precede them are copied.
//!
//! An application writes its output before it commits its input. The offsets are read before the log
//! ends, so all output for them lies below those ends, in whichever topic it is. Nothing tells which group
//! writes where, so a partition that is stuck for long must be left out, or it would hold up all groups.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{MonoTime, Offset, PartitionId, UnixMillis};

use super::view::View;
use crate::ports::Offsets;
use crate::ports::values::Group;

/// The most that the time between two rounds adds to a wait. An outage of the source makes nothing stuck.
const MAX_STEP: Duration = Duration::from_secs(10);

/// The source's groups at one time, and its log ends just afterwards.
#[derive(Debug, Clone)]
pub(super) struct Snapshot {
    pub(super) at: UnixMillis,
    pub(super) groups: Vec<Group>,
    pub(super) ends: Offsets,
}

/// Why a partition's last stable offset does not advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The copy fails or has stopped, while applications may go on writing.
    Fault,
    /// The source does not serve it. An application that writes there is blocked, and commits nothing.
    Offline,
    /// The source has a transaction open at this offset.
    Transaction(Offset),
}

#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The oldest one that waits. It is kept, because a busy copy never reaches the latest.
    waiting: Option<Snapshot>,
    /// For how long each partition has had its cause.
    blocked: BTreeMap<PartitionId, (Cause, Duration)>,
    observed_at: Option<MonoTime>,
    stuck: BTreeMap<PartitionId, Cause>,
    /// Each offset as it was first seen while a partition has been offline. The same outage may hide a group at first.
    at_outage: Option<BTreeMap<String, Offsets>>,
}

/// The offsets that may be published.
#[derive(Debug, Default)]
pub(super) struct Ready {
    pub(super) groups: Vec<Group>,
    /// Their time, if no group is left out.
    pub(super) as_of: Option<UnixMillis>,
    /// A partition for which the others wait.
    pub(super) waits_for: Option<PartitionId>,
}

impl Snapshots {
    /// Finds the partitions that are stuck. A copier has an error for those in `failing`.
    pub(super) fn observe(
        &mut self,
        view: &View,
        failing: &BTreeSet<PartitionId>,
        now: MonoTime,
        stuck_after: Duration,
    ) {
        let earlier = self.observed_at.replace(now);
        let step = earlier.map_or(Duration::ZERO, |then| now.since(then).min(MAX_STEP));
        let before = std::mem::take(&mut self.blocked);
        self.stuck.clear();
        for id in view.partitions.keys() {
            let cause = match view.sound(*id).filter(|_| !failing.contains(id)) {
                None if view.offline.contains(id) => Cause::Offline,
                None => Cause::Fault,
                Some(it)
                    if it.source.stable < it.source.end && it.source.stable <= it.log.stable =>
                {
                    Cause::Transaction(it.source.stable)
                }
                Some(_) => continue,
            };
            let same = before.get(id).filter(|(old, _)| *old == cause);
            let lasted = same.map_or(Duration::ZERO, |(_, lasted)| *lasted + step);
            self.blocked.insert(*id, (cause, lasted));
            if lasted >= stuck_after {
                self.stuck.insert(*id, cause);
            }
        }
    }

    /// The partitions for which no group waits any more.
    pub(super) fn ignored(&self) -> impl Iterator<Item = PartitionId> {
        let ignored = self
            .stuck
            .iter()
            .filter(|(_, cause)| **cause != Cause::Offline);
        ignored.map(|(id, _)| *id)
    }

    fn is_broken(&self, id: PartitionId) -> bool {
        matches!(self.stuck.get(&id), Some(Cause::Fault | Cause::Offline))
    }

    /// Whether a partition is stuck for another reason than a transaction, which always ends.
    pub(super) fn has_lasting_fault(&self) -> bool {
        self.stuck.keys().any(|id| self.is_broken(*id))
    }

    /// Adds a snapshot.
    pub(super) fn add(&mut self, new: Snapshot, view: &View) -> Ready {
        if !view.offline.is_empty() {
            let first_seen = self.at_outage.get_or_insert_default();
            for group in &new.groups {
                let known = first_seen.entry(group.name.clone()).or_default();
                for (id, offset) in &group.offsets {
                    known.entry(*id).or_insert(*offset);
                }
            }
        } else if self.at_outage.take().is_some() {
            // A snapshot from the outage may lack the end of the partition that is back.
            self.waiting.take_if(|old| old.ends.len() < new.ends.len());
        }
        let mut ready = Ready::default();
        match self.newest_with_records(new, view) {
            Ok(snapshot) => {
                ready.groups = snapshot.groups;
                ready.as_of = Some(snapshot.at);
            }
            Err(id) => ready.waits_for = Some(id),
        }
        let offline = self
            .stuck
            .iter()
            .find(|(_, cause)| **cause == Cause::Offline);
        if let Some(((id, _), earlier)) = offline.zip(self.at_outage.as_ref()) {
            // A group that has committed since does not write there. Any other may have its last output in it.
            ready.groups.retain(|group| {
                let then = |id| earlier.get(&group.name)?.get(id);
                let has_changed = |(id, offset)| then(id).is_some_and(|then| then != offset);
                group.offsets.iter().any(has_changed)
            });
            ready.as_of = None;
            ready.waits_for = Some(*id);
        }
        ready
    }

    /// Returns the newest snapshot whose records are copied, or a partition that lacks some.
    fn newest_with_records(&mut self, new: Snapshot, view: &View) -> Result<Snapshot, PartitionId> {
        let is_unknown =
            |id: &&PartitionId| !new.ends.contains_key(id) && !self.stuck.contains_key(id);
        if let Some(id) = view.partitions.keys().find(is_unknown) {
            return Err(*id);
        }
        let mut ready = if self.first_short_of(&new, view).is_none() {
            self.waiting = None;
            new
        } else {
            let waiting = self.waiting.take().unwrap_or_else(|| new.clone());
            if let Some(id) = self.first_short_of(&waiting, view) {
                self.waiting = Some(waiting);
                return Err(id);
            }
            self.waiting = Some(new);
            waiting
        };
        // Meanwhile the source may have lost a topic, or the end of a log.
        view.confine(&mut ready.groups, &mut Vec::new());
        for group in &mut ready.groups {
            group.retain(|id| ready.ends.contains_key(&id) && !self.is_broken(id));
        }
        Ok(ready)
    }

    /// A resync has removed records for which a snapshot has waited.
    pub(super) fn forget(&mut self) {
        self.waiting = None;
    }

    /// A partition whose copy lacks a record or a marker that the snapshot needs.
    fn first_short_of(&self, snapshot: &Snapshot, view: &View) -> Option<PartitionId> {
        let has_reached = |id: PartitionId, end: Offset| {
            let cause = self.stuck.get(&id);
            if self.is_broken(id) || !view.partitions.contains_key(&id) {
                return true;
            }
            view.sound(id).is_some_and(|it| {
                let copied = if cause.is_some() {
                    it.log.end
                } else {
                    it.log.stable
                };
                copied >= it.source.end.min(end)
            })
        };
        let mut ends = snapshot.ends.iter();
        ends.find(|(id, end)| !has_reached(**id, **end))
            .map(|(id, _)| *id)
    }
}
