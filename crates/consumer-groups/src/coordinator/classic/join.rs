//! The classic protocol's JoinGroup.
//!
//! A *round* is one rebalance. Its *join barrier* holds the JoinGroup requests until all members
//! have rejoined or the deadline passes. The members are then committed as the next generation.

use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::Gather as _;

use super::barrier::Barrier;
use super::embedded::{consumer_topics, has_to_revoke};
use crate::command::{ClassicMember, ClassicRound, Op, OpResult};
use crate::coordinator::requests::{JoinRequest, Joined, Response, Ticket};
use crate::coordinator::timers::Timer;
use crate::coordinator::{GroupCoordinator, View, Waiter};
use crate::error::GroupError;
use crate::ids::{GroupId, MAX_GROUP_MEMBERS, MemberId};
use crate::state::{CONSUMERS, ClassicGroup, Group, MAX_GROUPS};

/// How long a rebalance that has all its known members waits for clients that were just issued a
/// member id (KIP-394). Clients rejoin with that id immediately.
const PENDING_ID_WAIT: Duration = Duration::from_secs(1);

pub(in crate::coordinator) fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

impl GroupCoordinator {
    pub(in crate::coordinator) fn join(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        request: JoinRequest,
    ) {
        if let Some(mixed) = view.mixed(&request.group) {
            self.join_mixed(view, ticket, request, mixed);
            return;
        }
        let group = view.state.group(&request.group);
        let (tracked, all) = (self.groups.contains_key(&request.group), self.groups.len());
        if !tracked && all >= MAX_GROUPS {
            let refused = Err(GroupError::TooManyGroups(MAX_GROUPS));
            self.replies.push((ticket, Response::Joined(refused)));
            return;
        }
        let local = self.local(&request.group);
        if local
            .barrier
            .as_ref()
            .is_some_and(|b| b.proposing.is_some())
        {
            if local.waiting.len() >= MAX_GROUP_MEMBERS {
                let refused = Err(GroupError::GroupMaxSize(MAX_GROUP_MEMBERS));
                self.replies.push((ticket, Response::Joined(refused)));
            } else {
                local.waiting.push_back((ticket, request));
            }
            return;
        }
        match self.admit(view, group, &request) {
            Err(error) => self.replies.push((ticket, Response::Joined(Err(error)))),
            Ok(member) => self.join_as(view, ticket, request, group, member),
        }
    }

    fn join_as(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        request: JoinRequest,
        group: Option<&Group>,
        id: MemberId,
    ) {
        let classic = group.and_then(Group::classic);
        let preparing = self.local(&request.group).barrier.is_some();
        if let (Some(group), Some(classic), false) = (group, classic, preparing) {
            let old = request.instance.as_ref().and_then(|i| classic.member_of(i));
            if let Some(old) = old.filter(|old| old.id != id) {
                // A static member has returned.
                if classic.settled && assignment_still_valid(classic, old, &request) {
                    let op = Op::ClassicReplace {
                        group: group.id.clone(),
                        generation: group.epoch,
                        old: old.id.clone(),
                        member: Box::new(request.clone().into_member(id.clone())),
                    };
                    let waiter = Waiter::Replace(ticket, Box::new(request), old.id.clone(), id);
                    self.push(op, waiter);
                    return;
                }
            }
            if let Some(member) = classic.member(&id) {
                let same = member.protocols == request.protocols;
                let leads = classic.leader.as_ref() == Some(&id);
                let still_valid = !classic.settled || !leads;
                if same && still_valid && !self.needs_rebalance(view, &request.group) {
                    self.arm_session(view, group, &id);
                    let skip = request.knows_skip_assignment;
                    let joined = joined(group, classic, &id, skip && classic.settled);
                    self.replies.push((ticket, Response::Joined(Ok(joined))));
                    return;
                }
            }
        }
        self.join_barrier(view, ticket, request, group, id);
    }

    fn join_barrier(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        request: JoinRequest,
        group: Option<&Group>,
        id: MemberId,
    ) {
        let group_id = request.group.clone();
        let fresh = group
            .and_then(Group::classic)
            .is_none_or(|c| c.member_count() == 0);
        if self.local(&group_id).barrier.is_none() {
            let (of_type, timeout) = (&request.protocol_type, request.rebalance_timeout_ms);
            self.start_barrier_of(view, &group_id, fresh, of_type, timeout);
        }
        let step = self.config.initial_rebalance_delay;
        let replaced = request.instance.as_ref().and_then(|instance| {
            let classic = group.and_then(Group::classic)?;
            let old = classic.member_of(instance)?;
            (old.id != id).then(|| old.id.clone())
        });
        let local = self.groups.entry(group_id.clone()).or_default();
        let Some(barrier) = &mut local.barrier else {
            return;
        };
        let mut displaced = Vec::new();
        if let Some(instance) = &request.instance
            && let Some(old) = barrier
                .member_of(instance)
                .filter(|old| **old != id)
                .cloned()
        {
            displaced.extend(
                barrier
                    .remove(&old)
                    .map(|t| (t, GroupError::FencedInstance)),
            );
        }
        if let Some(old) = &replaced {
            barrier.forget(old);
        }
        if fresh && !barrier.has(&id) {
            barrier.earliest = (view.now + step).min(barrier.latest).max(barrier.earliest);
        }
        if barrier.is_empty() {
            barrier.protocol_type.clone_from(&request.protocol_type);
        }
        let again = barrier.add(id, ticket, request);
        barrier.reservation = self.budget.reserve(barrier.bytes_without(None));
        displaced.extend(again.map(|t| (t, GroupError::UnknownMember)));
        if fresh {
            let wake = barrier.earliest;
            self.timers.at(wake, Timer::Group(group_id.clone()));
        }
        let refused = displaced.into_iter();
        self.replies
            .extend(refused.map(|(t, e)| (t, Response::Joined(Err(e)))));
        self.barrier_due(view, &group_id);
    }

    /// Starts a rebalance, in which all members must rejoin.
    pub(in crate::coordinator) fn start_barrier(
        &mut self,
        view: View<'_>,
        group: &GroupId,
        fresh: bool,
    ) {
        let found = view.state.group(group).and_then(Group::classic);
        let protocol_type = found.map(|c| c.protocol_type.clone()).unwrap_or_default();
        self.start_barrier_of(view, group, fresh, &protocol_type, 0);
    }

    /// Starts collecting JoinGroup requests for a rebalance. The deadline is the longest rebalance
    /// timeout of the current members and the joining client.
    ///
    /// Further joins do not extend the deadline. Otherwise clients that keep joining could make the
    /// group wait indefinitely for a member that never rejoins.
    fn start_barrier_of(
        &mut self,
        view: View<'_>,
        group: &GroupId,
        fresh: bool,
        protocol_type: &str,
        timeout_ms: u32,
    ) {
        let classic = view.state.group(group).and_then(Group::classic);
        let members = || classic.into_iter().flat_map(ClassicGroup::members);
        let longest = members().map(|m| m.rebalance_timeout_ms).max();
        let longest = longest.unwrap_or(0).max(timeout_ms);
        let (delay, latest) = if fresh {
            (
                self.config.initial_rebalance_delay,
                self.config.max_initial_rebalance_delay,
            )
        } else {
            (Duration::ZERO, Duration::ZERO)
        };
        let barrier = Barrier::new(
            protocol_type.to_owned(),
            members(),
            view.now + delay,
            view.now + latest,
            view.now + millis(longest),
        );
        let wake = barrier.deadline.max(barrier.earliest);
        let local = self.local(group);
        local.barrier = Some(Box::new(barrier));
        local.sync_deadline = None;
        for (member, ticket) in std::mem::take(&mut local.syncs) {
            // The member was waiting for the coordinator, so its session restarts with the
            // response.
            self.touch(view, group, &member);
            let refused = Response::Synced(Err(GroupError::RebalanceInProgress));
            self.replies.push((ticket, refused));
        }
        self.timers.at(wake, Timer::Group(group.clone()));
    }

    /// Proposes the next generation if all members have rejoined or the rebalance deadline has
    /// passed.
    pub(in crate::coordinator) fn barrier_due(&mut self, view: View<'_>, group: &GroupId) {
        self.abandon_round(view, group);
        let Some(local) = self.groups.get_mut(group) else {
            return;
        };
        let Some(barrier) = &mut local.barrier else {
            return;
        };
        let now = view.now;
        if barrier.proposing.is_some() || now < barrier.earliest {
            return;
        }
        if now < barrier.deadline {
            if barrier.expected().next().is_some() {
                return;
            }
            // Wait for clients that were issued a member id and are about to join with it.
            // Otherwise each would cause another rebalance.
            let until = *barrier.complete_since.get_or_insert(now) + PENDING_ID_WAIT;
            if now < until && !local.pending_ids.is_empty() {
                self.timers.at(until, Timer::Group(group.clone()));
                return;
            }
        }
        let found = view.state.group(group);
        let classic = found.and_then(Group::classic);
        let after = found.map_or(view.state.epoch_floor, |g| g.epoch);
        // Static members stay in the group until their sessions expire.
        let stay: Vec<_> = barrier
            .expected()
            .filter_map(|id| classic.and_then(|c| c.member(id)))
            .filter(|m| m.instance.is_some())
            .collect();
        let all: Vec<_> = barrier.members().chain(stay.iter().copied()).collect();
        let led = classic
            .and_then(|c| c.leader.as_ref())
            .filter(|l| barrier.has(l));
        let leader = led.or_else(|| barrier.first()).cloned();
        let op = match (barrier.choose(&all), leader) {
            (Some(protocol), Some(leader)) => Op::ClassicRound(Box::new(ClassicRound {
                group: group.clone(),
                after,
                protocol_type: barrier.protocol_type.clone(),
                protocol,
                leader,
                // A static member that did not rejoin stays in the group but loses its old
                // assignment. It gets only what the group leader assigns now.
                members: all
                    .into_iter()
                    .map(|member| ClassicMember {
                        assignment: bytes::Bytes::new(),
                        ..member.clone()
                    })
                    .collect(),
            })),
            // No member rejoined, so remove the absent dynamic members.
            _ => {
                let stays = |id: &&MemberId| stay.iter().any(|m| m.id == **id);
                Op::RemoveMembers {
                    group: group.clone(),
                    epoch: Some(after),
                    members: barrier
                        .expected()
                        .filter(|id| !stays(id))
                        .cloned()
                        .collect(),
                }
            }
        };
        self.rounds += 1;
        barrier.proposing = Some(self.rounds);
        self.push(op, Waiter::Round(group.clone(), self.rounds));
    }

    pub(in crate::coordinator) fn round_applied(
        &mut self,
        view: View<'_>,
        (group, round): (&GroupId, u64),
        result: OpResult,
    ) {
        let Some(local) = self.groups.get_mut(group) else {
            return;
        };
        let its = local.barrier.as_ref().and_then(|b| b.proposing);
        if its != Some(round) {
            // An earlier proposal failed, and this rebalance's JoinGroup requests were refused at
            // that time.
            return;
        }
        if result == Err(GroupError::Superseded) {
            // A member was removed in the meantime. Retry with the remaining members.
            if let Some(barrier) = &mut local.barrier {
                barrier.proposing = None;
                let classic = view.state.group(group).and_then(Group::classic);
                barrier.retain(|id| classic.is_some_and(|c| c.member(id).is_some()));
            }
            self.barrier_due(view, group);
            self.replay(view, group);
            return;
        }
        let Some(barrier) = local.barrier.take() else {
            return;
        };
        let longest = millis(barrier.rebalance_timeout_ms());
        let found = view.state.group(group);
        let joined_now = barrier.into_joined();
        let any_joined = !joined_now.is_empty();
        for (ticket, id) in joined_now {
            let answer = match (&result, found, found.and_then(Group::classic)) {
                (Err(error), ..) => Err(error.clone()),
                (Ok(()), Some(group), Some(classic)) if classic.member(&id).is_some() => {
                    self.arm_session(view, group, &id);
                    Ok(joined(group, classic, &id, false))
                }
                (Ok(()), ..) => Err(GroupError::UnknownMember),
            };
            self.replies.push((ticket, Response::Joined(answer)));
        }
        if let (Ok(()), Some(group)) = (&result, found) {
            // Every member needs a session, including static members that did not rejoin.
            let members = group.classic().into_iter().flat_map(ClassicGroup::members);
            members.for_each(|m| self.adopt_member(view, group, &m.id));
        }
        if result.is_ok() && any_joined {
            let deadline = view.now + longest;
            self.local(group).sync_deadline = Some(deadline);
            self.timers.at(deadline, Timer::Group(group.clone()));
        }
        self.replay(view, group);
    }

    /// Processes the joins that arrived while the new generation was being committed.
    fn replay(&mut self, view: View<'_>, group: &GroupId) {
        let waiting = std::mem::take(&mut self.local(group).waiting);
        for (ticket, request) in waiting {
            self.join(view, ticket, request);
        }
    }

    pub(in crate::coordinator) fn replaced(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        request: &JoinRequest,
        old: &MemberId,
        id: &MemberId,
        result: OpResult,
    ) {
        let group = view.state.group(&request.group);
        let answer = match (result, group, group.and_then(Group::classic)) {
            // The group has changed, so process the join again.
            (Err(GroupError::Superseded), ..) => {
                self.join(view, ticket, request.clone());
                return;
            }
            (Ok(()), Some(group), Some(classic)) => {
                self.arm_session(view, group, id);
                let barrier = &mut self.local(&request.group).barrier;
                if let (Some(barrier), Some(member)) = (barrier, classic.member(id)) {
                    // A rebalance started while the member's new id was being committed.
                    barrier.rename(old, member);
                }
                let mut joined = joined(group, classic, id, request.knows_skip_assignment);
                if !request.knows_skip_assignment && joined.leader == id.as_str() {
                    // Name the old id as group leader. If this client learned that it leads, it
                    // would compute a new assignment that no other member fetches.
                    joined.leader = old.to_string();
                    joined.members.clear();
                }
                Ok(joined)
            }
            (Ok(()), ..) => Err(GroupError::UnknownMember),
            (Err(error), ..) => Err(error),
        };
        let syncs = &mut self.local(&request.group).syncs;
        if let Some(fenced) = syncs.remove(old) {
            let fenced = (fenced, Response::Synced(Err(GroupError::FencedInstance)));
            self.replies.push(fenced);
        }
        self.replies.push((ticket, Response::Joined(answer)));
    }
}

/// Returns whether a returning static member keeps its assignment without a rebalance, which
/// requires an unchanged subscription for the chosen assignor.
///
/// For consumers, only the topics are compared. The rest of the subscription lists owned
/// partitions, and is empty after a restart.
fn assignment_still_valid(
    classic: &ClassicGroup,
    old: &ClassicMember,
    request: &JoinRequest,
) -> bool {
    let of = |protocols: &[(String, bytes::Bytes)]| {
        let found = protocols.iter().find(|(name, _)| *name == classic.protocol);
        found.map(|(_, metadata)| metadata.clone())
    };
    let (Some(before), Some(now)) = (of(&old.protocols), of(&request.protocols)) else {
        return false;
    };
    let is_consumer = classic.protocol_type == CONSUMERS;
    if is_consumer && has_to_revoke(before.clone(), old.assignment.clone()) {
        // The member's previous process had to release partitions and then rejoin (KIP-429). The
        // new process does not know that, and would never start that second rebalance.
        return false;
    }
    let topics = |metadata: &bytes::Bytes| {
        let topics = is_consumer.then(|| consumer_topics(metadata.clone()))??;
        Some(topics.into_iter().gather::<BTreeSet<_>>())
    };
    before == now || topics(&before).is_some_and(|before| Some(before) == topics(&now))
}

/// Builds the join response for a member of the current generation.
fn joined(group: &Group, classic: &ClassicGroup, id: &MemberId, still_valid: bool) -> Joined {
    let leads = classic.leader.as_ref() == Some(id);
    let members = classic.members().filter(|_| leads).map(|m| {
        let metadata = m
            .protocols
            .iter()
            .find(|(name, _)| *name == classic.protocol);
        let metadata = metadata.map(|(_, bytes)| bytes.clone()).unwrap_or_default();
        (m.id.clone(), m.instance.clone(), metadata)
    });
    Joined {
        generation: group.epoch,
        protocol_type: classic.protocol_type.clone(),
        protocol: classic.protocol.clone(),
        leader: classic
            .leader
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        member: id.clone(),
        members: members.collect(),
        skip_assignment: still_valid && leads,
    }
}
