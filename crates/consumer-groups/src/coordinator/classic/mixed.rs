//! Serves classic members in a group of the consumer protocol (KIP-848).
//!
//! The coordinator assigns the partitions, so there is no join barrier and no group leader. A
//! JoinGroup reports what the member owns and moves it one step towards its target. SyncGroup
//! returns its assignment, and Heartbeat tells it when to join again.

use std::sync::Arc;

use super::admission::MAX_ROUND_BYTES;
use super::embedded::{Subscription, encode_assignment};
use super::join::millis;
use crate::command::{ClassicDetails, ClassicJoin, Heartbeat, Op, OpResult};
use crate::coordinator::requests::{
    ClassicHeartbeat, JoinRequest, Joined, Response, SyncRequest, Synced, Ticket,
};
use crate::coordinator::{GroupCoordinator, View, Waiter};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{MAX_GROUP_MEMBERS, MemberId};
use crate::state::{CONSUMERS, ConsumerGroup, MemberState};

impl GroupCoordinator {
    pub(super) fn join_mixed(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        request: JoinRequest,
        group: &ConsumerGroup,
    ) {
        self.abandon_round(view, &request.group);
        match self.admit_mixed(view, &request, group) {
            Err(error) => self.replies.push((ticket, Response::Joined(Err(error)))),
            Ok(join) => {
                let id = join.heartbeat.member.clone();
                self.touch(view, &request.group, &id);
                let waiter = Waiter::ClassicJoin(ticket, Box::new(request), id);
                self.push(Op::ClassicJoin(Box::new(join)), waiter);
            }
        }
    }

    /// Validates a join, and translates it to the consumer protocol.
    fn admit_mixed(
        &mut self,
        view: View<'_>,
        request: &JoinRequest,
        group: &ConsumerGroup,
    ) -> Result<ClassicJoin, GroupError> {
        self.validate_join(request)?;
        let first = request.protocols.first();
        let first = first.filter(|_| request.protocol_type == CONSUMERS);
        let subscription = first.and_then(|(_, bytes)| Subscription::parse(bytes, view.topics));
        let subscription = subscription.ok_or(GroupError::InconsistentProtocol)?;
        let details = ClassicDetails {
            session_timeout_ms: request.session_timeout_ms,
            protocols: request.protocols.clone(),
        };
        let by_instance = request.instance.as_ref().and_then(|i| group.member_of(i));
        let before = request.member.as_ref().or_else(|| Some(&by_instance?.id));
        check_fit(group, before, &details)?;
        let max_flap_delay = self.config.max_flap_delay;
        let local = self.local(&request.group);
        let (member, is_new) = match &request.member {
            Some(id) if local.pending_ids.remove(id).is_some() => (id.clone(), true),
            Some(id) => {
                group.check_classic(id, request.instance.as_ref())?;
                (id.clone(), false)
            }
            None if by_instance.is_some() => (request.fresh_id.clone(), true),
            None if group.member_count() >= MAX_GROUP_MEMBERS => {
                return Err(GroupError::GroupMaxSize(MAX_GROUP_MEMBERS));
            }
            None => {
                let (flapping, who) = (&mut local.flapping, request.into());
                if flapping.refuses(view.now, who, group.members(), max_flap_delay) {
                    return Err(GroupError::LoadInProgress);
                }
                (self.issue_id(view, request)?, true)
            }
        };
        let heartbeat = Heartbeat {
            group: request.group.clone(),
            member,
            instance: request.instance.clone(),
            epoch: Epoch::JOIN,
            rack: subscription.rack,
            client: request.client.clone(),
            rebalance_timeout_ms: Some(request.rebalance_timeout_ms),
            topics: Some(subscription.topics),
            pattern: Some(String::new()),
            assignor: Some(String::new()),
            owned: Some(subscription.owned),
        };
        Ok(ClassicJoin {
            heartbeat,
            is_new,
            details,
        })
    }

    pub(in crate::coordinator) fn classic_join_applied(
        &mut self,
        view: View<'_>,
        ticket: Ticket,
        request: &JoinRequest,
        id: MemberId,
        result: OpResult,
    ) {
        let group = view.state.group(&request.group);
        let answer = result.and_then(|()| {
            let consumer = group.and_then(|group| group.consumer());
            let consumer = consumer.ok_or(GroupError::Superseded)?;
            let (member, details) = consumer.check_classic(&id, request.instance.as_ref())?;
            self.touch(view, &request.group, &id);
            self.arm_revocation(view, &request.group, member);
            if let Some(session) = self.local(&request.group).sessions.get_mut(&id) {
                session.step_deadline = Some(view.now + millis(member.rebalance_timeout_ms));
            }
            Ok(Joined {
                generation: member.epoch,
                protocol_type: CONSUMERS.to_owned(),
                protocol: preferred(details),
                leader: String::new(),
                member: id,
                members: Vec::new(),
                skip_assignment: false,
            })
        });
        let answer = answer.map_err(|error| match error {
            // The group has been downgraded.
            GroupError::Superseded => GroupError::RebalanceInProgress,
            error => error,
        });
        self.replies.push((ticket, Response::Joined(answer)));
    }

    pub(super) fn sync_mixed(
        &mut self,
        view: View<'_>,
        request: &SyncRequest,
        group: &ConsumerGroup,
    ) -> Result<Synced, GroupError> {
        let (member, details) = group.check_classic(&request.member, request.instance.as_ref())?;
        member.check_generation(request.generation)?;
        // A member that joined before the upgrade expects the assignor that the group chose then.
        let protocol = request.protocol.clone();
        let protocol = protocol.unwrap_or_else(|| preferred(details));
        let of_type = request.protocol_type.as_deref().unwrap_or(CONSUMERS);
        if of_type != CONSUMERS || !details.supports(&protocol) {
            return Err(GroupError::InconsistentProtocol);
        }
        self.touch(view, &request.group, &member.id);
        // A member that must revoke partitions learns of that only from this response.
        if member.epoch < group.target_epoch() && member.state != MemberState::Unrevoked {
            return Err(GroupError::RebalanceInProgress);
        }
        if let Some(session) = self.local(&request.group).sessions.get_mut(&member.id) {
            session.step_deadline = None;
        }
        Ok(Synced {
            protocol_type: CONSUMERS.to_owned(),
            protocol,
            assignment: encode_assignment(details, &member.assigned, view.topics),
        })
    }

    pub(super) fn heartbeat_mixed(
        &mut self,
        view: View<'_>,
        request: &ClassicHeartbeat,
        group: &ConsumerGroup,
    ) -> OpResult {
        let (member, _) = group.check_classic(&request.member, request.instance.as_ref())?;
        member.check_generation(request.generation)?;
        self.touch(view, &request.group, &member.id);
        let must_rejoin = group.must_rejoin(member);
        if let Some(session) = self.local(&request.group).sessions.get_mut(&member.id) {
            // Heartbeats must not keep a member that never takes its next step.
            let is_late = session.step_deadline.take_if(|at| *at < view.now).is_some();
            if must_rejoin {
                let deadline = view.now + millis(member.rebalance_timeout_ms);
                session.step_deadline.get_or_insert(deadline);
            }
            if is_late {
                let op = Op::Fence {
                    group: request.group.clone(),
                    member: member.id.clone(),
                    epoch: member.epoch,
                };
                let waiter = Waiter::Fenced(request.group.clone(), Arc::clone(member));
                self.push(op, waiter);
            }
        }
        if must_rejoin {
            Err(GroupError::RebalanceInProgress)
        } else {
            Ok(())
        }
    }
}

fn preferred(details: &ClassicDetails) -> String {
    let first = details.protocols.first();
    first.map(|(name, _)| name.clone()).unwrap_or_default()
}

/// Checks that the classic members could form a classic group: they have an assignor in common, and
/// fit into one Raft command. `before` is the joining member's previous id, if any.
fn check_fit(
    group: &ConsumerGroup,
    before: Option<&MemberId>,
    joining: &ClassicDetails,
) -> Result<(), GroupError> {
    let others = || group.classic_members().filter(|m| Some(m.0) != before);
    let mut names = joining.protocols.iter().map(|(name, _)| name);
    if !names.any(|name| others().all(|(_, other)| other.supports(name))) {
        return Err(GroupError::InconsistentProtocol);
    }
    // Count the member id twice, because it starts with the client id, which a generation also
    // stores.
    let sizes = others().map(|(id, other)| 2 * id.as_str().len() + other.estimated_bytes());
    let length = sizes.sum::<usize>() + joining.estimated_bytes();
    if length > MAX_ROUND_BYTES {
        let max = MAX_ROUND_BYTES;
        return Err(GroupError::TooLarge { length, max });
    }
    Ok(())
}
