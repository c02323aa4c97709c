//! A group of the consumer protocol (KIP-848): its members, their targets, and the owner of each
//! partition.
//!
//! The group epoch increases with every change of members, subscriptions or topics. The target
//! epoch is the group epoch for which the target assignment was computed. A member epoch is the
//! target epoch that the member has reached.
//!
//! A member receives a partition only when the partition has no owner. A member owns a partition
//! until it acknowledges the revocation, leaves, or is fenced.

mod assignment_epochs;
mod migration;
mod operations;

use std::sync::Arc;

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_core_types::{PartitionId, RackId, TopicId, TopicName};

use super::subscriptions::Subscriptions;
use crate::command::{ClassicDetails, ClientInfo, Heartbeat};
use crate::digest::{self, Tally};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::{GroupId, InstanceId, MemberId};
use crate::partitions::Partitions;
use crate::shared::Shared;

pub(crate) use assignment_epochs::AssignmentEpochs;

/// A member's progress towards its target assignment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberState {
    /// The member has all partitions of the target assignment for its member epoch.
    Stable,
    /// The member must release partitions, and has not acknowledged that yet.
    Unrevoked,
    /// The member waits for partitions that other members have not released yet.
    Unreleased,
}

/// A member of a group of the consumer protocol. It may itself use the classic protocol; see
/// [`ConsumerGroup::is_classic`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsumerMember {
    /// The member's id, which the client chose.
    pub id: MemberId,
    /// The number that stands for the member in the group's table of partition owners. Numbers
    /// start at 1 and are never reused.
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
    /// The members that use the classic protocol.
    classic: RedBlackTreeMapSync<MemberId, ClassicDetails>,
    /// For each topic and partition index: the owner's `ConsumerMember::slot`, or 0 if it has no
    /// owner.
    owners: RedBlackTreeMapSync<TopicId, Arc<Vec<u32>>>,
    /// The epochs at which each member received its partitions. The map is either empty or has an
    /// entry for every member.
    granted: RedBlackTreeMapSync<MemberId, AssignmentEpochs>,
    subscriptions: Subscriptions,
    /// The members that the current operation has removed.
    pub(super) departed: Vec<MemberId>,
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
            classic: RedBlackTreeMapSync::new_sync(),
            owners: RedBlackTreeMapSync::new_sync(),
            granted: RedBlackTreeMapSync::new_sync(),
            subscriptions: Subscriptions::default(),
            departed: Vec::new(),
        }
    }

    /// Returns the group epoch for which the target assignment was computed.
    pub const fn target_epoch(&self) -> Epoch {
        self.target_epoch
    }

    /// Returns the hash of the topic metadata for which the target assignment was computed.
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

    /// Returns the slot for a new member.
    fn take_slot(&mut self) -> Result<u32, GroupError> {
        let slot = self.next_slot;
        self.next_slot = slot.checked_add(1).ok_or(GroupError::EpochsExhausted)?;
        Ok(slot)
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
        let mut added = member.tally(group);
        if !self.granted.is_empty() {
            added = added.plus(self.update_epochs(group, &member));
        }
        if let Some(instance) = &member.instance {
            self.instances
                .insert_mut(instance.clone(), member.id.clone());
        }
        self.members.insert_mut(member.id.clone(), Arc::new(member));
        added.minus(removed)
    }

    /// Removes a member and frees its partitions. Returns its hash and size, for the caller to
    /// subtract from the group's.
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
        self.departed.push(id.clone());
        let tally = old.tally(group).plus(self.take_classic(group, id));
        Some(tally.plus(self.take_epochs(group, id)))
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

    /// Returns whether `epoch` is an outdated member epoch that the client may still send: the last
    /// one that it sent, or a later one that it may have received.
    fn was_at(&self, epoch: Epoch) -> bool {
        let since = self.previous_epoch > Epoch::JOIN && epoch > self.previous_epoch;
        epoch != self.epoch && (epoch == self.previous_epoch || since && epoch < self.epoch)
    }

    /// Takes over the subscription and target of the member that this one replaces.
    fn inherit(&mut self, old: &Self) {
        self.topics = old.topics.clone();
        self.pattern.clone_from(&old.pattern);
        self.assignor.clone_from(&old.assignor);
        self.rack.clone_from(&old.rack);
        self.target = old.target.clone();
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
        let mut set = |own: &mut String, reported: &Option<String>| {
            if let Some(reported) = reported.as_ref().filter(|reported| *reported != own) {
                own.clone_from(reported);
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

/// Returns whether the partition's index is below the maximum for a topic, which bounds the size of
/// `ConsumerGroup::owners`.
fn in_range(partition: &PartitionId) -> bool {
    partition.index.get() < MAX_PARTITIONS_PER_TOPIC
}
