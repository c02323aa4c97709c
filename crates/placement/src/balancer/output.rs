//! What the balancer proposes.

use std::time::Duration;

use rivven_core_types::{BrokerId, MoveReason, PartitionId};

use super::Transfer;

/// The result of [`super::Balancer::plan`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Proposal {
    /// All copies that the cluster needs, the most important first.
    pub copies: Vec<Step>,
    /// Those of them to start now. Add the new replica, and drop the old one once the new one is in sync.
    pub start: Vec<Step>,
    /// The leaderships to move now. They copy no data.
    pub leaders: Vec<Step>,
    /// The running copies to give up.
    pub cancel: Vec<(Transfer, Cancellation)>,
    /// What keeps the balancer from doing more.
    pub obstacles: Vec<Obstacle>,
}

/// The move of a replica or of a leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Step {
    /// The partition.
    pub partition: PartitionId,
    /// The node that gives.
    pub from: BrokerId,
    /// The node that takes.
    pub to: BrokerId,
    /// Why.
    pub reason: MoveReason,
    /// The bytes to copy.
    pub bytes: u64,
}

impl Step {
    /// Returns the replicas after this step. `to` takes the place of `from`, or they swap places if
    /// both are replicas.
    pub fn apply(&self, replicas: &[BrokerId]) -> Vec<BrokerId> {
        let swapped = |replica: &BrokerId| match *replica {
            replica if replica == self.from => self.to,
            replica if replica == self.to => self.from,
            other => other,
        };
        replicas.iter().map(swapped).collect()
    }
}

/// Why a running copy is given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cancellation {
    /// Its target has stayed down.
    TargetDown,
    /// It no longer fits on its target.
    TargetFull,
    /// The replica that it was to replace is in sync again.
    SourceBack,
}

/// Why a goal is not reached yet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The delay of a goal has not passed for a node.
    Delay {
        /// The goal.
        reason: MoveReason,
        /// The node to repair, to fill or to relieve of traffic.
        node: BrokerId,
        /// The rest of the delay.
        left: Duration,
    },
    /// So many nodes are down that the network is the likely cause. Nothing is repaired.
    Outage {
        /// The nodes that are down and have replicas.
        down: Vec<BrokerId>,
    },
    /// Replicas fit on no disk.
    NoSpace {
        /// The goal.
        reason: MoveReason,
        /// The number of replicas.
        replicas: u64,
        /// Their size.
        bytes: u64,
        /// The partition that comes closest to fitting.
        example: PartitionId,
        /// The node on which it comes closest.
        node: BrokerId,
        /// The bytes that the node lacks for it.
        missing: u64,
    },
    /// No node may take some replicas, whatever its disk.
    NoNode {
        /// The goal.
        reason: MoveReason,
        /// The number of replicas.
        replicas: u64,
        /// One of the partitions.
        example: PartitionId,
    },
    /// A partition with a lost replica is pinned.
    Pinned {
        /// One such partition.
        example: PartitionId,
    },
    /// One partition alone makes its node hot, so no move helps.
    HotPartition {
        /// The partition.
        partition: PartitionId,
        /// Its leader.
        node: BrokerId,
    },
    /// Only repairs run, because a partition lacks its minimum of copies.
    UnderMinIsr {
        /// One such partition.
        example: PartitionId,
    },
    /// Only repairs run, because a node is down, or has been up only briefly.
    Restarting {
        /// One such node.
        node: BrokerId,
    },
    /// Only repairs run, because of [`super::Cluster::is_upgrading`].
    Upgrading,
    /// Only repairs and relief run, because of [`super::Cluster::is_operator_at_work`].
    OperatorAtWork,
}
