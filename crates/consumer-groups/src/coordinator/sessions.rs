//! Member sessions. The coordinator removes a member that sends nothing for its session timeout.

use std::sync::Arc;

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
                .map(|m| std::time::Duration::from_millis(m.session_timeout_ms.into())),
            (None, Some(consumer)) => consumer
                .member(member)
                .map(|_| self.config.consumer_session_timeout),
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
            confirmed: None,
            may_lack_a_grant: false,
        });
        session.deadline = deadline;
        if !armed {
            self.members += 1;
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

    pub(super) fn session_due(&mut self, view: View<'_>, group: &GroupId, member: &MemberId) {
        let Some(local) = self.groups.get_mut(group) else {
            return;
        };
        let Some(deadline) = local.sessions.get(member).map(|session| session.deadline) else {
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
        let timer = Timer::Session(group.clone(), member.clone());
        if deadline > view.now {
            self.timers.at(deadline, timer);
            return;
        }
        // Restart the timer before proposing the removal. If the removal is rejected as outdated,
        // the member gets one more session timeout.
        self.arm_session(view, found, member);
        let next = self.groups.get(group).and_then(|l| l.sessions.get(member));
        let next = next.map_or(view.now, |session| session.deadline);
        self.timers.at(next, timer);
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
