//! Dispatches each peer request to the component that handles it.

use std::sync::{Arc, OnceLock};

use rivven_core_types::{
    PeerIdentity, RaftGroupId, Reply, RpcError, RpcHandler, RpcKind, RpcRequest,
};
use rivven_isr::ReplicationManager;
use rivven_raft_store::{RaftHandle, raft_group_of};

use crate::broker::follower_contact::FollowerContact;
use crate::client::serve;
use crate::controller::Controller;
use crate::formation::bootstrapper::Bootstrapper;
use crate::groups::GroupService;
use crate::membership::changes::Members;
use crate::membership::probe;
use crate::node::{ClusterCoordinator, WeakCoordinator};
use crate::raft::proposals::MetadataProposer;
use crate::raft::state_watch::StateWatch;
use crate::recovery::generation::{Direction, Generations};
use crate::recovery::unclean::Recovery;

pub(crate) struct Router {
    pub(crate) raft: RaftHandle,
    pub(crate) groups_raft: RaftHandle,
    pub(crate) groups: GroupService,
    pub(crate) bootstrapper: Arc<Bootstrapper>,
    pub(crate) generations: Arc<Generations>,
    pub(crate) controller: Arc<Controller>,
    pub(crate) members: Arc<Members>,
    pub(crate) proposer: MetadataProposer,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) state: StateWatch,
    pub(crate) follower_contact: Arc<FollowerContact>,
    pub(crate) replication: Arc<OnceLock<ReplicationManager>>,
    /// Identifies this start of the process.
    pub(crate) boot_id: u64,
    pub(crate) node: WeakCoordinator,
}

impl Router {
    fn handle_client(
        &self,
        handler: impl FnOnce(ClusterCoordinator) -> Result<Reply, RpcError>,
    ) -> Reply {
        let node = self.node.upgrade().ok_or(RpcError::Shutdown);
        node.and_then(handler)
            .unwrap_or_else(|error| Reply::Now(Err(error)))
    }

    fn handle_raft(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        let gate = self.generations.gate();
        let admitted = gate.check(&peer.name, &request, Direction::Inbound);
        match admitted.and_then(|()| raft_group_of(&request)) {
            Ok(RaftGroupId::GROUPS) => self.groups_raft.handle(peer, request),
            // The metadata group refuses requests for unknown groups.
            Ok(_) => self.raft.handle(peer, request),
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
        // The handshake admits uninitialized nodes, but they may only send bootstrap requests.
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
            RpcKind::REPLICA_FETCH => self.replication.get().map_or_else(
                || Reply::Now(Err(RpcError::Refused("not registered yet".to_owned()))),
                |replication| {
                    self.follower_contact.fetched(&peer.name);
                    replication.handle_rpc(peer, request)
                },
            ),
            RpcKind::PROPOSE => {
                self.proposer
                    .handle_forwarded(peer, request, &self.state.current())
            }
            RpcKind::BROKER_HEARTBEAT => self.controller.handle_heartbeat(peer, &request),
            RpcKind::CLUSTER_JOIN => self.members.handle_join(peer, &request.meta),
            RpcKind::CLUSTER_REMOVE => self.members.handle_remove(&request.meta),
            RpcKind::MEMBER_PROBE => probe::handle(self.boot_id),
            RpcKind::GENERATION => self.generations.handle_announcement(peer, &request.meta),
            RpcKind::LOG_CLAIMS => self.recovery.handle_claims(&request.meta),
            RpcKind::RAFT_APPEND
            | RpcKind::RAFT_VOTE
            | RpcKind::RAFT_PRE_VOTE
            | RpcKind::RAFT_SNAPSHOT
            | RpcKind::RAFT_TRANSFER
            | RpcKind::RAFT_READ_INDEX
            | RpcKind::RAFT_WATCH_LEADER => self.handle_raft(peer, request),
            RpcKind::GROUP_LEADER => self.groups.handle_leader_query(),
            RpcKind::CLIENT_PRODUCE => {
                self.handle_client(|node| serve::handle_produce(node, &peer.name, request))
            }
            RpcKind::CLIENT_FETCH => {
                self.handle_client(|node| serve::handle_fetch(node, &peer.name, &request))
            }
            RpcKind::CLIENT_GROUP => {
                self.handle_client(|node| serve::handle_group(node, &peer.name, &request))
            }
            kind => Reply::Now(Err(RpcError::UnknownKind { kind })),
        }
    }
}
