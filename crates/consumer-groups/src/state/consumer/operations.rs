//! Applies heartbeats, target assignments and fencing to a group of the consumer protocol.

use std::sync::Arc;

use rivven_core_types::{PartitionId, UnixMillis};

use super::{ConsumerGroup, ConsumerMember, MemberState, in_range};
use crate::command::{Heartbeat, SetTarget};
use crate::digest::Tally;
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, MAX_GROUP_MEMBERS, MemberId};
use crate::partitions::Partitions;
use crate::shared::Shared;
use crate::state::group::{Group, Kind};

/// Validates the epoch in a heartbeat (KIP-848, "Fencing").
fn check_epoch(member: &ConsumerMember, heartbeat: &Heartbeat) -> Result<(), GroupError> {
    if heartbeat.epoch == member.epoch {
        return Ok(());
    }
    // The response with the newer epoch was lost, or arrived after the client's timeout. librdkafka
    // then sends a heartbeat without its owned partitions, which means that they are unchanged.
    let lost_response = !member.is_away()
        && member.was_at(heartbeat.epoch)
        && heartbeat
            .owned
            .as_ref()
            .is_none_or(|owned| owned.iter().all(|p| member.assigned.contains(p)));
    if lost_response {
        Ok(())
    } else {
        Err(GroupError::FencedMemberEpoch(member.epoch))
    }
}

/// Separate mutable borrows of the fields of a consumer-protocol group.
pub(super) struct Parts<'a> {
    pub(super) id: &'a GroupId,
    pub(super) epoch: &'a mut Epoch,
    pub(super) consumer: &'a mut ConsumerGroup,
    pub(super) tally: &'a mut Tally,
}

impl Parts<'_> {
    pub(super) fn put(&mut self, member: ConsumerMember) {
        *self.tally = self.tally.plus(self.consumer.put(self.id, member));
    }

    /// Removes a member. Returns whether it existed.
    pub(super) fn take(&mut self, member: &MemberId) -> bool {
        match self.consumer.take(self.id, member) {
            Some(tally) => {
                *self.tally = self.tally.minus(tally);
                true
            }
            None => false,
        }
    }

    pub(super) fn bump_epoch(&mut self) -> Result<(), GroupError> {
        *self.epoch = self.epoch.next().ok_or(GroupError::EpochsExhausted)?;
        Ok(())
    }
}

impl Group {
    pub(super) fn consumer_mut(&mut self) -> Result<Parts<'_>, GroupError> {
        match &mut self.kind {
            Kind::Consumer(consumer) => Ok(Parts {
                id: &self.id,
                epoch: &mut self.epoch,
                consumer,
                tally: &mut self.tally,
            }),
            Kind::Simple | Kind::Classic(_) => Err(GroupError::UnknownMember),
        }
    }

    /// Restores a member from a snapshot.
    pub(crate) fn restore_consumer(&mut self, mut member: ConsumerMember) -> bool {
        let Ok(mut parts) = self.consumer_mut() else {
            return false;
        };
        let consumer = &mut parts.consumer;
        let named = std::mem::take(member.topics.make_mut());
        member.topics = consumer.subscriptions.share(named);
        consumer.set_owner(member.assigned.as_slice(), member.slot);
        consumer.set_owner(member.revoking.as_slice(), member.slot);
        parts.put(member);
        true
    }

    /// Applies a heartbeat of the consumer protocol. Returns whether anything changed.
    pub(crate) fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        at: UnixMillis,
    ) -> Result<bool, GroupError> {
        if heartbeat.epoch == Epoch::JOIN {
            return self.join(heartbeat);
        }
        let mut parts = self.consumer_mut()?;
        if let Some(instance) = &heartbeat.instance {
            // Check the instance id first, so that a replaced static member is fenced and does not
            // rejoin.
            let current = parts.consumer.member_of(instance);
            let current = current.ok_or(GroupError::UnknownMember)?;
            if current.id != heartbeat.member {
                return Err(GroupError::FencedInstance);
            }
        }
        let member = parts.consumer.member(&heartbeat.member);
        let member = member.filter(|member| !parts.consumer.is_classic(&member.id));
        let member = Arc::clone(member.ok_or(GroupError::UnknownMember)?);
        if heartbeat.epoch == Epoch::LEAVE {
            return self.remove_consumers(std::slice::from_ref(&heartbeat.member), at);
        }
        let mut next = ConsumerMember::clone(&member);
        if heartbeat.epoch == Epoch::LEAVE_STATIC {
            if member.instance.is_none() {
                return Err(GroupError::InvalidRequest(
                    "only a static member leaves for a while".to_owned(),
                ));
            }
            next.set_epoch(Epoch::LEAVE_STATIC);
            // The member has stopped consuming its revoked partitions, so their next owner need not
            // wait for its return.
            let revoked = std::mem::take(&mut next.revoking);
            parts.consumer.set_owner(revoked.as_slice(), 0);
            if next.state == MemberState::Unrevoked {
                next.state = MemberState::Stable;
            }
        } else {
            check_epoch(&member, heartbeat)?;
            if next.update(heartbeat, &mut parts.consumer.subscriptions) {
                parts.bump_epoch()?;
            }
            // A client that repeats its previous epoch without reporting its partitions has not
            // seen its newer assignment, so the response repeats that assignment. Revoking those
            // partitions now would wait for an acknowledgement that the client never sends.
            let owned = heartbeat.owned.as_ref();
            if owned.is_some() || heartbeat.epoch == member.epoch {
                parts.consumer.reconcile(&mut next, owned);
            }
            if next.epoch != member.epoch {
                // The client keeps sending this epoch until it receives the new one.
                next.previous_epoch = heartbeat.epoch;
            }
        }
        if next == *member {
            return Ok(false);
        }
        parts.put(next);
        Ok(true)
    }

    pub(super) fn join(&mut self, heartbeat: &Heartbeat) -> Result<bool, GroupError> {
        match &self.kind {
            Kind::Consumer(_) => {}
            Kind::Classic(classic) if classic.member_count() > 0 => {
                return Err(GroupError::OtherProtocol(self.id.clone()));
            }
            Kind::Simple | Kind::Classic(_) => {
                self.kind = Kind::Consumer(ConsumerGroup::new(self.epoch, 0, 1));
            }
        }
        let mut parts = self.consumer_mut()?;
        let consumer = &mut parts.consumer;
        let mut before = consumer.member(&heartbeat.member).cloned();
        if let Some(instance) = &heartbeat.instance
            && let Some(old) = consumer.member_of(instance)
            && old.id != heartbeat.member
        {
            // A classic static member sends no leave when it stops.
            if !old.is_away() && !consumer.is_classic(&old.id) {
                return Err(GroupError::UnreleasedInstance);
            }
            before = before.or_else(|| Some(Arc::clone(old)));
        }
        if before.is_none() && consumer.member_count() >= MAX_GROUP_MEMBERS {
            return Err(GroupError::GroupMaxSize(MAX_GROUP_MEMBERS));
        }
        let slot = match &before {
            Some(old) => old.slot,
            None => consumer.take_slot()?,
        };
        let mut next = fresh_member(heartbeat, slot);
        let is_new = before.is_none();
        // A static member that returns with a new id needs a new target assignment if one is
        // pending. The pending one may name the old id, so its partitions would go to no member.
        let is_unplanned = before
            .as_ref()
            .is_some_and(|old| old.id != heartbeat.member)
            && *parts.epoch > parts.consumer.target_epoch;
        if let Some(old) = &before {
            // A joining client owns nothing. The partitions of its previous membership are free
            // until they are granted again.
            next.inherit(old);
            parts.take(&old.id);
        }
        let changed = next.update(heartbeat, &mut parts.consumer.subscriptions);
        if is_new || changed || is_unplanned {
            parts.bump_epoch()?;
        } else if parts.consumer.target_epoch > Epoch::JOIN {
            // The member's target is still valid, so it resumes without a rebalance.
            let nothing = Partitions::default();
            parts.consumer.reconcile(&mut next, Some(&nothing));
        }
        parts.put(next);
        Ok(true)
    }

    /// Removes members. Returns whether any of them existed.
    pub(crate) fn remove_consumers(
        &mut self,
        members: &[MemberId],
        at: UnixMillis,
    ) -> Result<bool, GroupError> {
        let mut parts = self.consumer_mut()?;
        let mut removed = false;
        for member in members {
            removed |= parts.take(member);
        }
        if !removed {
            return Ok(false);
        }
        parts.bump_epoch()?;
        if parts.consumer.member_count() == 0 {
            let epoch = *parts.epoch;
            parts.consumer.set_target_epoch(epoch);
            self.empty_since = at;
        }
        Ok(true)
    }

    pub(crate) fn set_target(&mut self, target: SetTarget) -> Result<(), GroupError> {
        let mut parts = self.consumer_mut()?;
        // The group epoch may have advanced since this target was computed. The target then applies
        // until the next one arrives.
        let epoch = target.epoch;
        if epoch > *parts.epoch || epoch <= parts.consumer.target_epoch {
            return Err(GroupError::Superseded);
        }
        for (member, partitions) in target.members {
            let Some(old) = parts.consumer.member(&member) else {
                continue;
            };
            let mut next = ConsumerMember::clone(old);
            next.target = partitions
                .into_iter()
                .filter_map(|(topic, indexes)| {
                    let topic = target.topics.get(usize::try_from(topic).ok()?)?;
                    Some(indexes.into_iter().map(|i| PartitionId::new(*topic, i)))
                })
                .flatten()
                .filter(in_range)
                .collect();
            parts.put(next);
        }
        parts.consumer.fingerprint = target.fingerprint;
        parts.consumer.set_target_epoch(epoch);
        Ok(())
    }

    pub(crate) fn topics_changed(
        &mut self,
        epoch: Epoch,
        fingerprint: u64,
    ) -> Result<(), GroupError> {
        if self.epoch != epoch {
            return Err(GroupError::Superseded);
        }
        let consumer = self.consumer_mut()?.consumer;
        if consumer.fingerprint == fingerprint {
            return Err(GroupError::Superseded);
        }
        consumer.fingerprint = fingerprint;
        self.bump_epoch()
    }

    pub(crate) fn fence(
        &mut self,
        member: &MemberId,
        epoch: Epoch,
        at: UnixMillis,
    ) -> Result<(), GroupError> {
        let consumer = self.consumer_mut()?.consumer;
        let known = consumer.member(member).ok_or(GroupError::UnknownMember)?;
        if known.epoch != epoch {
            return Err(GroupError::Superseded);
        }
        self.remove_consumers(std::slice::from_ref(member), at)
            .map(drop)
    }
}

pub(super) fn fresh_member(heartbeat: &Heartbeat, slot: u32) -> ConsumerMember {
    ConsumerMember {
        id: heartbeat.member.clone(),
        slot,
        instance: heartbeat.instance.clone(),
        rack: None,
        client: Shared::new(heartbeat.client.clone()),
        rebalance_timeout_ms: heartbeat.rebalance_timeout_ms.unwrap_or(0),
        topics: Shared::default(),
        pattern: String::new(),
        assignor: String::new(),
        epoch: Epoch::JOIN,
        previous_epoch: Epoch::JOIN,
        state: MemberState::Stable,
        assigned: Partitions::default(),
        revoking: Partitions::default(),
        target: Partitions::default(),
    }
}
