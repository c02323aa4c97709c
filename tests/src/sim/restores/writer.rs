//! A transactional producer. After a failed write it may only abort.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_coordinator::TransactionService;
use rivven_core_types::transaction::{
    Outcome, Producer, Protocol, TransactionError, TransactionalId,
};
use rivven_core_types::{PartitionId, Rng};

use super::ledger::Target;
use super::requests::{Sender, ask, node_that, produce, retry};
use super::run::Run;

/// A transaction timeout that no run reaches.
pub(super) const NEVER: Duration = Duration::from_secs(900);
/// A transaction timeout that ends within the time allowed for a recovery.
pub(super) const SOON: Duration = Duration::from_secs(30);

pub(super) struct Writer {
    id: TransactionalId,
    protocol: Protocol,
    producer: Producer,
    sequences: BTreeMap<PartitionId, i32>,
    /// The number of the open transaction in the ledger.
    open: Option<usize>,
    rng: Rng,
}

/// Repeats a request at the coordinator until its answer is final.
async fn at_coordinator<T>(
    run: &Run,
    rng: &mut Rng,
    patience: Duration,
    request: impl AsyncFn(&TransactionService) -> Result<T, TransactionError>,
) -> Result<T, TransactionError> {
    let answer = retry(run, patience, async || {
        let node = node_that(run, rng, |node| node.transactions().is_coordinator())?;
        match ask(run, &node, request(&node.coordinator.transactions())).await? {
            Err(error) if error.is_retriable() => None,
            answer => Some(answer),
        }
    });
    answer.await.unwrap_or(Err(TransactionError::Unavailable))
}

impl Writer {
    /// Takes over the transactional id `name`, which aborts its open transaction.
    pub(super) async fn init(
        run: &Run,
        name: &str,
        (protocol, timeout): (Protocol, Duration),
        patience: Duration,
    ) -> Option<Self> {
        let (id, mut rng) = (TransactionalId::new(name).ok()?, run.ctx.fork_rng());
        let producer = at_coordinator(run, &mut rng, patience, async |service| {
            service.init_producer(&id, timeout, None).await
        });
        let producer = producer.await;
        run.ctx
            .log(format!("{name} starts with {protocol:?}: {producer:?}"));
        let producer = producer.ok()?;
        run.ledger().on_producer_id(producer.id.get(), Some(name));
        Some(Self {
            id,
            protocol,
            producer,
            sequences: BTreeMap::new(),
            open: None,
            rng,
        })
    }

    pub(super) const fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Writes a record, and begins a transaction if none is open.
    pub(super) async fn write(&mut self, run: &Run, to: &Target, patience: Duration) -> Option<()> {
        let number = *self.open.get_or_insert_with(|| run.ledger().begin());
        let (id, producer) = (&self.id, self.producer);
        if self.protocol == Protocol::V1 {
            let added = at_coordinator(run, &mut self.rng, patience, async |service| {
                service
                    .add_partitions(id, producer, vec![to.partition])
                    .await
            });
            added.await.ok()?;
        }
        let next = self.sequences.entry(to.partition).or_default();
        let sender = Sender {
            producer,
            sequence: *next,
            transaction: Some((id, self.protocol, number)),
        };
        *next += 1;
        produce(run, &mut self.rng, to, sender, patience).await
    }

    /// Ends the open transaction, if there is one.
    pub(super) async fn end(
        &mut self,
        run: &Run,
        outcome: Outcome,
        patience: Duration,
    ) -> Option<()> {
        let Some(number) = self.open.take() else {
            return Some(());
        };
        if outcome.is_commit() {
            run.ledger().send_commit(number);
        }
        let (id, producer, protocol) = (&self.id, self.producer, self.protocol);
        let next = at_coordinator(run, &mut self.rng, patience, async |service| {
            service.end(id, producer, protocol, outcome).await
        });
        let next = next.await;
        run.ctx
            .log(format!("transaction {number}: {outcome:?} gets {next:?}"));
        let next = next.ok()?;
        run.ctx
            .count(&format!("transactions: {outcome:?} with {protocol:?}"));
        if outcome.is_commit() {
            run.ledger().ack_commit(number);
        }
        if next != producer {
            (self.producer, self.sequences) = (next, BTreeMap::new());
        }
        Some(())
    }
}
