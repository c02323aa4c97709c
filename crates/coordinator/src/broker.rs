//! The broker role, which every node has: its session with the controller, the replicas on this
//! node, and the producer ids that it issues.

mod dynamic_configs;
mod metadata_feed;
mod partition_events;
pub(crate) mod producer_ids;
pub(crate) mod replicas;
pub(crate) mod session;
pub(crate) mod storage_fault;
