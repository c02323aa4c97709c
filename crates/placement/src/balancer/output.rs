//! What the balancer proposes.

use std::time::Duration;

use rivven_core_types::{BrokerId, MoveReason, PartitionId};

use super::{Absence, Transfer};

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
    /// The absences to store, if another balancer may take over. Pass each in
    /// [`super::Cluster::absences`] until its replica is in sync or gone.
    pub absences: Vec<Absence>,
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
    /// Its target has stayed down, or keeps going down.
    TargetDown,
    /// It no longer fits on its target.
    TargetFull,
    /// The replica that it was to replace is in sync again.
    SourceBack,
    /// It has not gained on its source for the repair delay, and for at least a minute.
    Stalled,
}

/// Why a goal is not reached yet.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Obstacle {
    /// The delay of a goal has not passed for a node.
    Delay {
        /// The goal.
        reason: MoveReason,
        /// The node to repair, to fill or to relieve.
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
    /// Moves wait because of [`super::Cluster::is_upgrading`].
    Upgrading,
    /// Only repairs and relief run, because of [`super::Cluster::is_operator_at_work`].
    OperatorAtWork,
    /// A goal is due for a node, but no move for it is possible now.
    Held {
        /// The goal.
        reason: MoveReason,
        /// The node to repair, to relieve or to fill.
        node: BrokerId,
        /// One of the causes.
        cause: Hold,
    },
}

/// What keeps a move from starting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hold {
    /// The partition has no complete copy.
    NoSource(PartitionId),
    /// The partition's size is unknown.
    UnknownSize(PartitionId),
    /// The partition is pinned, or an operator moves it.
    Pinned(PartitionId),
    /// The partition lacks its minimum of copies, so it keeps those that it has.
    UnderMinIsr(PartitionId),
    /// The partition is moving, or has a replica that is out of sync.
    Busy(PartitionId),
    /// The partition has moved lately.
    Resting(PartitionId),
    /// The move would give one rack most replicas of the partition.
    Racks(PartitionId),
    /// This node is down or unfit, has failed to catch up, or has been up only briefly.
    Unsettled(BrokerId),
    /// This node's disk is too full to take a replica for the goal.
    NoSpace(BrokerId),
    /// No move would bring the node closer to the goal.
    NoUsefulMove,
}
