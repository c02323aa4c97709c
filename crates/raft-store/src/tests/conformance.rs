//! Runs openraft's storage test suite on stores that are fresh, slow, or reopened before each read.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use openraft::StorageError;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use rivven_core_types::OsVfs;
use rivven_core_types::test_util::MemVfs;
use tempfile::TempDir;

use super::{crash, support};
use crate::consensus::instance::{Context, Store};
use crate::storage::log::store::LogStore;
use crate::storage::state_machine::Machine;
use crate::types::{Entry, LogId, TypeConfig, Vote};
use crate::{
    Identity, InlineExecutor, NodeScope, RaftLimits, RaftNodeOptions, RuntimeHooks, ThreadExecutor,
};

fn context(data_dir: PathBuf, options: RaftNodeOptions) -> Arc<Context> {
    let config = crate::RaftNodeConfig {
        data_dir,
        ..support::config("node-1")
    };
    let name = support::name("node-1");
    let identity =
        Identity::load_or_create(&options.vfs, &config.data_dir, &name, &*options.entropy).unwrap();
    super::store::context_of(config, options, identity)
}

/// Builds the stores for one run of the suite. All runs share this type, because the suite is large
/// and would be compiled once per type.
struct Stores {
    options: RaftNodeOptions,
    on_disk: bool,
    reopened: bool,
    built: AtomicU32,
}

impl Stores {
    /// All stores share one in-memory disk, because the suite passes a snapshot from one to
    /// another.
    fn in_memory(runtime: RuntimeHooks) -> Self {
        Self::new(RaftNodeOptions {
            vfs: Arc::new(MemVfs::new()),
            io: Arc::new(InlineExecutor),
            runtime,
            ..RaftNodeOptions::default()
        })
    }

    fn on_disk(limits: RaftLimits) -> Self {
        let options = RaftNodeOptions {
            vfs: Arc::new(OsVfs),
            io: Arc::new(ThreadExecutor),
            limits,
            ..RaftNodeOptions::default()
        };
        Self {
            on_disk: true,
            ..Self::new(options)
        }
    }

    fn new(options: RaftNodeOptions) -> Self {
        Self {
            options,
            on_disk: false,
            reopened: false,
            built: AtomicU32::new(0),
        }
    }

    async fn open(&self, folder: Option<&TempDir>) -> (Arc<Context>, Store) {
        let number = self.built.fetch_add(1, Ordering::Relaxed);
        let folder = folder.map_or_else(|| format!("/data-{number}").into(), |f| f.path().into());
        let context = context(folder, self.options.clone());
        let store = context.open().await.unwrap();
        (context, store)
    }
}

impl StoreBuilder<TypeConfig, Log, Machine, Option<TempDir>> for Stores {
    async fn build(&self) -> Result<(Option<TempDir>, Log, Machine), StorageError<TypeConfig>> {
        let folder = self.on_disk.then(|| tempfile::tempdir().unwrap());
        let (context, store) = self.open(folder.as_ref()).await;
        let log = store.log.clone();
        let (reopened, machine) = if self.reopened {
            // The applied state is in memory, and openraft rebuilds it from a snapshot and the log.
            // So only the log is reopened.
            let (_, other) = self.open(None).await;
            (Some((context, store)), other.machine)
        } else {
            (None, store.machine)
        };
        Ok((folder, Log { log, reopened }, machine))
    }
}

/// A log that can be closed and reopened before each read.
struct Log {
    log: LogStore,
    reopened: Option<(Arc<Context>, Store)>,
}

impl Log {
    async fn again(&mut self) -> &mut LogStore {
        if let Some((context, store)) = &mut self.reopened {
            store.close().await;
            *store = context.open().await.unwrap();
            self.log = store.log.clone();
        }
        &mut self.log
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = LogStore;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        self.again().await.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogStore {
        self.again().await.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.log.save_vote(vote).await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.log.save_committed(committed).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.again().await.read_committed().await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        self.log.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.log.truncate_after(last).await
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        if let Some((_, store)) = &self.reopened {
            // A store whose log is purged without a covering snapshot would refuse to open.
            crash::install(store, upto).await?;
        }
        self.log.purge(upto).await
    }
}

#[tokio::test]
async fn the_store_passes_openrafts_suite_in_memory() {
    let stores = Stores::in_memory(RuntimeHooks::Production);
    Suite::test_all(stores).await.unwrap();
}

/// Appended entries are read long before they are durable.
#[tokio::test(start_paused = true)]
async fn a_store_whose_disk_is_slow_passes_openrafts_suite() {
    let scope = NodeScope::new(1);
    scope.set_sync_delay(Duration::from_millis(300));
    let runtime = RuntimeHooks::Simulated(scope);
    let suite = Suite::test_all(Stores::in_memory(runtime.clone()));
    let started = tokio::time::Instant::now();
    runtime.enter(suite).await.unwrap();
    assert!(
        started.elapsed() > Duration::from_secs(20),
        "it was not slow"
    );
}

#[tokio::test]
async fn the_store_passes_openrafts_suite_on_a_real_disk() {
    let stores = Stores::on_disk(RaftLimits::default());
    Suite::test_all(stores).await.unwrap();
}

/// Without a journal and a tail cache every durable entry is read back from the database.
#[tokio::test]
async fn the_store_passes_openrafts_suite_on_a_real_disk_without_journal_and_cache() {
    let stores = Stores::on_disk(RaftLimits {
        journal_bytes: 0,
        tail_cache_bytes: 0,
        ..RaftLimits::default()
    });
    Suite::test_all(stores).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_store_reopened_before_each_read_passes_openrafts_suite() {
    let stores = Stores {
        reopened: true,
        ..Stores::in_memory(RuntimeHooks::Production)
    };
    Suite::test_all(stores).await.unwrap();
}
