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
use crate::reports;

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

    fn handle_client(
        &self,
        handler: impl FnOnce(ClusterCoordinator) -> Result<Reply, RpcError>,
    ) -> Reply {
        let node = self.node.upgrade().ok_or(RpcError::Shutdown);
        node.and_then(|inner| handler(custody::unowned(inner)))
            .unwrap_or_else(|error| Reply::Now(Err(error)))
    }

    fn handle_raft(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        let gate = self.generations.gate();
        let admitted = gate.check(&peer.name, &request, Direction::Inbound);
        match admitted.and_then(|()| raft_group_of(&request)) {
            Ok(group) => self.rafts.get(group).handle(peer, request),
            Err(error) => Reply::Now(Err(error)),
        }
    }
}

impl RpcHandler for Router {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        match request.kind {
            RpcKind::BOOTSTRAP_PROBE => return self.bootstrapper.handle_probe(peer),
            RpcKind::BOOTSTRAP_COMMIT => {
                return self.bootstrapper.handle_commit(peer, &request.meta);
            }
            _ => {}
        }
        // The transport handshake admits nodes that have no cluster id yet, but they may send only
        // bootstrap requests.
        if peer.cluster.is_none() || peer.cluster != self.bootstrapper.cluster_id() {
            let text = format!(
                "{} and this node are not members of one cluster yet",
                peer.name
            );
            return Reply::Now(Err(RpcError::Refused(text)));
        }
        if let Err(lost) = self.generations.recovery().admit(peer) {
            return Reply::Now(Err(lost));
        }
        match request.kind {
            RpcKind::REPLICA_FETCH => self.replicas.handle_fetch(peer, request),
            RpcKind::PROPOSE => self.proposer.handle_forwarded(peer, request),
            RpcKind::BROKER_HEARTBEAT => self.controller.handle_heartbeat(peer, &request),
            RpcKind::CLUSTER_JOIN => self.members.handle_join(peer, &request.meta),
            RpcKind::CLUSTER_REMOVE => self.members.handle_remove(&request.meta),
            RpcKind::CLUSTER_TRANSFER => {
                self.handle_client(|node| nodes::handle_transfer(node, &request.meta))
            }
            RpcKind::MEMBER_PROBE => probe::handle(self.detector.boot_id().unwrap_or(self.boot_id)),
            RpcKind::GENERATION => self.generations.handle_announcement(peer, &request.meta),
            RpcKind::RESTORE => self.generations.handle_restore(peer, &request),
            RpcKind::LOG_CLAIMS => self.recovery.handle_claims(&request),
            RpcKind::RAFT_APPEND
            | RpcKind::RAFT_VOTE
            | RpcKind::RAFT_PRE_VOTE
            | RpcKind::RAFT_SNAPSHOT
            | RpcKind::RAFT_TRANSFER
            | RpcKind::RAFT_READ_INDEX
            | RpcKind::RAFT_HISTORY
            | RpcKind::RAFT_WATCH_LEADER => self.handle_raft(peer, request),
            RpcKind::QUORUM_STATUS => self.handle_client(|node| quorum::handle(&node)),
            RpcKind::STOP_INTENT => self.handle_client(|node| stop_turn::handle(&node)),
            RpcKind::BALANCER => {
                self.handle_client(|node| crate::balancer::handle(&node, &peer.name, &request.meta))
            }
            #[cfg(feature = "mirror")]
            RpcKind::MIRROR => self.handle_client(|node| crate::mirroring::handle(node, &request)),
            #[cfg(feature = "tiered-log")]
            RpcKind::BUCKET => self.handle_client(|node| crate::bucket::handle(node, &request)),
            RpcKind::PEER_PING => Reply::Now(crate::messages::response(&())),
            RpcKind::GROUP_LEADER => self.groups.handle_leader_query(),
            RpcKind::TRANSACTIONS => {
                self.handle_client(|node| node.transactions().handle(&request))
            }
            RpcKind::SHARE_GROUPS => {
                self.handle_client(|node| Ok(node.share_groups().handle(request)))
            }
            RpcKind::CLIENT_PRODUCE | RpcKind::CLIENT_TRANSACTIONAL_PRODUCE => {
                self.handle_client(|node| serve::handle_produce(node, &peer.name, request))
            }
            RpcKind::CLIENT_FETCH => {
                self.handle_client(|node| serve::handle_fetch(node, &peer.name, &request))
            }
            RpcKind::CLIENT_GROUP => {
                self.handle_client(|node| serve::handle_group(node, &peer.name, &request))
            }
            RpcKind::CLIENT_SHARE => {
                self.handle_client(|node| share::serve::handle(node, &peer.name, &request))
            }
            RpcKind::NODE_REPORT => self.handle_client(|node| reports::handle(node, &request)),
            kind => Reply::Now(Err(RpcError::UnknownKind { kind })),
        }
    }
}
