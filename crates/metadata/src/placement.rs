//! The commands and records that move replicas and leaderships (KIP-455).

use rivven_core_types::{BrokerId, PartitionEpoch, PartitionId, TopicName};
use serde::{Deserialize, Serialize};

use crate::levels::MetadataLevel;

/// Maximum length of the strategy name in a [`TopicPlacement`], in bytes.
pub const MAX_STRATEGY_BYTES: usize = 64;

/// The strategy that chose a topic's replicas. Partitions that are added later use the same one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicPlacement {
    /// The strategy's name; at most [`MAX_STRATEGY_BYTES`] long.
    pub strategy: String,
    /// The version of the placement algorithms.
    pub algorithm_version: u16,
}

/// A partition reassignment in progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reassignment {
    /// The target replicas, with the preferred leader first.
    pub target: Vec<BrokerId>,
    /// The original replicas, which a cancellation restores.
    pub original: Vec<BrokerId>,
}

/// The requested replicas of one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaTarget {
    /// The partition.
    pub partition: PartitionId,
    /// The partition epoch that the request is based on.
    pub partition_epoch: PartitionEpoch,
    /// The target replicas, with the preferred leader first. The list must not be empty, but may
    /// change the replication factor. `None` cancels the reassignment in progress.
    pub target: Option<Vec<BrokerId>>,
}

/// A command that moves replicas or leaderships, or adds partitions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum PlacementCommand {
    /// Starts, redirects or cancels reassignments atomically. A target that only reorders the
    /// current replicas takes effect immediately, and changes the preferred leader.
    Reassign {
        /// The changes; at most [`rivven_core_types::limits::MAX_PARTITIONS_PER_REQUEST`].
        changes: Vec<ReplicaTarget>,
    },
    /// Makes each partition's preferred replica its leader, if that replica is in sync and active.
    ElectPreferred {
        /// The partitions; at most [`rivven_core_types::limits::MAX_PARTITIONS_PER_REQUEST`].
        partitions: Vec<PartitionId>,
    },
    /// Marks a broker for draining, or clears the mark. The controller places no new replicas on a
    /// draining broker.
    SetDraining {
        /// The broker.
        broker: BrokerId,
        /// Whether to drain the broker.
        draining: bool,
    },
    /// Requests a rebalance of replicas, or ends it.
    SetRebalancing {
        /// Whether to rebalance.
        rebalancing: bool,
    },
    /// Adds partitions to a topic.
    AddPartitions {
        /// The topic.
        topic: TopicName,
        /// The current number of partitions. It ensures that a repeated command is rejected.
        partitions_now: u32,
        /// The replicas of each new partition.
        replicas: Vec<Vec<BrokerId>>,
    },
}

impl PlacementCommand {
    /// See [`crate::Command::level`].
    pub(crate) const fn level(&self) -> MetadataLevel {
        match self {
            Self::Reassign { .. }
            | Self::ElectPreferred { .. }
            | Self::SetDraining { .. }
            | Self::SetRebalancing { .. }
            | Self::AddPartitions { .. } => MetadataLevel::FIRST,
        }
    }
}
