//! Decides whether a JoinGroup request is admitted, and under which member id.

use std::time::Duration;

use rivven_core_types::limits::MAX_COMMAND_BYTES;

use super::barrier::Barrier;
use super::join::millis;
use crate::command::ClassicMember;
use crate::coordinator::requests::JoinRequest;
use crate::coordinator::timers::Timer;
use crate::coordinator::{GroupCoordinator, View};
use crate::error::GroupError;
use crate::ids::{MAX_GROUP_MEMBERS, MemberId};
use crate::state::{CONSUMERS, ClassicGroup, Group};

/// Maximum time for which an issued member id stays valid if it is not used.
const PENDING_ID_TTL: Duration = Duration::from_secs(60);
/// Maximum number of issued but unused member ids per group.
const MAX_PENDING_IDS: usize = 20_000;
/// Maximum total size of one member's subscriptions, in bytes. A client sends one subscription per
/// assignor.
const MAX_PROTOCOL_BYTES: usize = 1024 * 1024;
/// Maximum total encoded size of a generation's members, in bytes. They are committed as one Raft
/// command, which also needs space for the generation's own fields.
pub(super) const MAX_ROUND_BYTES: usize = MAX_COMMAND_BYTES - 128 * 1024;

impl GroupCoordinator {
    /// Validates a join, and returns the id under which the member joins.
    pub(super) fn admit(
        &mut self,
        view: View<'_>,
        group: Option<&Group>,
        request: &JoinRequest,
    ) -> Result<MemberId, GroupError> {
        self.validate_join(request)?;
        if let Some(group) = group
            && group.consumer().is_some_and(|c| c.member_count() > 0)
        {
            return Err(if request.protocol_type == CONSUMERS {
                GroupError::OtherProtocol(group.id.clone())
            } else {
                GroupError::InconsistentProtocol
            });
        }
        let classic = group
            .and_then(Group::classic)
            .filter(|c| c.member_count() > 0);
        let max_flap_delay = self.config.max_flap_delay;
        let local = self.local(&request.group);
        let barrier = local.barrier.as_deref();
        let of_type = match barrier {
            Some(barrier) => (!barrier.is_empty()).then_some(barrier.protocol_type.as_str()),
            None => classic.map(|c| c.protocol_type.as_str()),
        };
        if of_type.is_some_and(|t| t != request.protocol_type) {
            return Err(GroupError::InconsistentProtocol);
        }
        let by_instance = request.instance.as_ref().and_then(|instance| {
            let current = classic.and_then(|c| c.member_of(instance)).map(|m| &m.id);
            barrier.and_then(|b| b.member_of(instance)).or(current)
        });
        let before = request.member.as_ref().or(by_instance);
        let accepted = match (barrier, classic) {
            (Some(barrier), _) => barrier.accepts(before, request),
            (None, Some(classic)) => classic.accepts(before, &request.protocols),
            (None, None) => true,
        };
        if !accepted {
            return Err(GroupError::InconsistentProtocol);
        }
        check_capacity(barrier, classic, before, request)?;
        let members = barrier.map_or_else(
            || classic.map_or(0, ClassicGroup::member_count),
            Barrier::len,
        );
        let known = |id: &MemberId| {
            classic.is_some_and(|c| c.member(id).is_some()) || barrier.is_some_and(|b| b.has(id))
        };
        match (&request.member, &request.instance) {
            (Some(id), Some(_)) => match by_instance {
                None => Err(GroupError::UnknownMember),
                Some(current) if current != id => Err(GroupError::FencedInstance),
                Some(_) => Ok(id.clone()),
            },
            (Some(id), None) if known(id) => Ok(id.clone()),
            (Some(id), None) => match local.pending_ids.remove(id) {
                Some(_) if members >= MAX_GROUP_MEMBERS => {
                    Err(GroupError::GroupMaxSize(MAX_GROUP_MEMBERS))
                }
                Some(_) => Ok(id.clone()),
                None => Err(GroupError::UnknownMember),
            },
            (None, _) if by_instance.is_none() && members >= MAX_GROUP_MEMBERS => {
                Err(GroupError::GroupMaxSize(MAX_GROUP_MEMBERS))
            }
            (None, _)
                if by_instance.is_none()
                    && classic.is_some_and(|c| {
                        let who = request.into();
                        let flapping = &mut local.flapping;
                        flapping.refuses(view.now, who, c.members(), max_flap_delay)
                    }) =>
            {
                Err(GroupError::LoadInProgress)
            }
            (None, _) => self.issue_id(view, request),
        }
    }

    /// Validates the parts of a join that do not depend on the group.
    pub(super) fn validate_join(&self, request: &JoinRequest) -> Result<(), GroupError> {
        let (min, max) = (
            self.config.min_session_timeout,
            self.config.max_session_timeout,
        );
        let session = millis(request.session_timeout_ms);
        if session < min || session > max {
            let ms = |d: Duration| u32::try_from(d.as_millis()).unwrap_or(u32::MAX);
            return Err(GroupError::InvalidSessionTimeout {
                min_ms: ms(min),
                max_ms: ms(max),
            });
        }
        let bytes: usize = request
            .protocols
            .iter()
            .map(|(n, m)| n.len() + m.len())
            .sum();
        if request.protocols.is_empty() || request.protocol_type.is_empty() {
            return Err(GroupError::InconsistentProtocol);
        }
        if bytes > MAX_PROTOCOL_BYTES {
            let text =
                format!("the subscriptions have {bytes} bytes; the limit is {MAX_PROTOCOL_BYTES}");
            return Err(GroupError::InvalidRequest(text));
        }
        Ok(())
    }

    /// Returns the id for a member that has none. A dynamic member that can do so must first repeat
    /// its join with that id (KIP-394).
    pub(super) fn issue_id(
        &mut self,
        view: View<'_>,
        request: &JoinRequest,
    ) -> Result<MemberId, GroupError> {
        if request.instance.is_some() || !request.knows_member_id_required {
            return Ok(request.fresh_id.clone());
        }
        let local = self.local(&request.group);
        if local.pending_ids.len() >= MAX_PENDING_IDS {
            return Err(GroupError::GroupMaxSize(MAX_PENDING_IDS));
        }
        let end = view.now + millis(request.session_timeout_ms).min(PENDING_ID_TTL);
        local.pending_ids.insert(request.fresh_id.clone(), end);
        self.timers.at(end, Timer::Group(request.group.clone()));
        Err(GroupError::MemberIdRequired(request.fresh_id.clone()))
    }
}

/// Rejects a join that would make the next generation too large for one Raft command, which would
/// fail the rebalance for all members. `before` is the member's previous id, if any.
fn check_capacity(
    barrier: Option<&Barrier>,
    classic: Option<&ClassicGroup>,
    before: Option<&MemberId>,
    request: &JoinRequest,
) -> Result<(), GroupError> {
    let others = match barrier {
        Some(barrier) => barrier.bytes_without(before),
        None => {
            let members = classic.into_iter().flat_map(ClassicGroup::members);
            let others = members.filter(|member| Some(&member.id) != before);
            others.map(ClassicMember::bytes_in_a_round).sum()
        }
    };
    let id = request.member.as_ref().unwrap_or(&request.fresh_id);
    let own = request.clone().into_member(id.clone()).bytes_in_a_round();
    let (length, max) = (others + own, MAX_ROUND_BYTES);
    if length > max {
        return Err(GroupError::TooLarge { length, max });
    }
    Ok(())
}
