//! A consumer's positions, its requests in flight, and the records that it has not returned yet.
//!
//! Requests run as tasks and their results are applied without awaiting, so cancelling a poll loses
//! nothing. A result counts only if its partition is still at the offset that was requested.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::{GroupMember, TopicPartition};
use rivven_core_types::{NodeName, Offset, PartitionId, TopicId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::client::fetch::{self, MAX_DECODED_BYTES, MIN_EMPTY_FETCH_INTERVAL, PartitionData};
use crate::client::messages::{FetchFrom, MAX_FETCH_PARTITIONS, Refusal};
use crate::client::routing::{Leader, NO_LEADER};
use crate::client::{Client, ClientError, Record};

/// How long a leader holds a fetch that finds no records. A partition that moves to this leader
/// joins its next fetch, so it may wait this long.
const LONG_POLL: Duration = Duration::from_millis(500);

pub(super) struct Reader {
    client: Client,
    member: Arc<GroupMember>,
    /// The assigned partitions whose start offset is known.
    cursors: BTreeMap<TopicPartition, Cursor>,
    /// The target offsets of seeks on assigned partitions that are not in `cursors` yet.
    early_seeks: BTreeMap<TopicPartition, Offset>,
    buffered: VecDeque<Record>,
    /// A partition that was revoked since the last commit, after records of it had been returned.
    lost_uncommitted: Option<TopicPartition>,
    tasks: JoinSet<(u64, Event)>,
    /// Incremented at each new assignment. Results of requests started under an earlier value are
    /// ignored.
    generation: u64,
    is_resolving: bool,
    /// The number of fetches in flight to each leader.
    fetching: BTreeMap<NodeName, usize>,
    /// No request is sent before this time. It is set after an error, so that a caller that ignores
    /// the error does not spin.
    not_before: Instant,
}

struct Cursor {
    /// `None` if the topic was already deleted when the partition was assigned.
    id: Option<PartitionId>,
    /// The offset to fetch next.
    next: Offset,
    /// The offset after the last record returned to the caller; `None` once that offset is
    /// committed.
    uncommitted: Option<i64>,
    /// Whether a record was returned since the last commit.
    has_returned: bool,
    /// The offset of the last record that was buffered.
    last_buffered: Option<i64>,
    is_fetching: bool,
    failing_since: Option<Instant>,
}

/// A newly assigned partition with its topic's id and its committed offset.
type Start = (TopicPartition, Option<TopicId>, Option<i64>);

enum Event {
    Resolved(Result<Vec<Start>, ClientError>),
    Fetched(NodeName, Vec<((TopicPartition, FetchFrom), PartitionData)>),
}

impl Cursor {
    /// Records a failed fetch. Returns an error each time the failures have lasted for `timeout`.
    fn fail(
        &mut self,
        partition: &TopicPartition,
        timeout: Duration,
        cause: String,
    ) -> Result<(), ClientError> {
        if self
            .failing_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            < timeout
        {
            return Ok(());
        }
        self.failing_since = None;
        Err(ClientError::Timeout {
            operation: format!("fetch from {partition}"),
            timeout,
            cause,
        })
    }
}

impl Reader {
    pub(super) fn new(client: Client, member: Arc<GroupMember>) -> Self {
        Self {
            client,
            member,
            cursors: BTreeMap::new(),
            early_seeks: BTreeMap::new(),
            buffered: VecDeque::new(),
            lost_uncommitted: None,
            tasks: JoinSet::new(),
            generation: 0,
            is_resolving: false,
            fetching: BTreeMap::new(),
            not_before: Instant::now(),
        }
    }

    pub(super) fn has_records(&self) -> bool {
        !self.buffered.is_empty()
    }

    /// Takes the next buffered record, and advances its partition's offset to commit.
    pub(super) fn pop(&mut self) -> Option<Record> {
        let record = self.buffered.pop_front()?;
        if let Some(cursor) = self.cursors.get_mut(&partition_of(&record)) {
            // After the last buffered record, the position also moves past the transaction markers
            // that follow, so that the lag can reach 0.
            let is_last = cursor.last_buffered == Some(record.offset);
            let position = if is_last {
                cursor.next.get()
            } else {
                record.offset + 1
            };
            (cursor.uncommitted, cursor.has_returned) = (Some(position), true);
        }
        Some(record)
    }

    /// The positions to commit, except those of deleted topics.
    pub(super) fn uncommitted(&self) -> Vec<(TopicPartition, i64)> {
        let state = self.client.node.cluster_state();
        let read = self.cursors.iter().filter_map(|(partition, cursor)| {
            state.partition(&cursor.id?)?;
            Some((partition.clone(), cursor.uncommitted?))
        });
        let sought = self.early_seeks.iter().map(|(p, at)| (p.clone(), at.get()));
        read.chain(sought).collect()
    }

    pub(super) const fn lost_uncommitted(&self) -> Option<&TopicPartition> {
        self.lost_uncommitted.as_ref()
    }

    pub(super) fn mark_committed(&mut self) {
        self.lost_uncommitted = None;
        for cursor in self.cursors.values_mut() {
            (cursor.uncommitted, cursor.has_returned) = (None, false);
        }
    }

    pub(super) fn seek(&mut self, partition: TopicPartition, offset: Offset) {
        self.buffered.retain(|r| partition_of(r) != partition);
        if let Some(cursor) = self.cursors.get_mut(&partition) {
            (cursor.next, cursor.uncommitted) = (offset, Some(offset.get()));
        } else {
            self.early_seeks.insert(partition, offset);
        }
    }

    /// Drops the state of partitions outside `assigned`, which is sorted, and cancels all requests.
    pub(super) fn retain(&mut self, assigned: &[TopicPartition]) {
        let is_kept = |partition: &TopicPartition| assigned.binary_search(partition).is_ok();
        self.cursors.retain(|partition, cursor| {
            if cursor.has_returned && !is_kept(partition) {
                self.lost_uncommitted = Some(partition.clone());
            }
            is_kept(partition)
        });
        self.early_seeks.retain(|partition, _| is_kept(partition));
        self.buffered.retain(|r| is_kept(&partition_of(r)));
        self.tasks.abort_all();
        self.generation += 1;
        self.is_resolving = false;
        self.fetching.clear();
        for cursor in self.cursors.values_mut() {
            cursor.is_fetching = false;
        }
    }

    /// Stops the tasks, which releases their references to the member.
    pub(super) async fn close(mut self) {
        self.tasks.shutdown().await;
    }

    /// Looks up the start offsets of new partitions, and sends a fetch to each leader that has none
    /// in flight.
    pub(super) fn start_requests(
        &mut self,
        assigned: &[TopicPartition],
    ) -> Result<(), ClientError> {
        if !self.is_resolving && self.cursors.len() < assigned.len() {
            self.is_resolving = true;
            let new = assigned.iter().filter(|p| !self.cursors.contains_key(p));
            let new = new.cloned().collect();
            let (client, member) = (self.client.clone(), Arc::clone(&self.member));
            self.spawn(async move { Event::Resolved(resolve(&client, &member, new).await) });
        }
        let state = self.client.node.cluster_state();
        let mut outcome = Ok(());
        let mut idle: BTreeMap<NodeName, Vec<(TopicPartition, FetchFrom)>> = BTreeMap::new();
        for (name, cursor) in self.cursors.iter_mut().filter(|(_, c)| !c.is_fetching) {
            // The coordinator will revoke the partitions of a deleted topic.
            let Some(partition) = cursor.id.filter(|id| state.partition(id).is_some()) else {
                continue;
            };
            let Some(leader) = Leader::of(&state, partition) else {
                let failed = cursor.fail(name, self.client.timeout, NO_LEADER.to_owned());
                outcome = outcome.and(failed);
                continue;
            };
            let from = FetchFrom {
                partition,
                offset: cursor.next,
                leader_epoch: leader.epoch,
            };
            let wanted = idle.entry(leader.name).or_default();
            wanted.push((name.clone(), from));
        }
        let max_in_flight = self.cursors.len().div_ceil(MAX_FETCH_PARTITIONS);
        for (leader, mut wanted) in idle {
            let in_flight = self.fetching.get(&leader).copied().unwrap_or(0);
            // The first partitions may fill the response, so each fetch starts at a random one.
            let random = self.client.node.ports().entropy.next_u64();
            let first = usize::try_from(random % wanted.len() as u64).unwrap_or(0);
            wanted.rotate_left(first);
            let requests = wanted.chunks(MAX_FETCH_PARTITIONS);
            for request in requests.take(max_in_flight.saturating_sub(in_flight)) {
                self.start_fetch(leader.clone(), request.to_vec());
            }
        }
        outcome
    }

    fn start_fetch(&mut self, leader: NodeName, wanted: Vec<(TopicPartition, FetchFrom)>) {
        *self.fetching.entry(leader.clone()).or_default() += 1;
        for (partition, _) in &wanted {
            if let Some(cursor) = self.cursors.get_mut(partition) {
                cursor.is_fetching = true;
            }
        }
        let client = self.client.clone();
        self.spawn(async move {
            let started = Instant::now();
            let partitions: Vec<FetchFrom> = wanted.iter().map(|(_, from)| *from).collect();
            let results = fetch::fetch_from(&client, &leader, &partitions, LONG_POLL).await;
            if results.iter().flatten().all(|(_, bytes)| bytes.is_empty()) {
                sleep_until(started + MIN_EMPTY_FETCH_INTERVAL).await;
            }
            Event::Fetched(leader, wanted.into_iter().zip(results).collect())
        });
    }

    fn spawn(&mut self, request: impl Future<Output = Event> + Send + 'static) {
        let (generation, not_before) = (self.generation, self.not_before);
        let ports = self.client.node.ports();
        let task = ports.runtime.hold(async move {
            if not_before > Instant::now() {
                sleep_until(not_before).await;
            }
            (generation, request.await)
        });
        self.tasks.spawn_on(task, &ports.data);
    }

    /// Waits for one request to finish and applies its result. Waits forever if none is in flight.
    pub(super) async fn receive(&mut self) -> Result<(), ClientError> {
        let outcome = match self.tasks.join_next().await {
            None => std::future::pending().await,
            Some(Ok((generation, event))) if generation == self.generation => self.apply(event),
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Some(_) => Ok(()),
        };
        if outcome.is_err() {
            self.not_before = Instant::now() + MIN_EMPTY_FETCH_INTERVAL;
        }
        outcome
    }

    fn apply(&mut self, event: Event) -> Result<(), ClientError> {
        match event {
            Event::Resolved(starts) => {
                self.is_resolving = false;
                starts?.into_iter().for_each(|start| self.add(start));
                Ok(())
            }
            Event::Fetched(leader, results) => {
                self.fetching.entry(leader).and_modify(|count| *count -= 1);
                let (mut outcome, mut budget) = (Ok(()), MAX_DECODED_BYTES);
                for ((partition, from), data) in results {
                    let taken = self.take(&partition, from.offset, data, &mut budget);
                    outcome = outcome.and(taken);
                }
                outcome
            }
        }
    }

    fn add(&mut self, (partition, topic, committed): Start) {
        let sought = self.early_seeks.remove(&partition);
        let committed = committed.and_then(|offset| Offset::new(offset).ok());
        let cursor = Cursor {
            id: topic.map(|topic| PartitionId::new(topic, partition.partition)),
            // If the log starts after offset 0, the first fetch is out of range and reports the log
            // start offset.
            next: sought.or(committed).unwrap_or(Offset::ZERO),
            uncommitted: sought.map(Offset::get),
            has_returned: false,
            last_buffered: None,
            is_fetching: false,
            failing_since: None,
        };
        self.cursors.insert(partition, cursor);
    }

    /// Applies a leader's response for one partition, which was fetched at `from`.
    fn take(
        &mut self,
        partition: &TopicPartition,
        from: Offset,
        data: PartitionData,
        budget: &mut usize,
    ) -> Result<(), ClientError> {
        let Some(cursor) = self.cursors.get_mut(partition) else {
            return Ok(());
        };
        cursor.is_fetching = false;
        if cursor.next != from {
            return Ok(());
        }
        match data {
            Ok((_, bytes)) => {
                cursor.failing_since = None;
                let (topic, index) = (&partition.topic, partition.partition);
                let (records, next) = fetch::decode(topic, index, from, bytes, budget)?;
                cursor.next = next;
                cursor.last_buffered = records.last().map(|record| record.offset);
                // The response held no records for the application, so the position to commit can
                // advance at once. That is safe because responses are applied only while no record
                // is buffered.
                if records.is_empty() && next > from {
                    cursor.uncommitted = Some(next.get());
                }
                self.buffered.extend(records);
                Ok(())
            }
            Err(Refusal::OffsetOutOfRange { log_start, log_end }) => {
                if from != Offset::ZERO {
                    tracing::warn!(
                        group = %self.member.group(), %partition, offset = %from, %log_start, %log_end,
                        "the offset is out of range; continuing at the start of the log"
                    );
                }
                cursor.next = log_start;
                Ok(())
            }
            Err(Refusal::Retry(cause)) => cursor.fail(partition, self.client.timeout, cause),
            Err(refusal) => Err(ClientError::rejected(
                format!("fetch from {partition}"),
                refusal,
            )),
        }
    }
}

fn partition_of(record: &Record) -> TopicPartition {
    TopicPartition::from((record.topic.clone(), record.partition))
}

/// Looks up the topic ids and committed offsets of newly assigned partitions.
async fn resolve(
    client: &Client,
    member: &GroupMember,
    partitions: Vec<TopicPartition>,
) -> Result<Vec<Start>, ClientError> {
    // The group coordinator may know of topics and partitions that this node has not applied yet.
    let mut deadline = client.deadline();
    while !client.catch_up(&deadline).await {
        let cause = "this node cannot reach the controller".to_owned();
        let operation = || "look up the assigned topics".to_owned();
        deadline.retry(cause, operation).await?;
    }
    let state = client.node.cluster_state();
    let committed = client.in_group(member.committed_all(&partitions)).await?;
    let start = |(partition, offset): (TopicPartition, _)| {
        let topic = state.topic(&partition.topic).map(|topic| topic.id);
        (partition, topic, offset)
    };
    Ok(partitions.into_iter().zip(committed).map(start).collect())
}
