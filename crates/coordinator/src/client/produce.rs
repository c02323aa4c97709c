//! The idempotent producer (KIP-98).
//!
//! Callers add records to a queue per partition. While a queue is not empty, one task drains it:
//! it merges the waiting records into a batch and retries that batch until it is acknowledged.
//!
//! # Invariants
//! - A partition has one batch in flight, so records are appended in the order of the queue.
//! - A retry sends the same sequence numbers, so the leader drops it if it has the batch.
//! - After a batch has failed, the next one has a higher producer epoch (KIP-360). The failed batch
//!   may still be in the network. It is then appended before the next batch or not at all.
//! - The task owns the sequence numbers, so cancelling a caller cannot leave a gap.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;
use rivven_core_types::{
    BatchBuilder, HEADER_BYTES, Offset, PartitionId, ProducerEpoch, ProducerId, RecordBatch,
    TopicName, Unpoisoned,
};
use rivven_metadata::{TopicOptions, TopicRecord};
use rivven_transactions::TransactionalId;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::timeout_at;

use super::batch_rules::Violation;
use super::messages::{PRODUCE, TRANSACTIONAL_PRODUCE};
use super::messages::{ProduceReply, ProduceRequest, Refusal, millis};
use super::record::{NewRecord, RecordPosition};
use super::routing::{self, Deadline, Leader, NO_LEADER, NO_RESPONSE};
use super::slots::Slots;
use super::{Client, ClientError, serve, topic_name};
use crate::node::ClusterCoordinator;
use rivven_core_types::partition_for_key;

/// Maximum size of a batch with one record, in bytes. It must fit into a frame between nodes.
pub(super) const MAX_BATCH_BYTES: usize = 15 << 20;
/// Upper bound of what the encoding adds to a record's key and value, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 32;
/// Maximum size of a node's unacknowledged records, in bytes. Further callers wait.
const BUFFER_BYTES: usize = 32 << 20;

/// The size in bytes up to which records are merged into one batch of a topic.
fn merged_payload_bytes(options: &TopicOptions) -> usize {
    let batch = MAX_RECORD_BATCH_BYTES.min(options.max_message_bytes as usize);
    batch.saturating_sub(HEADER_BYTES)
}

/// Maximum size of a record's key and value together in a topic, in bytes.
pub(super) fn max_record_bytes(options: &TopicOptions) -> usize {
    let batch = MAX_BATCH_BYTES.min(options.max_message_bytes as usize);
    batch.saturating_sub(HEADER_BYTES + RECORD_OVERHEAD_BYTES)
}

/// The producer of one node. All its clients share it.
pub(super) struct Producer {
    queues: Mutex<Queues>,
    buffer: Arc<Semaphore>,
    /// Limits this node's produce requests in flight to each leader, to stay below what a leader
    /// accepts from one peer.
    in_flight: Slots<64>,
    /// Selects the partition of records without a key.
    round_robin: AtomicU32,
}

impl Default for Producer {
    fn default() -> Self {
        Self {
            queues: Mutex::default(),
            buffer: Arc::new(Semaphore::new(BUFFER_BYTES)),
            in_flight: Slots::default(),
            round_robin: AtomicU32::new(0),
        }
    }
}

#[derive(Default)]
struct Queues {
    by_partition: BTreeMap<PartitionId, Queue>,
    /// When `by_partition` reaches this size, the queues of deleted topics are removed.
    prune_at: usize,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Chunk>,
    is_draining: bool,
    /// The partition's producer id, epoch and next sequence number. Stored here so that they
    /// outlive the task that drains the queue.
    sequence: Option<Sequence>,
    /// Why the last attempt failed, for callers that time out.
    last_failure: Option<String>,
}

/// Records of one call for one partition. They fit into one batch.
struct Chunk {
    records: Vec<NewRecord>,
    timestamp: i64,
    deadline: Deadline,
    /// This chunk's share of the producer's buffer: one permit for each byte.
    buffered: OwnedSemaphorePermit,
    /// Receives the offset of the first record. Dropped if the deadline passes.
    done: oneshot::Sender<Result<Offset, ClientError>>,
}

/// The producer id, producer epoch and base sequence number of a partition's next batch.
#[derive(Debug, Clone, Copy)]
struct Sequence {
    id: ProducerId,
    epoch: i16,
    next: i32,
}

impl Sequence {
    /// Sequence numbers wrap from `i32::MAX` to 0.
    fn after(self, batch: &RecordBatch) -> Self {
        let next = self.next.wrapping_add(batch.header().record_count) & i32::MAX;
        Self { next, ..self }
    }

    /// Starts the next producer epoch at sequence number 0. Returns `None` if the epoch overflows,
    /// so that a new producer id is needed.
    fn next_epoch(self) -> Option<Self> {
        let (id, epoch) = (self.id, self.epoch.checked_add(1)?);
        Some(Self { id, epoch, next: 0 })
    }
}

impl Producer {
    fn queues(&self) -> MutexGuard<'_, Queues> {
        self.queues.lock().unpoisoned()
    }

    fn with_queue<T>(&self, partition: PartitionId, change: impl FnOnce(&mut Queue) -> T) -> T {
        change(self.queues().by_partition.entry(partition).or_default())
    }
}

impl Client {
    /// Writes a record to the partition of its key, and waits until all in-sync replicas have it
    /// (acks=all). Retries never duplicate or reorder records.
    ///
    /// Concurrent calls are merged into batches, so run many at a time for throughput. If the future
    /// is dropped, the record is written once or not at all, and never after a later call's record
    /// for the same partition.
    ///
    /// # Errors
    /// After [`ClientError::Timeout`], [`ClientError::OutcomeUnknown`] and [`ClientError::Shutdown`]
    /// the record may have been written, so producing it again may duplicate it. After any other
    /// error it was not written.
    pub async fn produce(
        &self,
        topic: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<RecordPosition, ClientError> {
        self.send(topic, NewRecord::new(value).key(key)).await
    }

    /// Like [`Self::produce`], for a record that has no key, no value, or an explicit partition.
    pub async fn send(
        &self,
        topic: &str,
        record: NewRecord,
    ) -> Result<RecordPosition, ClientError> {
        let mut positions = self.produce_batch(topic, [record]).await?;
        positions.pop().ok_or(ClientError::Shutdown)
    }

    /// Writes many records as [`Self::produce`] does, and returns their positions in the same order.
    /// The records of a partition are appended in the given order.
    ///
    /// # Errors
    /// The call is not atomic. Sizes, keys and partitions are checked before anything is written, but
    /// after a later failure some of the records may have been written.
    pub async fn produce_batch(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = NewRecord>,
    ) -> Result<Vec<RecordPosition>, ClientError> {
        let records: Vec<NewRecord> = records.into_iter().collect();
        let deadline = self.deadline();
        let (topic, drafts) = self.draft(topic, records, &deadline).await?;
        let name = &topic.name;
        let (mut queued, mut written) = (Vec::new(), Vec::new());
        for (index, draft) in drafts {
            let partition = PartitionId::new(topic.id, index);
            let done = self.enqueue(name, partition, (draft.records, draft.bytes), &deadline);
            queued.push((partition, draft.places, done.await?));
        }
        for (id, places, done) in queued {
            let base = self.acknowledged(name, id, done, &deadline).await?;
            written.push((id, places, base));
        }
        Ok(positions(written))
    }

    /// Checks the records against their topic, and groups them into batches.
    pub(super) async fn draft(
        &self,
        topic: &str,
        records: Vec<NewRecord>,
        deadline: &Deadline,
    ) -> Result<(TopicRecord, Vec<(u32, Draft)>), ClientError> {
        let name = topic_name(topic)?;
        let highest = records.iter().filter_map(|record| record.partition).max();
        let topic = self.topic(&name, highest.unwrap_or(0), deadline).await?;
        let options = self.node.cluster_state().topic_options(&topic.id);
        let max = max_record_bytes(&options);
        if let Some(bytes) = records.iter().map(NewRecord::size).find(|size| *size > max) {
            return Err(ClientError::RecordTooLarge { bytes, max });
        }
        // The leader would refuse the whole batch, which may hold the records of other calls too.
        if options.cleanup.compact && records.iter().any(|record| record.key.is_none()) {
            let keyless = Violation::MissingKey { records: vec![] };
            return Err(ClientError::rejected(format!("produce to {name}"), keyless));
        }
        let drafts = self.split(records, topic.partitions, merged_payload_bytes(&options));
        Ok((topic, drafts))
    }

    /// Groups records by partition, into parts that fit into a batch.
    fn split(
        &self,
        records: Vec<NewRecord>,
        partitions: u32,
        max_bytes: usize,
    ) -> Vec<(u32, Draft)> {
        let turn = &self.node.client_state().producer.round_robin;
        let mut keyless = None;
        let (mut open, mut full) = (BTreeMap::<u32, Draft>::new(), Vec::new());
        for (place, record) in records.into_iter().enumerate() {
            let index = match (record.partition, &record.key) {
                (Some(index), _) => index,
                (None, Some(key)) => partition_for_key(key, partitions),
                (None, None) => *keyless
                    .get_or_insert_with(|| turn.fetch_add(1, Ordering::Relaxed) % partitions),
            };
            let bytes = record.size() + RECORD_OVERHEAD_BYTES;
            let draft = open.entry(index).or_default();
            if draft.bytes > 0 && draft.bytes + bytes > max_bytes {
                full.push((index, std::mem::take(draft)));
            }
            draft.bytes += bytes;
            draft.places.push(place);
            draft.records.push(record);
        }
        full.extend(open);
        full
    }

    /// Waits for buffer space, queues the records, and starts the partition's task if none runs.
    async fn enqueue(
        &self,
        topic: &TopicName,
        partition: PartitionId,
        (records, bytes): (Vec<NewRecord>, usize),
        deadline: &Deadline,
    ) -> Result<oneshot::Receiver<Result<Offset, ClientError>>, ClientError> {
        let producer = &self.node.client_state().producer;
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        let space = Arc::clone(&producer.buffer).acquire_many_owned(permits);
        let Ok(Ok(buffered)) = timeout_at(deadline.at, space).await else {
            let mut deadline = deadline.clone();
            deadline.cause = format!("{BUFFER_BYTES} bytes of earlier records are unacknowledged");
            return Err(deadline.expired(operation(topic, partition)));
        };
        let (done, outcome) = oneshot::channel();
        let chunk = Chunk {
            records,
            timestamp: self.node.ports().clock.wall().0,
            deadline: deadline.clone(),
            buffered,
            done,
        };
        let was_draining = producer.with_queue(partition, |queue| {
            queue.waiting.push_back(chunk);
            std::mem::replace(&mut queue.is_draining, true)
        });
        if !was_draining {
            let drain = Drain {
                node: self.node.clone(),
                topic: topic.clone(),
                partition,
                sequence: None,
            };
            let ports = self.node.ports();
            drop(ports.data.spawn(ports.runtime.hold(drain.run())));
        }
        Ok(outcome)
    }

    async fn acknowledged(
        &self,
        topic: &TopicName,
        partition: PartitionId,
        done: oneshot::Receiver<Result<Offset, ClientError>>,
        deadline: &Deadline,
    ) -> Result<Offset, ClientError> {
        tokio::select! {
            biased;
            done = timeout_at(deadline.at, done) => if let Ok(Ok(outcome)) = done {
                return outcome;
            },
            () = self.node.lifecycle().stopped() => {}
        }
        self.check_running()?;
        let producer = &self.node.client_state().producer;
        let cause = producer.with_queue(partition, |queue| queue.last_failure.clone());
        let mut deadline = deadline.clone();
        deadline.cause = cause.unwrap_or_else(|| NO_RESPONSE.to_owned());
        Err(deadline.expired(operation(topic, partition)))
    }
}

/// Records for one partition, with their indexes in the caller's list.
#[derive(Default)]
pub(super) struct Draft {
    pub(super) records: Vec<NewRecord>,
    pub(super) places: Vec<usize>,
    bytes: usize,
}

/// The records' positions, in the caller's order. Each item of `written` is a partition, the
/// indexes of its records in the caller's list, and the offset of its first record.
pub(super) fn positions(
    written: impl IntoIterator<Item = (PartitionId, Vec<usize>, Offset)>,
) -> Vec<RecordPosition> {
    let mut positions = Vec::new();
    for (id, places, base) in written {
        let partition = id.index.get();
        let offsets = (0..).map(|delta| base.get().saturating_add(delta));
        let at = offsets.map(|offset| RecordPosition { partition, offset });
        positions.extend(places.into_iter().zip(at));
    }
    positions.sort_unstable_by_key(|(place, _)| *place);
    positions.into_iter().map(|(_, at)| at).collect()
}

pub(super) fn operation(topic: &TopicName, partition: PartitionId) -> String {
    format!("produce to {topic}-{}", partition.index.get())
}

/// The task that drains one partition's queue.
struct Drain {
    node: ClusterCoordinator,
    topic: TopicName,
    partition: PartitionId,
    /// `None` until the partition has a producer id.
    sequence: Option<Sequence>,
}

impl Drain {
    fn producer(&self) -> &Producer {
        &self.node.client_state().producer
    }

    async fn run(mut self) {
        self.sequence = self.producer().with_queue(self.partition, |q| q.sequence);
        loop {
            let chunks = self.next_batch();
            let latest = chunks.iter().map(|c| &c.deadline).max_by_key(|d| d.at);
            let Some(deadline) = latest.cloned() else {
                return self.prune();
            };
            let outcome = timeout_at(deadline.at, self.write(&chunks, deadline)).await;
            if !matches!(outcome, Ok(Ok(_))) {
                self.sequence = self.sequence.and_then(Sequence::next_epoch);
            }
            // After a timeout, dropping the chunks closes their `done` channels, and each caller
            // reports its own timeout.
            let Ok(mut outcome) = outcome else { continue };
            if matches!(outcome, Err(ClientError::Timeout { .. })) {
                continue;
            }
            for chunk in chunks {
                // The caller may have been cancelled.
                drop(chunk.done.send(outcome.clone()));
                let count = chunk.records.len() as u64;
                outcome = outcome.map(|base| base.checked_add(count).unwrap_or(Offset::MAX));
            }
        }
    }

    /// Takes as many queued chunks as fit into a batch. If there are none, it marks the queue as
    /// having no drain task, and this task must end.
    fn next_batch(&self) -> Vec<Chunk> {
        let options = self
            .node
            .cluster_state()
            .topic_options(&self.partition.topic);
        self.producer().with_queue(self.partition, |queue| {
            let (mut chunks, mut bytes) = (Vec::new(), 0);
            while let Some(chunk) = queue.waiting.pop_front() {
                if chunk.deadline.left().is_zero() {
                    continue;
                }
                bytes += chunk.buffered.num_permits();
                if !chunks.is_empty() && bytes > merged_payload_bytes(&options) {
                    queue.waiting.push_front(chunk);
                    break;
                }
                chunks.push(chunk);
            }
            (queue.is_draining, queue.sequence) = (!chunks.is_empty(), self.sequence);
            chunks
        })
    }

    /// Removes the queues of deleted topics each time the number of queues has doubled.
    fn prune(&self) {
        let mut queues = self.producer().queues();
        if queues.by_partition.len() >= queues.prune_at {
            let state = self.node.cluster_state();
            let all = &mut queues.by_partition;
            all.retain(|id, queue| queue.is_draining || state.partition(id).is_some());
            queues.prune_at = 2 * queues.by_partition.len() + 1;
        }
    }

    /// Writes the chunks as one batch, with retries. Returns the offset of the first record.
    async fn write(
        &mut self,
        chunks: &[Chunk],
        mut deadline: Deadline,
    ) -> Result<Offset, ClientError> {
        let (topic, partition) = (self.topic.clone(), self.partition);
        let operation = || operation(&topic, partition);
        let mut may_be_written = false;
        loop {
            if self.node.lifecycle().is_stopped() {
                return Err(ClientError::Shutdown);
            }
            let state = self.node.cluster_state();
            if state.partition(&partition).is_none() {
                return Err(ClientError::UnknownTopic { topic });
            }
            let leader = Leader::of(&state, partition);
            drop(state);
            let cause = match (self.sequence, leader) {
                (None, _) => match self.node.next_producer_id(deadline.left()).await {
                    Ok(id) => {
                        let (epoch, next) = (0, 0);
                        self.sequence = Some(Sequence { id, epoch, next });
                        continue;
                    }
                    Err(error) => format!("cannot allocate a producer id: {error}"),
                },
                (Some(_), None) => NO_LEADER.to_owned(),
                (Some(sequence), Some(leader)) => {
                    let batch = build(chunks, sequence)?;
                    let after = sequence.after(&batch);
                    match attempt(&self.node, (partition, &leader), batch, None, &deadline).await {
                        Ok(base) => {
                            self.sequence = Some(after);
                            self.set_last_failure(None);
                            return Ok(base);
                        }
                        Err(Refusal::Retry(cause)) => {
                            may_be_written = true;
                            cause
                        }
                        // The leader has lost earlier batches, as in an unclean election. It does
                        // not have this one either, so a new epoch cannot duplicate it.
                        Err(refusal @ Refusal::OutOfOrderSequence) => {
                            self.sequence = sequence.next_epoch();
                            refusal.to_string()
                        }
                        Err(refusal) => {
                            return Err(refused(operation(), &refusal, may_be_written));
                        }
                    }
                }
            };
            self.set_last_failure(Some(cause.clone()));
            deadline.retry(cause, operation).await?;
        }
    }

    fn set_last_failure(&self, cause: Option<String>) {
        let producer = self.producer();
        producer.with_queue(self.partition, |queue| queue.last_failure = cause);
    }
}

/// Sends a batch to its leader once.
pub(super) async fn attempt(
    node: &ClusterCoordinator,
    (partition, leader): (PartitionId, &Leader),
    batch: RecordBatch,
    transaction: Option<&TransactionalId>,
    deadline: &Deadline,
) -> ProduceReply {
    let attempt = async {
        if leader.name == node.config().node.name {
            return Ok(serve::produce(node, partition, batch, transaction, deadline.left()).await);
        }
        let slots = node.client_state().producer.in_flight.of(&leader.name);
        let _slot = slots.acquire().await;
        let wait = deadline.left().min(serve::MAX_WAIT);
        let timeout_ms = millis(wait);
        let request = ProduceRequest {
            partition,
            timeout_ms,
        };
        let (peer, body) = (&leader.name, batch.bytes().clone());
        if let Some(id) = transaction {
            let request = ((request, id.clone()), body);
            return routing::call(node, peer, TRANSACTIONAL_PRODUCE, request, wait).await;
        }
        routing::call(node, peer, PRODUCE, (request, body), wait).await
    };
    let outcome = routing::while_leader(node, (partition, leader), attempt).await;
    outcome.map_err(Refusal::Retry)?
}

fn refused(operation: String, refusal: &Refusal, may_be_written: bool) -> ClientError {
    if may_be_written {
        let reason = refusal.to_string();
        return ClientError::OutcomeUnknown { reason };
    }
    ClientError::rejected(operation, refusal)
}

fn build(chunks: &[Chunk], sequence: Sequence) -> Result<RecordBatch, ClientError> {
    let base_timestamp = chunks.first().map_or(0, |chunk| chunk.timestamp);
    let epoch = ProducerEpoch::new(sequence.epoch);
    let mut batch = BatchBuilder::new(base_timestamp).producer(sequence.id, epoch, sequence.next);
    for chunk in chunks {
        for record in &chunk.records {
            let (key, value) = (record.key.as_deref(), record.value.as_deref());
            let headers = record.headers.iter();
            let headers: Vec<_> = headers.map(|(k, v)| (&k[..], v.as_deref())).collect();
            batch = batch.record_with_headers(chunk.timestamp, key, value, &headers);
        }
    }
    let built = batch.build_within(MAX_BATCH_BYTES);
    built.map_err(|error| ClientError::InvalidArgument(error.to_string()))
}
