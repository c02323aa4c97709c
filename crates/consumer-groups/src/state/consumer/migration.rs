//! Converts a group between the two protocols, and applies the joins of classic members to a group
//! of the consumer protocol.
//!
//! There a classic member is reconciled like any other, but only when it sends JoinGroup. Its
//! generation is its member epoch.

use std::collections::BTreeSet;
use std::sync::Arc;

use rivven_core_types::{Gather as _, PartitionId};

use super::operations::fresh_member;
use super::{ConsumerGroup, ConsumerMember, MemberState, in_range};
use crate::command::{ClassicDetails, ClassicJoin, ClassicMember, ClientInfo, Downgrade, Upgrade};
use crate::digest::{self, Tally};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, InstanceId, MAX_GROUP_MEMBERS, MemberId};
use crate::partitions::Partitions;
use crate::shared::Shared;
use crate::state::group::{Group, GroupPhase, Kind};
use crate::state::{CONSUMERS, ClassicGroup};

impl ConsumerGroup {
    /// Returns whether the group has this member and the member uses the classic protocol.
    pub fn is_classic(&self, member: &MemberId) -> bool {
        self.classic.contains_key(member)
    }

    pub(crate) fn classic_details(&self, member: &MemberId) -> Option<&ClassicDetails> {
        self.classic.get(member)
    }

    /// Iterates over the classic members, sorted by id.
    pub(crate) fn classic_members(&self) -> impl Iterator<Item = (&MemberId, &ClassicDetails)> {
        self.classic.iter()
    }

    /// Returns whether the group has members, and all use the classic protocol.
    pub(crate) fn is_all_classic(&self) -> bool {
        !self.classic.is_empty() && self.classic.size() == self.members.size()
    }

    /// Validates the member and instance ids of a classic request, with Kafka's order of errors.
    pub(crate) fn check_classic(
        &self,
        member: &MemberId,
        instance: Option<&InstanceId>,
    ) -> Result<(&Arc<ConsumerMember>, &ClassicDetails), GroupError> {
        if let Some(instance) = instance {
            let current = self.member_of(instance).ok_or(GroupError::UnknownMember)?;
            if current.id != *member {
                return Err(GroupError::FencedInstance);
            }
        }
        let found = self.member(member).zip(self.classic.get(member));
        found.ok_or(GroupError::UnknownMember)
    }

    /// Returns whether a JoinGroup would move the classic member towards its target. A member that
    /// waits for partitions rejoins only when all are free, because an eager member stops consuming
    /// for each rejoin.
    pub(crate) fn must_rejoin(&self, member: &ConsumerMember) -> bool {
        let is_available = |p: &PartitionId| [0, member.slot].contains(&self.owner(p));
        member.epoch < self.target_epoch
            || match member.state {
                MemberState::Stable => false,
                MemberState::Unrevoked => true,
                MemberState::Unreleased => member.target.iter().all(is_available),
            }
    }

    /// Stores a classic member's details. Returns the change of the group's hash and size.
    fn put_classic(&mut self, group: &GroupId, id: MemberId, details: ClassicDetails) -> Tally {
        let removed = self.take_classic(group, &id);
        let added = Tally::of(digest::Kind::ClassicDetails, &(group, &id, &details));
        self.classic.insert_mut(id, details);
        added.minus(removed)
    }

    /// Removes a member's classic details, if it has any. Returns their hash and size.
    pub(super) fn take_classic(&mut self, group: &GroupId, id: &MemberId) -> Tally {
        let Some(details) = self.classic.get(id) else {
            return Tally::default();
        };
        let tally = Tally::of(digest::Kind::ClassicDetails, &(group, id, details));
        self.classic.remove_mut(id);
        tally
    }

    /// Gives the member in `slot` those of `partitions` that have no owner, and returns them.
    fn claim(&mut self, partitions: &Partitions, slot: u32) -> Partitions {
        let is_free = |p: &&PartitionId| in_range(p) && self.owner(p) == 0;
        let free: Partitions = partitions.iter().filter(is_free).copied().collect();
        self.set_owner(free.as_slice(), slot);
        free
    }
}

impl Group {
    /// Stores the details of a classic member. Returns whether the group has that member.
    pub(crate) fn put_classic_details(&mut self, id: MemberId, details: ClassicDetails) -> bool {
        match &mut self.kind {
            Kind::Consumer(consumer) if consumer.member(&id).is_some() => {
                self.tally = self.tally.plus(consumer.put_classic(&self.id, id, details));
                true
            }
            _ => false,
        }
    }

    pub(crate) fn upgrade(&mut self, upgrade: Upgrade) -> Result<(), GroupError> {
        // Another member's join may have converted the group already.
        let Some(classic) = self.classic().filter(|c| c.member_count() > 0).cloned() else {
            return self.join(&upgrade.join).map(drop);
        };
        let ids: BTreeSet<&MemberId> = upgrade.members.iter().map(|m| &m.id).gather();
        if (self.epoch, classic.settled) != (upgrade.generation, upgrade.settled)
            || upgrade.members.len() != classic.member_count()
            || !classic.members().map(|m| &m.id).eq(ids)
        {
            return Err(GroupError::Superseded);
        }
        self.clear_classic();
        let mut consumer = ConsumerGroup::new(self.epoch, 0, 1);
        // Claim all assigned partitions before any that are being revoked, so that an outdated
        // claim cannot take an assigned partition.
        let slots = (1..).zip(&upgrade.members);
        let assigned: Vec<_> = slots.map(|(n, m)| consumer.claim(&m.assigned, n)).collect();
        for (parsed, assigned) in upgrade.members.into_iter().zip(assigned) {
            let old = classic.member(&parsed.id).ok_or(GroupError::Superseded)?;
            let slot = consumer.take_slot()?;
            let revoking = consumer.claim(&parsed.revoking, slot);
            let member = ConsumerMember {
                id: parsed.id,
                slot,
                instance: old.instance.clone(),
                rack: parsed.rack,
                client: Shared::new(old.client.clone()),
                rebalance_timeout_ms: old.rebalance_timeout_ms,
                topics: consumer.subscriptions.share(parsed.topics),
                pattern: String::new(),
                assignor: String::new(),
                epoch: self.epoch,
                previous_epoch: self.epoch,
                state: if revoking.is_empty() {
                    MemberState::Stable
                } else {
                    MemberState::Unrevoked
                },
                target: assigned.clone(),
                assigned,
                revoking,
            };
            let details = ClassicDetails {
                session_timeout_ms: old.session_timeout_ms,
                protocols: old.protocols.clone(),
            };
            let member = consumer.put(&self.id, member);
            let details = consumer.put_classic(&self.id, old.id.clone(), details);
            self.tally = self.tally.plus(member).plus(details);
        }
        self.kind = Kind::Consumer(consumer);
        // The classic assignment may be incomplete, so the group needs a new one even if the join
        // only replaces a static member. The new epoch also supersedes a rebalance in flight.
        self.bump_epoch()?;
        self.join(&upgrade.join).map(drop)
    }

    pub(crate) fn classic_join(&mut self, join: ClassicJoin) -> Result<(), GroupError> {
        let beat = &join.heartbeat;
        let mut parts = self.consumer_mut().map_err(|_| GroupError::Superseded)?;
        let consumer = &mut parts.consumer;
        let replaced = beat.instance.as_ref().and_then(|i| consumer.member_of(i));
        let (mut next, mut needs_target);
        if !join.is_new || consumer.member(&beat.member).is_some() {
            let (member, _) = consumer.check_classic(&beat.member, beat.instance.as_ref())?;
            (next, needs_target) = (ConsumerMember::clone(member), false);
        } else if let Some(old) = replaced.cloned() {
            // As in a classic group, a static member need not have left to be replaced. A pending
            // target assignment may name the old id, so it must be computed again.
            next = fresh_member(beat, old.slot);
            next.inherit(&old);
            needs_target = *parts.epoch > consumer.target_epoch;
            parts.take(&old.id);
        } else if consumer.member_count() >= MAX_GROUP_MEMBERS {
            return Err(GroupError::GroupMaxSize(MAX_GROUP_MEMBERS));
        } else {
            (next, needs_target) = (fresh_member(beat, consumer.take_slot()?), true);
        }
        needs_target |= next.update(beat, &mut parts.consumer.subscriptions);
        if needs_target {
            parts.bump_epoch()?;
        }
        parts.consumer.reconcile(&mut next, beat.owned.as_ref());
        parts.put(next);
        self.put_classic_details(join.heartbeat.member, join.details);
        Ok(())
    }

    /// Converts a stable group. All its members have the group epoch as their generation, so they
    /// keep heartbeating and committing until they rejoin.
    pub(crate) fn downgrade(&mut self, downgrade: Downgrade) -> Result<(), GroupError> {
        let is_current = self.epoch == downgrade.epoch && self.phase() == GroupPhase::Stable;
        let consumer = self.consumer().filter(|c| is_current && c.is_all_classic());
        let consumer = consumer.cloned().ok_or(GroupError::Superseded)?;
        let ids = downgrade.assignments.iter().map(|(id, _)| id);
        let supports = |details: &ClassicDetails| details.supports(&downgrade.protocol);
        if !consumer.classic.keys().eq(ids) || !consumer.classic.values().all(supports) {
            return Err(GroupError::Superseded);
        }
        let mut parts = self.consumer_mut()?;
        for id in consumer.classic.keys() {
            parts.take(id);
        }
        // Only a group leader notices new partitions, so the members must rejoin to elect one.
        let mut classic = ClassicGroup::new(CONSUMERS.to_owned(), downgrade.protocol, None, true);
        classic.rejoin = true;
        self.kind = Kind::Classic(classic);
        for (id, assignment) in downgrade.assignments {
            let (member, details) = consumer.check_classic(&id, None)?;
            self.restore_classic(ClassicMember {
                id,
                instance: member.instance.clone(),
                client: ClientInfo::clone(&member.client),
                session_timeout_ms: details.session_timeout_ms,
                rebalance_timeout_ms: member.rebalance_timeout_ms,
                protocols: details.protocols.clone(),
                assignment,
            });
        }
        Ok(())
    }
}

impl ConsumerMember {
    /// Validates the generation in a classic member's request.
    pub(crate) fn check_generation(&self, generation: Epoch) -> Result<(), GroupError> {
        if generation == self.epoch {
            Ok(())
        } else {
            Err(GroupError::IllegalGeneration)
        }
    }
}
