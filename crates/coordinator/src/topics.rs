//! Places the replicas of new topics and of added partitions.

pub(crate) mod quota;

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{
    BrokerId, Durability, FencedState, Gather as _, LogConfig, NodeName, TopicName, limits,
};
use rivven_metadata::{BrokerRecord, ClusterState, TopicLayout, TopicPlacement, TopicRecord};
use rivven_placement::{PartitionPlacer, PlacementConfig, PlacementError, PlacementStrategy};

use crate::config::TopicDefaults;
use crate::controller::layout::{is_staying, populate};
use crate::error::CoordinatorError;

/// The settings of a topic to create. Fields that are `None` use the node's [`TopicDefaults`].
#[derive(Debug, Clone)]
pub struct NewTopic {
    /// The topic's name.
    pub name: TopicName,
    /// Number of partitions.
    pub partitions: Option<u32>,
    /// Number of replicas of each partition.
    pub replication_factor: Option<u32>,
    /// An explicit list of replicas for each partition. It replaces `partitions` and
    /// `replication_factor`.
    pub assignment: Option<Vec<Vec<BrokerId>>>,
    /// `min.insync.replicas`. The default is the node's configured value, capped at the replication
    /// factor.
    pub min_isr: Option<u32>,
    /// Whether a replica acknowledges a record only after an fsync, or as soon as it has written
    /// it.
    pub durability: Durability,
    /// The retention settings.
    pub log: LogConfig,
}

impl NewTopic {
    /// A topic with the node's default settings. Set the fields to change them.
    pub fn new(name: TopicName) -> Self {
        Self {
            name,
            partitions: None,
            replication_factor: None,
            assignment: None,
            min_isr: None,
            durability: Durability::default(),
            log: LogConfig::default(),
        }
    }
}

/// Returns the strategy that places new topics under `config`.
///
/// The metadata stores every assignment, so a broker gains nothing from a ring that ignores load.
/// Its consistent hashing is the ring with bounded loads.
fn strategy(config: &PlacementConfig) -> PlacementStrategy {
    if config.strategy == PlacementStrategy::ConsistentHash {
        PlacementStrategy::BoundedLoad
    } else {
        config.strategy
    }
}

/// Returns what a topic stores about how [`place`] placed it.
pub(crate) fn placement(config: &PlacementConfig) -> TopicPlacement {
    let (strategy, algorithm_version) = strategy(config).to_stored();
    TopicPlacement {
        strategy,
        algorithm_version,
    }
}

/// Places `topic` on the brokers of `state`.
pub(crate) fn place(
    topic: &NewTopic,
    defaults: &TopicDefaults,
    config: &PlacementConfig,
    state: &ClusterState,
) -> Result<Vec<Vec<BrokerId>>, CoordinatorError> {
    if let Some(assignment) = &topic.assignment {
        return Ok(assignment.clone());
    }
    let partitions = topic.partitions.unwrap_or(defaults.partitions);
    let factor = topic
        .replication_factor
        .unwrap_or(defaults.replication_factor);
    let layout = TopicLayout::Counts {
        partitions: Some(partitions),
        replication_factor: Some(factor),
    };
    layout.validate(None)?;
    let factor = usize::try_from(factor).unwrap_or(usize::MAX);
    let config = PlacementConfig {
        strategy: strategy(config),
        ..config.clone()
    };
    with_fenced_if_needed(state, factor, |fenced| {
        let mut placer = PartitionPlacer::new(config.clone());
        let ids = populate(&mut placer, state, None, fenced)?;
        let placed = placer.place_topic(topic.name.as_str(), partitions, factor)?;
        let number = |name: &NodeName| ids.get(name).copied();
        let numbers = placed
            .iter()
            .map(|names| names.filter_map(number).collect());
        Ok(numbers.collect())
    })
}

/// Runs `place` with the active brokers, and adds fenced ones one by one while there are too few.
/// Their replicas start outside the ISR and catch up when the broker returns, as in Kafka. A broker in
/// maintenance is also used only if it is needed.
fn with_fenced_if_needed(
    state: &ClusterState,
    factor: usize,
    place: impl Fn(&[BrokerId]) -> Result<Vec<Vec<BrokerId>>, PlacementError>,
) -> Result<Vec<Vec<BrokerId>>, CoordinatorError> {
    let candidates = || state.brokers().filter(|b| !state.is_draining(b.id));
    let has_active = candidates().any(BrokerRecord::is_active);
    let mut fenced = Vec::from_iter(needed_for_its_rack(state, factor));
    loop {
        let error = match place(&fenced) {
            Err(
                error @ (PlacementError::NotEnoughNodes { .. }
                | PlacementError::NoCapacity { .. }
                | PlacementError::NoRackCapacity { .. }),
            ) => error,
            placed => return Ok(placed?),
        };
        let is_used = |b: &&BrokerRecord| is_staying(state, b) || fenced.contains(&b.id);
        let racks: BTreeSet<_> = candidates().filter(is_used).map(|b| &b.info.rack).gather();
        let next = candidates()
            .filter(|b| !is_used(b) && b.state != FencedState::Removed)
            .min_by_key(|b| {
                (
                    !b.is_active(),
                    racks.contains(&b.info.rack),
                    state.replica_count(b.id),
                )
            });
        match next {
            Some(next) if has_active && fenced.len() < limits::MAX_REPLICATION_FACTOR => {
                fenced.push(next.id)
            }
            Some(_) | None => return Err(error.into()),
        }
    }
}

/// A broker in maintenance without which new partitions would lack a rack. With three replicas, they can spare one.
fn needed_for_its_rack(state: &ClusterState, factor: usize) -> Option<BrokerId> {
    let candidates = || {
        state
            .brokers()
            .filter(|b| !state.is_draining(b.id) && b.info.weight > 0)
    };
    let staying = candidates().filter(|b| is_staying(state, b));
    let racks: BTreeSet<_> = staying.map(|b| &b.info.rack).gather();
    if factor < 3 || racks.is_empty() || racks.len() >= factor {
        return None;
    }
    let others =
        candidates().filter(|b| state.is_in_maintenance(b.id) && !racks.contains(&b.info.rack));
    others
        .map(|b| b.id)
        .min_by_key(|id| state.replica_count(*id))
}

/// Converts node names to broker ids.
fn numbers(placed: &[Vec<NodeName>], ids: &BTreeMap<&NodeName, BrokerId>) -> Vec<Vec<BrokerId>> {
    let number = |name: &NodeName| ids.get(name).copied();
    placed
        .iter()
        .map(|names| names.iter().filter_map(number).collect())
        .collect()
}

/// Places the partitions that a topic needs to reach `total`. They are balanced against the
/// existing partitions, with the strategy that placed those.
pub(crate) fn place_more(
    topic: &TopicRecord,
    total: u32,
    config: &PlacementConfig,
    state: &ClusterState,
) -> Result<Vec<Vec<BrokerId>>, CoordinatorError> {
    let strategy = match &topic.placement {
        Some(stored) => PlacementStrategy::from_stored(&stored.strategy, stored.algorithm_version)?,
        None => strategy(config),
    };
    let config = PlacementConfig {
        strategy,
        ..config.clone()
    };
    let factor = usize::try_from(state.replication_factor(topic)).unwrap_or(usize::MAX);
    with_fenced_if_needed(state, factor, |fenced| {
        let mut placer = PartitionPlacer::new(config.clone());
        let ids = populate(&mut placer, state, Some(topic), fenced)?;
        let placed = (topic.partitions..total)
            .map(|index| placer.assign_partition(topic.name.as_str(), index, factor))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(numbers(&placed, &ids))
    })
}

#[cfg(test)]
mod tests {
    use rivven_core_types::UnixMillis;
    use rivven_metadata::{BalancerCommand, Command, TopicSpec};

    use super::*;
    use crate::tests::builds::{Builds, registration};

    #[test]
    fn a_broker_in_maintenance_gets_new_replicas_only_for_its_rack() {
        for (racks, factor, expected) in [("abca", 3, 0), ("abbc", 3, 6), ("abbc", 2, 0)] {
            let mut builds = Builds::new();
            for (n, rack) in (1..).zip(racks.chars()) {
                let mut node = registration(n, 1, 16);
                node.info.rack = Some(rack.to_string().parse().unwrap());
                builds.apply(&node.into_command());
                let broker = BrokerId::new(n.into());
                let node_epoch = builds.state().broker(broker).unwrap().node_epoch;
                builds.apply(&Command::UnfenceBroker { broker, node_epoch });
            }
            builds.raise(1, 16);
            let broker = BrokerId::new(1);
            builds.apply(&Command::Balance(BalancerCommand::SetMaintenance {
                broker,
                until: Some(UnixMillis(1)),
            }));
            let mut topic = NewTopic::new(TopicName::new("new").unwrap());
            topic.partitions = Some(6);
            topic.replication_factor = Some(factor);
            let placed = place(
                &topic,
                &TopicDefaults::default(),
                &PlacementConfig::default(),
                builds.state(),
            )
            .unwrap();
            assert_eq!(
                placed.iter().filter(|it| it.contains(&broker)).count(),
                expected,
                "{racks}"
            );
        }
    }

    #[test]
    fn consistent_hashing_spreads_leaders_evenly_and_is_stored_as_released_builds_store_it() {
        for strategy in ["consistent_hash", "bounded_load"] {
            let config = PlacementConfig {
                strategy: strategy.parse().unwrap(),
                ..PlacementConfig::default()
            };
            let stored = placement(&config);
            assert_eq!(stored.strategy, "consistent_hash");
            assert_eq!(stored.algorithm_version, 2);

            let mut builds = Builds::new();
            for n in 1..=5 {
                builds.register(n, 1, 1);
            }
            for broker in (1..=5).map(BrokerId::new) {
                let node_epoch = builds.state().broker(broker).unwrap().node_epoch;
                builds.apply(&Command::UnfenceBroker { broker, node_epoch });
            }
            let assert_even = |replicas: Vec<Vec<BrokerId>>| {
                for broker in (1..=5).map(BrokerId::new) {
                    assert_eq!(replicas.iter().filter(|r| r[0] == broker).count(), 8);
                }
            };
            // A topic that was created with explicit replicas stores no strategy.
            for (name, stored) in [("placed", Some(stored)), ("explicit", None)] {
                let mut topic = NewTopic::new(TopicName::new(name).unwrap());
                (topic.partitions, topic.replication_factor) = (Some(40), Some(3));
                let defaults = TopicDefaults::default();
                let replicas = place(&topic, &defaults, &config, builds.state()).unwrap();
                assert_even(replicas.clone());
                let mut spec = TopicSpec::new(topic.name.clone(), replicas);
                spec.id = rivven_core_types::TopicId::from_bytes([name.as_bytes()[0]; 16]);
                spec.placement = stored;
                builds.apply(&spec.into_command(Vec::new()));
                let state = builds.state();
                let record = state.topic(&topic.name).unwrap();
                assert_even(place_more(record, 80, &config, state).unwrap());
            }
        }
    }

    #[test]
    fn fenced_brokers_get_replicas_only_if_the_active_ones_are_too_few() {
        let mut builds = Builds::new();
        (1..=5).for_each(|n| builds.register(n, 1, 1));
        builds.remove(5);
        let active = [1, 2].map(BrokerId::new);
        for broker in active {
            let node_epoch = builds.state().broker(broker).unwrap().node_epoch;
            builds.apply(&Command::UnfenceBroker { broker, node_epoch });
        }
        let (name, config) = (TopicName::new("t").unwrap(), PlacementConfig::default());
        let placed = |factor| {
            let mut topic = NewTopic::new(name.clone());
            topic.replication_factor = Some(factor);
            place(&topic, &TopicDefaults::default(), &config, builds.state())
        };
        let check = |replicas: &[Vec<BrokerId>], factor| {
            let is_right =
                |its: &Vec<_>| its.len() == factor && active.iter().all(|b| its.contains(b));
            assert!(replicas.iter().all(is_right), "{replicas:?}");
        };
        check(&placed(2).unwrap(), 2);
        placed(5).unwrap_err();
        let replicas = placed(3).unwrap();
        check(&replicas, 3);
        builds.apply(&TopicSpec::new(name.clone(), replicas).into_command(Vec::new()));
        let state = builds.state();
        assert!(
            state
                .partitions()
                .all(|p| p.isr.len() == 2 && p.leader.is_some())
        );
        check(
            &place_more(state.topic(&name).unwrap(), 9, &config, state).unwrap(),
            3,
        );
    }
}
