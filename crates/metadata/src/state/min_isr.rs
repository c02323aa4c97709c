//! The nodes' default of `min.insync.replicas`, and the topics that follow it.
//!
//! Elections depend on a topic's min ISR, so the value must be in the replicated state, while the
//! default is a setting of each node. From level 7 each broker therefore reports its default, and the
//! highest one applies. It does not depend on which node is the controller, and one node with a
//! wrong setting cannot lower it.
//!
//! A topic from before level 7 does not follow the default, because a user may have chosen its
//! value. Commands below level 4 stored no overrides that would show this.

use rivven_core_types::{BrokerId, FencedState, PartitionState, TopicId};

use super::ClusterState;
use super::digest::Kind;
use crate::command::Command;
use crate::command::levels::{LevelCommand, MinIsrReport};
use crate::levels::MetadataLevel;
use crate::records::BrokerRecord;

impl ClusterState {
    /// Returns the command with which `broker` reports its default of `min.insync.replicas`, if
    /// metadata level 7 is active and this state lacks that report.
    pub fn min_isr_report_due(&self, broker: &BrokerRecord, min_isr: u32) -> Option<Command> {
        let is_due = self.level >= MetadataLevel::SEVENTH
            && broker.state != FencedState::Removed
            && self.min_isr_reports.get(&broker.id) != Some(&min_isr);
        is_due.then_some(Command::Level(LevelCommand::ReportMinIsr(MinIsrReport {
            broker: broker.id,
            node_epoch: broker.node_epoch,
            min_isr,
        })))
    }

    /// Returns the highest default that a broker has reported. A broker that has reported none yet
    /// counts with the value `unreported`.
    pub(crate) fn reported_min_isr(&self, unreported: u32) -> u32 {
        let brokers = self.brokers().filter(|b| b.state != FencedState::Removed);
        let reports = brokers.map(|b| self.min_isr_reports.get(&b.id).copied());
        let highest = reports.map(|report| report.unwrap_or(unreported)).max();
        highest.unwrap_or(unreported)
    }

    /// Returns the cap on a topic's default min ISR: the most replicas that a partition has before or
    /// after its reassignment.
    pub(crate) fn most_replicas(&self, topic: TopicId) -> u32 {
        let replicas = |partition: &PartitionState| match self.reassignment(&partition.id) {
            Some(moving) => moving.original.len().max(moving.target.len()),
            None => partition.replicas.len(),
        };
        let most = self.partitions_of_topic(topic).map(replicas).max();
        u32::try_from(most.unwrap_or(1)).unwrap_or(u32::MAX)
    }

    pub(crate) fn min_isr_reports(&self) -> impl Iterator<Item = (&BrokerId, &u32)> {
        self.min_isr_reports.iter()
    }

    pub(crate) fn set_min_isr_report(&mut self, broker: BrokerId, min_isr: Option<u32>) {
        let old = self.min_isr_reports.get(&broker).map(|old| (broker, *old));
        let new = min_isr.map(|new| (broker, new));
        self.rehash(Kind::MinIsrReport, old.as_ref(), new.as_ref());
        match min_isr {
            Some(min_isr) => self.min_isr_reports.insert_mut(broker, min_isr),
            None => drop(self.min_isr_reports.remove_mut(&broker)),
        }
    }

    pub(crate) fn set_follows_min_isr(&mut self, id: TopicId, follows: bool) {
        let old = self.configs.follows_min_isr(&id).then_some(id);
        let new = follows.then_some(id);
        if old != new {
            self.rehash(Kind::FollowsMinIsr, old.as_ref(), new.as_ref());
            self.configs.set_follows_min_isr(id, follows);
        }
    }
}
