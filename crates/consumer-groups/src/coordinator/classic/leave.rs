//! Handles LeaveGroup, and the rebalance that follows a removal.

use crate::command::{Op, OpResult};
use crate::coordinator::flapping::ClientIdentity;
use crate::coordinator::requests::{LeaveRequest, Leaving, Response, Ticket};
use crate::coordinator::{GroupCoordinator, View, Waiter};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, MemberId};
use crate::state::Group;

/// If more members than this are removed at once, their clients are unlikely to be the cause. The
/// removal then does not count towards delaying clients that repeatedly join and leave.
const MAX_FLAPPING: usize = 16;

impl GroupCoordinator {
    pub(in crate::coordinator) fn leave(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        request: LeaveRequest,
    ) {
        let group = view.state.group(&request.group);
        let mut gone = Vec::new();
        let mut results = Vec::with_capacity(request.members.len());
        for leaving in &request.members {
            let (outcome, to_remove) = self.leave_one(group, &request.group, leaving);
            gone.extend(to_remove);
            results.push(outcome);
        }
        let reply = (ticket, Response::Left(Ok(results)));
        if gone.is_empty() {
            self.replies.push(reply);
            self.barrier_due(view, &request.group);
        } else {
            self.remove_classic(view, &request.group, None, gone, Some(reply));
        }
    }

    /// Returns the result for one leaving member, and its id if it must be removed from the
    /// replicated state.
    fn leave_one(
        &mut self,
        group: Option<&Group>,
        group_id: &GroupId,
        leaving: &Leaving,
    ) -> (OpResult, Option<MemberId>) {
        let consumer = group.and_then(Group::consumer);
        let classic = group.and_then(Group::classic);
        let local = self.local(group_id);
        let by_instance = leaving.instance.as_ref().map(|instance| {
            let joined = local.barrier.as_ref().and_then(|b| b.member_of(instance));
            let classic = classic.and_then(|c| c.member_of(instance)).map(|m| &m.id);
            let consumer = consumer.and_then(|c| c.member_of(instance)).map(|m| &m.id);
            joined.or(classic).or(consumer).cloned()
        });
        let id = match (by_instance, &leaving.member) {
            (Some(None), _) => return (Err(GroupError::UnknownMember), None),
            (Some(Some(current)), Some(reported)) if current != *reported => {
                return (Err(GroupError::FencedInstance), None);
            }
            (Some(Some(current)), _) => current,
            (None, Some(reported)) => reported.clone(),
            (None, None) => return (Err(GroupError::UnknownMember), None),
        };
        let pending = local.pending_ids.remove(&id).is_some();
        let is_committing = local
            .barrier
            .as_ref()
            .is_some_and(|b| b.proposing.is_some() && b.has(&id));
        let joined = local.barrier.as_mut().and_then(|b| {
            b.forget(&id);
            b.remove(&id)
        });
        let had_joined = joined.is_some();
        let unknown = || Response::Joined(Err(GroupError::UnknownMember));
        self.replies
            .extend(joined.map(|ticket| (ticket, unknown())));
        let persisted = classic.is_some_and(|c| c.member(&id).is_some())
            || consumer.is_some_and(|c| c.member(&id).is_some());
        // If `is_committing`, the generation being committed will add the member to the replicated
        // state.
        if persisted || is_committing {
            (Ok(()), Some(id))
        } else if pending || had_joined {
            (Ok(()), None)
        } else {
            (Err(GroupError::UnknownMember), None)
        }
    }

    /// Removes members if `epoch` is `None` or still the group's epoch. The remaining members must
    /// rejoin.
    pub(in crate::coordinator) fn remove_classic(
        &mut self,
        view: View<'_>,
        group: &GroupId,
        epoch: Option<Epoch>,
        members: Vec<MemberId>,
        reply: Option<(Ticket, Response)>,
    ) {
        if let Some(classic) = view.state.group(group).and_then(Group::classic)
            && members.len() <= MAX_FLAPPING
        {
            for gone in members.iter().filter_map(|id| classic.member(id)) {
                let stay = classic.members().filter(|m| !members.contains(&m.id));
                let flapping = &mut self.local(group).flapping;
                flapping.left(view.now, ClientIdentity::from(gone), stay);
            }
        }
        if let Some(mixed) = view.mixed(group).filter(|_| members.len() <= MAX_FLAPPING) {
            let classic = members.iter().filter(|id| mixed.is_classic(id));
            for gone in classic.filter_map(|id| mixed.member(id)) {
                let stay = mixed.members().filter(|m| !members.contains(&m.id));
                let flapping = &mut self.local(group).flapping;
                flapping.left(view.now, ClientIdentity::from(gone), stay);
            }
        }
        if let Some(barrier) = &mut self.local(group).barrier {
            members.iter().for_each(|id| barrier.forget(id));
        }
        let op = Op::RemoveMembers {
            group: group.clone(),
            epoch,
            members,
        };
        self.push(op, Waiter::Removed(group.clone(), reply));
        self.barrier_due(view, group);
    }

    pub(in crate::coordinator) fn rebalance_remaining(&mut self, view: View<'_>, group: &GroupId) {
        let classic = view.state.group(group).and_then(Group::classic);
        let must_rejoin = classic.is_some_and(|c| c.rejoin);
        match &mut self.local(group).barrier {
            // A rebalance may have started while the removal was being committed.
            Some(barrier) => {
                barrier.retain(|id| classic.is_some_and(|c| c.member(id).is_some()));
            }
            None if must_rejoin => self.start_barrier(view, group, false),
            None => {}
        }
        self.barrier_due(view, group);
    }
}
