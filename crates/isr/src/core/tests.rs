//! The replication rules, each tested by the scenario that fails without it.

mod compaction;
mod confirmation;
mod controller;
mod deletion;
mod epochs;
mod exhaustive;
mod fetches;
mod follower_reads;
mod grouped_writes;
mod lag;
mod offsets;
mod planted;
mod roles;
mod rules;
mod sessions;
mod sim;
#[cfg(feature = "tokio")]
mod status;
mod storage;
mod support;
mod transactions;
mod writes;
