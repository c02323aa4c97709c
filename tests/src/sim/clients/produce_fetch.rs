//! Producers and consumers that behave like librdkafka but call the replication managers directly.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::{
    BatchBuilder, BrokerId, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId,
    RecordBatch, Rng, split_batches,
};
use rivven_isr::{
    Acks, Fetch, FetchPartition, OffsetSpec, Produce, ReplicationError, ReplicationManager,
};
use tokio::time::timeout;

use crate::sim::state::context::{Node, Stage};
use crate::sim::state::history::Value;
use crate::sim::state::marks::Mark;

/// The maximum backoff of a client after an error, in milliseconds.
const MAX_BACKOFF_MILLIS: u64 = 200;

struct Pending {
    batch: RecordBatch,
    first: i32,
    records: i32,
}

/// A client's cached leader. The client ignores metadata with an older leader epoch (KIP-320).
pub(crate) struct Route {
    partition: PartitionId,
    epoch: LeaderEpoch,
    leader: Option<Node>,
    /// The follower to which the leader has redirected a consumer (KIP-392).
    read_replica: Option<Node>,
}

impl Route {
    pub(crate) const fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            epoch: LeaderEpoch::new(-1),
            leader: None,
            read_replica: None,
        }
    }

    /// Asks a random running node for the leader.
    pub(crate) fn refresh(&mut self, stage: &Stage, rng: &mut Rng) {
        let living = stage.living();
        let Some(asked) = pick(rng, &living) else {
            self.leader = None;
            return;
        };
        let state = asked.coordinator.cluster_state();
        let Some(record) = state.partition(&self.partition) else {
            return;
        };
        if record.leader_epoch < self.epoch {
            return;
        }
        self.epoch = record.leader_epoch;
        self.leader = record.leader.and_then(|id| node_of(&living, id));
    }

    pub(crate) fn target(&self) -> Option<(Node, ReplicationManager)> {
        let leader = self.leader.clone()?;
        let replication = leader.coordinator.replication()?;
        Some((leader, replication))
    }

    fn read_target(&self) -> Option<(Node, ReplicationManager)> {
        let Some(replica) = self.read_replica.clone() else {
            return self.target();
        };
        let replication = replica.coordinator.replication()?;
        Some((replica, replication))
    }
}

/// The running node that is registered as `broker`.
fn node_of(living: &[Node], broker: BrokerId) -> Option<Node> {
    let is_it = |node: &&Node| {
        let state = node.coordinator.cluster_state();
        let record = state.broker(broker);
        record.is_some_and(|record| record.info.name == node.coordinator.config().node.name)
    };
    living.iter().find(is_it).cloned()
}

fn pick<'a, T>(rng: &mut Rng, items: &'a [T]) -> Option<&'a T> {
    let n = usize::try_from(rng.below(u64::try_from(items.len()).unwrap_or(0))).unwrap_or(0);
    items.get(n)
}

async fn pause(rng: &mut Rng, up_to_millis: u64) {
    tokio::time::sleep(Duration::from_millis(1 + rng.below(up_to_millis))).await;
}

/// An idempotent producer of one partition. It keeps several batches in flight, and retries them in
/// order with their original sequence numbers until each is acknowledged.
pub(crate) struct Producer {
    pub(crate) id: i64,
    pub(crate) partition: PartitionId,
    /// With less than [`Acks::All`] the producer is not idempotent and never retries.
    pub(crate) acks: Acks,
    pub(crate) in_flight: usize,
    pub(crate) think_millis: u64,
    /// Each record is padded with fewer bytes than this.
    pub(crate) max_padding: u64,
    /// Whether it ends once its first batches are acknowledged.
    pub(crate) writes_once: bool,
}

impl Producer {
    pub(crate) async fn run(self, stage: Arc<Stage>) {
        let rng = stage.fork_rng();
        self.run_with(stage, rng).await;
    }

    pub(crate) async fn run_with(self, stage: Arc<Stage>, mut rng: Rng) {
        let mut route = Route::new(self.partition);
        let mut window: VecDeque<Pending> = VecDeque::new();
        let mut next = 0;
        while stage.violation().is_none() {
            // New batches wait until all retries are done, because a broker remembers only the last
            // five batches.
            let fresh = window.is_empty() && !(self.writes_once && next > 0);
            while fresh && window.len() < self.in_flight && !stage.is_draining() {
                let records = 1 + i32::try_from(rng.below(3)).unwrap_or(0);
                if let Some(batch) = self.batch(&stage, &mut rng, next, records) {
                    window.push_back(Pending {
                        batch,
                        first: next,
                        records,
                    });
                    stage.unacked.fetch_add(1, Ordering::Relaxed);
                }
                next += records;
            }
            if window.is_empty() {
                return;
            }
            pause(&mut rng, self.think_millis).await;
            if route.leader.is_none() {
                route.refresh(&stage, &mut rng);
            }
            if !self.send(&stage, &mut rng, &mut route, &mut window).await {
                route.leader = None;
                pause(&mut rng, MAX_BACKOFF_MILLIS).await;
            }
        }
    }

    fn batch(&self, stage: &Stage, rng: &mut Rng, first: i32, records: i32) -> Option<RecordBatch> {
        let now = i64::try_from(stage.millis()).ok()?;
        let mut batch = BatchBuilder::new(now);
        if self.acks == Acks::All {
            batch = batch.producer(ProducerId::new(self.id), ProducerEpoch::new(0), first);
        }
        for sequence in first..first + records {
            let value = Value {
                producer: self.id,
                sequence,
            };
            stage.history().seen(self.partition).sent.insert(value);
            let padding = usize::try_from(rng.below(self.max_padding)).unwrap_or(0);
            batch = batch.record(now, None, Some(value.encode(padding).as_bytes()));
        }
        batch.build().ok()
    }

    /// Sends the window in order; true if all of it was acknowledged.
    async fn send(
        &self,
        stage: &Stage,
        rng: &mut Rng,
        route: &mut Route,
        window: &mut VecDeque<Pending>,
    ) -> bool {
        let Some((node, replication)) = route.target() else {
            return false;
        };
        let patience = Duration::from_millis(500 + rng.below(2_500));
        if timeout(patience, node.reached()).await.is_err() {
            stage.count("produce: nobody is there");
            return false;
        }
        let answers: Vec<_> = window
            .iter()
            .map(|pending| {
                replication.produce(Produce {
                    partition: self.partition,
                    batch: pending.batch.clone(),
                    acks: self.acks,
                    timeout: patience,
                })
            })
            .collect();
        // Some clients time out before the broker does.
        let give_up = patience.mul_f64(if rng.below(4) == 0 { 0.5 } else { 1.5 });
        let mut all = true;
        let mut left = VecDeque::new();
        for answer in answers {
            let Some(pending) = window.pop_front() else {
                break;
            };
            match timeout(give_up, answer).await {
                Ok(Ok(produced)) if stage.is_alive(&node) => {
                    self.on_ack(stage, &pending, produced.base_offset);
                    continue;
                }
                Ok(Ok(_)) => stage.count("answers of dead nodes"),
                Ok(Err(error)) => {
                    stage.count(&format!("produce: {}", name_of(&error)));
                    mark_error(stage, &error);
                    if let ReplicationError::OutOfOrderSequence { expected, found } = error
                        && all
                        && stage.is_alive(&node)
                    {
                        stage.count("out of order at the head of the window");
                        stage.tell(format!(
                            "producer {} at {} epoch {} ({}): sent {found}, expected {expected}",
                            self.id,
                            stage.label(self.partition),
                            route.epoch,
                            node.number + 1,
                        ));
                    }
                }
                Err(_elapsed) => stage.count("produce: client gave up"),
            }
            all = false;
            if self.acks == Acks::All {
                left.push_back(pending);
            } else {
                stage.unacked.fetch_sub(1, Ordering::Relaxed);
            }
        }
        *window = left;
        all
    }

    fn on_ack(&self, stage: &Stage, pending: &Pending, base: Offset) {
        stage.unacked.fetch_sub(1, Ordering::Relaxed);
        if self.acks != Acks::All {
            stage.mark(Mark::LooseAck);
            return;
        }
        let mut history = stage.history();
        let seen = history.seen(self.partition);
        for n in 0..pending.records {
            let value = Value {
                producer: self.id,
                sequence: pending.first + n,
            };
            if let Some(offset) = base.checked_add(u64::from(n.unsigned_abs())) {
                seen.acked.insert(value, offset);
                seen.committed = seen.committed.max(offset.checked_add(1).unwrap_or(offset));
            }
        }
    }
}

/// A consumer of one partition. It reads below the high watermark, from the leader or its preferred
/// read replica.
pub(crate) struct Consumer {
    pub(crate) partition: PartitionId,
}

impl Consumer {
    pub(crate) async fn run(self, stage: Arc<Stage>) {
        let mut rng = stage.fork_rng();
        let mut route = Route::new(self.partition);
        let (mut position, mut end) = (Offset::ZERO, Offset::ZERO);
        let mut rack: Arc<[BrokerId]> = Arc::default();
        while stage.violation().is_none() {
            pause(&mut rng, 50).await;
            if rng.below(50) == 0 {
                // A new group member starts from the beginning and must read the same records.
                position = Offset::ZERO;
            }
            if rng.below(20) == 0 {
                // The consumer moves to the rack of one broker, or to a rack without brokers.
                let broker = i32::try_from(rng.below(4)).unwrap_or(0);
                rack = Arc::new([BrokerId::new(broker)]);
                route.read_replica = None;
            }
            if route.leader.is_none() {
                route.refresh(&stage, &mut rng);
            }
            let looks = rng.below(4) == 0;
            let target = if looks {
                route.target()
            } else {
                route.read_target()
            };
            let Some((node, replication)) = target else {
                (route.leader, route.read_replica) = (None, None);
                pause(&mut rng, MAX_BACKOFF_MILLIS).await;
                continue;
            };
            let done = if looks {
                self.look_at_end(&stage, &node, &replication, route.epoch, &mut end)
                    .await
            } else {
                self.read(
                    &stage,
                    (&node, &replication),
                    &mut route,
                    &rack,
                    &mut position,
                )
                .await
            };
            if done.is_none() {
                (route.leader, route.read_replica) = (None, None);
            }
        }
    }

    /// Checks that the latest offset visible to consumers never decreases (KIP-207).
    async fn look_at_end(
        &self,
        stage: &Stage,
        node: &Node,
        replication: &ReplicationManager,
        epoch: LeaderEpoch,
        end: &mut Offset,
    ) -> Option<()> {
        let asked = replication.list_offset(self.partition, OffsetSpec::Latest, Some(epoch));
        let asked = node.scope.hold(asked);
        let latest = match timeout(Duration::from_secs(2), asked).await.ok()? {
            Ok(latest) if stage.is_alive(node) => latest?.offset,
            Ok(_) => return None,
            Err(error) => {
                stage.count(&format!("list offset: {}", name_of(&error)));
                return None;
            }
        };
        if latest < *end {
            let node = node.number + 1;
            let detail = format!(
                "{}: {end} was followed by {latest} of node {node}",
                self.partition
            );
            stage.violate("the visible end never goes back", detail);
        }
        *end = latest;
        Some(())
    }

    async fn read(
        &self,
        stage: &Stage,
        (node, replication): (&Node, &ReplicationManager),
        route: &mut Route,
        rack: &Arc<[BrokerId]>,
        position: &mut Offset,
    ) -> Option<()> {
        let fetch = Fetch {
            partitions: vec![FetchPartition {
                partition: self.partition,
                offset: *position,
                current_leader_epoch: Some(route.epoch),
                max_bytes: 1 << 20,
            }],
            max_wait: Duration::from_millis(100),
            min_bytes: 1,
            max_bytes: 1 << 20,
            rack_brokers: Arc::clone(rack),
        };
        let fetched = node.scope.hold(replication.fetch(fetch));
        let fetched = timeout(Duration::from_secs(2), fetched).await;
        let fetched = match fetched.ok()?.pop()?.result {
            Ok(fetched) if stage.is_alive(node) => fetched,
            Ok(_) => return None,
            Err(error) => {
                stage.count(&format!("fetch: {}", name_of(&error)));
                mark_error(stage, &error);
                if let ReplicationError::OffsetOutOfRange { .. } = error
                    && stage.is_alive(node)
                {
                    let detail = format!("{} at {position}: {error}", self.partition);
                    stage.violate("what was read stays", detail);
                }
                return None;
            }
        };
        if let Some(broker) = fetched.preferred_read_replica {
            route.read_replica = node_of(&stage.living(), broker);
        }
        match records(fetched.bytes) {
            Ok(records) => {
                if route.read_replica.is_some() && !records.is_empty() {
                    stage.mark(Mark::FollowerRead);
                }
                for (offset, value) in records {
                    if offset > *position {
                        let detail = format!("{}: {offset} came at {position}", self.partition);
                        stage.violate("a consumer misses no record", detail);
                    }
                    let read = stage.history().on_read(self.partition, offset, value);
                    if let Err(detail) = read {
                        stage.violate("what was read stays", detail);
                    }
                    *position = (*position).max(offset.checked_add(1)?);
                }
            }
            Err(detail) => stage.violate("a fetch returns whole batches", detail),
        }
        if *position > fetched.high_watermark {
            let detail = format!(
                "{}: read up to {position}, {}",
                self.partition, fetched.high_watermark
            );
            stage.violate("nobody reads above the high watermark", detail);
        }
        Some(())
    }
}

/// The records of whole batches with their offsets.
pub(crate) fn records(bytes: bytes::Bytes) -> Result<Vec<(Offset, Value)>, String> {
    let mut found = Vec::new();
    for batch in split_batches(bytes).map_err(|e| e.to_string())? {
        let base = batch.header().base().ok_or("a batch without base offset")?;
        for (n, record) in (0u64..).zip(batch.records()) {
            let record = record.map_err(|e| e.to_string())?;
            let value = record.value.and_then(Value::decode);
            let offset = base.checked_add(n).ok_or("offset beyond the range")?;
            found.push((offset, value.ok_or("a record that no client wrote")?));
        }
    }
    Ok(found)
}

fn name_of(error: &ReplicationError) -> String {
    let text = format!("{error:?}");
    let end = text.find([' ', '(', '{']).unwrap_or(text.len());
    text.get(..end).unwrap_or_default().to_owned()
}

fn mark_error(stage: &Stage, error: &ReplicationError) {
    match error {
        ReplicationError::NotEnoughReplicas { .. } => stage.mark(Mark::TooFewInSync),
        ReplicationError::RequestTimedOut { .. } => stage.mark(Mark::WriteTimedOut),
        ReplicationError::OffsetNotAvailable => stage.mark(Mark::EndNotKnown),
        ReplicationError::FencedLeaderEpoch { .. } => stage.mark(Mark::ClientFenced),
        ReplicationError::LogUnavailable { .. } => stage.mark(Mark::LogOffline),
        _ => {}
    }
}
