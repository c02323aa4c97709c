//! The model controller: sessions, elections and ISR changes.

use rivven_core_types::{
    AlterPartitionError, AlterPartitionProposal, BrokerId, NodeEpoch, PartitionState,
};

use crate::core::isr::AlterResult;
use crate::core::types::ClusterView;

/// The controller's state for one partition with up to three replicas, and for their brokers.
#[derive(Debug, Clone)]
pub(super) struct Controller {
    pub(super) record: PartitionState,
    pub(super) view: ClusterView,
    next_epoch: i64,
    pub(super) elections: u64,
}

impl Controller {
    pub(super) const fn new(record: PartitionState, view: ClusterView) -> Self {
        Self {
            record,
            view,
            next_epoch: 100,
            elections: 0,
        }
    }

    /// Whether `broker` may become the leader by an election.
    pub(super) fn counts_on(&self, broker: BrokerId) -> bool {
        self.record.isr.contains(&broker) || self.record.elr.contains(&broker)
    }

    pub(super) fn is_fenced(&self, broker: BrokerId) -> bool {
        self.view.ineligible.contains(&broker)
    }

    pub(super) fn fence(&mut self, broker: BrokerId) {
        let before = self.record.clone();
        self.view.ineligible.insert(broker);
        if self.record.isr.contains(&broker) {
            self.record.isr.retain(|b| *b != broker);
            if self.record.is_under_min_isr() {
                self.record.elr.push(broker);
            }
        }
        if self.record.leader == Some(broker) {
            self.record.leader = None;
            self.record.leader_epoch = self.record.leader_epoch.next().unwrap();
        }
        self.elect();
        self.changed_from(&before);
    }

    pub(super) fn unfence(&mut self, broker: BrokerId) {
        if self.view.ineligible.remove(&broker) {
            let before = self.record.clone();
            self.elect();
            self.changed_from(&before);
        }
    }

    /// Registers a broker under a new node epoch. A broker that lost records leaves the ISR and the
    /// ELR (KIP-966, part 1).
    pub(super) fn register(&mut self, broker: BrokerId, has_lost_records: bool) {
        self.fence(broker);
        let before = self.record.clone();
        self.next_epoch += 1;
        let node_epoch = NodeEpoch::new(self.next_epoch);
        self.view.node_epochs.insert(broker, node_epoch);
        self.view.ineligible.remove(&broker);
        if has_lost_records {
            self.record.isr.retain(|b| *b != broker);
            self.record.elr.retain(|b| *b != broker);
        }
        self.elect();
        self.changed_from(&before);
    }

    /// The partition epoch advances only if the state has changed. Fencing a broker that is in
    /// neither the ISR nor the ELR does not change it.
    fn changed_from(&mut self, before: &PartitionState) {
        if self.record != *before {
            self.changed();
        }
    }

    fn changed(&mut self) {
        self.record.partition_epoch = self.record.partition_epoch.next().unwrap();
    }

    fn elect(&mut self) {
        if self.record.leader.is_some() {
            return;
        }
        let active = |among: &[BrokerId]| among.iter().copied().find(|b| !self.is_fenced(*b));
        let in_sync = active(&self.record.isr);
        let eligible = active(&self.record.elr);
        if let Some(leader) = in_sync.or(eligible) {
            if in_sync.is_none() {
                self.record.isr = vec![leader];
                self.record.elr.retain(|b| *b != leader);
            }
            self.leadership(leader);
        }
    }

    fn leadership(&mut self, leader: BrokerId) {
        self.record.leader = Some(leader);
        self.record.leader_epoch = self.record.leader_epoch.next().unwrap();
        self.elections += 1;
    }

    /// Moves the leadership to another ISR member.
    pub(super) fn move_leader(&mut self, to: BrokerId) {
        let leads = self.record.leader;
        if self.record.isr.contains(&to) && leads.is_some_and(|leader| leader != to) {
            self.leadership(to);
            self.changed();
        }
    }

    pub(super) fn alter(
        &mut self,
        from: BrokerId,
        epoch: NodeEpoch,
        p: &AlterPartitionProposal,
    ) -> AlterResult {
        if self.view.node_epochs[&from] != epoch {
            return Err(AlterPartitionError::StaleNodeEpoch);
        }
        if p.leader_epoch != self.record.leader_epoch || self.record.leader != Some(from) {
            return Err(AlterPartitionError::FencedLeaderEpoch);
        }
        if p.partition_epoch != self.record.partition_epoch {
            return Err(AlterPartitionError::InvalidUpdateVersion);
        }
        let mut members = p.new_isr.iter();
        if !members.all(|m| self.view.is_eligible(m.broker, m.node_epoch)) {
            return Err(AlterPartitionError::IneligibleReplica);
        }
        let isr: Vec<BrokerId> = p.new_isr.iter().map(|m| m.broker).collect();
        let before = std::mem::replace(&mut self.record.isr, isr);
        self.record.elr.extend(before);
        let members = self.record.isr.clone();
        self.record.elr.retain(|b| !members.contains(b));
        if !self.record.is_under_min_isr() {
            self.record.elr.clear();
        }
        self.changed();
        Ok(self.record.clone())
    }
}
