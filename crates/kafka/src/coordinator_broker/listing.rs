//! Decides which brokers Metadata lists.
//!
//! A dead broker must leave the list soon: admin clients send requests such as ListGroups to every
//! listed broker, and wait for a dead one until the call times out. A fenced broker that still runs
//! stays, because it may be the controller or the group coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_coordinator::metadata::{BrokerRecord, ClusterState};
use rivven_core_types::{BrokerId, FencedState, MonoTime, NodeName};

/// How long after it was fenced a dead broker is still listed beside topics. librdkafka takes up to a
/// second longer to fail over if the response that names the new leader lacks the old one.
const DEAD_LISTING_TIME: Duration = Duration::from_secs(3);

/// The listed brokers.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// The active brokers, and those in controlled shutdown, which may still lead partitions.
    unfenced: BTreeSet<BrokerId>,
    /// The fenced brokers, each with the time at which it was first seen fenced.
    fenced: BTreeMap<BrokerId, MonoTime>,
    /// Those of `fenced` that do not seem to run.
    dead: BTreeSet<BrokerId>,
    has_started: bool,
}

impl Listing {
    pub(super) fn contains(&self, broker: BrokerId) -> bool {
        self.unfenced.contains(&broker) || self.fenced.contains_key(&broker)
    }

    /// The listed brokers that are dead.
    pub(super) const fn dead(&self) -> &BTreeSet<BrokerId> {
        &self.dead
    }

    /// Takes over the brokers of new metadata. Call [`Self::expire`] afterwards.
    pub(super) fn follow<'a>(
        &mut self,
        brokers: impl Iterator<Item = &'a BrokerRecord>,
        now: MonoTime,
    ) {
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
                self.fenced.insert(broker.id, now);
            }
        }
        self.has_started = true;
    }

    /// Drops the removed brokers, and the dead ones whose time is up. Returns whether anything has
    /// changed.
    pub(super) fn expire(
        &mut self,
        state: &ClusterState,
        now: MonoTime,
        seems_alive: impl Fn(&NodeName) -> bool,
    ) -> bool {
        let (count, mut dead) = (self.fenced.len(), BTreeSet::new());
        self.fenced.retain(|id, since| match state.broker(*id) {
            Some(broker) if broker.state == FencedState::Fenced => {
                seems_alive(&broker.info.name)
                    || now.since(*since) < DEAD_LISTING_TIME && dead.insert(*id)
            }
            _ => false,
        });
        let has_changed = self.fenced.len() != count || self.dead != dead;
        self.dead = dead;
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

    use super::*;

    #[test]
    fn a_fenced_broker_is_listed_while_it_runs_and_briefly_once_it_is_dead() {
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
        // A command, the second, whether the broker runs, and whether it is listed and dead.
        let steps = [
            (
                Some(Command::FormCluster { cluster_id }),
                0,
                true,
                (false, false),
            ),
            (Some(register), 0, true, (false, false)),
            (Some(unfence.clone()), 0, false, (true, false)),
            (Some(fence.clone()), 10, false, (true, true)),
            (None, 12, false, (true, true)),
            (None, 13, false, (false, false)),
            (Some(unfence), 20, true, (true, false)),
            (Some(fence), 30, true, (true, false)),
            (None, 900, true, (true, false)),
            (None, 901, false, (false, false)),
        ];
        let mut machine = MetadataStateMachine::new(Arc::new(|_| {}));
        let (mut listing, mut before) = (Listing::default(), (false, false));
        for (command, second, runs, expected) in steps {
            let now = MonoTime::from_origin(Duration::from_secs(second));
            if let Some(command) = &command {
                let entry = CommittedEntry {
                    index: LogIndex::new(machine.state().applied().get() + 1),
                    term: Term::new(1),
                    command: command.encode().unwrap(),
                };
                machine.apply(&[entry]).unwrap();
                listing.follow(machine.state().brokers(), now);
            }
            let has_changed = listing.expire(machine.state(), now, |_| runs);
            let found = (listing.contains(broker), listing.dead().contains(&broker));
            assert_eq!(found, expected, "at {second} s");
            assert!(command.is_some() || has_changed == (found != before));
            before = found;
        }
    }
}
