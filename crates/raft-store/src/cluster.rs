//! Runs a node on an [`Endpoint`] of its own: request routing, the address book and the
//! background task that forms the group.

pub(crate) mod bootstrap;
pub(crate) mod client;
pub(crate) mod forward;
pub(crate) mod membership_change;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rivven_core_types::{
    Address, BoxFuture, ClusterId, Endpoint, NodeName, PeerIdentity, PeerRpc, RaftNodeId, Reply,
    RpcError, RpcHandler, RpcKind, RpcRequest, RpcResponse,
};
use tokio::sync::oneshot;

use crate::cluster::client::RaftClient;
use crate::network::messages::raft_group_of;
use crate::runtime::{guard, sleep};

/// Interval between probes of a member whose address in `initial_members` differs from its address
/// in the Raft membership.
const ADDRESS_CHECK: Duration = Duration::from_secs(1);

/// The handler of an application's own requests. It can be set while the node runs.
pub(crate) type Fallback = Arc<Mutex<Option<Arc<dyn RpcHandler>>>>;

/// A node's endpoint, cluster id and progress in forming its group. The store opens before the
/// endpoint is bound, so the endpoint is set later. A node without an endpoint knows no peers.
#[derive(Default)]
pub(crate) struct Link {
    pub(crate) endpoint: OnceLock<Arc<dyn Endpoint>>,
    /// The cluster id that is durable in the identity file.
    pub(crate) cluster: Mutex<Option<ClusterId>>,
    /// Why the group has not formed yet, for error messages.
    pub(crate) obstacles: Mutex<Vec<String>>,
}

impl Link {
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        *guard(&self.cluster)
    }

    pub(crate) fn add_peer(&self, name: &NodeName, address: &Address) {
        if let Some(endpoint) = self.endpoint.get() {
            endpoint.add_peer(name.clone(), address.clone());
        }
    }
}

impl PeerRpc for Link {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        if let Some(endpoint) = self.endpoint.get() {
            return endpoint.call(peer, request);
        }
        let peer = peer.clone();
        Box::pin(async { Err(RpcError::UnknownPeer { peer }) })
    }
}

/// Passes Raft requests to the node and all others to the application's handler.
pub(crate) struct Router {
    pub(crate) client: RaftClient,
    pub(crate) fallback: Fallback,
}

impl Router {
    fn admit(&self, peer: &PeerIdentity, request: &RpcRequest) -> Result<(), RpcError> {
        let group = raft_group_of(request)?;
        if group != self.client.handle.group() {
            let text = format!("Raft group {group} is not served here");
            return Err(RpcError::Refused(text));
        }
        // The handshake admits a peer if either side has no cluster id yet, so compare the ids
        // here.
        let same_cluster = peer.cluster.is_some() && peer.cluster == self.client.link.cluster();
        if same_cluster || request.kind == RpcKind::RAFT_BOOTSTRAP {
            return Ok(());
        }
        let (own, peer) = (&self.client.name, &peer.name);
        let text = format!("{own} and {peer} have not joined the same cluster");
        Err(RpcError::Refused(text))
    }
}

impl RpcHandler for Router {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        let kind = request.kind;
        if !kind.is_raft() {
            let fallback = guard(&self.fallback).clone();
            return match fallback {
                Some(handler) => handler.handle(peer, request),
                None => Reply::Now(Err(RpcError::UnknownKind { kind })),
            };
        }
        if let Err(error) = self.admit(peer, &request) {
            return Reply::Now(Err(error));
        }
        match kind {
            RpcKind::RAFT_BOOTSTRAP => {
                let reply = bootstrap::serve(self.client.clone(), peer.name.clone(), request);
                Reply::Later(Box::pin(reply))
            }
            RpcKind::RAFT_PROPOSE => {
                Reply::Later(Box::pin(forward::serve(self.client.clone(), request)))
            }
            _ => self.client.handle.handle(peer, request),
        }
    }
}

/// Forms the group and maintains the address book until `stop` resolves or is dropped, then shuts
/// the endpoint down.
pub(crate) async fn run(client: RaftClient, stop: oneshot::Receiver<()>) {
    let work = async {
        tokio::join!(
            follow_membership(&client),
            bootstrap::form(&client),
            find_moved_members(&client),
        )
    };
    tokio::select! {
        biased;
        _ = stop => {}
        _ = work => {}
    }
    if let Some(endpoint) = client.link.endpoint.get() {
        endpoint.shutdown().await;
    }
}

/// Copies the address of every new member into the address book.
async fn follow_membership(client: &RaftClient) {
    let mut watch = client.handle.watch_status();
    let mut known: BTreeMap<NodeName, (RaftNodeId, Address)> = BTreeMap::new();
    loop {
        {
            let status = watch.borrow_and_update();
            for member in status.voters.iter().chain(&status.learners) {
                let is_known = known
                    .get(&member.name)
                    .is_some_and(|(id, at)| *id == member.raft_id && *at == member.address);
                if !is_known && member.name != client.name {
                    client.link.add_peer(&member.name, &member.address);
                    let entry = (member.raft_id, member.address.clone());
                    known.insert(member.name.clone(), entry);
                }
            }
        }
        if watch.changed().await.is_err() {
            return;
        }
    }
}

/// If a member's address in `initial_members` differs from its address in the Raft membership,
/// alternates between the two until the member responds.
///
/// Either can be stale: the membership's if the member moved with its data directory, the
/// configured one if the member was replaced on another host.
async fn find_moved_members(client: &RaftClient) {
    let configured = &client.handle.context().config.initial_members;
    let mut use_configured = true;
    loop {
        sleep(ADDRESS_CHECK).await;
        for member in client.other_members() {
            let listed = configured.iter().find(|listed| listed.name == member.name);
            let Some(listed) = listed.filter(|listed| listed.address != member.address) else {
                continue;
            };
            let report = bootstrap::probe(client, &member.name).await;
            if report.is_ok_and(|report| report.raft_id == member.raft_id) {
                continue;
            }
            let next = if use_configured {
                &listed.address
            } else {
                &member.address
            };
            client.link.add_peer(&member.name, next);
        }
        use_configured = !use_configured;
    }
}
