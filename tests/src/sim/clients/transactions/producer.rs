//! The requests of a transactional producer, with a Kafka client's retries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::ClusterCoordinator;
use rivven_coordinator::consumer_groups::{
    Committer, Epoch, GroupId, GroupOffsets, OffsetToCommit,
};
use rivven_core_types::transaction::{
    Outcome, Producer, Protocol, TransactionError, TransactionalId,
};
use rivven_core_types::{BatchBuilder, Offset, PartitionId, RecordBatch};
use rivven_isr::{Acks, Produce, ProduceOptions};
use tokio::time::timeout;

use crate::sim::checks::transactions::{GROUP, note};
use crate::sim::clients::produce_fetch::{Route, name_of, pause, pick};
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::state::transaction_history::Content;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a batch is sent before its transaction fails.
pub(super) const MAX_ATTEMPTS: usize = 30;
const MAX_BACKOFF_MILLIS: u64 = 200;
/// One of this many responses is lost, so that its request is repeated.
const LOST_RESPONSES: u64 = 16;

/// Repeats a request at the coordinator until its answer is final, or the run has failed.
pub(super) async fn ask<T, F>(
    ctx: &RunContext,
    request: impl Fn(ClusterCoordinator) -> F,
) -> Result<T, TransactionError>
where
    F: Future<Output = Result<T, TransactionError>>,
{
    let mut rng = ctx.fork_rng();
    while ctx.violation().is_none() {
        let mut nodes = ctx.running();
        // A deposed coordinator may be among them.
        nodes.retain(|node| node.coordinator.transactions().is_coordinator());
        if let Some(node) = pick(&mut rng, &nodes)
            && let Ok(answer) = timeout(
                REQUEST_TIMEOUT,
                node.scope.hold(request(node.coordinator.clone())),
            )
            .await
            && ctx.is_alive(node)
            && rng.below(LOST_RESPONSES) > 0
        {
            let Err(error) = answer else {
                return answer;
            };
            ctx.count(&format!("transaction coordinator: {error:?}"));
            if !error.is_retriable() {
                return answer;
            }
        }
        pause(&mut rng, MAX_BACKOFF_MILLIS).await;
    }
    Err(TransactionError::Unavailable)
}

/// A batch, and the records in it.
#[derive(Clone)]
pub(super) struct Batch {
    encoded: RecordBatch,
    records: Vec<Content>,
}

/// A producer in one epoch. A clone that outlives the epoch sends delayed requests.
#[derive(Clone)]
pub(super) struct Session {
    pub(super) ctx: Arc<RunContext>,
    pub(super) id: TransactionalId,
    pub(super) protocol: Protocol,
    pub(super) producer: Producer,
    pub(super) timeout: Duration,
}

impl Session {
    pub(super) fn batch(&self, sequence: i32, records: &[Content]) -> Option<Batch> {
        let now = self.ctx.cluster().wall()?.0;
        let mut builder = BatchBuilder::new(now)
            .producer(self.producer.id, self.producer.epoch, sequence)
            .transactional();
        for (key, value) in records {
            builder = builder.record(
                now,
                Some(key.as_bytes()),
                value.as_deref().map(str::as_bytes),
            );
        }
        Some(Batch {
            encoded: builder.build().ok()?,
            records: records.to_vec(),
        })
    }

    /// Enlists partitions, unless the protocol leaves that to their leaders.
    pub(super) async fn add_partitions(&self, partitions: &[PartitionId]) -> Option<()> {
        if self.protocol != Protocol::V1 {
            return Some(());
        }
        let added = ask(&self.ctx, |node| async move {
            let service = node.transactions();
            service
                .add_partitions(&self.id, self.producer, partitions.to_vec())
                .await
        });
        added.await.ok()
    }

    /// Sends batches without waiting in between, and repeats those that fail. Returns whether all
    /// were acknowledged. With a `transaction`, the acknowledgements go into the history.
    pub(super) async fn produce(
        self,
        transaction: Option<usize>,
        partition: PartitionId,
        batches: Vec<Batch>,
        attempts: usize,
    ) -> bool {
        let ctx = &self.ctx;
        let (mut rng, mut route) = (ctx.fork_rng(), Route::new(partition));
        let mut pending = VecDeque::from(batches);
        for _ in 0..attempts {
            route.refresh(ctx, &mut rng);
            let Some(offsets) = self.send(&route, partition, &pending).await else {
                return false;
            };
            let received = if rng.below(LOST_RESPONSES) > 0 {
                offsets.len()
            } else {
                0
            };
            for (batch, base) in pending.drain(..received).zip(offsets) {
                if let Some(number) = transaction {
                    ctx.log(format!(
                        "transaction {number} is in {} at {base}",
                        ctx.label(partition)
                    ));
                    note(ctx, |history| {
                        history.on_ack(number, partition, base, &batch.records)
                    });
                }
            }
            if pending.is_empty() || !ctx.history().transactions.outputs.contains_key(&partition) {
                break;
            }
            pause(&mut rng, MAX_BACKOFF_MILLIS).await;
        }
        pending.is_empty()
    }

    /// Returns the offsets of the batches before the first failure, or `None` if that is final.
    async fn send(
        &self,
        route: &Route,
        partition: PartitionId,
        batches: &VecDeque<Batch>,
    ) -> Option<Vec<Offset>> {
        let mut offsets = Vec::new();
        let Some((node, replication)) = route.target() else {
            return Some(offsets);
        };
        if timeout(REQUEST_TIMEOUT, node.reached()).await.is_err() {
            return Some(offsets);
        }
        let mut options = ProduceOptions::default();
        options.transaction = Some((&self.id, self.protocol));
        let mut responses = Vec::new();
        for batch in batches {
            let produce = Produce {
                partition,
                batch: batch.encoded.clone(),
                acks: Acks::All,
                timeout: REQUEST_TIMEOUT / 2,
            };
            responses.push(replication.produce_with(produce, options));
        }
        for response in responses {
            match timeout(REQUEST_TIMEOUT, response).await {
                Ok(Ok((produced, _))) if self.ctx.is_alive(&node) => {
                    offsets.push(produced.base_offset)
                }
                Ok(Err(error)) if self.ctx.is_alive(&node) => {
                    self.ctx
                        .count(&format!("transactional produce: {}", name_of(&error)));
                    return error.is_retriable().then_some(offsets);
                }
                _ => break,
            }
        }
        Some(offsets)
    }

    /// Stages an offset whose metadata is the number of its transaction.
    pub(super) async fn stage(
        &self,
        transaction: usize,
        input: PartitionId,
        offset: Offset,
    ) -> Option<()> {
        let by = Committer {
            member: None,
            instance: None,
            epoch: Epoch::new(-1),
        };
        let offset = OffsetToCommit {
            partition: input,
            offset: offset.get(),
            leader_epoch: -1,
            metadata: transaction.to_string().into(),
        };
        let offsets = &GroupOffsets::new(GroupId::new(GROUP).ok()?, by, vec![offset]);
        let staged = ask(&self.ctx, |node| async move {
            let service = node.transactions();
            if self.protocol == Protocol::V1 {
                service.add_group(&self.id, self.producer, GROUP).await?;
            }
            service
                .stage_offsets(&self.id, self.producer, self.protocol, offsets.clone())
                .await
        });
        staged.await.ok()?.pop()?.ok()
    }

    pub(super) async fn send_end(&self, outcome: Outcome) -> Result<Producer, TransactionError> {
        ask(&self.ctx, |node| async move {
            let service = node.transactions();
            service
                .end(&self.id, self.producer, self.protocol, outcome)
                .await
        })
        .await
    }

    /// Ends a transaction, and returns the producer of the next one.
    pub(super) async fn end(&self, transaction: usize, outcome: Outcome) -> Option<Producer> {
        let ctx = &self.ctx;
        if outcome.is_commit() {
            ctx.history()
                .transactions
                .on_commit_request(transaction, ctx.millis());
        }
        let ended = self.send_end(outcome).await;
        ctx.log(format!(
            "transaction {transaction}: {outcome:?} gets {:?}",
            ended.map(drop)
        ));
        let known = match ended {
            Ok(_) => outcome,
            Err(TransactionError::InvalidState) => Outcome::Abort,
            // An earlier attempt may have committed before the producer was fenced.
            Err(_) => return None,
        };
        note(ctx, |history| history.on_response(transaction, known));
        ctx.mark(match (known, self.protocol) {
            (Outcome::Commit, Protocol::V1) => Mark::CommittedWithV1,
            (Outcome::Commit, _) => Mark::CommittedWithV2,
            _ => Mark::Aborted,
        });
        ended.ok()
    }
}
