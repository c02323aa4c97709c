//! The configuration and the handles from which a node's components are built.

use std::sync::Arc;

use rivven_core_types::{NodeName, PeerRpc};

use crate::config::CoordinatorConfig;
use crate::environment::CoordinatorPorts;
use crate::environment::network::BoundNetwork;
use crate::incidents::IncidentLog;
use crate::jobs::Jobs;
use crate::messages::MemberInfo;
use crate::raft::proposals::MetadataProposer;
use crate::raft::registry::RaftGroups;
use crate::raft::state_watch::StateWatch;

/// What all components of a node share. No field changes after the start.
///
/// A component copies the handles that it needs. It must not copy `ports` as a whole, because that
/// keeps the node's runtimes alive.
pub(crate) struct NodeContext {
    pub(crate) config: CoordinatorConfig,
    pub(crate) ports: CoordinatorPorts,
    pub(crate) network: BoundNetwork,
    /// This node's name, incarnation, Raft id and address.
    pub(crate) own: MemberInfo,
    pub(crate) rafts: RaftGroups,
    pub(crate) state: StateWatch,
    pub(crate) proposer: MetadataProposer,
    pub(crate) incidents: IncidentLog,
    pub(crate) jobs: Jobs,
}

impl NodeContext {
    pub(crate) const fn name(&self) -> &NodeName {
        &self.own.name
    }

    /// The network as a [`PeerRpc`], for components that only send requests.
    pub(crate) fn rpc(&self) -> Arc<dyn PeerRpc> {
        Arc::clone(&self.network.rpc) as _
    }
}
