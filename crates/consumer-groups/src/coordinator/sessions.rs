//! Member sessions. The coordinator removes a member that sends nothing for its session timeout.

use std::sync::Arc;
use std::time::Duration;

use super::timers::Timer;
use super::{GroupCoordinator, Session, View, Waiter};
use crate::command::Op;
use crate::ids::{GroupId, MemberId};
use crate::state::Group;

impl GroupCoordinator {
    pub(super) fn arm_session(&mut self, view: View<'_>, group: &Group, member: &MemberId) {
        let length = match (group.classic(), group.consumer()) {
            (Some(classic), _) => classic
                .member(member)
                .map(|m| Duration::from_millis(m.session_timeout_ms.into())),
            (None, Some(consumer)) => consumer.member(member).map(|_| {
                let classic = consumer.classic_details(member);
                let classic = classic.map(|c| Duration::from_millis(c.session_timeout_ms.into()));
                let own = classic.or_else(|| view.topics.overrides(group.id()).session_timeout);
                own.unwrap_or(self.config.consumer_session_timeout)
            }),
            (None, None) => None,
        };
        let Some(length) = length else {
            return;
        };
        let deadline = view.now + length;
        let local = self.local(group.id());
        let armed = local.sessions.contains_key(member);
        let session = local.sessions.entry(member.clone()).or_insert(Session {
            deadline,
            timer: deadline,
            step_deadline: None,
            confirmed: None,
            may_lack_a_grant: false,
        });
        session.deadline = deadline;
        // A shortened timeout needs an earlier timer.
        if !armed || deadline < session.timer {
            session.timer = deadline;
            self.members += usize::from(!armed);
            let timer = Timer::Session(group.id().clone(), member.clone());
            self.timers.at(deadline, timer);
        }
    }

    /// Extends the member's session.
    pub(super) fn touch(&mut self, view: View<'_>, group: &GroupId, member: &MemberId) {
        if let Some(found) = view.state.group(group) {
            self.arm_session(view, found, member);
        }
    }

    fn restart_timer(&mut self, group: &GroupId, member: &MemberId) {
        let local = self.groups.get_mut(group);
        if let Some(session) = local.and_then(|local| local.sessions.get_mut(member)) {
            session.timer = session.deadline;
            let timer = Timer::Session(group.clone(), member.clone());
            self.timers.at(session.deadline, timer);
        }
    }

    pub(super) fn session_due(&mut self, view: View<'_>, group: &GroupId, member: &MemberId) {
        let Some(local) = self.groups.get_mut(group) else {
            return;
        };
        // Ignore a timer that an earlier one has replaced.
        let session = local.sessions.get(member).filter(|s| s.timer <= view.now);
        let Some(deadline) = session.map(|session| session.deadline) else {
            return;
        };
        // A member that waits for the coordinator's response does not time out.
        let waits = local.barrier.as_ref().is_some_and(|b| b.has(member))
            || local.syncs.contains_key(member);
        let found = view.state.group(group);
        let exists = found.is_some_and(|g| {
            g.classic().is_some_and(|c| c.member(member).is_some())
                || g.consumer().is_some_and(|c| c.member(member).is_some())
        });
        let (Some(found), true) = (found, exists) else {
            local.sessions.remove(member);
            self.members = self.members.saturating_sub(1);
            if local.is_idle() {
                self.groups.remove(group);
            }
            return;
        };
        if deadline > view.now {
            self.restart_timer(group, member);
            return;
        }
        // Restart the timer before proposing the removal. If the removal is rejected as outdated,
        // the member gets one more session timeout.
        self.arm_session(view, found, member);
        self.restart_timer(group, member);
        if waits {
            return;
        }
        if let Some(consumer) = found.consumer() {
            if let Some(known) = consumer.member(member) {
                let op = Op::Fence {
                    group: group.clone(),
                    member: member.clone(),
                    epoch: known.epoch,
                };
                self.push(op, Waiter::Fenced(group.clone(), Arc::clone(known)));
            }
        } else {
            let epoch = Some(found.epoch);
            self.remove_classic(view, group, epoch, vec![member.clone()], None);
        }
    }
}
