//! Producers and consumers that behave like librdkafka but call the replication managers directly.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    BatchBuilder, BrokerId, Compression, LeaderEpoch, Offset, PartitionId, ProducerEpoch,
    ProducerId, RecordBatch, Rng,
};
use rivven_isr::{
    Acks, FetchPartition, OffsetRequest, OffsetTarget, Produce, ReadRequest, ReplicationError,
    ReplicationManager,
};
use tokio::time::timeout;

use crate::compacted::{compressed, draw_write};
use crate::sim::checks::compaction;
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::history::{Value, records};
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
    pub(crate) fn refresh(&mut self, ctx: &RunContext, rng: &mut Rng) {
        let running = ctx.running();
        let Some(asked) = pick(rng, &running) else {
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
        self.leader = record.leader.and_then(|id| node_of(&running, id));
    }

    pub(crate) const fn epoch(&self) -> LeaderEpoch {
        self.epoch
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
fn node_of(running: &[Node], broker: BrokerId) -> Option<Node> {
    let is_it = |node: &&Node| {
        let state = node.coordinator.cluster_state();
        let record = state.broker(broker);
        record.is_some_and(|record| record.info.name == node.coordinator.config().node.name)
    };
    running.iter().find(is_it).cloned()
}

pub(crate) fn pick<'a, T>(rng: &mut Rng, items: &'a [T]) -> Option<&'a T> {
    let n = usize::try_from(rng.below(u64::try_from(items.len()).unwrap_or(0))).unwrap_or(0);
    items.get(n)
}

pub(crate) async fn pause(rng: &mut Rng, up_to_millis: u64) {
    tokio::time::sleep(Duration::from_millis(1 + rng.below(up_to_millis))).await;
}

/// Sends one record with `acks=all` and the present time, without a retry. Returns its offset if it
/// is acknowledged. The wall clocks must be synchronised.
pub(crate) async fn write_once(
    ctx: &RunContext,
    rng: &mut Rng,
    partition: PartitionId,
    key: &[u8],
    value: &[u8],
) -> Option<Offset> {
    const TIMEOUT: Duration = Duration::from_secs(1);
    let mut route = Route::new(partition);
    route.refresh(ctx, rng);
    let (node, replication) = route.target()?;
    timeout(TIMEOUT, node.reached()).await.ok()?;
    let now = ctx.cluster().wall()?.0;
    let batch = BatchBuilder::new(now).record(now, Some(key), Some(value));
    let produced = replication.produce(Produce {
        partition,
        batch: batch.build().ok()?,
        acks: Acks::All,
        timeout: TIMEOUT,
    });
    let produced = timeout(TIMEOUT, produced).await.ok()?.ok()?;
    ctx.is_alive(&node).then_some(produced.base_offset)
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
    pub(crate) async fn run(self, ctx: Arc<RunContext>) {
        let rng = ctx.fork_rng();
        self.run_with(ctx, rng).await;
    }

    pub(crate) async fn run_with(self, ctx: Arc<RunContext>, mut rng: Rng) {
        let mut route = Route::new(self.partition);
        let mut window: VecDeque<Pending> = VecDeque::new();
        let mut next = 0;
        while ctx.violation().is_none() {
            // New batches wait until all retries are done, because a broker remembers only the last
            // five batches.
            let fresh = window.is_empty() && !(self.writes_once && next > 0);
            while fresh && window.len() < self.in_flight && !ctx.is_draining() {
                let records = 1 + i32::try_from(rng.below(3)).unwrap_or(0);
                if let Some(batch) = self.batch(&ctx, &mut rng, next, records) {
                    window.push_back(Pending {
                        batch,
                        first: next,
                        records,
                    });
                    ctx.unacked.fetch_add(1, Ordering::Relaxed);
                }
                next += records;
            }
            if window.is_empty() {
                return;
            }
            pause(&mut rng, self.think_millis).await;
            if route.leader.is_none() {
                route.refresh(&ctx, &mut rng);
            }
            if !self.send(&ctx, &mut rng, &mut route, &mut window).await {
                route.leader = None;
                pause(&mut rng, MAX_BACKOFF_MILLIS).await;
            }
        }
    }

    fn batch(
        &self,
        ctx: &RunContext,
        rng: &mut Rng,
        first: i32,
        records: i32,
    ) -> Option<RecordBatch> {
        let is_compacted = compaction::is_compacted(ctx, self.partition);
        let now = if is_compacted {
            ctx.cluster().wall()?.0
        } else {
            i64::try_from(ctx.millis()).ok()?
        };
        let mut batch = BatchBuilder::new(now);
        if self.acks == Acks::All {
            batch = batch.producer(ProducerId::new(self.id), ProducerEpoch::new(0), first);
        }
        for sequence in first..first + records {
            let value = Value {
                producer: self.id,
                sequence,
            };
            let mut history = ctx.history();
            let sent = &mut history.seen(self.partition).sent;
            sent.insert(value);
            let padding = usize::try_from(rng.below(self.max_padding)).unwrap_or(0);
            let value = value.encode(padding);
            batch = if is_compacted {
                let (key, value) = draw_write(rng, sent.len(), value.as_bytes());
                batch.record(now, Some(key.as_bytes()), value)
            } else {
                batch.record(now, None, Some(value.as_bytes()))
            };
        }
        let batch = batch.build().ok()?;
        if is_compacted && rng.below(4) == 0 {
            return compressed(&batch, Compression::Snappy);
        }
        Some(batch)
    }

    /// Sends the window in order; true if all of it was acknowledged.
    async fn send(
        &self,
        ctx: &RunContext,
        rng: &mut Rng,
        route: &mut Route,
        window: &mut VecDeque<Pending>,
    ) -> bool {
        let Some((node, replication)) = route.target() else {
            return false;
        };
        let time_limit = Duration::from_millis(500 + rng.below(2_500));
        if timeout(time_limit, node.reached()).await.is_err() {
            ctx.count("produce: node unreachable");
            return false;
        }
        let responses: Vec<_> = window
            .iter()
            .map(|pending| {
                replication.produce(Produce {
                    partition: self.partition,
                    batch: pending.batch.clone(),
                    acks: self.acks,
                    timeout: time_limit,
                })
            })
            .collect();
        // Some clients time out before the broker does.
        let give_up = time_limit.mul_f64(if rng.below(4) == 0 { 0.5 } else { 1.5 });
        let mut all = true;
        let mut left = VecDeque::new();
        for response in responses {
            let Some(pending) = window.pop_front() else {
                break;
            };
            match timeout(give_up, response).await {
                Ok(Ok(produced)) if ctx.is_alive(&node) => {
                    self.on_ack(ctx, &pending, produced.base_offset);
                    continue;
                }
                Ok(Ok(_)) => ctx.count("responses of crashed nodes"),
                Ok(Err(error)) => {
                    ctx.count(&format!("produce: {}", name_of(&error)));
                    mark_error(ctx, &error);
                    if let ReplicationError::OutOfOrderSequence { expected, found } = error
                        && all
                        && ctx.is_alive(&node)
                    {
                        ctx.count("out of order at the head of the window");
                        ctx.log(format!(
                            "producer {} at {} epoch {} ({}): sent {found}, expected {expected}",
                            self.id,
                            ctx.label(self.partition),
                            route.epoch,
                            node.number + 1,
                        ));
                    }
                }
                Err(_elapsed) => ctx.count("produce: client gave up"),
            }
            all = false;
            if self.acks == Acks::All {
                left.push_back(pending);
            } else {
                ctx.unacked.fetch_sub(1, Ordering::Relaxed);
            }
        }
        *window = left;
        all
    }

    fn on_ack(&self, ctx: &RunContext, pending: &Pending, base: Offset) {
        ctx.unacked.fetch_sub(1, Ordering::Relaxed);
        tracing::debug!(
            target: "sim",
            millis = ctx.millis(),
            partition = %self.partition,
            producer = self.id,
            sequence = pending.first,
            %base,
            "acknowledged"
        );
        if self.acks != Acks::All {
            ctx.mark(Mark::LooseAck);
            return;
        }
        compaction::on_ack(ctx, self.partition, base, &pending.batch);
        let mut history = ctx.history();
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
    pub(crate) async fn run(self, ctx: Arc<RunContext>) {
        let mut rng = ctx.fork_rng();
        let mut route = Route::new(self.partition);
        let (mut position, mut end) = (Offset::ZERO, Offset::ZERO);
        let mut rack: Arc<[BrokerId]> = Arc::default();
        while ctx.violation().is_none() {
            pause(&mut rng, 50).await;
            // A fetch brings one chunk of tiered history, so a consumer that kept starting anew would rarely
            // reach the end of a long one.
            if rng.below(50) == 0 && !ctx.draining.load(Ordering::Relaxed) {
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
                route.refresh(&ctx, &mut rng);
            }
            let lists_offset = rng.below(4) == 0;
            let target = if lists_offset {
                route.target()
            } else {
                route.read_target()
            };
            let Some((node, replication)) = target else {
                (route.leader, route.read_replica) = (None, None);
                pause(&mut rng, MAX_BACKOFF_MILLIS).await;
                continue;
            };
            let done = if lists_offset {
                self.check_latest_offset(&ctx, &node, &replication, route.epoch, &mut end)
                    .await
            } else {
                self.read(
                    &ctx,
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
    async fn check_latest_offset(
        &self,
        ctx: &RunContext,
        node: &Node,
        replication: &ReplicationManager,
        epoch: LeaderEpoch,
        end: &mut Offset,
    ) -> Option<()> {
        let latest = OffsetRequest::new(OffsetTarget::Latest).with_leader_epoch(Some(epoch));
        let asked = replication.find_offset(self.partition, latest);
        let asked = node.scope.hold(asked);
        let latest = match timeout(Duration::from_secs(2), asked).await.ok()? {
            Ok(latest) if ctx.is_alive(node) => latest?.offset,
            Ok(_) => return None,
            Err(error) => {
                ctx.count(&format!("list offset: {}", name_of(&error)));
                return None;
            }
        };
        if latest < *end {
            let node = node.number + 1;
            let detail = format!(
                "{}: {end} was followed by {latest} of node {node}",
                self.partition
            );
            ctx.violate("the visible end never goes back", detail);
        }
        *end = latest;
        Some(())
    }

    async fn read(
        &self,
        ctx: &RunContext,
        (node, replication): (&Node, &ReplicationManager),
        route: &mut Route,
        rack: &Arc<[BrokerId]>,
        position: &mut Offset,
    ) -> Option<()> {
        let fetch = ReadRequest::new(
            vec![FetchPartition {
                partition: self.partition,
                offset: *position,
                current_leader_epoch: Some(route.epoch),
                max_bytes: 1 << 20,
            }],
            1 << 20,
        )
        .with_wait(1, Duration::from_millis(100))
        .with_rack_brokers(Arc::clone(rack));
        let fetched = node.scope.hold(replication.read_batches(&fetch, None));
        let fetched = timeout(Duration::from_secs(2), fetched).await;
        let fetched = match fetched.ok()?.pop()? {
            Ok(fetched) if ctx.is_alive(node) => fetched,
            Ok(_) => return None,
            Err(error) => {
                ctx.count(&format!("fetch: {}", name_of(&error)));
                mark_error(ctx, &error);
                if let ReplicationError::OffsetOutOfRange { .. } = error
                    && ctx.is_alive(node)
                {
                    let detail = format!("{} at {position}: {error}", self.partition);
                    ctx.violate("what was read stays", detail);
                }
                return None;
            }
        };
        if let Some(broker) = fetched.preferred_read_replica {
            route.read_replica = node_of(&ctx.running(), broker);
        }
        let before = *position;
        if compaction::is_compacted(ctx, self.partition) {
            let status = replication.status(self.partition)?;
            *position = compaction::on_fetch(ctx, &status, before, &fetched)?;
        } else {
            self.take_records(ctx, fetched.bytes, position)?;
        }
        if route.read_replica.is_some() && *position > before {
            ctx.mark(Mark::FollowerRead);
        }
        if *position > fetched.high_watermark {
            let detail = format!(
                "{}: read up to {position}, {}",
                self.partition, fetched.high_watermark
            );
            ctx.violate("nobody reads above the high watermark", detail);
        }
        Some(())
    }

    fn take_records(&self, ctx: &RunContext, bytes: Bytes, position: &mut Offset) -> Option<()> {
        match records(bytes) {
            Ok(records) => {
                for (offset, value) in records {
                    if offset > *position {
                        let detail = format!("{}: {offset} came at {position}", self.partition);
                        ctx.violate("a consumer misses no record", detail);
                    }
                    let read = ctx.history().on_read(self.partition, offset, value);
                    if let Err(detail) = read {
                        ctx.violate("what was read stays", detail);
                    }
                    *position = (*position).max(offset.checked_add(1)?);
                }
            }
            Err(detail) => ctx.violate("a fetch returns whole batches", detail),
        }
        Some(())
    }
}

pub(super) fn name_of(error: &ReplicationError) -> String {
    let text = format!("{error:?}");
    let end = text.find([' ', '(', '{']).unwrap_or(text.len());
    text.get(..end).unwrap_or_default().to_owned()
}

fn mark_error(ctx: &RunContext, error: &ReplicationError) {
    match error {
        ReplicationError::NotEnoughReplicas { .. } => ctx.mark(Mark::TooFewInSync),
        ReplicationError::RequestTimedOut { .. } => ctx.mark(Mark::WriteTimedOut),
        ReplicationError::OffsetNotAvailable => ctx.mark(Mark::EndNotKnown),
        ReplicationError::FencedLeaderEpoch { .. } => ctx.mark(Mark::ClientFenced),
        ReplicationError::LogUnavailable { .. } => ctx.mark(Mark::LogOffline),
        _ => {}
    }
}
