//! Recovery from the permanent loss of a majority of the voters.
//!
//! The operator stops the surviving nodes and applies a [`RecoveryPlan`] to the data directory of
//! each. That makes the survivors the only voters of both Raft groups. When they start:
//!
//! - They wait for each other, and in each group elect the node with the most up-to-date log.
//! - They then fence the lost brokers before any survivor registers. A survivor that registered
//!   first would leave an ISR that is large enough without it, and so would not become an eligible
//!   leader replica (ELR, KIP-966).
//! - They move the producer ids and the leader epochs past those that the lost nodes may have issued.
//! - The last replica of a partition makes its whole log readable.
//! - Partitions without a survivor in the ISR or the ELR stay offline, unless the operator has
//!   accepted the loss.
//!
//! # Invariants
//! - A node does not start on a data directory to which a plan was only partly applied.
//! - A survivor rejects every request of a lost node, and a lost node that is rejected stops.

mod plan;

pub use plan::{GroupOutlook, PartitionOutlook, RecoveryPlan, force_single, read_metadata};
