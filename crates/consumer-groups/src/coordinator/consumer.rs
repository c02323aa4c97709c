//! Handles heartbeats of the consumer protocol (KIP-848).

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::flapping::ClientIdentity;
use super::requests::{HeartbeatAnswer, Response, Ticket};
use super::timers::Timer;
use super::viewers::Viewer;
use super::{GroupCoordinator, View, Waiter};
use crate::assignor::AssignorKind;
use crate::command::{Heartbeat, Op, OpResult};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, MemberId};
use crate::partitions::Partitions;
use crate::shared::Shared;
use crate::state::{ConsumerMember, Group, MemberState};

/// Maximum length of a subscription pattern, in bytes.
const MAX_PATTERN_BYTES: usize = 1_024;
/// Maximum size of a compiled pattern, in bytes. A pattern is matched against every topic, in a
/// time that grows with this size. Without the limit, a short pattern of nested repetitions could
/// block the coordinator for seconds.
const MAX_COMPILED_PATTERN_BYTES: usize = 128 * 1024;
/// Each time the number of members in all groups grows by this much, the heartbeat interval grows
/// by its configured base value.
const MEMBERS_AT_SHORTEST_INTERVAL: usize = 5_000;
/// The number of heartbeats that must fit into a session if a group overrides only one of the two.
const MIN_HEARTBEATS_PER_SESSION: u32 = 3;

impl GroupCoordinator {
    pub(super) fn heartbeat(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        mut beat: Shared<Heartbeat>,
        viewer: Option<Viewer>,
    ) {
        let group = view.state.group(&beat.group).and_then(Group::consumer);
        let member = group.and_then(|group| group.member(&beat.member));
        if member.is_some_and(|member| member.missed_a_revocation(&beat)) {
            // Ignore the reported partitions, which would get the member fenced. It will release
            // them once the response repeats the revocation.
            beat.make_mut().owned = None;
        }
        let mut trial = self.trial(view, &beat);
        if let (Ok(changes), Some(member)) = (&mut trial, member)
            && self.repeats_a_grant(member, &beat, *changes)
        {
            // Do not propose the change yet. The response first repeats the current assignment.
            *changes = false;
        }
        // A join that the applied state rejects may still succeed below.
        if trial.is_ok() || beat.epoch == Epoch::JOIN && member.is_none() {
            self.note_viewer(view, &beat, member.map(Arc::as_ref), viewer);
        }
        match trial {
            // Propose this join or leave although the applied state rejects it, because an earlier
            // request may still be in flight. A client that closes immediately leaves before its
            // join is applied; rejecting the leave would keep a member that consumes nothing. A
            // restarted static member may join before its previous leave is applied; rejecting the
            // join would stop the client permanently.
            Err(GroupError::UnknownMember | GroupError::UnreleasedInstance)
                if beat.epoch <= Epoch::JOIN && !self.is_full() =>
            {
                self.starts_change(view, &beat);
                self.push(Op::Heartbeat(beat.clone()), Waiter::Heartbeat(ticket, beat));
            }
            Err(GroupError::UnreleasedInstance) => self.defer(ticket),
            Err(GroupError::OtherProtocol(_)) if view.topics.allows_extensions() => {
                self.upgrade(view, ticket, beat);
            }
            Err(error) => self.replies.push((ticket, Response::Heartbeat(Err(error)))),
            Ok(true) if self.is_full() => {
                self.touch(view, &beat.group, &beat.member);
                self.defer(ticket);
            }
            Ok(true) => {
                self.starts_change(view, &beat);
                self.push(Op::Heartbeat(beat.clone()), Waiter::Heartbeat(ticket, beat));
            }
            Ok(false) => {
                self.touch(view, &beat.group, &beat.member);
                let response = self.build_response(view, &beat, false);
                self.replies.push((ticket, Response::Heartbeat(response)));
            }
        }
    }

    /// Returns whether the response must repeat the member's assignment before any partition is
    /// revoked. A member that missed the response that granted a partition never acknowledges its
    /// revocation, so the next owner would wait until the member is fenced.
    fn repeats_a_grant(
        &mut self,
        member: &ConsumerMember,
        beat: &Heartbeat,
        changes: bool,
    ) -> bool {
        let Some(session) = self.local(&beat.group).sessions.get_mut(&beat.member) else {
            return false;
        };
        let repeats = session.may_lack_a_grant
            && beat.epoch == member.epoch
            && beat.has_no_optional_fields()
            && member.assigned.iter().any(|p| !member.target.contains(p));
        session.may_lack_a_grant = changes && !repeats && member.state == MemberState::Unreleased;
        repeats
    }

    /// Asks the client to retry later, because too many operations wait to be committed.
    pub(super) fn defer(&mut self, ticket: Ticket) {
        let refused = Response::Heartbeat(Err(GroupError::LoadInProgress));
        self.replies.push((ticket, refused));
    }

    /// Prepares for replicating a heartbeat. It extends the member's session, or for a join decides
    /// whether the client must wait because it has repeatedly joined and left.
    fn starts_change(&mut self, view: View<'_>, beat: &Heartbeat) {
        if beat.epoch != Epoch::JOIN {
            // The heartbeat extends the session now, however long replication takes.
            self.touch(view, &beat.group, &beat.member);
            return;
        }
        let group = view.state.group(&beat.group).and_then(Group::consumer);
        let max_delay = self.config.max_flap_delay;
        let local = self.groups.entry(beat.group.clone()).or_default();
        (local.flapping).joins(view.now, beat.into(), group, max_delay);
    }

    /// Applies the heartbeat to a copy of the group, and returns whether it changes anything. Only
    /// a heartbeat that does is proposed to Raft.
    fn trial(&self, view: View<'_>, beat: &Heartbeat) -> Result<bool, GroupError> {
        if let Some(name) = beat.assignor.as_deref().filter(|name| !name.is_empty())
            && AssignorKind::by_name(name).is_none()
        {
            return Err(GroupError::UnsupportedAssignor(name.to_owned()));
        }
        if let Some(pattern) = &beat.pattern {
            compile(pattern)?;
        }
        let mut group = if beat.epoch == Epoch::JOIN {
            let nothing = beat.topics.is_none() && beat.pattern.is_none();
            if nothing || beat.rebalance_timeout_ms.is_none() {
                return Err(GroupError::InvalidRequest(
                    "a joining member must send its topics and its rebalance timeout".to_owned(),
                ));
            }
            let group = view.state.group_or_new(&beat.group)?;
            let before = group.consumer().and_then(|c| c.member(&beat.member));
            // Otherwise two members could have the same instance id, which the assignors reject.
            if before.is_some_and(|m| beat.instance.is_some() && m.instance != beat.instance) {
                return Err(GroupError::InvalidRequest(
                    "a member cannot change its group.instance.id".to_owned(),
                ));
            }
            group
        } else {
            let group = view.state.group(&beat.group);
            group.cloned().ok_or(GroupError::UnknownMember)?
        };
        group.heartbeat(beat, view.state.clock())
    }

    pub(super) fn heartbeat_applied(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        beat: Shared<Heartbeat>,
        result: OpResult,
    ) {
        if let Err(error) = result {
            self.replies.push((ticket, Response::Heartbeat(Err(error))));
            return;
        }
        let Some(group) = view.state.group(&beat.group) else {
            let gone = Response::Heartbeat(Err(GroupError::UnknownMember));
            self.replies.push((ticket, gone));
            return;
        };
        if matches!(beat.epoch, Epoch::LEAVE | Epoch::LEAVE_STATIC) {
            // A static member's temporary leave moves no partitions, so it does not count towards
            // delaying a client that repeatedly joins and leaves.
            if beat.epoch == Epoch::LEAVE {
                let members = group.consumer().into_iter().flat_map(|c| c.members());
                let flapping = &mut self.local(&beat.group).flapping;
                flapping.left(view.now, ClientIdentity::from(&*beat), members);
            }
            let response = HeartbeatAnswer {
                member: beat.member.clone(),
                epoch: beat.epoch,
                interval_ms: 0,
                assignment: None,
            };
            self.replies
                .push((ticket, Response::Heartbeat(Ok(response))));
            return;
        }
        self.arm_session(view, group, &beat.member);
        self.note_static_join(view, &beat);
        let local = self.local(&beat.group);
        if beat.epoch == Epoch::JOIN
            && let Some((earlier, _)) = local.parked.remove(&beat.member)
        {
            // Only a member's latest join waits for the target assignment. If an earlier, abandoned
            // join were proposed again too, the two would alternate forever, or the member would be
            // fenced because the earlier join's response is never delivered.
            let refused = Response::Heartbeat(Err(GroupError::LoadInProgress));
            self.replies.push((earlier, refused));
        }
        let member = group.consumer().and_then(|c| c.member(&beat.member));
        if let Some(member) = member {
            self.arm_revocation(view, &beat.group, member);
            if member.epoch == Epoch::JOIN {
                self.want_plan(view, group);
                let local = self.local(&beat.group);
                let planned = group
                    .consumer()
                    .is_some_and(|c| c.target_epoch > Epoch::JOIN);
                if planned && local.flapping.withholds(view.now, &beat.member) {
                    // The client has repeatedly joined and left, so target assignments omit it for
                    // now. Complete its join with an empty assignment.
                    self.push(Op::Heartbeat(beat.clone()), Waiter::Heartbeat(ticket, beat));
                    return;
                }
                local.parked.insert(beat.member.clone(), (ticket, beat));
                return;
            }
        }
        let response = self.build_response(view, &beat, true);
        self.replies.push((ticket, Response::Heartbeat(response)));
    }

    /// Fences a member whose join succeeded but whose response could not be delivered.
    ///
    /// Clients that close before they learn that they have joined send no leave, so their
    /// partitions would go unconsumed for a whole session. A client that only lost its connection
    /// joins again.
    pub fn join_undelivered(&mut self, group: GroupId, answer: &HeartbeatAnswer) {
        let again = self.groups.get(&group);
        if !self.leading || again.is_some_and(|local| local.parked.contains_key(&answer.member)) {
            return;
        }
        let op = Op::Fence {
            group,
            member: answer.member.clone(),
            epoch: answer.epoch,
        };
        self.push(op, Waiter::Nobody);
    }

    /// Builds the response from the applied state.
    fn build_response(
        &mut self,
        view: View<'_>,
        beat: &Heartbeat,
        changed: bool,
    ) -> Result<HeartbeatAnswer, GroupError> {
        let group = view.state.group(&beat.group);
        let group = group.ok_or(GroupError::UnknownMember)?;
        let consumer = group.consumer().ok_or(GroupError::UnknownMember)?;
        let member = consumer.member(&beat.member);
        let member = member.ok_or(GroupError::UnknownMember)?;
        let interval_ms = self.interval_ms(view, group);
        let session = self.local(&beat.group).sessions.get_mut(&beat.member);
        let mut send_assignment = true;
        if let Some(session) = session {
            // A response may be lost, so the assignment is repeated until the client confirms it.
            if changed || beat.owned.is_some() {
                let confirms = beat.owned.as_ref() == Some(&member.assigned);
                session.confirmed = confirms.then(|| member.assigned.clone());
            }
            send_assignment = session.confirmed.as_ref() != Some(&member.assigned)
                || beat.epoch != member.epoch
                || member.state != MemberState::Stable;
        }
        Ok(HeartbeatAnswer {
            member: member.id.clone(),
            epoch: member.epoch,
            interval_ms,
            assignment: send_assignment.then(|| member.assigned.clone()),
        })
    }

    fn interval_ms(&self, view: View<'_>, group: &Group) -> u32 {
        let members = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let config = &self.config;
        let busy = members(self.members / MEMBERS_AT_SHORTEST_INTERVAL).saturating_add(1);
        let usual = (config.heartbeat_interval * busy).min(config.max_heartbeat_interval);
        let own = view.topics.overrides(group.id());
        let settled = match (own.heartbeat_interval, own.session_timeout) {
            (None, None) => usual,
            (Some(interval), Some(_)) => interval,
            // If the group overrides only one of the two settings, shorten the interval so that the
            // sessions of live members do not expire.
            (interval, session) => {
                let session = session.unwrap_or(config.consumer_session_timeout);
                let interval = interval.unwrap_or(usual);
                interval.min(session / MIN_HEARTBEATS_PER_SESSION)
            }
        };
        let settling = (config.unsettled_heartbeat_interval * busy).min(settled);
        let interval = if group.phase() == crate::state::GroupPhase::Stable {
            settled
        } else {
            settling
        };
        u32::try_from(interval.as_millis()).unwrap_or(u32::MAX)
    }

    /// Starts the timer that fences the member if it does not release its revoked partitions in
    /// time.
    pub(super) fn arm_revocation(
        &mut self,
        view: View<'_>,
        group: &GroupId,
        member: &ConsumerMember,
    ) {
        if member.state == MemberState::Unrevoked {
            let timeout = Duration::from_millis(member.rebalance_timeout_ms.into());
            let timer = Timer::Revocation(group.clone(), member.id.clone(), member.epoch);
            self.timers.at(view.now + timeout, timer);
        }
    }

    pub(super) fn revocation_due(
        &mut self,
        view: View<'_>,
        group: GroupId,
        member: MemberId,
        epoch: Epoch,
    ) {
        let found = view.state.group(&group).and_then(Group::consumer);
        let known = found.and_then(|c| c.member(&member));
        let late = known.filter(|m| m.state == MemberState::Unrevoked && m.epoch == epoch);
        if let Some(late) = late {
            let op = Op::Fence {
                group: group.clone(),
                member,
                epoch,
            };
            self.push(op, Waiter::Fenced(group, Arc::clone(late)));
        }
    }

    /// Proposes again the joins that waited for a new target assignment. This time each member
    /// receives its partitions.
    pub(super) fn release_parked(&mut self, view: View<'_>, group: &GroupId) {
        let parked = std::mem::take(&mut self.local(group).parked);
        let members = view.state.group(group).and_then(Group::consumer);
        let waits = |id: &MemberId| members?.member(id).filter(|m| m.epoch == Epoch::JOIN);
        for (ticket, mut beat) in parked.into_values() {
            if waits(&beat.member).is_none() {
                // The member has left, perhaps temporarily, or was removed. Only a new request from
                // the member may rejoin it.
                let gone = Response::Heartbeat(Err(GroupError::UnknownMember));
                self.replies.push((ticket, gone));
                continue;
            }
            beat.make_mut().owned = Some(Partitions::default());
            let op = Op::Heartbeat(beat.clone());
            self.push(op, Waiter::Heartbeat(ticket, beat));
        }
    }
}

/// Replaces each `\Q...\E` section with its escaped text. KIP-848 defines patterns by RE2/J, which
/// supports this quoting; `regex_lite` does not.
fn without_quotes(pattern: &str) -> Cow<'_, str> {
    if !pattern.contains("\\Q") {
        return pattern.into();
    }
    let mut plain = String::with_capacity(pattern.len());
    let mut rest = pattern;
    while let Some(at) = rest.find('\\') {
        plain.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(quoted) = rest.strip_prefix("\\Q") {
            let (literal, after) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            plain.push_str(&regex_lite::escape(literal));
            rest = after;
        } else {
            // Copy the backslash and the character that it escapes, which may be another backslash.
            let escaped = rest[1..].chars().next().map_or(0, char::len_utf8);
            plain.push_str(&rest[..=escaped]);
            rest = &rest[1 + escaped..];
        }
    }
    plain.push_str(rest);
    plain.into()
}

/// Compiles a subscription pattern, which must match a topic's whole name. Returns `None` for an
/// empty pattern.
pub(crate) fn compile(pattern: &str) -> Result<Option<regex_lite::Regex>, GroupError> {
    if pattern.is_empty() {
        return Ok(None);
    }
    if pattern.len() > MAX_PATTERN_BYTES {
        let text = format!(
            "it has {} bytes; the limit is {MAX_PATTERN_BYTES}",
            pattern.len()
        );
        return Err(GroupError::InvalidRegex(text));
    }
    let build = |pattern: &str| {
        regex_lite::RegexBuilder::new(pattern)
            .size_limit(MAX_COMPILED_PATTERN_BYTES)
            .build()
            .map_err(|e| GroupError::InvalidRegex(e.to_string()))
    };
    let pattern = without_quotes(pattern);
    // Compile the bare pattern first: `a)|(b` is valid inside the parentheses and would escape the
    // anchors.
    build(&pattern)?;
    build(&format!("^(?:{pattern})$")).map(Some)
}
