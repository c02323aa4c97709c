//! An application that copies one input partition to the outputs exactly once, although its
//! instances abort, stall, die and linger.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::transaction::{
    Outcome, Producer, Protocol, TransactionError, TransactionalId,
};
use rivven_core_types::{Offset, PartitionId, Rng};
use rivven_isr::{FetchPartition, ReadRequest};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::producer::{Batch, MAX_ATTEMPTS, REQUEST_TIMEOUT, Session, ask};
use crate::sim::checks::transactions::{note, stable_position};
use crate::sim::clients::produce_fetch::{Route, pause, pick};
use crate::sim::state::context::RunContext;
use crate::sim::state::history::{Value, records};
use crate::sim::state::marks::Mark;
use crate::sim::state::transaction_history::{Content, Output, Position};

const MAX_POLL_WAIT: Duration = Duration::from_millis(500);
const MAX_POLL_BYTES: usize = 1 << 20;
/// A transaction timeout that suffices on the longest links.
const LONG_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of keys in use at one time. The range moves on, so that last values stay behind.
const LIVE_KEYS: u64 = 12;

/// What an instance does once its records and its offset are acknowledged.
#[derive(Debug, Clone, Copy)]
enum Ending {
    Commit,
    Abort,
    /// It aborts while one more batch is on its way.
    AbortDuringProduce,
    /// It commits about when the transaction times out.
    Stall,
    /// It commits while an operator aborts the transaction.
    OperatorAbort,
    Die,
    /// It writes and commits while its successor starts.
    Zombie,
}

/// A copy of a request, which arrives during a later transaction.
enum Delayed {
    Produce(PartitionId, Vec<Batch>),
    End(Outcome),
}

pub(super) struct Processor {
    ctx: Arc<RunContext>,
    rng: Rng,
    input: PartitionId,
    writes_tombstones: bool,
    /// Counts the transactional ids that it has given up.
    generation: u32,
    /// The next sequence number for each partition, in the current epoch.
    sequences: BTreeMap<PartitionId, i32>,
    delayed: Vec<(Session, Delayed)>,
}

impl Processor {
    pub(super) fn new(ctx: &Arc<RunContext>, input: PartitionId, writes_tombstones: bool) -> Self {
        Self {
            ctx: Arc::clone(ctx),
            rng: ctx.fork_rng(),
            input,
            writes_tombstones,
            generation: 0,
            sequences: BTreeMap::new(),
            delayed: Vec::new(),
        }
    }

    /// Runs one instance after another, until the task is aborted.
    pub(super) async fn run(mut self) {
        let mut current = None;
        while self.ctx.violation().is_none() {
            pause(&mut self.rng, 50).await;
            let Some(mut session) = self.init(current.take()).await else {
                continue;
            };
            let generation = self.generation;
            let mut position = self.fetch_position().await;
            while let Some(from) = position {
                position = self.transact(&mut session, from).await;
                if position.is_some() && self.rng.below(4) == 0 {
                    position = self.fetch_position().await;
                }
            }
            // KIP-360: it may ask for a new epoch, and starts afresh if that is refused.
            let resumes = generation == self.generation && self.rng.below(2) == 0;
            current = resumes.then_some(session.producer);
        }
    }

    async fn init(&mut self, current: Option<Producer>) -> Option<Session> {
        let name = format!("processor-{}-{}", self.input.index, self.generation);
        let id = &TransactionalId::new(&name).ok()?;
        let timeout = if self.ctx.is_calm() || self.ctx.cluster().network.distance.is_some() {
            LONG_TIMEOUT
        } else {
            Duration::from_millis(600 << self.rng.below(4))
        };
        let producer = ask(&self.ctx, |node| async move {
            node.transactions()
                .init_producer(id, timeout, current)
                .await
        });
        let producer = producer.await.ok()?;
        self.ctx.history().transactions.on_init(id);
        self.sequences.clear();
        Some(Session {
            ctx: Arc::clone(&self.ctx),
            id: id.clone(),
            protocol: *pick(&mut self.rng, &[Protocol::V1, Protocol::V2])?,
            producer,
            timeout,
        })
    }

    /// Fetches the committed offset with `require_stable`.
    async fn fetch_position(&self) -> Option<Position> {
        let fetched = ask(&self.ctx, |node| async move {
            let state = node.groups().read().await;
            let state = state.map_err(|_| TransactionError::Unavailable)?;
            stable_position(&state, self.input).ok_or_else(|| {
                self.ctx.mark(Mark::UnstableOffset);
                TransactionError::Concurrent
            })
        });
        let position = fetched.await.ok()?;
        note(&self.ctx, |history| history.on_position(position));
        Some(position)
    }

    /// Returns at least one record from `offset` on, and more if the processor is behind.
    async fn poll(&mut self, offset: Offset) -> Option<Vec<(Offset, Value)>> {
        let mut route = Route::new(self.input);
        route.refresh(&self.ctx, &mut self.rng);
        let (node, replication) = route.target()?;
        let wanted = FetchPartition {
            partition: self.input,
            offset,
            current_leader_epoch: Some(route.epoch()),
            max_bytes: MAX_POLL_BYTES,
        };
        let request = ReadRequest::new(vec![wanted], MAX_POLL_BYTES).with_wait(1, MAX_POLL_WAIT);
        let fetched = node.scope.hold(replication.read_batches(&request, None));
        let fetched = timeout(REQUEST_TIMEOUT, fetched).await.ok()?.pop()?.ok()?;
        self.ctx.is_alive(&node).then_some(())?;
        let mut found = records(fetched.bytes).ok()?;
        found.retain(|(at, _)| *at >= offset);
        if !self.ctx.is_calm() {
            found.truncate(2 + found.len() / 4);
        }
        for (at, value) in &found {
            let read = self.ctx.history().on_read(self.input, *at, *value);
            if let Err(detail) = read {
                self.ctx.violate("what was read stays", detail);
            }
        }
        (!found.is_empty()).then_some(found)
    }

    /// Runs one transaction. Returns the next position, or `None` if the session cannot continue.
    async fn transact(&mut self, session: &mut Session, from: Position) -> Option<Position> {
        let input = loop {
            match self.poll(from.offset).await {
                Some(input) => break input,
                None => pause(&mut self.rng, 200).await,
            }
        };
        let offset = input.last()?.0.checked_add(1)?;
        let number = self
            .ctx
            .history()
            .transactions
            .begin(&session.id, from, offset);
        let ending = self.draw_ending();
        self.ctx.log(format!(
            "transaction {number}: {} as {} with {:?} takes {}..{offset}, to {ending:?}",
            session.id, session.producer, session.protocol, from.offset
        ));
        let delayed = std::mem::take(&mut self.delayed);
        if self.write(session, number, &input).await.is_none()
            || session.stage(number, self.input, offset).await.is_none()
        {
            // A batch may still be on its way, so the next transaction needs a new epoch.
            session.producer = session.end(number, Outcome::Abort).await?;
            return None;
        }
        self.deliver(session, delayed).await;
        let (outcome, next) = self.finish(session, number, ending).await?;
        if self.rng.below(3) == 0 {
            self.delayed.push((session.clone(), Delayed::End(outcome)));
        }
        if next != session.producer {
            session.producer = next;
            self.sequences.clear();
        }
        let transaction = Some(number);
        Some(if outcome.is_commit() {
            Position {
                offset,
                transaction,
            }
        } else {
            from
        })
    }

    fn draw_ending(&mut self) -> Ending {
        match self.rng.below(40) {
            _ if self.ctx.is_calm() => Ending::Commit,
            0..6 => Ending::Abort,
            6..9 => Ending::AbortDuringProduce,
            9 => Ending::Stall,
            10 => Ending::OperatorAbort,
            11 => Ending::Die,
            12 | 13 => Ending::Zombie,
            _ => Ending::Commit,
        }
    }

    fn transform(
        &mut self,
        number: usize,
        (offset, value): (Offset, Value),
        output: Output,
    ) -> Content {
        let key = format!("key-{}", number as u64 / 2 + self.rng.below(LIVE_KEYS));
        let deletes =
            self.writes_tombstones && output == Output::Compacted && self.rng.below(5) == 0;
        let value = format!("{} at {offset} in transaction {number}", value.encode(0));
        (key, (!deletes).then_some(value))
    }

    fn batch(
        &mut self,
        session: &Session,
        partition: PartitionId,
        records: &[Content],
    ) -> Option<Batch> {
        let sequence = self.sequences.entry(partition).or_default();
        let batch = session.batch(*sequence, records)?;
        *sequence += i32::try_from(records.len()).ok()?;
        Some(batch)
    }

    /// Writes to the plain output and some others at once, with one or two batches for each.
    async fn write(
        &mut self,
        session: &Session,
        number: usize,
        input: &[(Offset, Value)],
    ) -> Option<()> {
        let mut outputs = self.ctx.history().transactions.outputs.clone();
        outputs.retain(|_, output| match output {
            Output::Plain | Output::Tiered => true,
            Output::Compacted => self.rng.below(4) > 0,
            Output::Trimmed | Output::Expiring => self.rng.below(3) == 0,
        });
        let partitions: Vec<_> = outputs.keys().copied().collect();
        session.add_partitions(&partitions).await?;
        let mut writes = JoinSet::new();
        for (partition, output) in outputs {
            let records: Vec<_> = input
                .iter()
                .map(|record| self.transform(number, *record, output))
                .collect();
            let size = records
                .len()
                .div_ceil(1 + usize::from(self.rng.below(2) == 0));
            let batches = records
                .chunks(size)
                .map(|chunk| self.batch(session, partition, chunk));
            let batches: Vec<_> = batches.collect::<Option<_>>()?;
            // With V1, only the sequence number keeps a copy out of the next transaction. A log
            // that has deleted the producer's records may not know it.
            let is_protected = session.protocol != Protocol::V1 || output.starts_at_zero();
            if is_protected && self.rng.below(8) == 0 {
                self.delayed.push((
                    session.clone(),
                    Delayed::Produce(partition, batches.clone()),
                ));
            }
            writes.spawn(
                session
                    .clone()
                    .produce(Some(number), partition, batches, MAX_ATTEMPTS),
            );
        }
        let acked = writes.join_all().await;
        if self.rng.below(2) == 0 {
            pause(&mut self.rng, 300).await;
        }
        acked.into_iter().all(|is_acked| is_acked).then_some(())
    }

    /// Sends copies of earlier requests while the transaction of `current` is open.
    async fn deliver(&self, current: &Session, delayed: Vec<(Session, Delayed)>) {
        for (earlier, request) in delayed {
            match request {
                Delayed::Produce(partition, batches) => {
                    self.ctx.mark(Mark::DelayedProduce);
                    earlier.produce(None, partition, batches, 1).await;
                }
                // V1 cannot tell this from the end of the open transaction (KAFKA-17754).
                Delayed::End(_)
                    if earlier.protocol == Protocol::V1 && earlier.producer == current.producer => {
                }
                Delayed::End(outcome) => {
                    if earlier.send_end(outcome).await.is_err() {
                        self.ctx.mark(Mark::DelayedEndRefused);
                    }
                }
            }
        }
    }

    /// Returns the acknowledged outcome and the next producer, if the session can continue.
    async fn finish(
        &mut self,
        session: &Session,
        number: usize,
        ending: Ending,
    ) -> Option<(Outcome, Producer)> {
        let mut refusal = None;
        match ending {
            Ending::Commit => {}
            Ending::Abort => {
                return Some((Outcome::Abort, session.end(number, Outcome::Abort).await?));
            }
            Ending::AbortDuringProduce => {
                let write = tokio::spawn(self.late_write(session, number, 30, 1)?);
                pause(&mut self.rng, 15).await;
                let next = session.end(number, Outcome::Abort).await?;
                // V1 keeps its epoch, so it must know where the batch is before it continues.
                let continues = session.protocol != Protocol::V1 || write.await.ok()?;
                return continues.then_some((Outcome::Abort, next));
            }
            Ending::Stall => {
                sleep(
                    session
                        .timeout
                        .saturating_sub(Duration::from_millis(self.rng.below(400))),
                )
                .await;
                refusal = Some(Mark::TransactionTimedOut);
            }
            Ending::OperatorAbort => {
                let (node, id) = (
                    pick(&mut self.rng, &self.ctx.running())?.clone(),
                    session.id.clone(),
                );
                drop(tokio::spawn(async move {
                    let service = node.coordinator.transactions();
                    timeout(REQUEST_TIMEOUT, node.scope.hold(service.abort(&id))).await
                }));
                pause(&mut self.rng, 10).await;
                refusal = Some(Mark::AbortedByOperator);
            }
            Ending::Die => {
                // A successor with another id fences nobody. Only the staged offset holds it back.
                self.generation += u32::from(self.rng.below(3) > 0);
                return None;
            }
            Ending::Zombie => {
                let write = self.late_write(session, number, 100, MAX_ATTEMPTS)?;
                let (zombie, writes) = (session.clone(), self.rng.below(2) == 0);
                let delay = Duration::from_millis(self.rng.below(200));
                drop(tokio::spawn(async move {
                    let is_written = !writes || write.await;
                    sleep(delay).await;
                    if !is_written || zombie.end(number, Outcome::Commit).await.is_none() {
                        zombie.ctx.mark(Mark::ZombieFenced);
                    }
                }));
                self.generation += u32::from(self.rng.below(4) == 0);
                return None;
            }
        }
        let next = session.end(number, Outcome::Commit).await;
        if let (None, Some(mark)) = (next, refusal) {
            self.ctx.mark(mark);
        }
        Some((Outcome::Commit, next?))
    }

    /// One more write of a transaction, to any output. A V1 producer may not have enlisted that.
    fn late_write(
        &mut self,
        session: &Session,
        number: usize,
        max_delay_millis: u64,
        attempts: usize,
    ) -> Option<impl Future<Output = bool> + use<>> {
        let outputs: Vec<_> = self
            .ctx
            .history()
            .transactions
            .outputs
            .keys()
            .copied()
            .collect();
        let partition = *pick(&mut self.rng, &outputs)?;
        let record = ("late".to_owned(), Some(format!("transaction {number}")));
        let batch = self.batch(session, partition, &[record])?;
        let delay = Duration::from_millis(self.rng.below(max_delay_millis));
        let write = session
            .clone()
            .produce(Some(number), partition, vec![batch], attempts);
        Some(async move {
            sleep(delay).await;
            write.await
        })
    }
}
