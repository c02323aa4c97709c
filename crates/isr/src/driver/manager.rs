//! The replication manager, the driver's public entry point. The submodules hold its shared state,
//! its network, its request handlers and its background tasks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::transaction::{Inquiry, Producer};
use rivven_core_types::{
    Arrange as _, BoxFuture, BrokerId, DiskRoom, EpochEnd, Gather as _, LeaderEpoch, MonoTime,
    NodeEpoch, Offset, PartitionId, PeerIdentity, ProducerId, Reply, RpcKind, RpcRequest,
    SystemClock, TimestampedOffset, Unpoisoned,
};
use tokio::sync::{mpsc, oneshot};

use super::api::defaults::{NoController, TokioExecutor};
use super::api::{LocalLog, MetadataUpdate, Produce, ProduceOptions, Produced, ReplicationPorts};
use super::command::{Command, ShardUpdate, WriteOptions, shard_of};
use super::fetcher::{BrokerTable, signal};
use crate::config::ReplicationConfig;
use crate::core::{
    ActiveProducer, ClusterView, CompactStatus, LogHistory, OffsetRequest, PartitionStatus,
};
use crate::error::ReplicationError;
use crate::mem_log::MemLogStore;
use inner::Inner;
use network::Network;

mod alter_partition;
mod balancing;
mod cleaner;
mod consumer_fetch;
mod events;
pub(super) mod inner;
mod long_poll;
mod mirror;
pub(super) mod network;
mod questions;
pub(super) mod records;
mod remote_fetch;
mod scrubber;
mod settings;
mod shutdown;
pub(super) mod state_report;
mod tasks;
pub(super) mod ticker;
mod tier;
pub(super) mod transactions;

/// How long a call waits beyond its own timeout for an unresponsive shard.
const SHARD_GRACE: Duration = Duration::from_secs(5);
/// Maximum partitions that a shard removes before it serves other requests. Each costs a few syncs.
const REMOVALS_PER_ROUND: usize = 16;
/// Callers get no backpressure while a shard has at most this many bytes to append.
const UNPACED_BYTES: usize = 4 << 20;

/// Replicates the partitions of one node. It is cheap to clone, and clones share all state.
///
/// ```
/// use rivven_isr::{BrokerId, PartitionId, ReplicationConfig, ReplicationManager, TopicId};
///
/// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
/// let config = ReplicationConfig { min_isr: 1, ..Default::default() };
/// let manager = ReplicationManager::new(BrokerId::new(1), config);
/// let partition = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
/// let handle = manager.get_or_create(partition, true);
/// assert_eq!(manager.append(partition, "hello").await.unwrap().get(), 0);
/// assert_eq!(handle.id(), partition);
/// # });
/// ```
#[derive(Debug, Clone)]
pub struct ReplicationManager {
    pub(super) inner: Arc<Inner>,
}

impl ReplicationManager {
    /// Creates a standalone manager: it has no controller and keeps its logs **in memory**. Call
    /// [`ReplicationManager::listen`] to give it a network. Use [`ReplicationManager::builder`] for
    /// logs on disk.
    ///
    /// If [`ReplicationConfig::validate`] rejects `config`, the manager logs an error and uses the
    /// default configuration.
    ///
    /// # Panics
    /// Outside a tokio runtime with the time driver enabled.
    pub fn new(node_id: BrokerId, config: ReplicationConfig) -> Self {
        let executor = Arc::new(TokioExecutor::current());
        let network = Arc::new(Network::default());
        let ports = ReplicationPorts {
            logs: Arc::new(MemLogStore::default()),
            rpc: network.clone(),
            controller: Arc::new(NoController),
            clock: Arc::new(SystemClock::default()),
            shards: executor.clone(),
            disk: executor,
        };
        let inner = Inner::start(node_id, config, ports, network, true);
        let manager = Self { inner };
        // No controller can elect another leader, so the controller session never expires.
        manager.controller_contact(MonoTime::from_origin(Duration::MAX));
        manager
    }

    /// Creates a manager that the caller connects to its own controller. It refuses requests that
    /// need a controller session until [`ReplicationManager::controller_contact`] is called.
    ///
    /// # Panics
    /// Outside a tokio runtime with the time driver enabled. Fetch loops and timers run on that
    /// runtime, and everything else on the given executors.
    pub fn with_ports(
        node_id: BrokerId,
        config: ReplicationConfig,
        ports: ReplicationPorts,
    ) -> Self {
        let inner = Inner::start(node_id, config, ports, Arc::default(), false);
        Self { inner }
    }

    /// This broker's id.
    pub fn node_id(&self) -> BrokerId {
        self.inner.node_id
    }

    /// The configuration in effect.
    pub fn config(&self) -> &ReplicationConfig {
        &self.inner.config
    }

    /// Opens every stored log. Call it before the broker registers with the controller: if recovery
    /// truncated a log's torn tail, or a log does not open, the registration must report that log
    /// as having lost records. The next [`ReplicationManager::apply`] tells the log store that
    /// those losses have been reported.
    ///
    /// # Errors
    /// [`ReplicationError::LogUnavailable`] if the store cannot list its logs. A log that cannot be
    /// opened is reported in its own entry.
    pub async fn open_local_logs(&self) -> Result<Vec<LocalLog>, ReplicationError> {
        let mut logs = Vec::new();
        for shard in &self.inner.shards {
            let (reply, response) = oneshot::channel();
            send(shard, Command::OpenLogs { reply }).await?;
            logs.extend(response.await.map_err(|_| ReplicationError::Shutdown)??);
        }
        logs.arrange_by_key(|log| log.partition);
        Ok(logs)
    }

    /// The highest producer id below `below` whose sequence numbers an open replica remembers. A new
    /// producer with such an id would have its first batches taken for duplicates.
    ///
    /// # Errors
    /// Only [`ReplicationError::Shutdown`].
    pub async fn highest_producer_id(
        &self,
        below: ProducerId,
    ) -> Result<Option<ProducerId>, ReplicationError> {
        let mut highest = None;
        for shard in &self.inner.shards {
            let (reply, response) = oneshot::channel();
            send(shard, Command::HighestProducer { below, reply }).await?;
            highest = highest.max(response.await.map_err(|_| ReplicationError::Shutdown)?);
        }
        Ok(highest)
    }

    /// Summarizes the logs of these partitions, so that a controller can compare them before an
    /// unclean election. It leaves out the logs that are not open, are offline, or cannot be read now.
    ///
    /// # Errors
    /// Only [`ReplicationError::Shutdown`].
    pub async fn log_histories(
        &self,
        partitions: &[PartitionId],
    ) -> Result<Vec<(PartitionId, LogHistory)>, ReplicationError> {
        let mut histories = Vec::new();
        for shard in &self.inner.shards {
            let (reply, response) = oneshot::channel();
            let partitions = partitions.to_vec();
            send(shard, Command::Histories { partitions, reply }).await?;
            histories.extend(response.await.map_err(|_| ReplicationError::Shutdown)?);
        }
        Ok(histories)
    }

    /// Applies committed metadata. It is idempotent, and ignores a partition state older than the
    /// current one.
    ///
    /// # Errors
    /// Only [`ReplicationError::Shutdown`]. A failure of one partition takes that partition
    /// offline.
    pub async fn apply(&self, update: MetadataUpdate) -> Result<(), ReplicationError> {
        let inner = &self.inner;
        let _one_at_a_time = inner.applying.lock().await;
        let view = Arc::new(ClusterView {
            node_epochs: update
                .brokers
                .iter()
                .map(|(b, (_, e))| (*b, *e))
                .chain([(update.local.id, update.local.node_epoch)])
                .gather(),
            ineligible: update.ineligible,
        });
        let brokers = BrokerTable {
            local_epoch: Some(update.local.node_epoch),
            brokers: update.brokers,
        };
        let count = inner.shards.len();
        let log_configs = Arc::new(update.log_configs);
        let mut parts: Vec<ShardUpdate> = inner
            .shards
            .iter()
            .map(|_| ShardUpdate {
                view: Arc::clone(&view),
                changed: Vec::new(),
                log_configs: Arc::clone(&log_configs),
            })
            .collect();
        for record in update.changed {
            if let Some(part) = parts.get_mut(shard_of(record.id, count)) {
                part.changed.push(record);
            }
        }
        let mut followed = BTreeSet::new();
        let mut touched = self.remove(update.removed).await?;
        let mut responses = Vec::with_capacity(count);
        for (shard, update) in inner.shards.iter().zip(parts) {
            let (reply, response) = oneshot::channel();
            send(shard, Command::Apply { update, reply }).await?;
            responses.push(response);
        }
        for response in responses {
            let updated = response.await.map_err(|_| ReplicationError::Shutdown)?;
            followed.extend(updated.followed);
            touched.extend(updated.touched);
        }
        // The fetch loops get the new node epoch only after the shards, so that a fetch position
        // sent under a node epoch was also read in that epoch.
        *inner.brokers.write().unpoisoned() = Arc::new(brokers);
        inner.stop_fetchers(&followed);
        for leader in &followed {
            inner.start_fetcher(*leader);
        }
        for leader in touched {
            signal(&inner.signals, leader, |s| s.notify_change());
        }
        inner.applied.store(true, Ordering::Release);
        Ok(())
    }

    /// Removes deleted partitions, and returns the leaders that they followed.
    async fn remove(
        &self,
        partitions: Vec<PartitionId>,
    ) -> Result<BTreeSet<BrokerId>, ReplicationError> {
        let shards = &self.inner.shards;
        let mut leaders = BTreeSet::new();
        for (index, shard) in shards.iter().enumerate() {
            let is_owned = |partition: &PartitionId| shard_of(*partition, shards.len()) == index;
            let owned: Vec<_> = partitions.iter().copied().filter(is_owned).collect();
            for partitions in owned.chunks(REMOVALS_PER_ROUND).map(<[_]>::to_vec) {
                let (reply, response) = oneshot::channel();
                send(shard, Command::Remove { partitions, reply }).await?;
                leaders.extend(response.await.map_err(|_| ReplicationError::Shutdown)?);
            }
        }
        Ok(leaders)
    }

    /// Writes a batch. The write is queued before this returns, so writes are appended in call
    /// order. The future waits for the acknowledgement; dropping it does not cancel the write.
    ///
    /// Flow control delays the append while an in-sync follower has too many bytes left to fetch;
    /// see [`ReplicationManager::backpressure`].
    ///
    /// # Errors
    /// [`ReplicationError::outcome_unknown`] tells whether the record may be in the log.
    pub fn produce(
        &self,
        produce: Produce,
    ) -> BoxFuture<'static, Result<Produced, ReplicationError>> {
        let timeout = produce.timeout;
        let queued = self.queue_produce(produce, WriteOptions::default());
        Box::pin(async move { acknowledged(queued?, timeout).await })
    }

    /// Like [`ReplicationManager::produce`], with options. It also returns the `LogAppendTime` of a
    /// batch that has one. For a duplicate it is that of the original.
    pub fn produce_with(
        &self,
        mut produce: Produce,
        options: ProduceOptions<'_>,
    ) -> BoxFuture<'static, Result<(Produced, Option<i64>), ReplicationError>> {
        let (may_resume, turn) = (options.may_resume, options.turn);
        let transaction = match self.transactional_write(&mut produce, &options) {
            Ok(transaction) => transaction,
            Err(error) => return Box::pin(std::future::ready(Err(error))),
        };
        let (timeout, time) = (produce.timeout, produce.batch.header().append_time());
        let original = time.map(|_| Arc::default());
        let writer = (transaction.as_ref()).and_then(|_| produce.batch.header().producer());
        let partition = produce.partition;
        let options = WriteOptions {
            may_resume,
            starts_at_zero: options.starts_at_zero,
            original_time: original.clone(),
            turn: turn.cloned(),
            is_disk_full: false,
            transaction,
        };
        let queued = self.queue_produce(produce, options);
        if let (Err(error), Some(turn)) = (&queued, turn) {
            turn.failed(error);
        }
        let written = async move {
            let produced = acknowledged(queued?, timeout).await?;
            let original = original.and_then(|original| original.get().copied());
            Ok((produced, original.or(time)))
        };
        let Some((id, ..)) = writer else {
            return Box::pin(written);
        };
        let manager = self.clone();
        Box::pin(async move {
            let result = written.await;
            if let Err(ReplicationError::InvalidProducerEpoch { current, .. }) = result {
                let inquiry = Inquiry::new(Producer::new(id, current), partition);
                manager.report_epoch(inquiry).await;
            }
            result
        })
    }

    /// Tells a caller that pipelines writes when to pause. Call it after [`ReplicationManager::produce`], and await the
    /// future, if there is one, before taking more writes from the same source.
    ///
    /// The future completes when the partition's earlier writes have been appended or refused, at the latest after
    /// `timeout`. A caller that ignores it keeps its order, but its writes may time out in the queue or be refused with
    /// [`ReplicationError::Overloaded`].
    pub fn backpressure(
        &self,
        partition: PartitionId,
        timeout: Duration,
    ) -> Option<BoxFuture<'static, ()>> {
        let index = shard_of(partition, self.inner.shards.len());
        let mailbox = self.inner.mailboxes.get(index)?;
        let waiting = mailbox.queued_bytes.load(Ordering::Relaxed)
            + mailbox.held_bytes.load(Ordering::Relaxed);
        if waiting <= UNPACED_BYTES {
            return None;
        }
        let (waiter, appended) = oneshot::channel();
        let command = Command::AwaitAppend { partition, waiter };
        self.try_send(partition, command).ok()?;
        let (clock, called) = (
            Arc::clone(&self.inner.ports.clock),
            self.inner.ports.clock.now(),
        );
        Some(Box::pin(async move {
            let left = timeout.saturating_sub(clock.now().since(called));
            let _appended_or_late = tokio::time::timeout(left, appended).await;
        }))
    }

    fn queue_produce(
        &self,
        produce: Produce,
        mut options: WriteOptions,
    ) -> Result<oneshot::Receiver<Result<Produced, ReplicationError>>, ReplicationError> {
        let Produce {
            partition,
            batch,
            acks,
            timeout,
        } = produce;
        options.is_disk_full = !self.inner.free_space.allows_writes();
        // Only the shard can tell whether an idempotent batch is a retry.
        if options.is_disk_full && batch.header().producer().is_none() {
            return Err(ReplicationError::DiskFull);
        }
        let index = shard_of(partition, self.inner.shards.len());
        let mailbox = self
            .inner
            .mailboxes
            .get(index)
            .ok_or(ReplicationError::Shutdown)?;
        let bytes = batch.bytes().len();
        let queued = mailbox.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        // One large batch may exceed the limit, so that a stream of small ones cannot starve it.
        if queued + bytes.min(MAX_RECORD_BATCH_BYTES) > self.inner.config.shard_queue_bytes {
            let _before = mailbox.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(ReplicationError::Overloaded {
                queue: "shard bytes",
            });
        }
        let deadline = self.inner.ports.clock.now() + timeout;
        let (reply, response) = oneshot::channel();
        let command = Command::Produce {
            partition,
            batch,
            acks,
            deadline,
            options,
            reply,
        };
        if let Err(error) = self.try_send(partition, command) {
            let _before = mailbox.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return Err(error);
        }
        Ok(response)
    }

    /// Looks up an offset. Returns `None` if no record has such a timestamp. A lookup by timestamp
    /// that ends in a compressed batch returns that batch's first offset.
    ///
    /// # Errors
    /// [`ReplicationError::OffsetNotAvailable`] while a new leader does not know its high
    /// watermark. [`ReplicationError::ControllerContactLost`] for the latest offset without a
    /// controller session.
    pub async fn find_offset(
        &self,
        partition: PartitionId,
        request: OffsetRequest,
    ) -> Result<Option<TimestampedOffset>, ReplicationError> {
        let local = self
            .ask(partition, |reply| Command::ListOffset {
                partition,
                request,
                reply,
            })
            .await?;
        self.find_remote_offset(partition, request, local).await
    }

    /// Returns the leader's greatest epoch not above `asked`, with its end offset (KIP-320).
    /// Returns `None` if `asked` is above all epochs in the log.
    ///
    /// # Errors
    /// This node is not the leader, or `current_leader_epoch` does not match.
    /// [`ReplicationError::OffsetNotAvailable`] while a restarted leader waits for the other
    /// replicas to confirm its log.
    pub async fn epoch_end(
        &self,
        partition: PartitionId,
        asked: LeaderEpoch,
        current_leader_epoch: Option<LeaderEpoch>,
    ) -> Result<Option<EpochEnd>, ReplicationError> {
        let local = self
            .ask(partition, |reply| Command::EpochEnd {
                partition,
                asked,
                epoch: current_leader_epoch,
                reply,
            })
            .await?;
        match local {
            Some(local) => self.remote_epoch_end(partition, local).await.map(Some),
            None => Ok(None),
        }
    }

    /// The idempotent producers of a partition that this node leads or follows (KIP-664), the most
    /// recently active first.
    ///
    /// # Errors
    /// This node has no replica of the partition, or one without a role.
    pub async fn active_producers(
        &self,
        partition: PartitionId,
    ) -> Result<Vec<ActiveProducer>, ReplicationError> {
        self.ask(partition, |reply| Command::Producers { partition, reply })
            .await
    }

    /// Deletes the records below `before` on all members of the ISR and the ELR (KIP-107), and
    /// returns the new log start. `None` means the high watermark.
    ///
    /// # Errors
    /// [`ReplicationError::OffsetOutOfRange`] beyond the high watermark; nothing changed.
    /// [`ReplicationError::RequestTimedOut`] if the leader has deleted the records and another
    /// member has not yet.
    pub async fn delete_records(
        &self,
        partition: PartitionId,
        before: Option<Offset>,
        timeout: Duration,
    ) -> Result<Offset, ReplicationError> {
        let before = self.trim_remote(partition, before, None, timeout).await?;
        let local = self.delete_local(partition, before, timeout).await?;
        // The topic may have become tiered meanwhile, or a backup may have begun.
        self.trim_remote(partition, Some(local.base_offset), None, timeout)
            .await?;
        let start = self.log_start_with_remote(partition, local.log_start);
        if start < local.base_offset {
            // That backup has ended again, so neither step has deleted the records.
            return Err(ReplicationError::RequestTimedOut { waited: timeout });
        }
        Ok(start)
    }

    async fn delete_local(
        &self,
        partition: PartitionId,
        before: Option<Offset>,
        timeout: Duration,
    ) -> Result<Produced, ReplicationError> {
        let deadline = self.inner.ports.clock.now() + timeout;
        let (reply, response) = oneshot::channel();
        let command = Command::DeleteRecords {
            partition,
            before,
            deadline,
            reply,
        };
        self.try_send(partition, command)?;
        acknowledged(response, timeout).await
    }

    /// Handles a follower's `REPLICA_FETCH` request and, if the manager has no controller, its
    /// `REPLICA_STATE` request. Refuses other kinds.
    pub fn handle_rpc(&self, peer: &PeerIdentity, request: RpcRequest) -> Reply {
        if request.kind == RpcKind::REPLICA_STATE && self.inner.is_standalone {
            return state_report::handle(self, peer, &request);
        }
        long_poll::handle_rpc(&self.inner, peer, request)
    }

    /// Extends this broker's session with the controller to `until`, on this manager's clock. It
    /// never shortens the session. Without a session, a leader refuses writes with acks=0 or acks=1
    /// and requests for the latest offset.
    pub fn controller_contact(&self, until: MonoTime) {
        let nanos = u64::try_from(until.since_origin().as_nanos()).unwrap_or(u64::MAX);
        let _before = self.inner.contact_until.fetch_max(nanos, Ordering::AcqRel);
    }

    /// The latest published status of a partition.
    pub fn status(&self, partition: PartitionId) -> Option<PartitionStatus> {
        let published = self.inner.published();
        let table = published.statuses();
        table.get(&partition).map(CompactStatus::expand)
    }

    /// The latest published status of every partition, sorted by id.
    pub fn statuses(&self) -> Vec<PartitionStatus> {
        let published = self.inner.published();
        let table = published.statuses();
        table.values().map(CompactStatus::expand).collect()
    }

    /// The partitions that this node leads, with their last published log sizes in bytes.
    pub fn led_sizes(&self) -> Vec<(PartitionId, u64)> {
        let published = self.inner.published();
        let table = published.statuses();
        let led = table
            .iter()
            .filter_map(|(id, s)| Some((id, s.led_bytes()?)));
        led.collect()
    }

    /// Whether the disk has free space for writes. If not, they fail with
    /// [`ReplicationError::DiskFull`].
    pub fn takes_records(&self) -> bool {
        self.inner.free_space.allows_writes()
    }

    /// The free and total space of the log disk, if known. It is read in the background every second,
    /// so this never blocks.
    pub fn disk_room(&self) -> Option<DiskRoom> {
        self.inner.free_space.room()
    }

    /// Whether the disk has made no progress for [`ReplicationConfig::disk_stall_timeout`]. Call it
    /// at least once per second, and not on the shards' executor, which a stalled disk may block.
    pub fn is_disk_stalled(&self) -> bool {
        let inner = &self.inner;
        let shards = inner.mailboxes.iter().map(|mailbox| &mailbox.progress);
        inner.watchdog.check(inner.ports.clock.now(), shards)
    }

    /// The failed logs, each with whether corruption rather than a disk failure is the cause.
    pub fn failed_logs(&self) -> Vec<(PartitionId, bool)> {
        self.inner.published().failed()
    }

    /// The latest node epoch in which an open log was found corrupt. Such a log is rebuilt only in a
    /// later one, so the broker must register again even if it has reported that partition before.
    pub fn corruption_found_in(&self) -> Option<NodeEpoch> {
        self.inner.published().corrupt_in
    }

    /// The replicas that are in conflict with another over committed records. There are none unless
    /// [`PartitionController::unclean_elections`](crate::PartitionController::unclean_elections) is
    /// implemented.
    pub fn log_conflicts(&self) -> Vec<crate::LogConflict> {
        self.inner.published().conflicts()
    }

    pub(super) async fn ask<T>(
        &self,
        partition: PartitionId,
        command: impl FnOnce(oneshot::Sender<Result<T, ReplicationError>>) -> Command,
    ) -> Result<T, ReplicationError> {
        let (reply, response) = oneshot::channel();
        self.try_send(partition, command(reply))?;
        match tokio::time::timeout(SHARD_GRACE, response).await {
            Ok(Ok(result)) => result,
            Ok(Err(_closed)) => Err(ReplicationError::Shutdown),
            Err(_elapsed) => Err(ReplicationError::RequestTimedOut {
                waited: SHARD_GRACE,
            }),
        }
    }

    fn try_send(&self, partition: PartitionId, command: Command) -> Result<(), ReplicationError> {
        let index = shard_of(partition, self.inner.shards.len());
        let shard = self
            .inner
            .shards
            .get(index)
            .ok_or(ReplicationError::Shutdown)?;
        shard.try_send(command).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => ReplicationError::Overloaded { queue: "shard" },
            mpsc::error::TrySendError::Closed(_) => ReplicationError::Shutdown,
        })
    }
}

/// Waits for the result of a write or a deletion that has this timeout.
async fn acknowledged(
    response: oneshot::Receiver<Result<Produced, ReplicationError>>,
    timeout: Duration,
) -> Result<Produced, ReplicationError> {
    match tokio::time::timeout(timeout.saturating_add(SHARD_GRACE), response).await {
        Ok(Ok(result)) => result,
        Ok(Err(_closed)) => Err(ReplicationError::Shutdown),
        Err(_elapsed) => Err(ReplicationError::RequestTimedOut { waited: timeout }),
    }
}

async fn send(shard: &mpsc::Sender<Command>, command: Command) -> Result<(), ReplicationError> {
    shard
        .send(command)
        .await
        .map_err(|_| ReplicationError::Shutdown)
}
