//! The values that describe a cluster: identifiers, epochs, nodes and the state of partitions.

pub(crate) mod balancing;
pub(crate) mod epochs;
pub(crate) mod ids;
pub(crate) mod node;
pub(crate) mod partition_map;
pub(crate) mod partition_state;
