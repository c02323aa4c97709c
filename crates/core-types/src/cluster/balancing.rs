//! The reasons for the balancer's actions. The placement policy decides them, and the metadata
//! stores them.

use serde::{Deserialize, Serialize};

use crate::cluster::ids::BrokerId;

/// Why the controller moves a replica or a leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MoveReason {
    /// The replica's node is lost.
    Repair,
    /// The disk of the replica's node is nearly full.
    Relieve,
    /// The replica shares a rack with another one unnecessarily.
    Rack,
    /// The target node holds much less than its share.
    Fill,
    /// The source node serves much more than its share of the clients' traffic.
    Traffic,
    /// An operator drains the replica's node.
    Drain,
    /// An operator has asked for a rebalance.
    Rebalance,
}

impl MoveReason {
    /// Whether the controller starts such a move without a request from an operator.
    pub const fn is_automatic(self) -> bool {
        !matches!(self, Self::Drain | Self::Rebalance)
    }

    /// A stable lower-case name, for metrics and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Repair => "repair",
            Self::Relieve => "relieve",
            Self::Rack => "rack",
            Self::Fill => "fill",
            Self::Traffic => "traffic",
            Self::Drain => "drain",
            Self::Rebalance => "rebalance",
        }
    }
}

/// Why a node that runs is much slower than the others (a gray failure).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Ailment {
    /// Its disk is slow to sync.
    Disk,
    /// Its threads wait long before they run.
    Cpu,
    /// Its links to most other nodes are slow or lose messages.
    Network,
    /// Its link to this one node is slow or loses messages. Either end may be at fault.
    Link(BrokerId),
    /// It keeps losing its session, although its process does not restart.
    Flapping,
    /// Its followers get no records from it, although they are well.
    Replication,
}

impl Ailment {
    /// A stable lower-case name, for metrics and JSON.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Cpu => "cpu",
            Self::Network => "network",
            Self::Link(_) => "link",
            Self::Flapping => "flapping",
            Self::Replication => "replication",
        }
    }
}
