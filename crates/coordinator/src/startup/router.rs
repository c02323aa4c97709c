//! Dispatches each peer request to the component that handles it.

use std::sync::{Arc, Weak};

use rivven_core_types::{PeerIdentity, Reply, RpcError, RpcHandler, RpcKind, RpcRequest};
use rivven_raft_store::raft_group_of;

use crate::admin::{nodes, quorum};
use crate::broker::replicas::Replicas;
use crate::client::{serve, share};
use crate::controller::Controller;
use crate::formation::bootstrapper::Bootstrapper;
use crate::groups::GroupService;
use crate::membership::changes::Members;
use crate::membership::failure_detector::FailureDetector;
use crate::membership::probe;
use crate::node::{ClusterCoordinator, Inner, custody, stop_turn};
use crate::raft::proposals::MetadataProposer;
use crate::raft::registry::RaftGroups;
use crate::recovery::generation::{Direction, Generations};
use crate::recovery::unclean::UncleanRecovery;
use crate::{balancer, reports};

/// The handler of all requests from peers.
pub(super) struct Router {
    rafts: RaftGroups,
    groups: GroupService,
    bootstrapper: Arc<Bootstrapper>,
    generations: Arc<Generations>,
    controller: Arc<Controller>,
    members: Arc<Members>,
    proposer: MetadataProposer,
    recovery: Arc<UncleanRecovery>,
    replicas: Arc<Replicas>,
    detector: Arc<FailureDetector>,
    /// Identifies this start of the process, until SWIM raises it.
    boot_id: u64,
    /// Weak, because the node owns the network, which owns this router.
    node: Weak<Inner>,
}

impl Router {
    pub(super) fn new(
        node: &Arc<Inner>,
        controller: Arc<Controller>,
        recovery: Arc<UncleanRecovery>,
        boot_id: u64,
    ) -> Self {
        Self {
            rafts: node.context.rafts.clone(),
            groups: node.groups.clone(),
            bootstrapper: Arc::clone(&node.bootstrapper),
            generations: Arc::clone(&node.generations),
            controller,
            members: Arc::clone(&node.members),
            proposer: node.context.proposer.clone(),
            recovery,
            replicas: Arc::clone(&node.replicas),
            detector: Arc::clone(&node.detector),
            boot_id,
            node: Arc::downgrade(node),
        }
    }

    fn node(&self) -> Result<ClusterCoordinator, RpcError> {
        let node = self.node.upgrade().ok_or(RpcError::Shutdown)?;
        Ok(custody::unowned(node))
    }

    fn route(&self, peer: &PeerIdentity, request: RpcRequest) -> Result<Reply, RpcError> {
        match request.kind {
            RpcKind::BOOTSTRAP_PROBE => {
                let is_restored = self.generations.restore().is_waiting();
                return Ok(self.bootstrapper.handle_probe(peer, is_restored));
            }
            RpcKind::BOOTSTRAP_COMMIT => return self.bootstrapper.handle_commit(peer, &request),
            _ => {}
        }
        // The transport handshake admits nodes that have no cluster id yet, but they may send only
        // bootstrap requests.
        if peer.cluster.is_none() || peer.cluster != self.bootstrapper.cluster_id() {
            let text = format!(
                "{} and this node are not members of one cluster yet",
                peer.name
            );
            return Err(RpcError::Refused(text));
        }
        self.generations.admit(peer, &request)?;
        match request.kind {
            RpcKind::REPLICA_FETCH => Ok(self.replicas.handle_fetch(peer, request)),
            RpcKind::PROPOSE => self.proposer.handle_forwarded(peer, &request),
            RpcKind::BROKER_HEARTBEAT => self.controller.handle_heartbeat(peer, &request),
            RpcKind::CLUSTER_JOIN => self.members.handle_join(peer, &request),
            RpcKind::CLUSTER_REMOVE => self.members.handle_remove(&request),
            RpcKind::CLUSTER_TRANSFER => nodes::handle_transfer(self.node()?, &request),
            RpcKind::MEMBER_PROBE => Ok(probe::handle(
                self.detector.boot_id().unwrap_or(self.boot_id),
            )),
            RpcKind::GENERATION => self.generations.handle_announcement(peer, &request),
            RpcKind::RESTORE => self.generations.handle_restore(peer, &request),
            RpcKind::LOG_CLAIMS => self.recovery.handle_claims(&request),
            RpcKind::LOG_HISTORIES => self.recovery.handle_histories(&request),
            RpcKind::FORMER_LOGS => self.recovery.handle_former_logs(&request),
            RpcKind::RAFT_APPEND
            | RpcKind::RAFT_VOTE
            | RpcKind::RAFT_PRE_VOTE
            | RpcKind::RAFT_SNAPSHOT
            | RpcKind::RAFT_TRANSFER
            | RpcKind::RAFT_READ_INDEX
            | RpcKind::RAFT_HISTORY
            | RpcKind::RAFT_WATCH_LEADER => {
                let gate = self.generations.gate();
                gate.check(&peer.name, &request, Direction::Inbound)?;
                let group = raft_group_of(&request)?;
                Ok(self.rafts.get(group).handle(peer, request))
            }
            RpcKind::QUORUM_STATUS => quorum::handle(&self.node()?),
            RpcKind::STOP_INTENT => Ok(stop_turn::handle(&self.node()?)),
            RpcKind::BALANCER => balancer::handle(&self.node()?, &peer.name, &request),
            #[cfg(feature = "mirror")]
            RpcKind::MIRROR => crate::mirroring::handle(self.node()?, &request),
            #[cfg(feature = "tiered-log")]
            RpcKind::BUCKET => crate::bucket::handle(self.node()?, &request),
            RpcKind::PEER_PING => Ok(balancer::vitals::PEER_PING.reply(&())),
            RpcKind::GROUP_LEADER => Ok(self.groups.handle_leader_query()),
            RpcKind::TRANSACTIONS => self.node()?.transactions().handle(&request),
            RpcKind::SHARE_GROUPS => Ok(self.node()?.share_groups().handle(request)),
            RpcKind::CLIENT_PRODUCE | RpcKind::CLIENT_TRANSACTIONAL_PRODUCE => {
                serve::handle_produce(self.node()?, &peer.name, &request)
            }
            RpcKind::CLIENT_FETCH => serve::handle_fetch(self.node()?, &peer.name, &request),
            RpcKind::CLIENT_GROUP => serve::handle_group(self.node()?, &peer.name, &request),
            RpcKind::CLIENT_SHARE => share::serve::handle(self.node()?, &peer.name, &request),
            RpcKind::NODE_REPORT => reports::handle(self.node()?, &request),
            kind => Err(RpcError::UnknownKind { kind }),
        }
    }
}

impl RpcHandler for Router {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        let routed = self.route(peer, request);
        routed.unwrap_or_else(|error| Reply::Now(Err(error)))
    }
}
