//! Starts a node from a name, an address and a directory, or from a [`ClusterConfig`].

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use rivven_isr::{LogStore, SimpleLogAdapter, SimpleLogStore};
use rivven_transport::TransportRuntimes;
use tokio::runtime::Handle;
use zeroize::Zeroizing;

use super::launch;
use crate::broker::logs::ApplicationStore;
use crate::config::{ClusterMode, CoordinatorConfig};
use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;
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
    store: Option<ApplicationStore>,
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
            store: None,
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

    /// Keeps the records in `store` instead of the data directory. The node still elects leaders,
    /// maintains the ISRs and coordinates consumer groups.
    ///
    /// Each node needs a store of its own, and the same one at every start. The node keeps the
    /// high-watermark checkpoint itself, and drops the store before
    /// [`ClusterCoordinator::shutdown`] returns. Appends and reads run on the data runtime, so use
    /// [`Self::simple_log_store`] if they may block.
    pub fn log_store(mut self, store: impl LogStore) -> Self {
        let (store, may_block) = (Arc::new(store), false);
        self.store = Some(ApplicationStore { store, may_block });
        self
    }

    /// Like [`Self::log_store`], for a store that only keeps bytes. Its logs run on threads of their
    /// own, so their methods may block.
    pub fn simple_log_store(mut self, store: impl SimpleLogStore) -> Self {
        let (store, may_block) = (Arc::new(SimpleLogAdapter::new(store)), true);
        self.store = Some(ApplicationStore { store, may_block });
        self
    }

    /// Sets the failure domain of this node, for rack-aware placement.
    pub fn rack(mut self, rack: impl ToString) -> Self {
        self.config.rack = Some(rack.to_string());
        self
    }

    /// Selects the `wan` preset of Raft, SWIM, sessions and replication, for nodes up to 300 ms of
    /// round trip apart. Settings that are made explicitly override it.
    pub const fn wan(mut self) -> Self {
        self.config.preset = Some(crate::settings::Preset::Wan);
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
    /// A start that does not succeed can be repeated at once, with the same address and directory:
    ///
    /// - If this call is cancelled, the node stops in the background.
    /// - So does a node whose last handle is dropped after [`ClusterCoordinator::ready`] has failed
    ///   or was cancelled, unless a call of `ready` has succeeded. A client counts as a handle.
    /// - A start waits for such nodes of this process. It also stops a node with the same name and
    ///   directory that runs without a handle.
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
        launch::start(resolved, self.runtimes, self.store).await
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rivven_core_types::{BrokerId, NodeEpoch, NodeName, TopicName};
    use rivven_metadata::Command;

    use super::*;
    use crate::{ClusterMember, CoordinatorState, NewTopic, partition_for_key};

    const DEADLINE: Duration = Duration::from_secs(60);
    const SECRET: &str = "a secret for these tests";

    fn orders() -> NewTopic {
        NewTopic::new(TopicName::new("orders").unwrap())
    }

    /// Calls `ready` until its error contains all of `parts`.
    async fn expect_not_ready(node: &ClusterCoordinator, parts: &[&str]) {
        let end = tokio::time::Instant::now() + DEADLINE;
        loop {
            let error = node.ready(Duration::from_millis(50)).await.unwrap_err();
            if parts.iter().all(|part| error.to_string().contains(part)) {
                return;
            }
            assert!(tokio::time::Instant::now() < end, "{error}");
        }
    }

    #[tokio::test]
    async fn a_standalone_node_starts_on_port_0_and_answers_the_lookups_of_a_broker() {
        let dir = tempfile::tempdir().unwrap();
        let builder = ClusterCoordinator::builder("solo", "127.0.0.1:0", dir.path().join("new"));
        let builder = builder.standalone().rack("r1");
        let builder = builder.configure(|config| config.limits.max_partitions = Some(6));
        let node = builder.start().await.unwrap();
        node.ready(DEADLINE).await.unwrap();
        assert_eq!(node.state(), CoordinatorState::Leader);
        let id = node
            .create_topic_with_configs(&orders(), [].into(), DEADLINE)
            .await
            .unwrap();

        let solo = NodeName::new("solo").unwrap();
        let last = node.topic_state("orders").unwrap().partitions.remove(5);
        assert!(last.online && last.isr_nodes() == [solo.clone()]);
        // With a minimum ISR of 1, the only replica can acknowledge acks=all writes.
        assert_eq!(node.cluster_state().topic_by_id(&id).unwrap().min_isr, 1);
        assert_eq!(node.partition_leader("orders", 5), Some(solo.clone()));
        assert_eq!(node.partition_leader("orders", 6), None);
        let epoch = node.partition_leader_epoch("orders", 5);
        assert_eq!(epoch, Some(last.leader_epoch));
        assert_eq!(node.get_isr_member("orders", 0), Some(solo));
        assert!(node.is_in_isr("orders", 0, "solo") && !node.is_in_isr("orders", 0, "other"));
        let keyed = node.select_partition("orders", Some(b"foobar"));
        assert_eq!(keyed, Some(partition_for_key(b"foobar", 6)));
        assert!(node.select_partition("orders", None).unwrap() < 6);
        assert_eq!(node.select_partition("no such topic", None), None);

        let (broker, node_epoch) = (BrokerId::new(1), NodeEpoch::new(1));
        let fence = node.propose(Command::FenceBroker { broker, node_epoch }, DEADLINE);
        assert!(matches!(
            fence.await,
            Err(CoordinatorError::InvalidRequest(_))
        ));
        let grow = Command::Place(rivven_metadata::PlacementCommand::AddPartitions {
            topic: orders().name,
            partitions_now: 6,
            replicas: vec![vec![broker]],
        });
        let grow = node.propose(grow, DEADLINE).await;
        assert!(matches!(
            grow,
            Err(CoordinatorError::TooManyPartitions { .. })
        ));
        let name = orders().name;
        let delete = node.propose(Command::DeleteTopic { name }, DEADLINE);
        delete.await.unwrap();
        assert_eq!(node.topic_state("orders"), None);

        let two = node.wait_for_brokers(2, Duration::ZERO).await.unwrap_err();
        assert!(two.to_string().contains("1 of 2 brokers"), "{two}");
        node.shutdown().await;
        assert_eq!(node.state(), CoordinatorState::Stopped);
        let stopped = node.ready(DEADLINE).await;
        assert!(matches!(stopped, Err(CoordinatorError::Shutdown)));
        // Nothing keeps the node, and with it its runtimes, alive after the last handle.
        let inner = Arc::downgrade(&node.inner);
        drop(node);
        let end = tokio::time::Instant::now() + DEADLINE;
        while inner.strong_count() > 0 {
            assert!(tokio::time::Instant::now() < end);
            // sleep-ok: polls until the aborted tasks have been dropped
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn a_cluster_forms_although_its_members_list_themselves_and_each_other_twice() {
        let dir = tempfile::tempdir().unwrap();
        let start = |name: &'static str, port: u16| {
            let own = format!("127.0.0.1:{port}");
            let builder = ClusterCoordinator::builder(name, &own, dir.path().join(name));
            let builder = builder.seeds(["127.0.0.1:17500", "127.0.0.1:17501"]);
            let builder = builder.secret(SECRET).topic_defaults(2, 2);
            // `tune` bypasses the filter of `ClusterConfig`. Nothing listens on port 17502.
            let builder = builder.tune(move |config| {
                let aliases = [&own, &own, "localhost:17500", "localhost:17501"].map(|a| (None, a));
                let unreachable = (NodeName::new(name).ok(), "127.0.0.1:17502");
                for (name, address) in aliases.into_iter().chain([unreachable]) {
                    let address = address.parse().unwrap();
                    config.members.push(ClusterMember { name, address });
                }
            });
            builder.start()
        };
        let a = start("a", 17500).await.unwrap();
        expect_not_ready(
            &a,
            &["a is not ready", "(127.0.0.1:17501) does not respond"],
        )
        .await;
        assert_eq!(a.state(), CoordinatorState::Starting);
        let b = start("b", 17501).await.unwrap();
        a.ready(DEADLINE).await.unwrap();
        // Both replicas can be placed as soon as one node is ready.
        a.create_topic_with_configs(&orders(), [].into(), DEADLINE)
            .await
            .unwrap();
        tokio::join!(a.abandon(), b.abandon());

        // The port and the directory are free although the old handle still exists.
        let a = start("a", 17500).await.unwrap();
        expect_not_ready(&a, &["a majority of the voters", "b does not respond"]).await;
        a.abandon().await;
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn a_returned_shutdown_has_released_every_file_and_port_although_a_handle_remains() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let open_files = || -> Vec<_> {
            let all = std::fs::read_dir("/proc/self/fd").unwrap();
            let paths = all.filter_map(|fd| std::fs::read_link(fd.ok()?.path()).ok());
            paths.filter(|path| path.starts_with(&root)).collect()
        };
        let mut stopped = Vec::new();
        for round in 0..4 {
            let builder = ClusterCoordinator::builder("solo", "127.0.0.1:17505", &root);
            let node = builder.standalone().start().await.unwrap();
            // The other rounds stop in the middle of the start.
            if round == 1 {
                node.ready(DEADLINE).await.unwrap();
                node.create_topic_with_configs(&orders(), [].into(), DEADLINE)
                    .await
                    .unwrap();
            }
            assert!(!open_files().is_empty());
            // Whichever of two callers returns first, everything is released.
            tokio::select! {
                () = node.shutdown() => {}
                () = node.abandon(), if round == 2 => {}
            }
            assert_eq!(open_files(), [] as [std::path::PathBuf; 0], "round {round}");
            stopped.push(node);
        }
    }

    #[tokio::test]
    async fn ready_reports_a_peer_with_another_secret() {
        let dir = tempfile::tempdir().unwrap();
        let all = ["127.0.0.1:17503", "127.0.0.1:17504"];
        let start = |name: &str, addr, secret| {
            let builder = ClusterCoordinator::builder(name, addr, dir.path().join(name));
            builder.seeds(all).secret(secret).start()
        };
        let short = start("a", all[0], "short").await.unwrap_err().to_string();
        assert!(
            short.contains("cluster.security") && short.contains("16"),
            "{short}"
        );
        let b = start("b", all[1], "quite another secret").await.unwrap();
        let a = start("a", all[0], SECRET).await.unwrap();
        expect_not_ready(&a, &["probing 127.0.0.1:17504 failed", "secret"]).await;
        tokio::join!(a.abandon(), b.abandon());
    }
}
