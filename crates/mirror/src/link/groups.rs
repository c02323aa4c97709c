//! Decides which offsets of the sink the link may change.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Gather as _, Offset, PartitionId};

use super::arrivals::is_unconfirmed;
use super::config::LinkConfig;
use super::view::View;
use crate::notice::Notice;
use crate::ports::MirrorError;
use crate::ports::Offsets;

use crate::ports::sink::Sink;
use crate::ports::values::{Group, Topic};

/// What a link remembers of the groups that have moved. Without it, the link changes less, and never more.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// For each offset that was committed in the sink, the source's when the link first saw that.
    at_move: BTreeMap<String, Offsets>,
}

pub(super) fn by_name(groups: &[Group]) -> BTreeMap<&str, &Group> {
    groups
        .iter()
        .map(|group| (group.name.as_str(), group))
        .gather()
}

impl Memory {
    /// The offsets to commit. With `renews`, they include those that the sink already has.
    pub(super) fn commits(
        &mut self,
        wanted: Vec<Group>,
        local: &[Group],
        renews: bool,
        notices: &mut Vec<Notice>,
    ) -> Vec<Group> {
        let local = by_name(local);
        self.at_move
            .retain(|name, _| local.get(name.as_str()).is_some_and(|here| here.has_moved));
        let mut commits = Vec::new();
        for mut group in wanted {
            if let Some(here) = local.get(group.name.as_str()) {
                let is_ahead = |(id, offset): (_, &Offset)| {
                    here.offsets.get(id) < Some(offset) || here.left_over.contains(id)
                };
                let lacks_progress = group.offsets.iter().any(is_ahead);
                // A group that has moved may go on reading a mirror topic, because it needs no commit.
                let is_in_the_way = here.has_members && (lacks_progress || !here.has_moved);
                if is_in_the_way || here.kind != group.kind {
                    notices.push(Notice::GroupInUse { group: group.name });
                    continue;
                }
                if here.has_moved {
                    self.keep_progress(&mut group, here, notices);
                } else if !renews {
                    let differs = |id: &PartitionId| {
                        here.offsets.get(id) != group.offsets.get(id)
                            || here.metadata.get(id) != group.metadata.get(id)
                            || here.finished_to.contains_key(id)
                            || here.left_over.contains(id)
                    };
                    let changed: BTreeSet<_> =
                        group.offsets.keys().copied().filter(differs).gather();
                    group.retain(|id| changed.contains(&id));
                }
            }
            if !group.offsets.is_empty() {
                commits.push(Group {
                    metadata: group.metadata,

                    ..Group::new(group.name, group.kind, group.offsets)
                });
            }
        }
        commits
    }

    /// Leaves only the offsets that take a group forward. One that it has committed itself stays, unless the
    /// group has run at the source since.
    fn keep_progress(&mut self, group: &mut Group, here: &Group, notices: &mut Vec<Notice>) {
        let at_move = self.at_move.entry(group.name.clone()).or_default();
        at_move.retain(|id, _| here.committed_here.contains(id));
        let mut raised = BTreeSet::new();
        let mut is_kept = false;
        for (id, offset) in &group.offsets {
            let is_own = here.committed_here.contains(id);
            let has_run = !is_own || *at_move.entry(*id).or_insert(*offset) != *offset;
            if here.left_over.contains(id) {
                raised.insert(*id);
            } else if here.offsets.get(id) >= Some(offset) {
                // The group has got further here, whatever it has done at the source so far.
                at_move.entry(*id).and_modify(|seen| *seen = *offset);
                is_kept |= here.offsets.get(id) != Some(offset);
            } else if has_run {
                raised.insert(*id);
            } else {
                is_kept = true;
            }
        }
        group.retain(|id| raised.contains(&id));
        notices.extend(is_kept.then(|| Notice::OffsetsKept {
            group: group.name.clone(),
        }));
    }
}

/// The offsets of the selected groups that only the sink is known to have. They are kept, because a source hides a
/// group from a user who may not see it exactly as if it were deleted.
pub(super) fn only_here(
    config: &LinkConfig,
    source: &[Group],
    local: &[Group],
    view: &View,
) -> Vec<Group> {
    let source = by_name(source);
    let mut groups = Vec::new();
    for here in local.iter().filter(|here| config.selects_group(&here.name)) {
        let there = source.get(here.name.as_str());
        let mut group = here.clone();
        group.error = there.and_then(|there| there.error.clone());
        group.retain(|id| {
            view.partitions.contains_key(&id)
                && there.is_none_or(|there| !there.offsets.contains_key(&id))
        });
        if !group.offsets.is_empty() {
            groups.push(group);
        }
    }
    groups
}

/// What the operator must know of a result of [`only_here`].
pub(super) fn report_only_here(here: &Group) -> Option<Notice> {
    let group = here.name.clone();
    if here.error.is_some() {
        // That failure is reported already.
        None
    } else if here.offsets.keys().any(|id| here.left_over.contains(id)) {
        Some(Notice::OffsetsLeftOver { group })
    } else if here.has_moved || here.has_members {
        None
    } else {
        Some(Notice::OffsetsNotAtSource { group })
    }
}

/// Reports the commits that would get ahead of their groups' output, which may be in any topic.
pub(super) fn unready(commits: &[Group], ready: &[Group]) -> Vec<Notice> {
    let ready = by_name(ready);
    let is_early = |group: &&Group| {
        let offsets = ready.get(group.name.as_str()).map(|it| &it.offsets);
        let is_ready = |(id, offset)| offsets.is_some_and(|all| all.get(id) == Some(offset));
        !group.offsets.iter().all(is_ready)
    };
    let names = commits.iter().filter(is_early).map(|it| it.name.clone());
    names
        .map(|group| Notice::OffsetsWaiting { group })
        .collect()
}

/// Reports the groups whose offsets may be from before a reversal, and stay.
pub(super) fn not_replaced(config: &LinkConfig, local: &[Group], has_source: bool) -> Vec<Notice> {
    let stays = |here: &&Group| {
        let is_left_over =
            !here.emptied.is_empty() || here.offsets.keys().any(|id| here.left_over.contains(id));
        if config.selects_group(&here.name) {
            is_left_over && !has_source
        } else {
            is_left_over || config.is_reverse && !here.offsets.is_empty()
        }
    };
    let names = local.iter().filter(stays).map(|here| here.name.clone());
    names
        .map(|group| Notice::OffsetsNotReplaced { group })
        .collect()
}

/// The partitions in which a group of the sink could skip input, until it has the source's offsets.
fn at_risk(sink: &dyn Sink, here: &Group) -> impl Iterator<Item = PartitionId> {
    let is_old =
        move |id: &&PartitionId| here.left_over.contains(id) || is_unconfirmed(sink, here, **id);
    here.offsets
        .keys()
        .filter(is_old)
        .chain(&here.emptied)
        .copied()
}

/// Reports the groups that wait for offsets in the `unselected` mirror topics. Their output may be in any other.
pub(super) fn stranded(
    config: &LinkConfig,
    sink: &dyn Sink,
    local: &[Group],
    unselected: &[Topic],
) -> Vec<Notice> {
    let mut notices = Vec::new();
    for here in local.iter().filter(|here| config.selects_group(&here.name)) {
        let needed = BTreeSet::from_iter(at_risk(sink, here).map(|id| id.topic));
        for topic in unselected.iter().filter(|it| needed.contains(&it.id)) {
            notices.push(Notice::InputNotSelected {
                group: here.name.clone(),
                topic: topic.name.clone(),
            });
        }
    }
    notices
}

/// Refuses a failover while a selected group of the sink could skip input. Its offsets may be from before its topics
/// became mirrors, or it may have started before the source's arrived. Leave the promoted topics out of `local`.
/// [`crate::Link::fail_over`] calls this.
pub fn check_failover(
    config: &LinkConfig,
    sink: &dyn Sink,
    local: &[Group],
) -> Result<(), MirrorError> {
    super::kept_offsets::check_rewinds(sink, local)?;
    check_arrivals(config, sink, local)
}

pub(super) fn check_arrivals(
    config: &LinkConfig,
    sink: &dyn Sink,
    local: &[Group],
) -> Result<(), MirrorError> {
    const MAX_NAMES: usize = 20;
    let would_skip =
        |here: &&Group| config.selects_group(&here.name) && at_risk(sink, here).next().is_some();
    let mut names = Vec::from_iter(local.iter().filter(would_skip).map(|it| it.name.as_str()));
    if names.is_empty() {
        return Ok(());
    }
    if names.len() > MAX_NAMES {
        names.truncate(MAX_NAMES);
        names.push("and others");
    }
    Err(MirrorError::new(format!(
        "these groups have not got the source's offsets since their topics became mirrors, and could skip \
         input: {}; exclude them from the link, and reset their offsets yourself. A group that you delete instead starts \
         where its `auto.offset.reset` says, by default at the end",
        names.join(", ")
    )))
}

/// Reports what keeps a group from being copied. Returns whether the sink takes it.
pub(super) fn check(group: &mut Group, sink: &dyn Sink, notices: &mut Vec<Notice>) -> bool {
    let name = group.name.clone();
    if let Some(error) = &group.error {
        let error = MirrorError::new(format!(
            "{error}; its offsets are not copied meanwhile, so it may repeat or skip input after a failover or a restore"
        ));
        notices.push(Notice::failed(format!("read the group {name}"))(error));
        group.retain(|_| false);
        return true;
    }
    if let Err(error) = sink.check_group(group) {
        notices.push(Notice::GroupRefused { group: name, error });
        return false;
    }
    notices.extend(group.caveat.clone().map(|caveat| Notice::GroupCaveat {
        group: name.clone(),
        caveat,
    }));

    true
}
