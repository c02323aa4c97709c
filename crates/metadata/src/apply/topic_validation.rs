//! The rules for a new topic. The state machine, the coordinator's dry run and the Kafka server all
//! use them, so they cannot disagree.
//!
//! These rules and their order decide the result of a replicated command, so changing either needs
//! a new metadata level.

use rivven_core_types::{BrokerId, LogConfig, limits};

use super::clamp;
use crate::command::TopicSpec;
use crate::placement::MAX_STRATEGY_BYTES;
use crate::rejection::Rejection;
use crate::state::{ClusterState, MAX_PARTITIONS};

impl TopicSpec {
    /// Checks that this topic can be created in `state`.
    #[doc(hidden)]
    pub fn validate(&self, state: &ClusterState) -> Result<(), Rejection> {
        if state.topic(&self.name).is_some() {
            let name = self.name.clone();
            return Err(Rejection::TopicExists { name });
        }
        if let Some(other) = state.topic_by_id(&self.id) {
            let name = other.name.clone();
            return Err(Rejection::TopicIdExists { name });
        }
        TopicLayout::Assigned(&self.replicas).validate(Some(state))?;
        validate_min_isr(self.min_isr, replication_factor(&self.replicas))?;
        validate_log(&self.log)?;
        if let Some(placement) = &self.placement
            && !(1..=MAX_STRATEGY_BYTES).contains(&placement.strategy.len())
        {
            return Err(Rejection::InvalidTopicConfig {
                key: "the name of the placement strategy".to_owned(),
                range: format!("1..={MAX_STRATEGY_BYTES} bytes"),
            });
        }
        Ok(())
    }
}

/// The partitions and replicas of a new topic. This part of [`TopicSpec::validate`] can be checked
/// before the cluster has chosen the topic's brokers.
#[derive(Debug, Clone, Copy)]
pub enum TopicLayout<'a> {
    /// The cluster will choose the replicas.
    Counts {
        /// The number of partitions, or `None` if a default applies.
        partitions: Option<u32>,
        /// The number of replicas per partition, or `None` if a default applies.
        replication_factor: Option<u32>,
    },
    /// The replicas of each partition.
    Assigned(&'a [Vec<BrokerId>]),
}

impl TopicLayout<'_> {
    /// Checks the layout. Without a `state`, it skips the rules that depend on the cluster: the
    /// total number of partitions, and that the brokers exist and are active.
    pub fn validate(self, state: Option<&ClusterState>) -> Result<(), Rejection> {
        match self {
            Self::Counts {
                partitions,
                replication_factor,
            } => {
                partitions.map_or(Ok(()), |found| validate_partition_count(state, found))?;
                replication_factor.map_or(Ok(()), |found| validate_replica_count(0, found, found))
            }
            Self::Assigned(assignment) => {
                validate_partition_count(state, clamp(assignment.len()))?;
                let expected = replication_factor(assignment);
                let mut partitions = (0u32..).zip(assignment);
                partitions.try_for_each(|(index, replicas)| {
                    validate_replicas(state, index, replicas, expected)
                })
            }
        }
    }
}

/// The number of replicas of the first partition.
pub(super) fn replication_factor(assignment: &[Vec<BrokerId>]) -> u32 {
    clamp(assignment.first().map_or(0, Vec::len))
}

/// Returns how many partitions can still be added to the cluster.
pub(super) fn free_partitions(state: &ClusterState) -> u32 {
    MAX_PARTITIONS.saturating_sub(clamp(state.partition_count()))
}

fn validate_partition_count(state: Option<&ClusterState>, found: u32) -> Result<(), Rejection> {
    let free = state.map_or(MAX_PARTITIONS, free_partitions);
    let max = free.min(limits::MAX_PARTITIONS_PER_TOPIC);
    if found == 0 || found > max {
        return Err(Rejection::InvalidPartitionCount { found, max });
    }
    Ok(())
}

fn validate_replica_count(index: u32, found: u32, expected: u32) -> Result<(), Rejection> {
    let max = clamp(limits::MAX_REPLICATION_FACTOR);
    if found == 0 || found > max || found != expected {
        return Err(Rejection::InvalidReplicationFactor {
            index,
            found,
            expected,
            max,
        });
    }
    Ok(())
}

/// Checks the replicas of the new partition `index`, which must have `expected` of them.
pub(super) fn validate_replicas(
    state: Option<&ClusterState>,
    index: u32,
    replicas: &[BrokerId],
    expected: u32,
) -> Result<(), Rejection> {
    validate_replica_count(index, clamp(replicas.len()), expected)?;
    for (position, &broker) in replicas.iter().enumerate() {
        if replicas.iter().take(position).any(|other| *other == broker) {
            return Err(Rejection::DuplicateReplica { index, broker });
        }
        if state.is_some_and(|state| state.broker(broker).is_none()) {
            return Err(Rejection::UnknownBroker { broker });
        }
    }
    if state.is_some_and(|state| !replicas.iter().any(|broker| state.is_active(*broker))) {
        return Err(Rejection::NoActiveReplica { index });
    }
    Ok(())
}

pub(super) const fn validate_min_isr(found: u32, replication_factor: u32) -> Result<(), Rejection> {
    if found == 0 || found > replication_factor {
        return Err(Rejection::InvalidMinIsr {
            found,
            replication_factor,
        });
    }
    Ok(())
}

pub(super) fn validate_log(log: &LogConfig) -> Result<(), Rejection> {
    match log.out_of_range() {
        Some((key, range)) => Err(Rejection::InvalidTopicConfig {
            key: key.to_owned(),
            range: range.to_owned(),
        }),
        None => Ok(()),
    }
}
