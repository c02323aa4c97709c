//! Creates the in-process client, and gives it access to the node.

use std::sync::{Arc, Weak};

use rivven_core_types::PeerRpc;

use super::{ClusterCoordinator, CoordinatorPorts, Inner};
use crate::client::{Client, ClientState};

/// A reference that does not keep the node alive. The node owns the router, which holds one.
pub(crate) struct WeakCoordinator(Weak<Inner>);

impl WeakCoordinator {
    pub(crate) fn upgrade(&self) -> Option<ClusterCoordinator> {
        self.0.upgrade().map(|inner| ClusterCoordinator { inner })
    }
}

impl ClusterCoordinator {
    /// Returns a client that creates topics, produces and consumes through this node. This is cheap:
    /// all clients of a node share one producer and the node's connections.
    pub fn client(&self) -> Client {
        Client::new(self.clone())
    }

    pub(crate) fn downgrade(&self) -> WeakCoordinator {
        WeakCoordinator(Arc::downgrade(&self.inner))
    }

    pub(crate) fn client_state(&self) -> &ClientState {
        &self.inner.client
    }

    pub(crate) fn ports(&self) -> &CoordinatorPorts {
        &self.inner.ports
    }

    pub(crate) fn peers(&self) -> &dyn PeerRpc {
        self.inner.network.rpc.as_ref()
    }

    /// Waits until this node has applied all committed metadata. Returns false without a quorum.
    pub(crate) async fn catch_up_metadata(&self) -> bool {
        self.inner.members.is_current().await
    }

    /// Whether [`Self::abandon`] has been called, directly or by [`Self::shutdown`].
    pub(crate) fn is_stopped(&self) -> bool {
        *self.inner.swim_shutdown.borrow()
    }

    /// Completes when [`Self::is_stopped`] is true.
    pub(crate) async fn stopped(&self) {
        let mut stopped = self.inner.swim_shutdown.subscribe();
        drop(stopped.wait_for(|is_stopped| *is_stopped).await);
    }
}
