//! Detects a data directory that is an older copy of itself: a restored backup or a clone.
//!
//! Raft and the ISR both assume that a node never loses what it has acknowledged. A restored node
//! has lost data, and nothing on its own disk shows that. Every node therefore increments a
//! *generation* on its disk, and the voters store the highest generation that they have seen of
//! each node. A node that starts with a lower generation than a voter has stored is *stale*.
//!
//! A stale node is in *quarantine*: it does not campaign, and its vote is restricted, until it has
//! caught up with a leader that does not depend on it. This follows the recovery protocol of
//! Viewstamped Replication (Liskov and Cowling, 2012, section 4.3). The node then registers all its
//! replicas as having lost records (KIP-966).
//!
//! # Invariants
//! - A generation is durable before it is announced, so a crash never makes a node look stale.
//! - A node exchanges no Raft message with a voter before that voter has compared generations with
//!   it.

mod exchange;
mod gate;
pub(crate) mod messages;
mod quarantine;
mod record;

pub(crate) use exchange::Generations;
pub(crate) use gate::{Direction, GatedRpc, SharedGate};
pub(crate) use record::RecordFile;
