//! The broker role, which every node has: its session with the controller, the replicas on this
//! node, and the producer ids that it issues.

mod conflicts;
mod dynamic_configs;
pub(crate) mod inventory;
pub(crate) mod logs;
mod metadata_feed;
pub(crate) mod partition_events;
pub(crate) mod producer_ids;
pub(crate) mod reconciler;
pub(crate) mod remote_tier;
pub(crate) mod replicas;
pub(crate) mod session;
pub(crate) mod storage_fault;
