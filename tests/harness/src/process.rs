//! Real node processes on the loopback address.

mod binary;
mod cluster;
mod node;
mod python;

pub use crate::ports::free_address;
pub use binary::{node_binary, workspace_root};
pub use cluster::{ClusterOptions, ProcessCluster};
pub use node::{NodeProcess, Ports, SECRET_FILE, Site};
pub use python::python_with_librdkafka;
