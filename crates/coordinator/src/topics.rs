//! Places the replicas of new topics and of added partitions.

pub(crate) mod partitioner;
pub(crate) mod quota;

use std::collections::BTreeMap;

use rivven_core_types::{BrokerId, Durability, LogConfig, NodeName, TopicName};
use rivven_metadata::{ClusterState, TopicLayout, TopicRecord};
use rivven_placement::{PartitionPlacer, PlacementConfig};

use crate::config::TopicDefaults;
use crate::controller::layout::populate;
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

/// Places `topic` on the active brokers of `state`.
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
    let mut placer = PartitionPlacer::new(config.clone());
    let ids = populate(&mut placer, state, None)?;
    let placed = placer.place_topic(topic.name.as_str(), partitions, factor)?;
    let number = |name: &NodeName| ids.get(name).copied();
    let numbers = placed
        .iter()
        .map(|names| names.filter_map(number).collect());
    Ok(numbers.collect())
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
    let mut config = config.clone();
    if let Some(placement) = &topic.placement {
        rivven_placement::check_version(placement.algorithm_version)?;
        config.strategy = placement.strategy.parse()?;
    }
    let mut placer = PartitionPlacer::new(config);
    let ids = populate(&mut placer, state, Some(topic))?;
    let factor = usize::try_from(state.replication_factor(topic)).unwrap_or(usize::MAX);
    let placed = (topic.partitions..total)
        .map(|index| placer.assign_partition(topic.name.as_str(), index, factor))
        .collect::<Result<Vec<_>, _>>()?;
    Ok(numbers(&placed, &ids))
}
