//! Decides which brokers Metadata lists.
//!
//! As in Kafka, a dead broker leaves the list in the response that names the new leaders. Otherwise
//! librdkafka keeps its ListOffsets request to that broker. When the request fails at last, a consumer
//! that is already reading looks up `latest` again, and skips records.
//!
//! A fenced broker that still runs stays, because it may be the controller or the group coordinator.

use std::collections::{BTreeMap, BTreeSet};

use rivven_coordinator::metadata::{BrokerRecord, ClusterState};
use rivven_coordinator::{ClusterCoordinator, MemberState};
use rivven_core_types::{BrokerId, FencedState, NodeName};

/// What SWIM knows of a broker's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Liveness {
    Alive,
    /// It is suspected or unknown. A session may expire before SWIM declares a death.
    InDoubt,
    Dead,
}

impl Liveness {
    pub(super) fn of(node: &ClusterCoordinator, name: &NodeName) -> Self {
        match node.membership().and_then(|swim| swim.state_of(name)) {
            Some(MemberState::Suspect) => Self::InDoubt,
            _ if node.seems_alive(name) => Self::Alive,
            Some(_) => Self::Dead,
            None => Self::InDoubt,
        }
    }
}

/// The listed brokers.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The active brokers, and those in controlled shutdown, which may still lead partitions.
    unfenced: BTreeSet<BrokerId>,
    /// The brokers that have not died since they were fenced. A new process serves no clients until it
    /// is unfenced.
    fenced: BTreeMap<BrokerId, Liveness>,
    has_started: bool,
}

impl Listing {
    pub(super) fn contains(&self, broker: BrokerId) -> bool {
        self.unfenced.contains(&broker) || self.fenced.get(&broker) == Some(&Liveness::Alive)
    }

    /// Takes over the brokers of new metadata. Call [`Self::expire`] afterwards.
    pub(super) fn follow<'a>(&mut self, brokers: impl Iterator<Item = &'a BrokerRecord>) {
        for broker in brokers {
            if matches!(
                broker.state,
                FencedState::Active | FencedState::ShuttingDown
            ) {
                self.unfenced.insert(broker.id);
                self.fenced.remove(&broker.id);
            } else if self.unfenced.remove(&broker.id) || !self.has_started {
                // The first list also includes brokers that are already fenced, because clients may
                // know them from other brokers.
                self.fenced.insert(broker.id, Liveness::InDoubt);
            }
        }
        self.has_started = true;
    }

    /// Checks the fenced brokers again. Returns whether anything has changed.
    pub(super) fn expire(
        &mut self,
        state: &ClusterState,
        liveness: impl Fn(&NodeName) -> Liveness,
    ) -> bool {
        let mut has_changed = false;
        self.fenced.retain(|id, known| {
            let fenced = state.broker(*id).filter(|b| b.state == FencedState::Fenced);
            let found = fenced.map_or(Liveness::Dead, |broker| liveness(&broker.info.name));
            has_changed |= std::mem::replace(known, found) != found;
            found != Liveness::Dead
        });
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rivven_coordinator::metadata::{Command, MetadataStateMachine, Registration};
    use rivven_core_types::{
        Address, ClusterId, CommittedEntry, Incarnation, LogDirId, LogIndex, NodeEpoch, NodeInfo,
        StateMachine, Term,
    };

    use super::Liveness::{Alive, Dead, InDoubt};
    use super::*;

    #[test]
    fn a_fenced_broker_is_listed_only_while_it_is_known_to_run() {
        let address = Address::new("host", 1).unwrap();
        let info = NodeInfo::new(NodeName::new("n").unwrap(), address.clone(), address);
        let ids = (
            Incarnation::from_bytes([1; 16]),
            LogDirId::from_bytes([1; 16]),
        );
        let cluster_id = ClusterId::from_bytes([1; 16]);
        let (broker, node_epoch) = (BrokerId::new(1), NodeEpoch::new(2));
        let unfence = Command::UnfenceBroker { broker, node_epoch };
        let fence = Command::FenceBroker { broker, node_epoch };
        let register = Registration::new(info, ids.0, ids.1).into_command();
        // A command, what SWIM knows of the broker, and whether it is listed.
        let steps = [
            (Some(Command::FormCluster { cluster_id }), Alive, false),
            (Some(register), Alive, false),
            (Some(unfence.clone()), Dead, true),
            (Some(fence.clone()), Dead, false),
            (None, Alive, false),
            (Some(unfence), Alive, true),
            (Some(fence), InDoubt, false),
            (None, Alive, true),
            (None, Alive, true),
            (None, Dead, false),
        ];
        let mut machine = MetadataStateMachine::new(Arc::new(|_| {}));
        let (mut listing, mut before) = (Listing::default(), false);
        for (step, (command, liveness, expected)) in steps.into_iter().enumerate() {
            if let Some(command) = &command {
                let entry = CommittedEntry {
                    index: LogIndex::new(machine.state().applied().get() + 1),
                    term: Term::new(1),
                    command: command.encode().unwrap(),
                };
                machine.apply(&[entry]).unwrap();
                listing.follow(machine.state().brokers());
            }
            let has_changed = listing.expire(machine.state(), |_| liveness);
            let found = listing.contains(broker);
            assert_eq!(found, expected, "step {step}");
            assert!(command.is_some() || has_changed == (found != before));
            before = found;
        }
    }
}
