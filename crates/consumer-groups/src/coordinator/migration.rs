//! Converts a group between the two protocols while it has members (KIP-848).
//!
//! A classic group is *upgraded* when a member of the consumer protocol joins. It is *downgraded*
//! once it has only classic members and all have reached their targets. In between,
//! `classic/mixed.rs` serves the classic members.

use std::cmp::Reverse;

use rivven_core_types::Arrange as _;
use rivven_core_types::limits::MAX_COMMAND_BYTES;

use super::classic::embedded::{self, Subscription};
use super::requests::{Response, Ticket};
use super::{GroupCoordinator, TopicCatalog, View, Waiter};
use crate::command::{Downgrade, Heartbeat, Op, Upgrade, UpgradedMember};
use crate::error::GroupError;
use crate::ids::GroupId;
use crate::partitions::Partitions;
use crate::shared::Shared;
use crate::state::{CONSUMERS, ClassicGroup, ConsumerGroup, Group, GroupPhase};

impl<'a> View<'a> {
    /// Returns the group's members if it uses the consumer protocol and serves classic members too.
    pub(super) fn mixed(self, group: &GroupId) -> Option<&'a ConsumerGroup> {
        let consumer = self.state.group(group)?.consumer()?;
        (consumer.member_count() > 0 && self.topics.allows_extensions()).then_some(consumer)
    }
}

impl GroupCoordinator {
    /// Proposes a join of the consumer protocol together with the upgrade of its classic group.
    pub(super) fn upgrade(&mut self, view: View<'_>, ticket: Ticket, beat: Shared<Heartbeat>) {
        let group = view.state.group(&beat.group);
        let found = group.and_then(|group| Some((group.epoch, group.classic()?)));
        let Some((generation, classic)) = found.filter(|_| !self.is_full()) else {
            self.defer(ticket);
            return;
        };
        match upgraded_members(classic, view.topics) {
            Ok(members) => {
                let op = Op::Upgrade(Box::new(Upgrade {
                    join: Heartbeat::clone(&beat),
                    generation,
                    settled: classic.settled,
                    members,
                }));
                self.push(op, Waiter::Heartbeat(ticket, beat));
            }
            Err(reason) => {
                let refused = Err(GroupError::NotConvertible(reason.to_owned()));
                self.replies.push((ticket, Response::Heartbeat(refused)));
            }
        }
    }

    /// Ends the classic rebalance of a group that now uses the consumer protocol. The members that
    /// waited for it join again.
    pub(super) fn abandon_round(&mut self, view: View<'_>, group: &GroupId) {
        let (Some(_), Some(local)) = (view.mixed(group), self.groups.get_mut(group)) else {
            return;
        };
        local.sync_deadline = None;
        let barrier = local.barrier.take();
        let waiting = std::mem::take(&mut local.waiting);
        let syncs = std::mem::take(&mut local.syncs);
        let joined = barrier.into_iter().flat_map(|b| b.into_joined());
        let joins = joined.map(|(ticket, id)| (ticket, Some(id)));
        let joins = joins.chain(waiting.into_iter().map(|(t, join)| (t, join.member)));
        let again = GroupError::RebalanceInProgress;
        let joins = joins.map(|(t, id)| (t, id, Response::Joined(Err(again.clone()))));
        let syncs = syncs.into_iter();
        let syncs = syncs.map(|(id, t)| (t, Some(id), Response::Synced(Err(again.clone()))));
        for (ticket, member, response) in joins.chain(syncs) {
            // The member was waiting for the coordinator, so its session restarts.
            if let Some(member) = member {
                self.touch(view, group, &member);
            }
            self.replies.push((ticket, response));
        }
    }

    /// Proposes the downgrade of a stable group that has only classic members.
    pub(super) fn want_downgrade(&mut self, view: View<'_>, group: &Group) {
        let Some(consumer) = group.consumer().filter(|c| c.is_all_classic()) else {
            return;
        };
        if group.phase() != GroupPhase::Stable || self.local(group.id()).is_downgrading {
            return;
        }
        let members = || consumer.classic_members().map(|(_, details)| details);
        let offered = members().take(1).flat_map(|details| &details.protocols);
        let mut names = offered.map(|(name, _)| name);
        // Without a common assignor, or if the operation is too large, the group stays as it is.
        let Some(protocol) = names.find(|name| members().all(|m| m.supports(name))) else {
            return;
        };
        let assignments = consumer.classic_members().filter_map(|(id, details)| {
            let assigned = &consumer.member(id)?.assigned;
            let encoded = embedded::encode_assignment(details, assigned, view.topics);
            Some((id.clone(), encoded))
        });
        let op = Op::Downgrade(Box::new(Downgrade {
            group: group.id().clone(),
            epoch: group.epoch,
            protocol: protocol.clone(),
            assignments: assignments.collect(),
        }));
        if op.estimated_bytes() < MAX_COMMAND_BYTES {
            self.local(group.id()).is_downgrading = true;
            self.push(op, Waiter::Nobody);
        }
    }

    /// Records that `op` is no longer in flight, so that a downgrade may be proposed again.
    pub(super) fn downgrade_finished(&mut self, op: &Op) {
        if let Op::Downgrade(downgrade) = op
            && let Some(local) = self.groups.get_mut(&downgrade.group)
        {
            local.is_downgrading = false;
        }
    }
}

/// Parses what each member subscribes to and may own, or returns why the group cannot be upgraded.
fn upgraded_members(
    classic: &ClassicGroup,
    catalog: &dyn TopicCatalog,
) -> Result<Vec<UpgradedMember>, &'static str> {
    const MALFORMED: &str = "a member's subscription or assignment is malformed";
    if classic.protocol_type != CONSUMERS {
        return Err("its members are not consumers");
    }
    let mut members = Vec::with_capacity(classic.member_count());
    for member in classic.members() {
        let mut protocols = member.protocols.iter();
        let chosen = protocols.find(|(name, _)| *name == classic.protocol);
        let subscription = chosen.and_then(|(_, bytes)| Subscription::parse(bytes, catalog));
        let subscription = subscription.ok_or(MALFORMED)?;
        // A cooperative member keeps what it owned at its join until it learns its assignment.
        let (assigned, revoking) = if classic.settled {
            let parsed = embedded::parse_assignment(&member.assignment, catalog);
            let (assigned, has_user_data) = parsed.ok_or(MALFORMED)?;
            if has_user_data {
                return Err("its custom assignor sends user data, which would be lost");
            }
            let revoking = subscription.owned.iter().filter(|p| !assigned.contains(p));
            let revoking = revoking.copied().collect();
            (assigned, revoking)
        } else {
            (subscription.owned, Partitions::default())
        };
        let member = UpgradedMember {
            id: member.id.clone(),
            topics: subscription.topics,
            rack: subscription.rack,
            assigned,
            revoking,
        };
        members.push((subscription.generation, member));
    }
    // The claim of the later generation wins (KIP-792).
    members.arrange_by_key(|(generation, _)| Reverse(*generation));
    Ok(members.into_iter().map(|(_, member)| member).collect())
}
