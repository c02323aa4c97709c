//! What the loss of each node and of each rack would stop.

use std::collections::{BTreeMap, BTreeSet};

use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::{BrokerId, FencedState};

use crate::diagnosis::NodeFacts;
use crate::model::Loss;

/// The numbers of partitions that would fall below their min ISR.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    by_node: BTreeMap<BrokerId, usize>,
    by_rack: BTreeMap<String, usize>,
    /// Like `by_rack`, but only the partitions that can do without any one node.
    pub(crate) dependent_partitions: BTreeMap<String, usize>,
}

impl Losses {
    pub(crate) fn of(state: &ClusterState) -> Self {
        let racks = state
            .brokers()
            .filter_map(|b| Some((b.id, b.info.rack.as_ref()?.to_string())));
        let racks = BTreeMap::from_iter(racks);
        let mut losses = Self::default();
        let holders = state
            .brokers()
            .filter(|b| b.info.weight > 0 && b.state != FencedState::Removed);
        let has_two_sites = BTreeSet::from_iter(holders.map(|b| &b.info.rack)).len() == 2;
        for partition in state.partitions() {
            let min_isr = partition.effective_min_isr();
            // Such a minimum asks for a copy in both sites, so the writes are meant to stop.
            let is_meant = has_two_sites && min_isr > partition.replicas.len().div_ceil(2);
            losses.add(&partition.isr, min_isr, is_meant, &racks);
        }
        losses
    }

    fn add(
        &mut self,
        isr: &[BrokerId],
        min_isr: usize,
        is_meant: bool,
        racks: &BTreeMap<BrokerId, String>,
    ) {
        let Some(spare) = isr.len().checked_sub(min_isr) else {
            return;
        };
        for (place, broker) in isr.iter().enumerate() {
            if spare == 0 {
                *self.by_node.entry(*broker).or_default() += 1;
            }
            let Some(rack) = racks.get(broker) else {
                continue;
            };
            // A rack counts once: at the member that is one more than the partition can spare.
            let earlier = isr[..place]
                .iter()
                .filter(|other| racks.get(other) == Some(rack));
            if earlier.count() == spare {
                *self.by_rack.entry(rack.clone()).or_default() += 1;
                if spare > 0 && !is_meant {
                    *self.dependent_partitions.entry(rack.clone()).or_default() += 1;
                }
            }
        }
    }

    pub(crate) fn of_node(
        &self,
        voters: &[&NodeFacts],
        name: &str,
        broker: Option<BrokerId>,
    ) -> Loss {
        Loss {
            ends_quorum: ends_quorum(voters, |voter| voter.name == name),
            partitions: broker
                .and_then(|id| self.by_node.get(&id).copied())
                .unwrap_or(0),
        }
    }

    pub(crate) fn of_rack(&self, voters: &[&NodeFacts], rack: &str) -> Loss {
        Loss {
            ends_quorum: ends_quorum(voters, |voter| voter.rack.as_deref() == Some(rack)),
            partitions: self.by_rack.get(rack).copied().unwrap_or(0),
        }
    }
}

fn ends_quorum(voters: &[&NodeFacts], is_lost: impl Fn(&NodeFacts) -> bool) -> bool {
    let left = voters
        .iter()
        .filter(|voter| voter.contact.responds() && !is_lost(voter));
    2 * left.count() <= voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contact::Contact;

    #[test]
    fn a_partition_counts_once_for_each_rack_and_node_that_it_needs() {
        let ids = [1, 2, 3, 4, 5].map(BrokerId::new);
        let racks = ids
            .into_iter()
            .zip(["a", "a", "a", "b", "c"].map(String::from))
            .collect();
        let [a1, a2, a3, b, c] = ids;
        let mut losses = Losses::default();
        for isr in [&[a1, b, c][..], &[a1, b, a2], &[a1, a2, a3], &[a1, b], &[c]] {
            losses.add(isr, 2, false, &racks);
        }
        assert_eq!(losses.by_node, [(a1, 1), (b, 1)].into());
        assert_eq!(losses.by_rack, [("a".into(), 3), ("b".into(), 1)].into());
        losses.add(&[a1, a2, b, c], 3, true, &racks);
        assert_eq!(losses.dependent_partitions, [("a".into(), 2)].into());
    }

    #[test]
    fn the_quorum_ends_without_a_majority_of_the_votes() {
        let voters = [("1", "a"), ("2", "a"), ("3", "b")].map(|(name, rack)| NodeFacts {
            is_drained: false,
            name: name.to_owned(),
            address: String::new(),
            contact: Contact::Reported(Box::default()),
            is_voter: true,
            broker: None,
            client_address: None,
            rack: Some(rack.to_owned()),
        });
        let voters = voters.each_ref();
        let losses = Losses::default();
        assert!(losses.of_rack(&voters, "a").ends_quorum);
        assert!(!losses.of_rack(&voters, "b").ends_quorum);
        assert!(!losses.of_node(&voters, "1", None).ends_quorum);
        assert!(losses.of_node(&voters[..2], "1", None).ends_quorum);
    }
}
