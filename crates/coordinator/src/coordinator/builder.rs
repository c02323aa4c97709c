//! Starts a node from a name, an address and a directory, or from a [`ClusterConfig`].

use std::fmt;
use std::path::Path;

use rivven_transport::TransportRuntimes;
use tokio::runtime::Handle;
use zeroize::Zeroizing;

use super::{ClusterCoordinator, launch};
use crate::config::{ClusterMode, CoordinatorConfig};
use crate::error::CoordinatorError;
use crate::settings::{ClusterConfig, Host, SecuritySettings, detect_memory_limit};

type Tuning = Box<dyn FnOnce(&mut CoordinatorConfig) + Send + Sync>;

/// Configures and starts a node. Created by [`ClusterCoordinator::builder`] or
/// [`ClusterConfig::into_builder`].
///
/// The node uses the system clock and file system, limits that fit the memory of the process, and two
/// tokio runtimes of its own: one for consensus and membership, one for record I/O.
/// [`Self::start`] reports any invalid setting.
#[must_use = "call `start` to run the node"]
pub struct CoordinatorBuilder {
    config: ClusterConfig,
    secret: Option<Zeroizing<Vec<u8>>>,
    runtimes: Option<TransportRuntimes>,
    tunings: Vec<Tuning>,
}

impl fmt::Debug for CoordinatorBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CoordinatorBuilder")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl ClusterCoordinator {
    /// Returns a builder for the node `name`, which listens for peers on `addr` (`host:port`, TCP and
    /// UDP) and stores its data in `data_dir`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use rivven_coordinator::{ClusterCoordinator, CoordinatorError};
    /// # async fn run(secret: &[u8]) -> Result<(), CoordinatorError> {
    /// let node = ClusterCoordinator::builder("node-1", "10.0.0.1:9093", "/var/lib/rivven")
    ///     .seeds(["10.0.0.1:9093", "10.0.0.2:9093", "10.0.0.3:9093"])
    ///     .secret(secret)
    ///     .start()
    ///     .await?;
    /// node.ready(Duration::from_secs(30)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn builder(
        name: impl ToString,
        addr: impl ToString,
        data_dir: impl AsRef<Path>,
    ) -> CoordinatorBuilder {
        let builder = ClusterConfig::default().into_builder().data_dir(data_dir);
        builder.configure(|config| {
            config.node_id = name.to_string();
            config.cluster_addr = Some(addr.to_string());
        })
    }

    /// Starts a node from a complete configuration. See [`CoordinatorBuilder::start`].
    pub async fn from_config(config: ClusterConfig) -> Result<Self, CoordinatorError> {
        config.into_builder().start().await
    }
}

impl ClusterConfig {
    /// Returns a builder with these settings, to add what the file leaves out, such as the secret.
    pub fn into_builder(self) -> CoordinatorBuilder {
        CoordinatorBuilder {
            config: self,
            secret: None,
            runtimes: None,
            tunings: Vec::new(),
        }
    }
}

impl CoordinatorBuilder {
    /// Sets the cluster addresses of the peers. The list may include this node.
    ///
    /// A new cluster forms once all listed nodes run and list the same nodes. To join an existing
    /// cluster, list one or more of its members.
    pub fn seeds(mut self, seeds: impl IntoIterator<Item = impl ToString>) -> Self {
        self.config.seeds = seeds.into_iter().map(|seed| seed.to_string()).collect();
        self
    }

    /// Runs the node as a cluster of one. The default replication factor is then 1, the address may
    /// have port 0, and a node on a loopback address needs no secret.
    pub const fn standalone(mut self) -> Self {
        self.config.mode = ClusterMode::Standalone;
        self
    }

    /// Authenticates peers with a secret of at least 16 random bytes that all nodes share. Traffic is
    /// not encrypted. Cannot be combined with [`Self::security`].
    pub fn secret(mut self, secret: impl AsRef<[u8]>) -> Self {
        self.secret = Some(Zeroizing::new(secret.as_ref().to_vec()));
        self
    }

    /// Selects mutual TLS, a secret file, or no authentication. The node reloads secret and certificate
    /// files while it runs, so they can be rotated without a restart.
    pub fn security(mut self, security: SecuritySettings) -> Self {
        self.config.security = Some(security);
        self
    }

    /// Sets the `host:port` at which peers reach this node. Required if it listens on a wildcard address.
    pub fn advertise(mut self, addr: impl ToString) -> Self {
        self.config.advertised_cluster_addr = Some(addr.to_string());
        self
    }

    /// Sets the directory for metadata and records. It is created if it does not exist.
    pub fn data_dir(mut self, dir: impl AsRef<Path>) -> Self {
        self.config.data_dir = Some(dir.as_ref().to_owned());
        self
    }

    /// Sets the failure domain of this node, for rack-aware placement.
    pub fn rack(mut self, rack: impl ToString) -> Self {
        self.config.rack = Some(rack.to_string());
        self
    }

    /// Sets the defaults for new topics. Without this call they are 6 partitions and 3 replicas, or
    /// 1 replica on a standalone node.
    pub const fn topic_defaults(mut self, partitions: u32, replication_factor: u32) -> Self {
        self.config.topic_defaults.partitions = Some(partitions);
        self.config.topic_defaults.replication_factor = Some(replication_factor);
        self
    }

    /// Changes any setting that the YAML file has a key for.
    pub fn configure(mut self, change: impl FnOnce(&mut ClusterConfig)) -> Self {
        change(&mut self.config);
        self
    }

    /// Changes the options of the components directly, for settings that have no YAML key. `change`
    /// runs after validation, so the range checks of [`ClusterConfig`] do not apply to it.
    pub fn tune(
        mut self,
        change: impl FnOnce(&mut CoordinatorConfig) + Send + Sync + 'static,
    ) -> Self {
        self.tunings.push(Box::new(change));
        self
    }

    /// Runs the node on existing runtimes, which need I/O and timers enabled. `control` runs consensus,
    /// membership and sessions, and `data` runs record I/O. If they are the same runtime, heavy record
    /// traffic can delay heartbeats.
    pub fn runtimes(mut self, control: Handle, data: Handle) -> Self {
        self.runtimes = Some(TransportRuntimes { control, data });
        self
    }

    /// Validates the settings, opens the data directory, binds the network and starts the node.
    ///
    /// Returns without waiting for peers, so one task can start several nodes in turn. Call
    /// [`ClusterCoordinator::ready`] before using the node. The node runs until
    /// [`ClusterCoordinator::shutdown`], even if all handles are dropped. Its runtimes end when the
    /// last handle is dropped after that.
    ///
    /// # Errors
    /// [`CoordinatorError::Config`] for invalid or missing settings. Other errors report a port that is
    /// in use, or a data directory that is corrupt, locked or belongs to another node.
    pub async fn start(self) -> Result<ClusterCoordinator, CoordinatorError> {
        let secret = self.secret.as_ref().map(|secret| secret.as_slice());
        let host = Host::Embedded { secret };
        let mut resolved = self.config.resolve(host, detect_memory_limit())?;
        for change in self.tunings {
            change(&mut resolved.coordinator);
        }
        launch::start(resolved, self.runtimes).await
    }
}

#[cfg(test)]
mod tests;
