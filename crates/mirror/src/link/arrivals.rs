//! Finds the groups that have started in the sink before the source's offsets arrived.
//!
//! Such a group begins at the end of a log, or at an offset whose output was set aside. Afterwards it looks like one
//! that has moved in good order, so the link notes each offset that is on its way as a [`Fact::Awaited`].

use std::collections::BTreeSet;

use rivven_core_types::{PartitionId, TopicId};

use super::config::LinkConfig;
use super::deletions::value_of;
use super::groups::by_name;
use super::round::Subject;
use super::view::View;
use crate::notice::Notice;
use crate::ports::fact::{Fact, Facts};
use crate::ports::sink::Sink;
use crate::ports::values::{Group, GroupKind};

const FIRST_COPY: u64 = 0;
const REPLACEMENT: u64 = 1;

fn fact(group: &Group, id: PartitionId) -> Fact {
    Fact::Awaited(group.name.clone(), id)
}

pub(super) fn is_awaited(sink: &dyn Sink, group: &Group, id: PartitionId) -> bool {
    sink.recall(&fact(group, id)).is_some()
}

/// Whether an offset of the sink is not known to follow from one of the source's.
pub(super) fn is_unconfirmed(sink: &dyn Sink, here: &Group, id: PartitionId) -> bool {
    (here.owns(&id) || here.left_over.contains(&id)) && is_awaited(sink, here, id)
}

/// The offsets that the sink has yet to get. Store them before it has these topics, because a client may wait for those.
pub(super) fn expected(
    config: &LinkConfig,
    sink: &dyn Sink,
    source: &[Group],
    local: &[Group],
    topics: &BTreeSet<TopicId>,
) -> Facts {
    let mut facts = Facts::new();
    let local = by_name(local);
    for group in source.iter().filter(|it| config.selects_group(&it.name)) {
        let here = local.get(group.name.as_str());
        let at_move = |id| sink.recall(&Fact::Offset(group.name.clone(), id));
        let mut missing = group.offsets.clone();
        missing.retain(|id, _| {
            topics.contains(&id.topic) && here.is_none_or(|here| !here.offsets.contains_key(id))
        });
        // A moved group whose offsets were deleted is meant to start anew, unless it has run at the source since.
        let has_run = missing
            .iter()
            .any(|(id, now)| at_move(*id).is_some_and(|then| then != value_of(*now)));
        for id in missing.into_keys() {
            if (has_run || at_move(id).is_none()) && !is_awaited(sink, group, id) {
                facts.push((fact(group, id), Some(FIRST_COPY)));
            }
        }
    }
    for here in local.values() {
        for &id in here
            .left_over
            .iter()
            .filter(|id| topics.contains(&id.topic))
        {
            if sink.recall(&fact(here, id)) != Some(REPLACEMENT) {
                facts.push((fact(here, id), Some(REPLACEMENT)));
            }
        }
    }
    facts
}

/// What to forget once the sink has stored these commits.
pub(super) fn arrived(sink: &dyn Sink, commits: &[Group]) -> Facts {
    let mut facts = Facts::new();
    for group in commits {
        let awaited = group
            .offsets
            .keys()
            .filter(|id| is_awaited(sink, group, **id));
        facts.extend(awaited.map(|id| (fact(group, *id), None)));
    }
    facts
}

/// Whether the sink waits for an offset of this group of the source, in place of one whose output may be set aside.
pub(super) fn is_returning(sink: &dyn Sink, group: &Group) -> bool {
    group
        .offsets
        .keys()
        .any(|id| sink.recall(&fact(group, *id)) == Some(REPLACEMENT))
}

/// Reports each topic in which the sink awaits a group's first offsets. A failover would go ahead without them.
pub(super) fn first_offsets_waiting(
    sink: &dyn Sink,
    source: &[Group],
    local: &[Group],
    view: &View,
) -> Vec<Notice> {
    let local = by_name(local);
    let mut notices = Vec::new();
    for group in source {
        let here = local.get(group.name.as_str());
        for &id in group.offsets.keys() {
            let has_started = here.is_some_and(|here| here.offsets.contains_key(&id));
            if !has_started
                && sink.recall(&fact(group, id)) == Some(FIRST_COPY)
                && let Some((topic, _)) = view.name(id)
            {
                let group = group.name.clone();
                notices.push(Notice::FirstOffsetsWaiting { group, topic });
            }
        }
    }
    notices.dedup();
    notices
}

/// The groups as one round has them.
pub(super) struct Sides<'a> {
    pub(super) source: &'a [Group],
    /// The source's offsets whose earlier records are copied.
    pub(super) ready: &'a [Group],
    pub(super) local: &'a [Group],
}

#[derive(Debug, Default)]
pub(super) struct Review {
    pub(super) facts: Facts,
    pub(super) notices: Vec<(Subject, Notice)>,
}

#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// The offsets that were awaited in the last round, although the source lacks them. Without this, a group that is
    /// deleted and starts anew is reported once more.
    unmatched: BTreeSet<(String, PartitionId)>,
}

impl Arrivals {
    /// Confirms the offsets that cannot have skipped anything, and reports those that may have.
    pub(super) fn review(
        &mut self,
        config: &LinkConfig,
        sink: &dyn Sink,
        sides: &Sides<'_>,
        view: &View,
    ) -> Review {
        let source = by_name(sides.source);
        let ready = by_name(sides.ready);
        let mut review = Review::default();
        let mut gone = std::mem::take(&mut self.unmatched);
        for here in sides.local {
            let there = source.get(here.name.as_str());
            let is_known =
                config.selects_group(&here.name) && there.is_none_or(|it| it.error.is_none());
            for &id in here.offsets.keys().chain(&here.emptied) {
                let Some(purpose) = sink.recall(&fact(here, id)) else {
                    continue;
                };
                gone.remove(&(here.name.clone(), id));
                let Some((topic, partition)) = view.name(id).filter(|_| is_known) else {
                    continue;
                };
                let at_source = there.and_then(|it| it.offsets.get(&id)).copied();
                if at_source.is_none() {
                    self.unmatched.insert((here.name.clone(), id));
                }
                let group = here.name.clone();
                // The output that a returning group must repeat may be in any topic.
                let subject = if purpose == REPLACEMENT {
                    Subject::Link
                } else {
                    Subject::Reader([id.topic].into())
                };
                let Some(&offset) = here.offsets.get(&id) else {
                    if at_source.is_none() {
                        review
                            .notices
                            .push((subject, Notice::NoStart { group, topic }));
                    }
                    continue;
                };
                let copied = ready
                    .get(here.name.as_str())
                    .and_then(|it| it.offsets.get(&id))
                    .copied();
                let start = view.sound(id).map(|it| it.source.start);
                let is_safe = Some(offset) <= copied.max(start)
                    || at_source.is_none() && purpose == FIRST_COPY;
                // Only a commit removes a consumer group's mark, or a share group's later acknowledgements.
                // A worker that still runs may add more of those.
                let needs_commit = here.kind == GroupKind::Consumer
                    || here.has_members
                    || here.finished_to.contains_key(&id);
                let is_marked = here.left_over.contains(&id) && needs_commit;
                if !is_unconfirmed(sink, here, id) || is_safe && !is_marked {
                    review.facts.push((fact(here, id), None));
                } else if here.owns(&id) && Some(offset) > at_source.max(start) {
                    let offset = at_source.max(start).unwrap_or_default();
                    review.notices.push((
                        subject,
                        Notice::StartedEarly {
                            group,
                            topic,
                            partition,
                            offset,
                        },
                    ));
                }
            }
        }
        for (name, id) in gone {
            if source
                .get(name.as_str())
                .is_none_or(|it| !it.offsets.contains_key(&id))
            {
                review.facts.push((Fact::Awaited(name, id), None));
            }
        }
        review.notices.dedup();
        review
    }
}
