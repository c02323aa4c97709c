//! Starts a server for a cluster node that runs in the same process.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::ClusterCoordinator;

use crate::config::KafkaConfig;
use crate::coordinator_broker::CoordinatorBroker;
use crate::error::KafkaError;
use crate::server::{KafkaServer, ReservedAddress};

/// How long [`KafkaServer::start`] waits for the node's metadata.
const METADATA_TIMEOUT: Duration = Duration::from_secs(60);

impl KafkaServer {
    /// Serves Kafka clients from `node`, with the default [`KafkaConfig`], on the current tokio
    /// runtime.
    ///
    /// It first waits up to 60 seconds for the node to catch up with the cluster metadata. Clients
    /// that were served earlier would conclude that topics and brokers had been deleted. In a new
    /// cluster, start all nodes before calling this on any of them.
    ///
    /// # Errors
    /// [`KafkaError::NoClientAddress`] if the node was started without a `client_addr`.
    /// [`KafkaError::NodeNotReady`] if the wait times out or the node has stopped. Otherwise the
    /// errors of [`KafkaServer::serve`].
    pub async fn start(
        node: &ClusterCoordinator,
        address: ReservedAddress,
    ) -> Result<Self, KafkaError> {
        Self::start_with(node, address, KafkaConfig::default(), METADATA_TIMEOUT).await
    }

    /// Like [`KafkaServer::start`], with the given limits and the given `timeout` for the wait.
    pub async fn start_with(
        node: &ClusterCoordinator,
        address: ReservedAddress,
        config: KafkaConfig,
        timeout: Duration,
    ) -> Result<Self, KafkaError> {
        config.validate()?;
        let info = &node.config().node;
        if info.client_addr == info.cluster_addr {
            return Err(KafkaError::NoClientAddress {
                advertised: info.client_addr.clone(),
                listen: address.local_addr(),
            });
        }
        // A restarted node has the metadata before it is ready, and may already coordinate the
        // consumer groups by then, so start serving as soon as the metadata is there. `ready`
        // supplies the deadline and the reason for a failure.
        tokio::select! {
            biased;
            ready = node.ready(timeout) => {
                ready.map_err(|error| KafkaError::NodeNotReady(Box::new(error)))?;
            }
            () = node.wait_for_security() => {}
        }
        let broker = CoordinatorBroker::new(node.clone());
        Self::serve(address, config, Arc::new(broker))
    }
}
