//! Decides when to ask the source for a cut, which one the sink stores, and what going back to it changes.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use rivven_core_types::{Gather as _, MonoTime, Offset, PartitionId, wire};

use super::config::LinkConfig;
use super::view::View;
use crate::ports::cut::{Cut, CutPoint, CutState};
use crate::ports::values::{Group, GroupKind};
use crate::ports::{MirrorError, Offsets};

/// The shortest time between two cuts. Each holds back the source's markers for a moment.
const INTERVAL: Duration = Duration::from_secs(3);
/// The most cuts that wait for their records. A copy that lags further keeps every second one.
const MAX_WAITING: usize = 64;
/// A stored cut holds back deletions and compaction, so it is given up if none can replace it for this long.
const PATIENCE: Duration = Duration::from_secs(10 * 60);
/// A promotion that lacks only deletions waits this long for the next cut, which would release them.
const PROMOTION_PATIENCE: Duration = Duration::from_secs(10);
/// Then the deletions go ahead for this long.
const RELEASE: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// Oldest first.
    waiting: VecDeque<Cut>,
    asked_at: Option<MonoTime>,
    /// Whether the source has been at rest since the last answer.
    is_current: bool,
    /// The last answer: whether the source offers cuts.
    is_offered: Option<bool>,
    /// Why the last request has failed.
    pub(super) error: Option<MirrorError>,
    blocked_since: Option<MonoTime>,
    /// From the first to the last time that the source has removed records of a waiting cut, since one was stored.
    losses: Option<Range<MonoTime>>,
    /// When a promotion first lacked only deletions, since a cut was stored.
    promotion_since: Option<MonoTime>,
    released_until: MonoTime,
}

/// What to store next.
#[derive(Debug)]
pub(super) enum Next {
    Cut(Cut),
    /// The state for a sink that has no cut.
    Awaited,
    Unavailable,
    Nothing,
}

impl Cuts {
    pub(super) fn is_due(&self, now: MonoTime) -> bool {
        !self.is_current && self.asked_at.is_none_or(|then| now.since(then) >= INTERVAL)
    }

    /// Whether the stored cut needs no successor.
    pub(super) fn is_idle(&self) -> bool {
        self.is_offered != Some(true) || self.is_current && self.waiting.is_empty()
    }

    pub(super) const fn note_change(&mut self) {
        self.is_current = false;
    }

    /// A resync has changed a log, and the sink has dropped its cut.
    pub(super) fn forget(&mut self) {
        self.waiting.clear();
        self.is_current = false;
        self.losses = None;
        self.promotion_since = None;
        self.released_until = MonoTime::default();
    }

    /// Lets the deletions go ahead for a while, unless a cut releases them soon.
    pub(super) fn release_deletions(&mut self, now: MonoTime) {
        if now.since(*self.promotion_since.get_or_insert(now)) >= PROMOTION_PATIENCE {
            self.released_until = now + RELEASE;
        }
    }

    pub(super) fn take(&mut self, answer: Result<Option<Cut>, MirrorError>, now: MonoTime) {
        self.asked_at = Some(now);
        self.is_current = answer.is_ok();
        self.error = answer.as_ref().err().cloned();
        let Ok(cut) = answer else {
            return;
        };
        self.is_offered = Some(cut.is_some());
        if self.waiting.len() >= MAX_WAITING {
            // The oldest one stays, so that a slow copy reaches one in the end.
            let mut is_odd = false;
            self.waiting.retain(|_| {
                is_odd = !is_odd;
                is_odd
            });
        }
        self.waiting.extend(cut);
    }

    /// `is_stuck` says whether a partition has had a fault for long.
    pub(super) fn next(&mut self, view: &View, is_stuck: bool, now: MonoTime) -> Next {
        let count = self.waiting.len();
        self.waiting.retain(|cut| can_be_copied(cut, view));
        let has_lost_one = self.waiting.len() < count;
        self.note_losses(has_lost_one, now);
        // This is no reason to give up: the sink keeps the records of later cuts while it awaits one.
        self.waiting.retain(|cut| !is_deleted_here(cut, view));
        self.is_current &= self.waiting.len() == count;
        let is_blocked = is_stuck || self.error.is_some() || has_lost_one;
        let is_copied = |cut: &Cut| {
            let has = |id: &PartitionId| {
                let end = cut.logs.get(id).map_or(Offset::ZERO, |point| point.end);
                view.sound(*id)
                    .is_some_and(|it| it.log.end >= end && it.checkpoint.doubt.is_none())
            };
            view.partitions.keys().all(has)
        };
        if let Some(at) = self.waiting.iter().rposition(is_copied) {
            self.waiting.drain(..at);
            return Next::Cut(self.waiting[0].clone());
        }
        if is_blocked {
            self.blocked_since.get_or_insert(now);
        } else if !self.waiting.is_empty() || self.is_current {
            self.blocked_since = None;
        }
        let is_long = |time: &Range<MonoTime>| time.end.since(time.start) >= PATIENCE;
        let blocked = self.blocked_since.map(|since| since..now);
        let has_given_up = blocked.iter().chain(&self.losses).any(is_long);
        match self.is_offered {
            _ if has_given_up || now < self.released_until => Next::Unavailable,
            Some(true) => Next::Awaited,
            Some(false) => Next::Unavailable,
            None => Next::Nothing,
        }
    }

    /// A copy that the source keeps overtaking always has a cut that waits, and reaches none.
    fn note_losses(&mut self, has_lost_one: bool, now: MonoTime) {
        self.losses.take_if(|time| now.since(time.end) >= PATIENCE);
        if has_lost_one {
            self.losses.get_or_insert(now..now).end = now;
        }
    }

    /// The sink has stored the cut from [`Self::next`].
    pub(super) fn stored(&mut self) {
        self.waiting.pop_front();
        self.blocked_since = None;
        self.losses = None;
        self.promotion_since = None;
    }
}

/// Whether the copy can get all records of a cut.
fn can_be_copied(cut: &Cut, view: &View) -> bool {
    let is_described = view.partitions.keys().all(|id| !cut.unknown.contains(id));
    let is_left_out = |(id, point): (&PartitionId, &CutPoint)| {
        view.uncopied.contains(&id.topic) && point.start < point.end
    };
    is_described
        && !cut.logs.iter().any(is_left_out)
        && view.known().all(|(id, it)| {
            let point = cut.logs.get(&id).copied().unwrap_or_default();
            let lost = it.checkpoint.overtaken.clone().unwrap_or_default();
            let lacks_records = lost.start.max(point.start) < lost.end.min(point.end);
            // An unclean election may have taken the source's end back.
            let whole_from = it.checkpoint.whole_from.min(it.source.end);
            let is_compacted_away = point.start < point.end && point.end < whole_from;
            point.end <= it.source.end && !lacks_records && !is_compacted_away
        })
}

/// Whether the copy has followed a deletion that the source made after the cut. A job may have read those records
/// since. Going back to the cut would set its output aside, and it could not read them again.
fn is_deleted_here(cut: &Cut, view: &View) -> bool {
    view.known().any(|(id, it)| {
        let point = cut.logs.get(&id).copied().unwrap_or_default();
        let first_record = it.log.start.max(it.checkpoint.floor);
        point.start < first_record.min(it.source.start)
    })
}

/// Leaves only what the link copies, and the copy has. A partition that did not exist at the cut was empty.
pub(super) fn confine(mut cut: Cut, config: &LinkConfig, view: &View) -> Cut {
    let point = |id: &PartitionId| {
        let mut point = cut.logs.get(id).copied().unwrap_or_default();
        // The copy may begin after its source, if the records before that have expired.
        if let Some(it) = view.sound(*id) {
            point.start = point.start.max(it.log.start.min(point.end));
        }
        (*id, point)
    };
    cut.logs = view.partitions.keys().map(point).gather();
    cut.unknown.clear();
    cut.groups.retain_mut(|group| {
        group.retain(|id| cut.logs.contains_key(&id));
        config.selects_group(&group.name) && !group.offsets.is_empty()
    });
    cut
}

/// Adds the copied offsets that the source no longer shows, so that going back to the cut does not delete them. They
/// are older than the cut, so their groups repeat records and skip none.
pub(super) fn keep_hidden(cut: &mut Cut, only_here: &[Group]) {
    for here in only_here {
        let mut kept = Group::new(&here.name, here.kind, here.offsets.clone());
        kept.metadata.clone_from(&here.metadata);
        kept.retain(|id| !here.left_over.contains(&id) && !here.owns(&id));
        match cut.groups.iter_mut().find(|group| group.name == here.name) {
            Some(group) => {
                kept.retain(|id| !group.offsets.contains_key(&id));
                group.offsets.append(&mut kept.offsets);
                group.metadata.append(&mut kept.metadata);
            }
            None => cut.groups.push(kept),
        }
    }
}

/// The changes to the sink's groups that take them back to a cut.
#[derive(Debug, Default)]
pub(super) struct Rewinds {
    pub(super) commits: Vec<Group>,
    pub(super) deletions: Vec<Group>,
}

impl Rewinds {
    /// Leaves the offsets that these changes neither set nor delete.
    pub(super) fn unchanged(&self, mut local: Vec<Group>) -> Vec<Group> {
        for changes in [&self.commits, &self.deletions] {
            let changes = super::groups::by_name(changes);
            for here in &mut local {
                if let Some(change) = changes.get(here.name.as_str()) {
                    here.retain(|id| !change.offsets.contains_key(&id));
                }
            }
        }
        local
    }

    /// A group that a cut lacks had not committed yet, unless the link excluded it then.
    pub(super) fn check_deletions(
        &self,
        config: &LinkConfig,
        exclusions_at_cut: Option<u64>,
    ) -> Result<(), MirrorError> {
        let harmless = [exclusions(config), exclusions(&LinkConfig::default())];
        if self.deletions.is_empty()
            || exclusions_at_cut.is_none_or(|then| harmless.contains(&then))
        {
            return Ok(());
        }
        let names = Vec::from_iter(self.deletions.iter().map(|group| group.name.as_str()));
        Err(MirrorError::new(format!(
            "the cut lacks offsets of these groups, perhaps because the link excluded them then: {}; exclude them to keep \
             their offsets, or delete them so that they start anew",
            names.join(", ")
        )))
    }
}

/// The value of [`crate::Fact::CutExclusions`].
pub(super) fn exclusions(config: &LinkConfig) -> u64 {
    wire::hash(0, &config.excluded_groups)
}

/// A queue at offset 0 can skip nothing. Without that position, it would start at the end by default.
fn is_at_beginning(group: &Group, offset: Offset) -> bool {
    group.kind == GroupKind::Share && offset == Offset::ZERO
}

/// A group keeps the offsets that it has committed here. That output stays, so its input must stay too.
pub(super) fn rewinds(
    cut: &Cut,
    config: &LinkConfig,
    local: &[Group],
) -> Result<Rewinds, MirrorError> {
    let end = |id: &PartitionId| cut.logs.get(id).map(|point: &CutPoint| point.end);
    let is_own =
        |here: &Group, id: &PartitionId| here.owns(id) || !config.selects_group(&here.name);
    let mut rewinds = Rewinds::default();
    for mut group in cut.groups.iter().cloned() {
        let here = local.iter().find(|here| here.name == group.name);
        group.retain(|id| {
            here.is_none_or(|here| !is_own(here, &id) || !here.offsets.contains_key(&id))
        });
        for (id, offset) in &mut group.offsets {
            *offset = end(id).unwrap_or_default().min(*offset);
        }
        rewinds
            .commits
            .extend((!group.offsets.is_empty()).then_some(group));
    }
    for here in local {
        let at_cut = cut.groups.iter().find(|group| group.name == here.name);
        let mut lowered = Offsets::new();
        let mut deleted = Offsets::new();
        for (id, offset) in &here.offsets {
            match end(id) {
                Some(end) if here.owns(id) && end < *here.finished_to.get(id).unwrap_or(offset) => {
                    return Err(MirrorError::new(format!(
                        "the group {} has read beyond the cut in the target cluster, and what it has written would \
                         stay; fail over without whole transactions, or delete the group first",
                        here.name
                    )));
                }
                Some(end) if is_own(here, id) || is_at_beginning(here, end.min(*offset)) => {
                    lowered.extend((end < *offset).then_some((*id, end)))
                }
                Some(_) if at_cut.is_none_or(|group| !group.offsets.contains_key(id)) => {
                    deleted.insert(*id, *offset);
                }
                _ => {}
            }
        }
        for (changes, offsets) in [
            (&mut rewinds.commits, lowered),
            (&mut rewinds.deletions, deleted),
        ] {
            changes
                .extend((!offsets.is_empty()).then(|| Group::new(&here.name, here.kind, offsets)));
        }
        // A member may hold records beyond the cut, and commit their offsets later.
        let reads = here.offsets.keys().any(|id| end(id).is_some());
        let is_changed = rewinds.commits.iter().any(|group| group.name == here.name);
        if here.has_members && (reads || is_changed) {
            let reason = format!(
                "the group {} has members in the target cluster; stop them",
                here.name
            );
            return Err(MirrorError::new(reason));
        }
    }
    Ok(rewinds)
}

/// The cut to go back to, or why there is none.
pub(super) fn stored(state: CutState) -> Result<Cut, MirrorError> {
    let reason = match state {
        CutState::Stored(cut) => return Ok(cut),
        CutState::Awaited => "the copy has not reached a point at which its transactions are whole",
        CutState::Unavailable => "the link has no point at which its transactions are whole",
    };
    Err(MirrorError::new(reason))
}
