//! The partition replicas on this node: starts replication and passes follower fetches to it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::{FutureExt as _, join};
use rivven_core_types::{
    BrokerId, Clock, LogIndex, LogStore, MonoTime, NodeName, PeerIdentity, Reply, RpcError,
    RpcRequest, SharedIoExecutor, TopicId, watch,
};
use rivven_isr::{CleanerConfig, ReplicationManager, ReplicationPorts, TokioExecutor};
use rivven_raft_store::RuntimeHooks;
use rivven_transactions::TransactionAuthority;

use super::logs::NodeLogs;
use super::metadata_feed::{self, AlterPartitions, FedState, FeedProgress};
use super::reconciler::{Leftovers, Reconciler};
use super::remote_tier::{Attachment, NodeTier};
use super::session::BrokerSession;
use crate::context::NodeContext;
use crate::load::Shared;
use crate::sync::lock;

/// The replicas on this node. They are served once the broker has registered.
pub(crate) struct Replicas {
    clock: Arc<dyn Clock>,
    cleaner: CleanerConfig,
    manager: OnceLock<ReplicationManager>,
    /// The manager owns it.
    store: OnceLock<Weak<dyn LogStore>>,
    pub(crate) attachment: Arc<Attachment>,
    /// Each [`NodeLogs`] holds a receiver.
    is_stopping: tokio::sync::watch::Sender<bool>,
    feed_progress: watch::Sender<FeedProgress>,
    leftovers: Arc<Mutex<Leftovers>>,
    /// The time of each follower's latest fetch. Idle followers long-poll, so they fetch too.
    last_fetches: Mutex<BTreeMap<NodeName, MonoTime>>,
}

impl Replicas {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            cleaner: CleanerConfig::default(),
            manager: OnceLock::new(),
            store: OnceLock::new(),
            attachment: Arc::default(),
            is_stopping: tokio::sync::watch::Sender::new(false),
            feed_progress: watch::Sender::new(FeedProgress::default()),
            leftovers: Arc::default(),
            last_fetches: Mutex::default(),
        }
    }

    pub(crate) fn with_cleaner(self, cleaner: CleanerConfig) -> Self {
        Self { cleaner, ..self }
    }

    /// Starts replication on the log store `logs`. Returns the replication manager, and a future
    /// that keeps it and the disk in line with the metadata. The caller must spawn that future on the
    /// data runtime.
    pub(crate) fn start(
        &self,
        context: &NodeContext,
        session: &BrokerSession,
        broker: BrokerId,
        logs: NodeLogs,
        authority: Arc<dyn TransactionAuthority>,
        load: &Arc<Shared>,
    ) -> (ReplicationManager, impl Future<Output = ()> + use<>) {
        // The manager's fetchers, timers and shards (the tasks that serve partitions) run on the
        // data runtime, like its callers.
        let _data = context.ports.data.enter();
        let io = &context.ports.io;
        let shards: SharedIoExecutor = match context.ports.runtime {
            RuntimeHooks::Production if !logs.may_block() => Arc::new(TokioExecutor::current()),
            // In the simulator, the shards run on the node's I/O executor, so that they end with
            // their node. Those of logs that may block run there too.
            _ => Arc::clone(io),
        };
        let ports = ReplicationPorts {
            logs: logs.shared_store(),
            rpc: context.rpc(),
            controller: Arc::new(AlterPartitions {
                segments: logs.segments(),
                load: Arc::clone(load),
                clock: Arc::clone(&self.clock),
                proposer: context.proposer.clone(),
                state: context.state.clone(),
                local: session.watch_registration(),
            }),
            clock: Arc::clone(&self.clock),
            shards,
            disk: Arc::clone(io),
        };
        drop(self.store.set(Arc::downgrade(&ports.logs)));
        let config = context.config.replication.clone();
        let manager = ReplicationManager::with_ports(broker, config, ports);
        let cleaner = self.cleaner.clone();
        #[cfg(any(test, feature = "record-codecs"))]
        let cleaner = crate::codecs::with_codecs(cleaner);
        if let Err(error) = manager.set_cleaner(cleaner) {
            tracing::error!(%error, "the log cleaner keeps its default settings");
        }
        manager.set_transaction_authority(authority);
        manager.set_remote_tier(Arc::new(NodeTier {
            state: context.state.clone(),
            proposer: context.proposer.clone(),
            attachment: Arc::clone(&self.attachment),
        }));
        drop(self.manager.set(manager.clone()));
        let reconciler = Reconciler {
            logs,
            replication: manager.clone(),
            fed: FedState::default(),
            rpc: context.rpc(),
            io: Arc::clone(io),
            clock: Arc::clone(&self.clock),
            leftovers: Arc::clone(&self.leftovers),
        };
        let feed = metadata_feed::feed(
            context.state.clone(),
            session.watch_registration(),
            manager.clone(),
            Arc::clone(&reconciler.fed),
            self.feed_progress.clone(),
            context.incidents.clone(),
            Arc::clone(&load.copies),
        );
        (manager, join(feed, reconciler.run()).map(drop))
    }

    /// The store of the logs, while replication runs. Its calls block.
    #[cfg(feature = "mirror")]
    pub(crate) fn store(&self) -> Option<Arc<dyn LogStore>> {
        self.store.get()?.upgrade()
    }

    /// The receiver for [`NodeLogs::open`].
    pub(crate) fn watch_stop(&self) -> tokio::sync::watch::Receiver<bool> {
        self.is_stopping.subscribe()
    }

    /// Stops replication and releases the log store. The node's tasks must have been aborted.
    pub(crate) async fn stop(&self) {
        self.is_stopping.send_replace(true);
        // After this, nothing else uses the logs or can start a manager.
        self.is_stopping.closed().await;
        if let Some(manager) = self.manager() {
            manager.shutdown().await;
        }
    }

    /// What the last comparison of the disk with the metadata has left there.
    pub(crate) fn leftovers(&self) -> Leftovers {
        lock(&self.leftovers).clone()
    }

    /// The replication manager; `None` before [`Self::start`].
    pub(crate) fn manager(&self) -> Option<&ReplicationManager> {
        self.manager.get()
    }

    pub(crate) fn watch_feed(&self) -> watch::Receiver<FeedProgress> {
        self.feed_progress.subscribe()
    }

    /// Waits until this node has opened its replicas of `topic` as of the metadata log index
    /// `index`.
    pub(crate) async fn wait_until_opened(&self, topic: TopicId, index: LogIndex) {
        let mut progress = self.feed_progress.subscribe();
        while !progress.borrow_and_update().covers(topic, index) {
            if progress.changed().await.is_err() {
                return;
            }
        }
    }

    /// Handles `REPLICA_FETCH`.
    pub(crate) fn handle_fetch(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        let Some(manager) = self.manager() else {
            return Reply::Now(Err(RpcError::Refused("not registered yet".to_owned())));
        };
        lock(&self.last_fetches).insert(peer.name.clone(), self.clock.now());
        manager.handle_rpc(peer, request)
    }

    /// Whether `follower` has sent no fetch within the last `period`.
    pub(crate) fn is_silent(&self, follower: &NodeName, period: Duration) -> bool {
        lock(&self.last_fetches)
            .get(follower)
            .is_none_or(|at| self.clock.now().since(*at) > period)
    }
}
