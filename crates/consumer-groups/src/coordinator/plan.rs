//! Computes target assignments ("plans") on the Raft leader. Only the result is replicated.

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_core_types::{MonoTime, TopicId};

use super::subscribed::{SubscribedShapes, has_racks};
use super::timers::Timer;
use super::viewers::Viewers;
use super::{GroupCoordinator, View, Waiter};
use crate::assignor::{AssignorKind, GroupSpec, MemberSpec, TopicSpec};
use crate::command::{Op, OpResult, SetTarget};
use crate::epoch::Epoch;
use crate::error::{AssignError, GroupError};
use crate::ids::{GroupId, MemberId};
use crate::state::{ConsumerGroup, Group};

/// The schedule for computing a group's next target assignment.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Whether a target assignment is being committed.
    pub(super) in_flight: bool,
    /// Whether it is unknown if the last proposed target assignment was committed.
    ///
    /// No new one is computed until that is known. A proposal lists only the members whose targets
    /// change, so if the first commits after all, a second based on the old targets would leave
    /// partitions unassigned.
    is_lost: bool,
    due: Option<MonoTime>,
    last: Option<MonoTime>,
    /// The time of the first change to the group that no target assignment covers yet.
    since: Option<MonoTime>,
    /// The group epoch when `due` was last set.
    noted: Epoch,
}

impl Plan {
    /// Records that it is unknown whether the target assignment in flight was committed.
    pub(super) const fn lost(&mut self) {
        self.is_lost = self.in_flight;
    }

    /// Records that the applied state now shows the outcome of every failed proposal, so a new
    /// target assignment may be computed.
    pub(super) const fn settled(&mut self) {
        self.in_flight &= !self.is_lost;
        self.is_lost = false;
    }
}

impl GroupCoordinator {
    /// Schedules a new target assignment if the group's members or topics have changed since the
    /// last one. Otherwise the group may be ready for a downgrade.
    pub(super) fn want_plan(&mut self, view: View<'_>, group: &Group) {
        let Some(consumer) = group.consumer() else {
            return;
        };
        if group.epoch <= consumer.target_epoch || consumer.member_count() == 0 {
            self.want_downgrade(view, group);
            return;
        }
        let (window, longest) = (self.config.plan_window, self.config.max_plan_delay);
        let plan = &mut self.local(group.id()).plan;
        let noted = plan.noted.max(consumer.target_epoch);
        if plan.in_flight || (plan.due.is_some() && group.epoch <= noted) {
            return;
        }
        // A single change gets a new target assignment immediately. A series of changes shares one
        // after a quiet period, because intermediate ones would grant partitions that the next one
        // revokes.
        let several = plan.since.is_some() || group.epoch.get() - noted.get() > 1;
        let since = *plan.since.get_or_insert(view.now);
        let due = if several {
            (view.now + window).min(since + longest)
        } else {
            plan.last.map_or(view.now, |last| last + window)
        };
        let interval = view.topics.overrides(group.id()).assignment_interval;
        let earliest = plan.last.zip(interval).map(|(last, pause)| last + pause);
        let due = due.max(earliest.unwrap_or(due)).max(view.now);
        (plan.due, plan.noted) = (Some(due), group.epoch);
        self.timers.at(due, Timer::Group(group.id().clone()));
        self.plan_due(view, group.id());
    }

    pub(super) fn plan_due(&mut self, view: View<'_>, group: &GroupId) {
        let Some(local) = self.groups.get_mut(group) else {
            return;
        };
        if local.plan.in_flight || local.plan.due.is_none_or(|due| due > view.now) {
            return;
        }
        local.plan.due = None;
        local.plan.since = None;
        local.plan.last = Some(view.now);
        let Some(found) = view.state.group(group) else {
            self.release_parked(view, group);
            return;
        };
        let Some(consumer) = found.consumer().filter(|c| c.member_count() > 0) else {
            // All members have left, so no target assignment will complete the joins that wait for
            // one.
            self.release_parked(view, group);
            return;
        };
        // A group's first assignment is much larger than the requests that cause it, so it waits
        // for free space under the state size limit.
        if self.budget.is_exhausted(view.state) && consumer.members().all(|m| m.target.is_empty()) {
            let due = view.now + self.config.max_plan_delay;
            local.plan.due = Some(due);
            self.timers.at(due, Timer::Group(group.clone()));
            return;
        }
        // Members that repeatedly join and leave are left out for now. Each of their joins raised
        // the group epoch, so the target epoch stays one lower for each of them. If no other change
        // remains, no new target assignment is needed.
        let waiting = local.flapping.waiting(view.now, consumer);
        let mut epoch = found.epoch;
        let mut left_out = Vec::new();
        if let Some((members, until)) = waiting {
            (local.plan.noted, local.plan.due) = (epoch, Some(until));
            self.timers.at(until, Timer::Group(group.clone()));
            let joins = i32::try_from(members.len()).unwrap_or(i32::MAX);
            epoch = Epoch::new(epoch.get().saturating_sub(joins));
            if epoch <= consumer.target_epoch {
                return;
            }
            left_out = members;
        }
        let wanted = SubscribedShapes::of(consumer, &local.viewers, view.topics);
        match target(found, epoch, consumer, &left_out, &wanted) {
            Ok(target) => {
                local.plan.in_flight = true;
                let op = Op::SetTarget(Box::new(target));
                self.push(op, Waiter::Target(group.clone()));
            }
            // The assignor's input cannot be invalid if the members passed validation. If it is,
            // the waiting members retry their joins.
            Err(_) => {
                let parked = std::mem::take(&mut local.parked);
                let refused = |t| {
                    (
                        t,
                        super::Response::Heartbeat(Err(GroupError::LoadInProgress)),
                    )
                };
                self.replies
                    .extend(parked.into_values().map(|(t, _)| refused(t)));
            }
        }
    }

    pub(super) fn target_applied(&mut self, view: View<'_>, group: &GroupId, result: OpResult) {
        self.local(group).plan.in_flight = false;
        match result {
            Ok(()) => self.release_parked(view, group),
            // A new target assignment for the current state is scheduled below, unless the group is
            // empty.
            Err(GroupError::Superseded) => {
                let consumer = view.state.group(group).and_then(Group::consumer);
                if consumer.is_none_or(|c| c.member_count() == 0) {
                    self.release_parked(view, group);
                }
            }
            Err(error) => {
                let parked = std::mem::take(&mut self.local(group).parked);
                for (ticket, _) in parked.into_values() {
                    let refused = super::Response::Heartbeat(Err(error.clone()));
                    self.replies.push((ticket, refused));
                }
            }
        }
        if let Some(found) = view.state.group(group) {
            self.want_plan(view, found);
        }
        // The delay of a member that was left out may have ended while the proposal was in flight.
        self.plan_due(view, group);
    }

    /// Triggers a new target assignment for each group whose subscribed topics have changed. If
    /// `racks` is true, only the racks of replicas may have changed.
    pub(super) fn topics_changed(&mut self, view: View<'_>, racks: bool) {
        for group in view.state.groups() {
            if !racks || group.consumer().is_some_and(has_racks) {
                self.check_subscriptions(view, group);
            }
        }
    }

    /// Triggers a new target assignment if the group's subscribed topics have changed.
    pub(super) fn check_subscriptions(&mut self, view: View<'_>, group: &Group) {
        let Some(consumer) = group.consumer().filter(|c| c.member_count() > 0) else {
            return;
        };
        let local = self.groups.get(group.id());
        let viewers = local.map_or(Viewers::NONE, |local| &local.viewers);
        if !viewers.are_known(consumer, view.topics) {
            // Skip the check while a member's viewer is unknown, because a guess would rebalance
            // the group after each failover. The member's next heartbeat repeats this check, and
            // its removal causes a new target assignment.
            return;
        }
        // Also check groups that already await a target assignment. One in flight is based on
        // the old topics, and one that is delayed for a flapping client would delay the new
        // partitions too.
        let fingerprint = SubscribedShapes::of(consumer, viewers, view.topics).fingerprint();
        if fingerprint != consumer.fingerprint {
            let op = Op::TopicsChanged {
                group: group.id().clone(),
                epoch: group.epoch,
                fingerprint,
            };
            self.maintenance.topic_change_queued();
            self.push(op, Waiter::Nobody);
        }
    }
}

/// Computes the targets that differ from the current ones. `left_out` must be sorted.
fn target(
    group: &Group,
    epoch: Epoch,
    consumer: &ConsumerGroup,
    left_out: &[MemberId],
    wanted: &SubscribedShapes,
) -> Result<SetTarget, AssignError> {
    let spec = spec(consumer, left_out, wanted)?;
    let assignment = chosen_assignor(consumer).assign(&spec);
    let mut topics: Vec<TopicId> = Vec::new();
    let mut positions: BTreeMap<TopicId, u32> = BTreeMap::new();
    let mut members = Vec::new();
    for (at, list) in assignment.changes() {
        let Some(member) = spec.members().get(at) else {
            continue;
        };
        let runs = list.chunk_by(|a, b| a.topic == b.topic).filter_map(|run| {
            let topic = run.first()?.topic;
            let position = *positions.entry(topic).or_insert_with(|| {
                topics.push(topic);
                u32::try_from(topics.len() - 1).unwrap_or(u32::MAX)
            });
            Some((position, run.iter().map(|p| p.index.get()).collect()))
        });
        let runs = runs.collect();
        members.push((member.id.clone(), runs));
    }
    Ok(SetTarget {
        group: group.id().clone(),
        epoch,
        fingerprint: wanted.fingerprint(),
        topics,
        members,
    })
}

/// Returns the assignor that most members prefer.
#[doc(hidden)]
pub fn chosen_assignor(consumer: &ConsumerGroup) -> AssignorKind {
    let mut votes: BTreeMap<&str, usize> = BTreeMap::new();
    let names = consumer.members().map(|m| m.assignor.as_str());
    for name in names.filter(|name| !name.is_empty()) {
        *votes.entry(name).or_insert(0) += 1;
    }
    let most = votes.into_iter().rev().max_by_key(|(_, votes)| *votes);
    most.and_then(|(name, _)| AssignorKind::by_name(name))
        .unwrap_or_default()
}

fn spec(
    consumer: &ConsumerGroup,
    left_out: &[MemberId],
    wanted: &SubscribedShapes,
) -> Result<GroupSpec, AssignError> {
    let mut racks = wanted.racks.iter().flatten();
    let topics: Vec<TopicSpec> = wanted
        .topics
        .values()
        .map(|topic| TopicSpec {
            id: topic.id,
            partitions: topic.partitions,
            racks: racks.next().cloned().unwrap_or_default(),
        })
        .collect();
    let position = |id: &TopicId| {
        let found = topics.binary_search_by(|t| t.id.cmp(id)).ok()?;
        u32::try_from(found).ok()
    };
    let subscriptions = wanted.subscriptions.iter();
    let resolved: Vec<Arc<[u32]>> = subscriptions
        .map(|subscription| subscription.topics.iter().filter_map(position).collect())
        .collect();
    let mut members = Vec::with_capacity(consumer.member_count());
    for (member, index) in consumer
        .members()
        .zip(&wanted.of_members)
        .filter(|(m, _)| left_out.binary_search(&m.id).is_err())
    {
        let topics = resolved.get(*index).cloned().unwrap_or_default();
        members.push(MemberSpec {
            id: member.id.clone(),
            instance: member.instance.clone(),
            rack: member.rack.clone(),
            topics,
            owned: member.target.clone(),
            generation: 0,
        });
    }
    GroupSpec::new(members, topics)
}
