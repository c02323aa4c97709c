//! Gives an application the node's incidents.

use super::ClusterCoordinator;
use crate::incidents::IncidentLog;

impl IncidentLog {
    /// The log of `node`.
    pub fn of(node: &ClusterCoordinator) -> Self {
        node.context().incidents.clone()
    }
}
