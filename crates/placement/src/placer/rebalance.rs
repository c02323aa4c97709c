//! Runs the rebalance planner on a placer's assignments, translating between names and the
//! planner's ids.

use std::collections::BTreeMap;

use rivven_core_types::{BrokerId, NodeName, PartitionId, TopicId, TopicName};

use super::PartitionPlacer;
use crate::ledger::Slot;
use crate::plan::{
    Assignment, ClusterView, Goals, NodeState, PlacedPartition, Plan, Shortage, ViewNode, plan,
};

/// The result of [`PartitionPlacer::plan_rebalance`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rebalance {
    /// The partitions that change, sorted by topic and index. Empty if nothing can be improved.
    pub reassignments: Vec<Reassignment>,
    /// The resources that are lacking to replace every lost replica. A partition whose replica
    /// cannot be replaced keeps the removed node in its replica list.
    pub shortages: Vec<Shortage>,
}

/// A new replica list for one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reassignment {
    /// The topic.
    pub topic: TopicName,
    /// The partition index.
    pub partition: u32,
    /// The current replicas, preferred leader first.
    pub before: Vec<NodeName>,
    /// The planned replicas, preferred leader first.
    pub after: Vec<NodeName>,
}

impl Reassignment {
    /// Returns the nodes that need a copy of the partition. There are none if only the preferred
    /// leader changes.
    pub fn added(&self) -> impl Iterator<Item = &NodeName> {
        self.after.iter().filter(|n| !self.before.contains(n))
    }

    /// Returns the nodes that no longer hold the partition.
    pub fn removed(&self) -> impl Iterator<Item = &NodeName> {
        self.before.iter().filter(|n| !self.after.contains(n))
    }
}

impl PartitionPlacer {
    /// Plans how to adapt the assignments to the current nodes, without changing the placer.
    ///
    /// The plan replaces replicas on removed nodes, spreads replicas over racks, and evens out
    /// replicas and preferred leaders by weight, with as few copies as possible. Record each
    /// reassignment with [`Self::adopt`] once its data is in place.
    ///
    /// The plan respects the rack mode and `max_partitions_per_node`. It ignores the strategy,
    /// `max_skew_percent` and [`Self::add_load`]. Use [`plan`] for partition sizes, draining nodes
    /// and throttling.
    pub fn plan_rebalance(&self) -> Rebalance {
        let members = self.ledger.members();
        let nodes = members.iter().map(|member| ViewNode {
            id: self.broker(member.slot),
            rack: member.rack.clone(),
            weight: member.weight,
            state: NodeState::Active,
        });
        let view = ClusterView {
            nodes: nodes.collect(),
        };
        let mut names: BTreeMap<BrokerId, &NodeName> = BTreeMap::new();
        names.extend(members.iter().map(|m| (self.broker(m.slot), &m.name)));
        let mut topics = BTreeMap::new();
        let mut current = Assignment::default();
        for (number, (topic, table)) in (0u128..).zip(self.ledger.tables()) {
            let id = TopicId::from_bytes(number.to_be_bytes());
            topics.insert(id, topic);
            for (partition, slots) in table.rows() {
                let name = |slot: &Slot| (self.broker(*slot), self.ledger.name_of_slot(*slot));
                names.extend(slots.iter().map(name));
                current.partitions.push(PlacedPartition {
                    id: PartitionId::new(id, partition),
                    replicas: slots.iter().map(|slot| self.broker(*slot)).collect(),
                    replication_factor: slots.len(),
                    bytes: 0,
                });
            }
        }
        let goals = Goals {
            rack_mode: self.options.rack_mode(&self.config),
            ..Goals::of(&self.config)
        };
        let plan = plan(&current, &view, &goals);

        let named = |brokers: &[BrokerId]| brokers.iter().map(|id| names[id].clone()).collect();
        let reassignments = (current.partitions.iter().zip(outcome(&current, &plan)))
            .filter(|(placed, after)| placed.replicas != *after)
            .map(|(placed, after)| Reassignment {
                topic: topics[&placed.id.topic].clone(),
                partition: placed.id.index.get(),
                before: named(&placed.replicas),
                after: named(&after),
            });
        // The topic ids exist only in this function and would mean nothing to the caller.
        let shortages = plan.shortages.iter().map(|shortage| Shortage {
            example: None,
            ..*shortage
        });
        Rebalance {
            reassignments: reassignments.collect(),
            shortages: shortages.collect(),
        }
    }

    /// Returns a temporary broker id for a node. Ids follow the order of the names, so that the
    /// order of adding nodes does not affect the plan. Removed nodes get ids after the current
    /// ones.
    fn broker(&self, slot: Slot) -> BrokerId {
        let removed = self.ledger.members().len() + slot as usize;
        let number = self.ledger.position_of_slot(slot).unwrap_or(removed);
        BrokerId::new(i32::try_from(number).unwrap_or(i32::MAX))
    }
}

/// Returns the replicas of each partition after `plan`. `current` must be sorted by partition id.
fn outcome(current: &Assignment, plan: &Plan) -> Vec<Vec<BrokerId>> {
    let partitions = &current.partitions;
    let mut after: Vec<_> = partitions.iter().map(|p| p.replicas.clone()).collect();
    let find = |id: PartitionId| partitions.binary_search_by_key(&id, |p| p.id);
    for step in &plan.moves {
        if let Ok(at) = find(step.partition) {
            after[at] = step.apply(&after[at]);
        }
    }
    for step in &plan.leader_moves {
        if let Ok(at) = find(step.partition) {
            after[at] = step.apply(&after[at]);
        }
    }
    after
}
