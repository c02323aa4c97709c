//! The interfaces through which a crate uses a network without depending on its implementation.

use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::cluster::ids::{ClusterId, NodeName};
use crate::cluster::node::Address;
use crate::environment::executor::BoxFuture;
use crate::network::rpc::{PeerIdentity, PeerRpc, RpcHandler};

/// A bound network endpoint that calls peers by name and serves their requests.
///
/// `rivven_transport::Transport` implements it.
pub trait Endpoint: PeerRpc {
    /// Starts accepting peers and passes their requests to `handler`. Only the first call has an effect.
    fn serve(&self, handler: Arc<dyn RpcHandler>);

    /// Adds a peer to the address book, or changes its address.
    fn add_peer(&self, name: NodeName, address: Address);

    /// Records that this node has joined `cluster`. Peers of other clusters are refused from then on.
    fn set_cluster_id(&self, cluster: ClusterId);

    /// The bound address.
    fn local_addr(&self) -> SocketAddr;

    /// Lets requests in flight finish, then closes all connections.
    fn shutdown(&self) -> BoxFuture<'static, ()>;
}

/// The error of [`Bind::bind`]: the implementation's own error type, boxed.
pub type BindError = Box<dyn Error + Send + Sync>;

/// The settings of an [`Endpoint`] that is not bound yet.
///
/// A node reads its identity from its data directory, so it binds the endpoint itself.
/// `rivven_transport::Listener` implements this trait.
pub trait Bind: Send + Sync + 'static {
    /// Binds an endpoint that presents `identity` to its peers.
    fn bind(
        &self,
        identity: PeerIdentity,
    ) -> BoxFuture<'static, Result<Arc<dyn Endpoint>, BindError>>;
}
