//! The methods of [`crate::ClusterCoordinator`] for operators and tools: they look up, create and
//! change topics, move replicas and remove nodes. They work on any node.

mod configs;
mod new_replicas;
pub(crate) mod nodes;
pub(crate) mod placement;
pub(crate) mod queries;
pub(crate) mod quorum;
pub(crate) mod reassignments;
mod security;
mod topic_creation;
mod topics;
