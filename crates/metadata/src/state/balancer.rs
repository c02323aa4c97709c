//! What the balancer stores: the slow brokers, the brokers to fill, and the reasons of moves.

use rivven_core_types::{Ailment, BrokerId, MoveReason, PartitionId, PartitionState, TopicId};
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
    reasons: RedBlackTreeMapSync<PartitionId, MoveReason>,
}

/// One fact of the balancer, as it is hashed and stored in a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BalancerRecord {
    /// The cluster began at level 11 or later.
    AutoByDefault,
    Slow(BrokerId, Ailment),
    Filling(BrokerId),
    Reason(PartitionId, MoveReason),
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

    /// Returns whether [`crate::BalancerCommand::Demote`] would change one of the broker's
    /// partitions. That can be so again later, as when another replica has returned to an ISR.
    pub fn is_demotion_due(&self, broker: BrokerId) -> bool {
        self.demotions(broker).next().is_some()
    }

    /// The new records of the partitions that can do with less of a slow broker.
    pub(crate) fn demotions(&self, broker: BrokerId) -> impl Iterator<Item = PartitionState> {
        let demote = move |old| without_slow(old, broker, |other| self.is_slow(other));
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
        (is_auto.then_some(BalancerRecord::AutoByDefault).into_iter())
            .chain(slow.map(|(broker, ailment)| BalancerRecord::Slow(broker, ailment)))
            .chain(self.filling().map(BalancerRecord::Filling))
            .chain(reasons.map(|(id, reason)| BalancerRecord::Reason(*id, *reason)))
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
