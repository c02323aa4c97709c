//! On which threads a shard works.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{BoxFuture, Clock, IoExecutor, MonoTime, UnixMillis};

use super::support::{WAIT, alone, batch, broker, config, update};
use crate::core::Acks;
use crate::driver::api::defaults::{NoController, NoPeers, TokioExecutor};
use crate::driver::api::{Produce, ReplicationPorts};
use crate::driver::manager::ReplicationManager;
use crate::mem_log::MemLogStore;

/// An operating-system thread per loop, as in production.
struct Threads;

impl IoExecutor for Threads {
    fn spawn(&self, name: &str, task: BoxFuture<'static, ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let thread = std::thread::Builder::new().name(name.to_owned());
        thread.spawn(move || runtime.block_on(task)).unwrap();
    }
}

/// A clock that advances by a step on each read, and records which threads read it.
#[derive(Default)]
struct WatchedClock {
    now: AtomicU64,
    step: AtomicU64,
    threads: Mutex<BTreeSet<String>>,
}

impl WatchedClock {
    /// Whether a shard's own thread has read the clock since the last call.
    fn was_seen_by_a_shards_thread(&self) -> bool {
        let threads = std::mem::take(&mut *self.threads.lock().unwrap());
        threads.iter().any(|name| name.starts_with("isr-shard"))
    }
}

impl Clock for WatchedClock {
    fn now(&self) -> MonoTime {
        if let Some(name) = std::thread::current().name() {
            self.threads.lock().unwrap().insert(name.to_owned());
        }
        let step = self.step.load(Ordering::SeqCst);
        MonoTime::from_origin(Duration::from_nanos(
            self.now.fetch_add(step, Ordering::SeqCst),
        ))
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }
}

#[tokio::test]
async fn a_shard_works_among_its_callers_and_leaves_what_is_slow_to_its_thread() {
    let clock = Arc::new(WatchedClock::default());
    let ports = ReplicationPorts {
        logs: Arc::new(MemLogStore::default()),
        rpc: Arc::new(NoPeers),
        controller: Arc::new(NoController),
        clock: clock.clone(),
        shards: Arc::new(TokioExecutor::current()),
        disk: Arc::new(Threads),
    };
    let manager = ReplicationManager::with_ports(broker(1), config(), ports);
    manager.controller_contact(MonoTime::from_origin(Duration::MAX));
    let record = alone();
    let partition = record.id;
    let its_own = update(broker(1), vec![record]);
    manager.apply(its_own).await.unwrap();
    let write = async || {
        let (batch, acks, timeout) = (batch("x"), Acks::All, WAIT);
        let produced = manager.produce(Produce {
            partition,
            batch,
            acks,
            timeout,
        });
        produced.await.unwrap();
        clock.was_seen_by_a_shards_thread()
    };
    // The first tick applies retention, which may sync files.
    let settled = async { while write().await {} };
    tokio::time::timeout(WAIT, settled).await.unwrap();
    // A history is read from a file.
    manager.log_histories(&[partition]).await.unwrap();
    assert!(clock.was_seen_by_a_shards_thread());
    // From now on every round takes long.
    clock.step.store(5_000_000, Ordering::SeqCst);
    let slow = async { while !write().await {} };
    tokio::time::timeout(WAIT, slow).await.unwrap();
}
