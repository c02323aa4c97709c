//! The state that all clones of a manager share, and the start of its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

use rivven_core_types::transaction::TransactionAuthority;
use rivven_core_types::{BrokerId, Clock, LogStore, PeerRpc, SharedIoExecutor, Unpoisoned};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use super::network::Network;
use super::state_report::Peers;
use super::tasks::Tasks;
use super::ticker::{self, Ticker};
use super::{alter_partition, cleaner, questions, scrubber};
use crate::config::ReplicationConfig;
use crate::driver::api::cleaner::Cleanup;
use crate::driver::api::{ReplicationPorts, events};
use crate::driver::command::Command;
use crate::driver::disk::checkpoints::Checkpoints;
use crate::driver::disk::flusher::{self, FlushWork, Flusher};
use crate::driver::disk::free_space::FreeSpace;
use crate::driver::disk::watchdog::{Flushes, Watchdog};
use crate::driver::fetch::session::Sessions;
use crate::driver::fetch::throttle::Throttles;
use crate::driver::fetcher::{BrokerTable, FetchLoop, SignalTable, Signals};
use crate::driver::shard::context::{Mailbox, ShardContext};
use crate::driver::shard::published::{Published, StatusTable};
use crate::driver::shard::{Shard, rounds};

/// Capacity of the flusher's queue. Further flushes wait in their shard.
const FLUSH_QUEUE: usize = 1024;
/// Capacity of the queue of ISR proposals. Further proposals are retried later.
const ALTER_QUEUE: usize = 4096;
/// Capacity of the queue of questions to the transaction coordinator. Further writes are refused.
const QUESTION_QUEUE: usize = 16_384;

/// The interfaces that a manager keeps after its shutdown.
pub(crate) struct Ports {
    pub(crate) rpc: Arc<dyn PeerRpc>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) disk: SharedIoExecutor,
}

/// The state that all clones of a manager share.
pub(crate) struct Inner {
    pub(crate) node_id: BrokerId,
    /// Whether the manager has no controller, so that the application assigns roles and may report
    /// follower progress.
    pub(crate) is_standalone: bool,
    pub(crate) config: ReplicationConfig,
    pub(crate) ports: Ports,
    /// `None` after the shutdown.
    logs: Mutex<Option<Arc<dyn LogStore>>>,
    /// `None` until the application sets it, and after the shutdown.
    pub(super) authority: RwLock<Option<Arc<dyn TransactionAuthority>>>,
    /// Has no endpoint in a manager from `with_ports`, whose caller owns the network.
    pub(crate) network: Arc<Network>,
    /// The known leaders and followers. Used only by a manager without a controller.
    pub(crate) peers: tokio::sync::Mutex<Peers>,
    pub(crate) shards: Vec<mpsc::Sender<Command>>,
    pub(crate) mailboxes: Vec<Arc<Mailbox>>,
    pub(crate) flusher: mpsc::Sender<FlushWork>,
    pub(crate) statuses: StatusTable,
    pub(crate) signals: SignalTable,
    pub(crate) brokers: Arc<RwLock<Arc<BrokerTable>>>,
    pub(crate) session_epochs: Arc<AtomicU64>,
    /// The fetch sessions of this broker's followers.
    pub(crate) sessions: Sessions,
    pub(crate) contact_until: Arc<AtomicU64>,
    pub(crate) free_space: Arc<FreeSpace>,
    pub(crate) throttles: Arc<Throttles>,
    pub(crate) cleanup: Arc<Cleanup>,
    pub(crate) watchdog: Watchdog,
    pub(crate) tasks: Tasks,
    pub(crate) fetchers: Mutex<BTreeMap<BrokerId, Vec<AbortHandle>>>,
    /// Serializes metadata changes.
    pub(crate) applying: tokio::sync::Mutex<()>,
    /// Whether the logs are open. Until then, the published high watermarks are less complete than
    /// the saved checkpoint.
    pub(crate) applied: AtomicBool,
    pub(crate) closed: AtomicBool,
}

impl std::fmt::Debug for Inner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicationManager")
            .field("node_id", &self.node_id)
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.stop_fetchers(&BTreeSet::new());
    }
}

impl Inner {
    /// Starts the shards and the background tasks.
    pub(crate) fn start(
        node_id: BrokerId,
        config: ReplicationConfig,
        mut ports: ReplicationPorts,
        network: Arc<Network>,
        is_standalone: bool,
    ) -> Arc<Self> {
        let config = if let Err(error) = config.validate() {
            tracing::error!(%error, "invalid replication config; the defaults are used");
            ReplicationConfig::default()
        } else {
            config
        };
        events::register_counters();
        let tasks = Tasks::on_current_runtime();
        ports.shards = tasks.counting(ports.shards);
        ports.disk = tasks.counting(ports.disk);
        let (flush_tx, flush_rx) = mpsc::channel(FLUSH_QUEUE);
        let (alter_tx, alter_rx) = mpsc::channel(ALTER_QUEUE);
        let (question_tx, question_rx) = mpsc::channel(QUESTION_QUEUE);
        let statuses = StatusTable::default();
        let checkpoints = Arc::new(Checkpoints::new(Arc::clone(&statuses)));
        let signals = SignalTable::default();
        let contact_until = Arc::new(AtomicU64::new(0));
        let throttles = Arc::new(Throttles::new(&config));
        let cleanup = Arc::new(Cleanup::default());
        let flushes = Arc::new(Flushes::default());
        let ticker = Arc::new(Ticker::default());
        let mut shards = Vec::new();
        let mut mailboxes = Vec::new();
        for index in 0..config.shards {
            let (tx, rx) = mpsc::channel(config.shard_queue);
            let mailbox = Arc::new(Mailbox::default());
            let shard = Shard::new(ShardContext {
                index,
                count: config.shards,
                me: node_id,
                config: config.clone(),
                logs: Arc::clone(&ports.logs),
                controller: Arc::clone(&ports.controller),
                clock: Arc::clone(&ports.clock),
                mailbox: Arc::clone(&mailbox),
                flusher: flush_tx.clone(),
                flushes: Arc::clone(&flushes),
                alters: alter_tx.clone(),
                questions: question_tx.clone(),
                statuses: Arc::clone(&statuses),
                checkpoints: Arc::clone(&checkpoints),
                signals: Arc::clone(&signals),
                contact_until: Arc::clone(&contact_until),
                throttles: Arc::clone(&throttles),
                cleanup: Arc::clone(&cleanup),
                disk: Arc::clone(&ports.disk),
                queue: tx.downgrade(),
                ticker: Arc::clone(&ticker),
            });
            // A shard hands its helper thread one batch of blocking commands at a time.
            let (thread, blocking_rounds) = mpsc::channel(1);
            let name = format!("isr-shard-{index}");
            let thread_loop = rounds::run_thread(blocking_rounds);
            ports.disk.spawn(&name, Box::pin(thread_loop));
            let shard_loop = rounds::run(shard, rx, thread);
            ports.shards.spawn(&name, Box::pin(shard_loop));
            shards.push(tx);
            mailboxes.push(mailbox);
        }
        // Weak senders let the loops end when the manager is dropped.
        let weak = || {
            shards
                .iter()
                .map(mpsc::Sender::downgrade)
                .collect::<Vec<_>>()
        };
        let flusher = Flusher {
            logs: Arc::clone(&ports.logs),
            checkpoints,
            disk: Arc::clone(&ports.disk),
            shards: weak().into(),
        };
        let flusher = flusher::run(flush_rx, flusher);
        ports.disk.spawn("isr-flusher", Box::pin(flusher));
        let free_space = Arc::new(FreeSpace::new(config.disk_reserve_bytes));
        let alters = alter_partition::run(alter_rx, Arc::clone(&ports.controller), weak());
        tasks.spawn(Box::pin(alters));
        let inner = Arc::new(Self {
            node_id,
            is_standalone,
            watchdog: Watchdog::new(config.disk_stall_timeout, flushes),
            config,
            ports: Ports {
                rpc: ports.rpc,
                clock: ports.clock,
                disk: ports.disk,
            },
            logs: Mutex::new(Some(ports.logs)),
            authority: RwLock::default(),
            network,
            peers: tokio::sync::Mutex::default(),
            shards,
            mailboxes,
            flusher: flush_tx,
            statuses,
            signals,
            brokers: Arc::default(),
            session_epochs: Arc::new(AtomicU64::new(1)),
            sessions: Sessions::default(),
            contact_until,
            free_space,
            throttles,
            cleanup: Arc::clone(&cleanup),
            tasks,
            fetchers: Mutex::default(),
            applying: tokio::sync::Mutex::default(),
            applied: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        });
        let (tasks, weak) = (&inner.tasks, || Arc::downgrade(&inner));
        tasks.spawn(Box::pin(ticker::run(weak(), ticker)));
        tasks.spawn(Box::pin(questions::run(weak(), question_rx)));
        tasks.spawn(Box::pin(scrubber::run(weak())));
        tasks.spawn(Box::pin(cleaner::run(weak(), cleanup)));
        inner
    }

    /// The log store; `None` after the shutdown.
    pub(crate) fn logs(&self) -> Option<Arc<dyn LogStore>> {
        let logs = self.logs.lock();
        logs.unpoisoned().clone()
    }

    pub(super) fn release_logs(&self) {
        *self.logs.lock().unpoisoned() = None;
        *self.cleanup.tier.write().unpoisoned() = None;
    }

    /// The statuses that the shards have published.
    pub(crate) fn published(&self) -> RwLockReadGuard<'_, Published> {
        self.statuses.read().unpoisoned()
    }

    /// Until then, a checkpoint would replace a more complete one.
    pub(super) fn has_opened_logs(&self) -> bool {
        self.applied.load(Ordering::Acquire)
    }

    /// Stops the fetch loops of all leaders except those in `keep`.
    pub(crate) fn stop_fetchers(&self, keep: &BTreeSet<BrokerId>) {
        let mut fetchers = self.fetchers.lock().unpoisoned();
        let mut signals = self.signals.write().unpoisoned();
        signals.retain(|leader, _| keep.contains(leader));
        fetchers.retain(|leader, tasks| {
            let kept = keep.contains(leader);
            if !kept {
                tasks.iter().for_each(AbortHandle::abort);
            }
            kept
        });
    }

    /// Checks free space in a task of its own, because the flusher is slowest exactly when the disk
    /// fills fastest.
    pub(super) fn check_free_space(&self) {
        if let Some(logs) = self.logs()
            && let Some(check) = self.free_space.begin_check()
        {
            let (space, cleanup) = (Arc::clone(&self.free_space), Arc::clone(&self.cleanup));
            let work = async move {
                check.run(&*logs);
                cleanup.set_disk_short(!space.allows_writes());
            };
            self.ports.disk.spawn("isr-room", Box::pin(work));
        }
    }

    /// Deletes the files of removed logs in the background. A failure is retried at the next
    /// free-space check.
    pub(super) fn delete_removed_logs(&self) {
        let Some(job) = self.logs().and_then(|logs| logs.removal_job()) else {
            return;
        };
        let work = async move {
            if let Err(error) = job() {
                tracing::warn!(%error, "the files of a removed log cannot be deleted yet");
            }
        };
        self.ports.disk.spawn("isr-removal", Box::pin(work));
    }

    pub(crate) fn start_fetcher(&self, leader: BrokerId) {
        let mut fetchers = self.fetchers.lock().unpoisoned();
        if fetchers.contains_key(&leader) {
            return;
        }
        let signals = Arc::new(Signals::new(self.shards.len()));
        let _previous = self
            .signals
            .write()
            .unpoisoned()
            .insert(leader, Arc::clone(&signals));
        let fetcher = |number| FetchLoop {
            leader,
            number,
            config: self.config.clone(),
            shards: self.shards.clone(),
            rpc: Arc::clone(&self.ports.rpc),
            clock: Arc::clone(&self.ports.clock),
            brokers: Arc::clone(&self.brokers),
            session_epochs: Arc::clone(&self.session_epochs),
            signals: Arc::clone(&signals),
            free_space: Arc::clone(&self.free_space),
        };
        let spawn = |number| self.tasks.spawn(Box::pin(fetcher(number).run()));
        fetchers.insert(leader, signals.numbers().filter_map(spawn).collect());
    }
}
