//! What a shard shares with the manager and its other tasks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{
    AlterPartitionProposal, BrokerId, Clock, LogStore, MonoTime, PartitionId, SharedIoExecutor,
};
use tokio::sync::{Semaphore, mpsc};

use super::published::StatusTable;
use crate::config::ReplicationConfig;
use crate::driver::api::PartitionController;
use crate::driver::api::cleaner::Cleanup;
use crate::driver::api::demotions::Demotions;
use crate::driver::api::events::EventQueue;
use crate::driver::api::load::Meter;
use crate::driver::command::{Command, Question, shard_of};
use crate::driver::disk::checkpoints::Checkpoints;
use crate::driver::disk::flusher::FlushWork;
use crate::driver::disk::watchdog::{Flushes, Progress};
use crate::driver::fetch::throttle::Throttles;
use crate::driver::fetcher::SignalTable;
use crate::driver::manager::ticker::Ticker;

/// The state that a shard shares with the manager.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// Partitions requested through [`crate::ReplicationManager::get_or_create`], each with whether
    /// this node leads it.
    pub(crate) adopt: Mutex<BTreeMap<PartitionId, bool>>,
    /// Record bytes in the shard's command queue.
    pub(crate) queued_bytes: AtomicUsize,
    /// Memory used by writes that flow control is holding back.
    pub(crate) held_bytes: AtomicUsize,
    /// Shows the disk watchdog that the shard is running. Advances with each batch of commands, and
    /// with each partition that they touch.
    pub(crate) progress: Progress,
    pub(crate) events: EventQueue,
    pub(crate) reads: ReadPermits,
    /// Whether the manager is connected to a transaction coordinator.
    pub(crate) has_authority: AtomicBool,
    /// The brokers that the controller has demoted as slow.
    pub(crate) slow: Mutex<Arc<Demotions>>,
    pub(crate) meter: Arc<Meter>,
}

/// Maximum consumer reads in a shard's queue. One commit may wake more long polls than the queue
/// holds, and writes would then be refused.
const MAX_QUEUED_READS: usize = 256;

/// A consumer holds a permit while its read is in the shard.
#[derive(Debug)]
pub(crate) struct ReadPermits(pub(crate) Arc<Semaphore>);

impl Default for ReadPermits {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_QUEUED_READS)))
    }
}

/// A shard's dependencies.
pub(crate) struct ShardContext {
    pub(crate) index: usize,
    pub(crate) count: usize,
    pub(crate) me: BrokerId,
    pub(crate) config: ReplicationConfig,
    pub(crate) logs: Arc<dyn LogStore>,
    pub(crate) controller: Arc<dyn PartitionController>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) flusher: mpsc::Sender<FlushWork>,
    pub(crate) flushes: Arc<Flushes>,
    pub(crate) alters: mpsc::Sender<AlterPartitionProposal>,
    pub(crate) questions: mpsc::Sender<Question>,
    pub(crate) statuses: StatusTable,
    pub(crate) checkpoints: Arc<Checkpoints>,
    pub(crate) signals: SignalTable,
    /// When the controller session expires, in nanoseconds since the clock's origin.
    pub(crate) contact_until: Arc<AtomicU64>,
    pub(crate) throttles: Arc<Throttles>,
    pub(crate) cleanup: Arc<Cleanup>,
    /// Runs work that blocks on the disk.
    pub(crate) disk: SharedIoExecutor,
    /// The shard's own command queue.
    pub(crate) queue: mpsc::WeakSender<Command>,
    pub(crate) ticker: Arc<Ticker>,
}

impl ShardContext {
    pub(super) fn now(&self) -> MonoTime {
        self.clock.now()
    }

    /// Whether the controller session is valid.
    pub(super) fn has_contact(&self) -> bool {
        let until = Duration::from_nanos(self.contact_until.load(Ordering::Acquire));
        self.now().since_origin() < until
    }

    /// Whether the partition belongs to this shard.
    pub(super) fn owns(&self, partition: PartitionId) -> bool {
        shard_of(partition, self.count) == self.index
    }
}
