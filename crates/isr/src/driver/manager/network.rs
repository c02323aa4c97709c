//! The network of a manager that runs without the cluster coordinator.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use rivven_core_types::limits::{MAX_RPC_FRAME_BYTES, MAX_RPC_META_BYTES};
use rivven_core_types::{
    Address, Bind, BoxFuture, BrokerId, Bytes, Endpoint, Incarnation, Lane, NodeName, OsEntropy,
    PeerIdentity, PeerRpc, Reply, RpcError, RpcHandler, RpcKind, RpcRequest, RpcResponse, wire,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::ReplicationManager;
use super::inner::Inner;
use crate::driver::api::defaults::NoPeers;
use crate::driver::api::setup_error::SetupError;

/// Version of the `REPLICA_STATE` and `REPLICA_CONTROL` messages.
const VERSION: u8 = 1;
/// Deadline of a `REPLICA_STATE` or `REPLICA_CONTROL` call.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_MESSAGE_BYTES: usize = MAX_RPC_FRAME_BYTES - 2 * MAX_RPC_META_BYTES;

/// An endpoint that can be supplied after the manager has started.
#[derive(Default)]
pub(crate) struct Network(OnceLock<Attached>);

struct Attached {
    endpoint: Arc<dyn Endpoint>,
    /// Whether the manager bound the endpoint, and therefore closes it.
    is_owned: bool,
}

impl Network {
    pub(crate) fn endpoint(&self) -> Option<&Arc<dyn Endpoint>> {
        self.0.get().map(|attached| &attached.endpoint)
    }

    pub(crate) fn set(
        &self,
        endpoint: Arc<dyn Endpoint>,
        is_owned: bool,
    ) -> Result<(), SetupError> {
        let set = self.0.set(Attached { endpoint, is_owned });
        set.map_err(|_| SetupError::invalid("the manager already has a network"))
    }

    pub(crate) async fn shutdown(&self) {
        if let Some(attached) = self.0.get().filter(|attached| attached.is_owned) {
            attached.endpoint.shutdown().await;
        }
    }
}

impl PeerRpc for Network {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        self.call_on(peer, 0, request)
    }

    fn call_on(
        &self,
        peer: &NodeName,
        connection: u8,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        match self.endpoint() {
            Some(endpoint) => endpoint.call_on(peer, connection, request),
            None => NoPeers.call(peer, request),
        }
    }
}

/// Serves a manager's own endpoint. A strong reference would form a cycle.
struct WeakHandler(Weak<Inner>);

impl RpcHandler for WeakHandler {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        match self.0.upgrade() {
            Some(inner) => ReplicationManager { inner }.handle_rpc(peer, request),
            None => Reply::Now(Err(RpcError::Shutdown)),
        }
    }
}

impl RpcHandler for ReplicationManager {
    fn handle(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        self.handle_rpc(peer, request)
    }
}

impl ReplicationManager {
    /// Gives a standalone manager its own network, and returns the bound address.
    ///
    /// The manager binds `listener` under the node name `broker-<id>`, serves followers on it and
    /// calls leaders through it. [`ReplicationManager::shutdown`] closes it.
    ///
    /// # Errors
    /// Binding fails, the manager already has a network, or it is not standalone.
    pub async fn listen(&self, listener: impl Bind) -> Result<SocketAddr, SetupError> {
        self.require_standalone("listen")?;
        let endpoint = bind(&listener, default_name(self.node_id())?).await?;
        let address = endpoint.local_addr();
        self.inner.network.set(endpoint, true)?;
        self.serve_own_endpoint();
        Ok(address)
    }

    /// Gives a standalone manager a network that the application also uses for other requests.
    ///
    /// The application must route requests with [`RpcKind::is_replication`] to the manager, which
    /// is an [`RpcHandler`]. The application also closes the endpoint.
    ///
    /// # Errors
    /// The manager already has a network, or it is not standalone.
    pub fn attach(&self, endpoint: Arc<dyn Endpoint>) -> Result<(), SetupError> {
        self.require_standalone("attach")?;
        self.inner.network.set(endpoint, false)
    }

    /// The bound address, if the manager got a network from its builder, `listen` or `attach`.
    pub fn local_addr(&self) -> Option<SocketAddr> {
        self.inner.network.endpoint().map(|e| e.local_addr())
    }

    pub(crate) fn serve_own_endpoint(&self) {
        if let Some(attached) = self.inner.network.0.get().filter(|a| a.is_owned) {
            let handler = WeakHandler(Arc::downgrade(&self.inner));
            attached.endpoint.serve(Arc::new(handler));
        }
    }

    pub(crate) fn require_standalone(&self, what: &str) -> Result<(), SetupError> {
        if self.inner.is_standalone {
            return Ok(());
        }
        Err(SetupError::invalid(format!(
            "`{what}` needs a standalone manager; this one has a controller and follows by itself"
        )))
    }
}

pub(crate) fn default_name(broker: BrokerId) -> Result<NodeName, SetupError> {
    parse_name(&format!("broker-{broker}"))
}

pub(crate) fn parse_name(name: &str) -> Result<NodeName, SetupError> {
    NodeName::new(name).map_err(|error| SetupError::invalid(format!("node name {name:?}: {error}")))
}

pub(crate) fn parse_address(address: &str) -> Result<Address, SetupError> {
    let parsed = address.parse();
    parsed.map_err(|error| SetupError::invalid(format!("address {address:?}: {error}")))
}

pub(crate) async fn bind(
    listener: &dyn Bind,
    name: NodeName,
) -> Result<Arc<dyn Endpoint>, SetupError> {
    let identity = PeerIdentity {
        name,
        incarnation: Incarnation::random(&OsEntropy),
        cluster: None,
    };
    listener.bind(identity).await.map_err(SetupError::Bind)
}

/// Sends a message in the RPC body, and decodes the body of the response.
pub(crate) async fn call<T: DeserializeOwned>(
    network: &Network,
    peer: &NodeName,
    kind: RpcKind,
    message: &(impl Serialize + Sync),
) -> Result<T, RpcError> {
    let request = RpcRequest {
        kind,
        lane: Lane::Rpc,
        meta: Bytes::new(),
        body: encode(message)?.body,
        deadline: CALL_TIMEOUT,
    };
    decode(&network.call(peer, request).await?.body)
}

pub(crate) fn encode(message: &impl Serialize) -> Result<RpcResponse, RpcError> {
    let body = wire::encode(VERSION, message, MAX_MESSAGE_BYTES);
    Ok(RpcResponse {
        meta: Bytes::new(),
        body: body.map_err(|error| RpcError::Malformed(error.to_string()))?,
    })
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, RpcError> {
    let message = wire::decode(VERSION, body, MAX_MESSAGE_BYTES);
    message.map_err(|error| RpcError::Malformed(error.to_string()))
}
