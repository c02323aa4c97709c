//! A group of the consumer protocol (KIP-848): its members, their targets, and the owner of each
//! partition.
//!
//! The group epoch increases with every change of members, subscriptions or topics. The target
//! epoch is the group epoch for which the target assignment was computed. A member epoch is the
//! target epoch that the member has reached.
//!
//! A member receives a partition only when the partition has no owner. A member owns a partition
//! until it acknowledges the revocation, leaves, or is fenced.

use std::sync::Arc;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_core_types::{PartitionId, RackId, TopicId, TopicName, UnixMillis};

use super::group::{Group, Kind};
use super::subscriptions::Subscriptions;
use crate::command::{ClientInfo, Heartbeat, SetTarget};
use crate::digest::{self, Tally};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, InstanceId, MAX_GROUP_MEMBERS, MemberId};
use crate::partitions::Partitions;
use crate::shared::Shared;

/// A member's progress towards its target assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// The member has all partitions of its epoch's target.
    Stable,
    /// The member must release partitions, and has not acknowledged that yet.
    Unrevoked,
    /// The member waits for partitions that other members have not released yet.
    Unreleased,
}

/// A member of the consumer protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerMember {
    /// The member's id, which the client chose.
    pub id: MemberId,
    /// The member's number in the group. Numbers start at 1 and are never reused.
    pub(crate) slot: u32,
    /// The instance id of a static member.
    pub instance: Option<InstanceId>,
    /// The member's rack.
    pub rack: Option<RackId>,
    /// The client's id and host.
    pub client: Shared<ClientInfo>,
    /// How long the member may take to release revoked partitions, in milliseconds.
    pub rebalance_timeout_ms: u32,
    /// The subscribed topic names, sorted.
    pub topics: Shared<Vec<TopicName>>,
    /// The subscription pattern for further topics; empty if there is none.
    pub pattern: String,
    /// The preferred assignor; empty if the member has no preference.
    pub assignor: String,
    /// The member epoch; [`Epoch::LEAVE_STATIC`] while a static member is away.
    pub epoch: Epoch,
    /// The previous member epoch, which the client still sends if a response was lost.
    pub previous_epoch: Epoch,
    /// The member's progress towards its target.
    pub state: MemberState,
    /// The partitions that the member may own now.
    pub assigned: Partitions,
    /// The partitions that the member still owns and must release.
    pub revoking: Partitions,
    /// The member's target assignment.
    pub target: Partitions,
}

impl ConsumerMember {
    fn tally(&self, group: &GroupId) -> Tally {
        let mut tally = Tally::of(digest::Kind::ConsumerMember, &(group, self));
        // Partitions are encoded compactly by topic, but stored individually in memory.
        let partitions = self.assigned.len() + self.revoking.len() + self.target.len();
        tally.bytes += partitions * size_of::<PartitionId>();
        tally
    }

    /// Returns whether this is a static member that has left temporarily.
    pub fn is_away(&self) -> bool {
        self.epoch == Epoch::LEAVE_STATIC
    }
}

/// The members of a group of the consumer protocol, and their target assignments.
#[derive(Debug, Clone)]
pub struct ConsumerGroup {
    pub(crate) target_epoch: Epoch,
    pub(crate) fingerprint: u64,
    pub(crate) next_slot: u32,
    /// The number of members that have reached their target.
    settled: usize,
    members: RedBlackTreeMapSync<MemberId, Arc<ConsumerMember>>,
    instances: RedBlackTreeMapSync<InstanceId, MemberId>,
    /// For each topic, the slot of each partition's owner; 0 if it has none.
    owners: RedBlackTreeMapSync<TopicId, Arc<Vec<u32>>>,
    subscriptions: Subscriptions,
}

impl ConsumerGroup {
    pub(crate) fn new(target_epoch: Epoch, fingerprint: u64, next_slot: u32) -> Self {
        Self {
            target_epoch,
            fingerprint,
            next_slot,
            settled: 0,
            members: RedBlackTreeMapSync::new_sync(),
            instances: RedBlackTreeMapSync::new_sync(),
            owners: RedBlackTreeMapSync::new_sync(),
            subscriptions: Subscriptions::default(),
        }
    }

    /// Returns the group epoch for which the target assignment was computed.
    pub const fn target_epoch(&self) -> Epoch {
        self.target_epoch
    }

    /// Returns the fingerprint of the topics for which the target assignment was computed.
    pub const fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Iterates over the members, sorted by id.
    pub fn members(&self) -> impl Iterator<Item = &Arc<ConsumerMember>> {
        self.members.values()
    }

    /// Looks up a member by id.
    pub fn member(&self, id: &MemberId) -> Option<&Arc<ConsumerMember>> {
        self.members.get(id)
    }

    /// Looks up a static member by instance id.
    pub fn member_of(&self, instance: &InstanceId) -> Option<&Arc<ConsumerMember>> {
        self.instances
            .get(instance)
            .and_then(|id| self.members.get(id))
    }

    /// Returns the number of members.
    pub fn member_count(&self) -> usize {
        self.members.size()
    }

    pub(crate) fn is_settled(&self) -> bool {
        self.settled == self.members.size()
    }

    fn counts_as_settled(&self, member: &ConsumerMember) -> bool {
        let there = member.state == MemberState::Stable && member.epoch == self.target_epoch;
        there || member.is_away()
    }

    fn set_target_epoch(&mut self, epoch: Epoch) {
        self.target_epoch = epoch;
        let settled = self.members.values().filter(|m| self.counts_as_settled(m));
        self.settled = settled.count();
    }

    pub(crate) fn owner(&self, partition: &PartitionId) -> u32 {
        let index = usize::try_from(partition.index.get()).unwrap_or(usize::MAX);
        self.owners
            .get(&partition.topic)
            .and_then(|slots| slots.get(index).copied())
            .unwrap_or(0)
    }

    fn set_owner(&mut self, partitions: &[PartitionId], slot: u32) {
        for run in partitions.chunk_by(|a, b| a.topic == b.topic) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else {
                continue;
            };
            if self.owners.get(&first.topic).is_none() {
                self.owners.insert_mut(first.topic, Arc::default());
            }
            let Some(slots) = self.owners.get_mut(&first.topic) else {
                continue;
            };
            let slots = Arc::make_mut(slots);
            let index = |p: &PartitionId| usize::try_from(p.index.get()).unwrap_or(usize::MAX);
            // Targets contain no index above the partition limit, which bounds this allocation.
            if slots.len() <= index(last) && slot != 0 && in_range(last) {
                slots.resize(index(last) + 1, 0);
            }
            for partition in run {
                if let Some(owner) = slots.get_mut(index(partition)) {
                    *owner = slot;
                }
            }
        }
    }

    fn put(&mut self, group: &GroupId, member: ConsumerMember) -> Tally {
        let removed = self
            .members
            .get(&member.id)
            .map_or_else(Tally::default, |old| old.tally(group));
        let was_settled = self
            .member(&member.id)
            .is_some_and(|old| self.counts_as_settled(old));
        self.settled += usize::from(self.counts_as_settled(&member));
        self.settled -= usize::from(was_settled);
        let added = member.tally(group);
        if let Some(instance) = &member.instance {
            self.instances
                .insert_mut(instance.clone(), member.id.clone());
        }
        self.members.insert_mut(member.id.clone(), Arc::new(member));
        added.minus(removed)
    }

    /// Removes a member and frees its partitions. Returns its tally for the caller to subtract.
    fn take(&mut self, group: &GroupId, id: &MemberId) -> Option<Tally> {
        let old = Arc::clone(self.members.get(id)?);
        self.set_owner(old.assigned.as_slice(), 0);
        self.set_owner(old.revoking.as_slice(), 0);
        self.settled -= usize::from(self.counts_as_settled(&old));
        if let Some(instance) = &old.instance
            && self.instances.get(instance) == Some(id)
        {
            self.instances.remove_mut(instance);
        }
        self.members.remove_mut(id);
        Some(old.tally(group))
    }

    /// Moves a member one step towards its target (KIP-848, "Member epoch and reconciliation").
    /// `owned` holds the partitions that the client reported, if it reported any.
    fn reconcile(&mut self, member: &mut ConsumerMember, owned: Option<&Partitions>) {
        match member.state {
            MemberState::Stable if member.epoch == self.target_epoch => {}
            MemberState::Stable => self.advance(member, member.epoch, owned),
            MemberState::Unrevoked => {
                let still = |p: &PartitionId| member.revoking.contains(p);
                if owned.is_none_or(|owned| owned.iter().any(still)) {
                    return;
                }
                let revoked = std::mem::take(&mut member.revoking);
                self.set_owner(revoked.as_slice(), 0);
                // The revocation is complete. The member's epoch is below the target epoch here.
                let next = member.epoch.next().unwrap_or(member.epoch);
                member.state = MemberState::Stable;
                self.advance(member, next.min(self.target_epoch), owned);
            }
            MemberState::Unreleased => self.advance(member, member.epoch, owned),
        }
    }

    fn advance(&mut self, member: &mut ConsumerMember, epoch: Epoch, owned: Option<&Partitions>) {
        let target = member.target.clone();
        let (keep, revoke): (Vec<_>, Vec<_>) = member
            .assigned
            .iter()
            .copied()
            .partition(|p| target.contains(p));
        let owns = |p: &PartitionId| owned.is_none_or(|owned| owned.contains(p));
        if !revoke.is_empty() && revoke.iter().any(owns) {
            member.assigned = Partitions::from_sorted(keep);
            member.revoking = Partitions::from_sorted(revoke);
            member.state = MemberState::Unrevoked;
            member.set_epoch(epoch);
        } else {
            self.set_owner(&revoke, 0);
            let mut next = keep;
            let mut waits = false;
            for partition in target.iter().filter(|p| !member.assigned.contains(p)) {
                if self.owner(partition) == 0 {
                    next.push(*partition);
                } else {
                    waits = true;
                }
            }
            member.assigned = Partitions::new(next);
            self.set_owner(member.assigned.as_slice(), member.slot);
            member.state = if waits {
                MemberState::Unreleased
            } else {
                MemberState::Stable
            };
            member.set_epoch(self.target_epoch);
        }
    }
}

impl ConsumerMember {
    /// Returns whether the client missed the response that revoked partitions: it still sends its
    /// previous epoch and reports those partitions as owned. The Java consumer reports all its
    /// partitions again after a failure.
    pub(crate) fn missed_a_revocation(&self, beat: &Heartbeat) -> bool {
        // A join or leave carries no real member epoch.
        beat.epoch > Epoch::JOIN
            && self.was_at(beat.epoch)
            && beat.owned.as_ref().is_some_and(|owned| {
                let revoked = |p: &PartitionId| self.revoking.contains(p);
                owned.iter().any(revoked)
                    && owned
                        .iter()
                        .all(|p| revoked(p) || self.assigned.contains(p))
            })
    }

    /// Returns whether the client may still send this older epoch: the last one that it sent, or a
    /// later one that it may have received.
    fn was_at(&self, epoch: Epoch) -> bool {
        let since = self.previous_epoch > Epoch::JOIN && epoch > self.previous_epoch;
        epoch != self.epoch && (epoch == self.previous_epoch || since && epoch < self.epoch)
    }

    fn set_epoch(&mut self, epoch: Epoch) {
        if epoch != self.epoch {
            self.previous_epoch = self.epoch;
            self.epoch = epoch;
        }
    }

    /// Copies the subscription and settings from the heartbeat. Returns whether the change needs a
    /// new target assignment.
    fn update(&mut self, heartbeat: &Heartbeat, subscriptions: &mut Subscriptions) -> bool {
        let mut changed = false;
        if let Some(topics) = &heartbeat.topics {
            // Clients send topics in any order, and usually the same ones each time.
            let mut sorted = topics.clone();
            sorted.sort_unstable();
            sorted.dedup();
            if sorted != *self.topics {
                self.topics = subscriptions.share(sorted);
                changed = true;
            }
        }
        let mut set = |own: &mut String, said: &Option<String>| {
            if let Some(said) = said.as_ref().filter(|said| *said != own) {
                own.clone_from(said);
                changed = true;
            }
        };
        set(&mut self.pattern, &heartbeat.pattern);
        set(&mut self.assignor, &heartbeat.assignor);
        if heartbeat.rack.is_some() && heartbeat.rack != self.rack {
            self.rack.clone_from(&heartbeat.rack);
            changed = true;
        }
        if let Some(timeout) = heartbeat.rebalance_timeout_ms {
            self.rebalance_timeout_ms = timeout;
        }
        changed
    }
}

/// Validates the epoch in a heartbeat (KIP-848, "Fencing").
fn check_epoch(member: &ConsumerMember, heartbeat: &Heartbeat) -> Result<(), GroupError> {
    if heartbeat.epoch == member.epoch {
        return Ok(());
    }
    // The response with the newer epoch was lost, or arrived after the client's timeout. librdkafka
    // then sends a heartbeat without its owned partitions, which means that they are unchanged.
    let lost_answer = !member.is_away()
        && member.was_at(heartbeat.epoch)
        && heartbeat
            .owned
            .as_ref()
            .is_none_or(|owned| owned.iter().all(|p| member.assigned.contains(p)));
    if lost_answer {
        Ok(())
    } else {
        Err(GroupError::FencedMemberEpoch(member.epoch))
    }
}

/// Separate mutable borrows of the fields of a consumer-protocol group.
struct Parts<'a> {
    id: &'a GroupId,
    epoch: &'a mut Epoch,
    consumer: &'a mut ConsumerGroup,
    tally: &'a mut Tally,
}

impl Parts<'_> {
    fn put(&mut self, member: ConsumerMember) {
        *self.tally = self.tally.plus(self.consumer.put(self.id, member));
    }

    /// Removes a member. Returns whether it existed.
    fn take(&mut self, member: &MemberId) -> bool {
        match self.consumer.take(self.id, member) {
            Some(tally) => {
                *self.tally = self.tally.minus(tally);
                true
            }
            None => false,
        }
    }

    fn bump_epoch(&mut self) -> Result<(), GroupError> {
        *self.epoch = self.epoch.next().ok_or(GroupError::EpochsExhausted)?;
        Ok(())
    }
}

impl Group {
    fn consumer_mut(&mut self) -> Result<Parts<'_>, GroupError> {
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

    fn join(&mut self, heartbeat: &Heartbeat) -> Result<bool, GroupError> {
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
            if !old.is_away() {
                return Err(GroupError::UnreleasedInstance);
            }
            before = before.or_else(|| Some(Arc::clone(old)));
        }
        if before.is_none() && consumer.member_count() >= MAX_GROUP_MEMBERS {
            return Err(GroupError::GroupMaxSize(MAX_GROUP_MEMBERS));
        }
        let slot = match &before {
            Some(old) => old.slot,
            None => {
                let slot = consumer.next_slot;
                consumer.next_slot = slot.checked_add(1).ok_or(GroupError::EpochsExhausted)?;
                slot
            }
        };
        let mut next = fresh_member(heartbeat, slot);
        let is_new = before.is_none();
        // A plan in flight refers to the old member id, so its partitions would go to no member.
        let is_unplanned = before
            .as_ref()
            .is_some_and(|old| old.id != heartbeat.member)
            && *parts.epoch > parts.consumer.target_epoch;
        if let Some(old) = &before {
            // A joining client owns nothing. The partitions of its previous membership are free
            // until they are granted again.
            next.topics = old.topics.clone();
            next.pattern.clone_from(&old.pattern);
            next.assignor.clone_from(&old.assignor);
            next.rack.clone_from(&old.rack);
            next.target = old.target.clone();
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
        // The group epoch may have advanced since. This target then applies until the next one
        // arrives.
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

/// Returns whether the partition's index is within the limit, which bounds the size of the owner
/// table.
fn in_range(partition: &PartitionId) -> bool {
    partition.index.get() < MAX_PARTITIONS_PER_TOPIC
}

fn fresh_member(heartbeat: &Heartbeat, slot: u32) -> ConsumerMember {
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
