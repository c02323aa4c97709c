//! Starts a node.

pub(crate) mod after_lost_quorum;
pub(crate) mod builder;
pub(crate) mod data_dir;
mod launch;
pub(crate) mod registration;
