//! What the balancer stores: the slow brokers, the brokers to fill or in maintenance, the reasons of
//! moves, and since when replicas are out of sync.

use rivven_core_types::{
    Ailment, BrokerId, MoveReason, PartitionId, PartitionState, TopicId, UnixMillis,
};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::digest::Kind;
use crate::configs::{BalancerMode, BalancerOptions, ConfigResource, PINNED};
use crate::election::without_slow;
use crate::levels::MetadataLevel;

#[derive(Debug, Clone, Default)]
pub(super) struct BalancerState {
    is_auto_by_default: bool,
    slow: RedBlackTreeMapSync<BrokerId, Ailment>,
    filling: RedBlackTreeSetSync<BrokerId>,
    maintenance: RedBlackTreeMapSync<BrokerId, UnixMillis>,
    reasons: RedBlackTreeMapSync<PartitionId, MoveReason>,
    absences: RedBlackTreeMapSync<PartitionId, RedBlackTreeMapSync<BrokerId, UnixMillis>>,
}

/// One fact of the balancer, as it is hashed and stored in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BalancerRecord {
    /// The cluster began at level 11 or later.
    AutoByDefault,
    Slow(BrokerId, Ailment),
    Filling(BrokerId),
    Reason(PartitionId, MoveReason),
    Absent(PartitionId, BrokerId, UnixMillis),
    Maintenance(BrokerId, UnixMillis),
}

/// Whether the broker has a replica that is out of sync.
pub(super) fn lacks(partition: &PartitionState, broker: BrokerId) -> bool {
    partition.is_replica(broker) && !partition.isr.contains(&broker)
}

impl ClusterState {
    /// Returns the balancer's configs. Below metadata level 11 the mode is `off`.
    pub fn balancer_options(&self) -> BalancerOptions {
        let default_mode = match self.balancer.is_auto_by_default {
            _ if self.level < MetadataLevel::ELEVENTH => BalancerMode::Off,
            true => BalancerMode::Auto,
            false => BalancerMode::Advise,
        };
        BalancerOptions::resolve(self.configs.cluster(), default_mode)
    }

    /// Returns whether the topic has `balancer.pinned=true`.
    pub fn is_pinned(&self, topic: TopicId) -> bool {
        let overrides = self.configs.get(&ConfigResource::Topic(topic));
        overrides.get(PINNED).is_some_and(|value| value == "true")
    }

    /// Iterates over the demoted brokers, sorted by id.
    pub fn slow_brokers(&self) -> impl Iterator<Item = (BrokerId, Ailment)> {
        let slow = self.balancer.slow.iter();
        slow.map(|(broker, ailment)| (*broker, *ailment))
    }

    /// Returns whether the broker is demoted because it is slow.
    pub fn is_slow(&self, broker: BrokerId) -> bool {
        self.balancer.slow.contains_key(&broker)
    }

    /// Iterates over the brokers in maintenance, each with the time at which that is to end.
    pub fn maintenance(&self) -> impl Iterator<Item = (BrokerId, UnixMillis)> {
        let all = self.balancer.maintenance.iter();
        all.map(|(broker, until)| (*broker, *until))
    }

    /// Returns whether the broker is in maintenance.
    pub fn is_in_maintenance(&self, broker: BrokerId) -> bool {
        self.balancer.maintenance.contains_key(&broker)
    }

    /// Returns whether the broker may take over from a working leader: it is active, and neither slow nor in maintenance.
    pub fn may_lead(&self, broker: BrokerId) -> bool {
        self.is_active(broker) && !self.is_slow(broker) && !self.is_in_maintenance(broker)
    }

    /// Returns whether [`crate::BalancerCommand::Demote`] would change one of the broker's
    /// partitions. That can be so again later, as when another replica has returned to an ISR.
    pub fn is_demotion_due(&self, broker: BrokerId) -> bool {
        self.demotions(broker).next().is_some()
    }

    /// Returns whether the partition's ISR needs `broker`, even if that is slow. It does if the other
    /// members are fewer than the min ISR. From level 16, it also does if they are all in one rack and
    /// the broker is in another, because the loss of their rack would leave no replica to elect.
    pub fn needs_slow(&self, partition: &PartitionState, broker: BrokerId) -> bool {
        let others = || partition.isr.iter().filter(|other| **other != broker);
        if others().count() < partition.effective_min_isr() {
            return true;
        }
        if self.level < MetadataLevel::SIXTEENTH {
            return false;
        }
        let rack_of = |id: &BrokerId| self.broker(*id)?.info.rack.as_ref();
        let rack = others().next().and_then(rack_of);
        rack.is_some() && rack_of(&broker) != rack && others().all(|other| rack_of(other) == rack)
    }

    /// Iterates over the records of [`crate::BalancerCommand::NoteAbsent`]: a partition, the broker of
    /// its replica, and since when that has been out of sync.
    pub fn absences(&self) -> impl Iterator<Item = (PartitionId, BrokerId, UnixMillis)> {
        self.balancer
            .absences
            .iter()
            .flat_map(|(id, brokers)| brokers.iter().map(|(broker, since)| (*id, *broker, *since)))
    }

    pub(crate) fn note_absent(&mut self, id: PartitionId, broker: BrokerId, since: UnixMillis) {
        let known = self.balancer.absences.get(&id).cloned().unwrap_or_default();
        let is_absent = self.partition(&id).is_some_and(|p| lacks(p, broker));
        if is_absent && !known.contains_key(&broker) {
            self.rehash(
                Kind::Balancer,
                None,
                Some(&BalancerRecord::Absent(id, broker, since)),
            );
            self.balancer
                .absences
                .insert_mut(id, known.insert(broker, since));
        }
    }

    pub(super) fn end_absences(&mut self, id: PartitionId, has_ended: impl Fn(BrokerId) -> bool) {
        let Some(known) = self.balancer.absences.get(&id).cloned() else {
            return;
        };
        let mut left = known.clone();
        for (broker, since) in known.iter().filter(|(broker, _)| has_ended(**broker)) {
            self.rehash(
                Kind::Balancer,
                Some(&BalancerRecord::Absent(id, *broker, *since)),
                None,
            );
            left.remove_mut(broker);
        }
        if left.is_empty() {
            self.balancer.absences.remove_mut(&id);
        } else {
            self.balancer.absences.insert_mut(id, left);
        }
    }

    /// The new records of the partitions that can do with less of a slow broker.
    pub(crate) fn demotions(&self, broker: BrokerId) -> impl Iterator<Item = PartitionState> {
        let demote = move |old| {
            let is_needed = self.needs_slow(old, broker);
            without_slow(old, broker, is_needed, |other| self.is_slow(other))
        };
        self.partitions_of(broker).filter_map(demote)
    }

    /// Iterates over the brokers that the balancer is to fill, sorted by id.
    pub fn filling(&self) -> impl Iterator<Item = BrokerId> {
        self.balancer.filling.iter().copied()
    }

    /// Returns why the controller has started the partition's reassignment. It is `None` if there
    /// is none, if an operator has named the replicas, or if it began below metadata level 11.
    pub fn move_reason(&self, id: &PartitionId) -> Option<MoveReason> {
        self.balancer.reasons.get(id).copied()
    }

    pub(crate) fn balancer_records(&self) -> impl Iterator<Item = BalancerRecord> {
        let is_auto = self.balancer.is_auto_by_default;
        let slow = self.slow_brokers();
        let reasons = self.balancer.reasons.iter();
        let absences = self.absences();
        let maintenance = self.maintenance();
        (is_auto.then_some(BalancerRecord::AutoByDefault).into_iter())
            .chain(slow.map(|(broker, ailment)| BalancerRecord::Slow(broker, ailment)))
            .chain(self.filling().map(BalancerRecord::Filling))
            .chain(reasons.map(|(id, reason)| BalancerRecord::Reason(*id, *reason)))
            .chain(absences.map(|(id, broker, since)| BalancerRecord::Absent(id, broker, since)))
            .chain(maintenance.map(|(broker, until)| BalancerRecord::Maintenance(broker, until)))
    }

    pub(crate) fn set_auto_by_default(&mut self) {
        if !std::mem::replace(&mut self.balancer.is_auto_by_default, true) {
            self.rehash(Kind::Balancer, None, Some(&BalancerRecord::AutoByDefault));
        }
    }

    pub(crate) fn set_slow(&mut self, broker: BrokerId, new: Option<Ailment>) {
        let record = |ailment| BalancerRecord::Slow(broker, ailment);
        let old = self.balancer.slow.get(&broker).copied().map(record);
        self.rehash(Kind::Balancer, old.as_ref(), new.map(record).as_ref());
        match new {
            Some(ailment) => self.balancer.slow.insert_mut(broker, ailment),
            None => drop(self.balancer.slow.remove_mut(&broker)),
        }
    }

    pub(crate) fn set_maintenance(&mut self, broker: BrokerId, new: Option<UnixMillis>) {
        let record = |until| BalancerRecord::Maintenance(broker, until);
        let old = self.balancer.maintenance.get(&broker).copied().map(record);
        self.rehash(Kind::Balancer, old.as_ref(), new.map(record).as_ref());
        match new {
            Some(until) => self.balancer.maintenance.insert_mut(broker, until),
            None => drop(self.balancer.maintenance.remove_mut(&broker)),
        }
    }

    pub(crate) fn set_filling(&mut self, broker: BrokerId, filling: bool) {
        let record = BalancerRecord::Filling(broker);
        let old = self.balancer.filling.contains(&broker).then_some(&record);
        self.rehash(Kind::Balancer, old, filling.then_some(&record));
        match filling {
            true => self.balancer.filling.insert_mut(broker),
            false => drop(self.balancer.filling.remove_mut(&broker)),
        }
    }

    pub(crate) fn set_move_reason(&mut self, id: PartitionId, new: Option<MoveReason>) {
        let record = |reason| BalancerRecord::Reason(id, reason);
        let old = self.move_reason(&id).map(record);
        self.rehash(Kind::Balancer, old.as_ref(), new.map(record).as_ref());
        match new {
            Some(reason) => self.balancer.reasons.insert_mut(id, reason),
            None if old.is_some() => drop(self.balancer.reasons.remove_mut(&id)),
            None => {}
        }
    }
}
