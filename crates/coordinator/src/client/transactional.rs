//! The transactional producer. It follows V2 of the protocol (KIP-890): each transaction has its own
//! epoch, so a delayed request cannot affect the next one.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::try_join_all;
use rivven_consumer_groups::{GroupError, GroupOffsets, MemberError};
use rivven_core_types::{BatchBuilder, Offset, PartitionId, RecordBatch, TopicName};
use rivven_transactions::{Outcome, Producer, TransactionError, TransactionalId};
use tokio::time::timeout_at;

use super::messages::Refusal;
use super::produce::{self, MAX_BATCH_BYTES};
use super::routing::{Deadline, Leader, NO_LEADER};
use super::{Client, ClientError, Consumer, NewRecord, RecordPosition};
use crate::transaction_service::messages::{Answer, Call};

impl Client {
    /// Starts the producer with this transactional id. That fences the id's previous producer, and
    /// aborts its open transaction. The coordinator aborts any transaction that stays open for
    /// `timeout`.
    ///
    /// # Errors
    /// [`ClientError::Transaction`] for an invalid id or timeout, a full memory budget, or a
    /// cluster that is not fully upgraded.
    pub async fn transactional_producer(
        &self,
        id: &str,
        timeout: Duration,
    ) -> Result<TransactionalProducer, ClientError> {
        let id = TransactionalId::new(id)?;
        let is_enabled = || self.node.transactions().is_enabled();
        if !is_enabled() && self.catch_up(&self.deadline()).await && !is_enabled() {
            // A cluster that is still forming has no brokers yet.
            if self.node.cluster_state().brokers().next().is_some() {
                return Err(TransactionError::NotEnabled.into());
            }
        }
        let init = self.coordinate(Call::Init(id.clone(), timeout), "start the producer");
        Ok(TransactionalProducer {
            producer: producer_of(&init.await?)?,
            client: self.clone(),
            id,
            phase: Phase::Idle,
            sequences: BTreeMap::new(),
        })
    }

    /// Calls the transaction coordinator, with retries.
    async fn coordinate(&self, call: Call, operation: &str) -> Result<Answer, ClientError> {
        let mut deadline = self.deadline();
        loop {
            self.check_running()?;
            let attempt = timeout_at(deadline.at, self.node.transactions().call(call.clone()));
            let cause = match attempt.await {
                Err(_) => return Err(deadline.expired(operation.to_owned())),
                Ok(Err(error)) if error.is_retriable() => error.to_string(),
                Ok(Ok(Answer::Staged(Err(busy @ GroupError::LoadInProgress)))) => busy.to_string(),
                Ok(result) => return Ok(result?),
            };
            deadline.retry(cause, || operation.to_owned()).await?;
        }
    }
}

const fn producer_of(answer: &Answer) -> Result<Producer, TransactionError> {
    match answer {
        Answer::Producer(producer) => Ok(*producer),
        _ => Err(TransactionError::Unavailable),
    }
}

/// Writes records and a consumer's offsets atomically. Create one with
/// [`Client::transactional_producer`].
///
/// The first write begins a transaction, and [`Self::commit`], [`Self::commit_with`] or
/// [`Self::abort`] ends it. After an error or a cancelled call, call [`Self::abort`] and
/// [`Consumer::rewind`]. If the abort fails with [`TransactionError::Fenced`], another producer has
/// taken over the id, or an operator has aborted the transaction.
///
/// Dropping the producer leaves its transaction to time out.
#[derive(Debug)]
pub struct TransactionalProducer {
    client: Client,
    id: TransactionalId,
    producer: Producer,
    phase: Phase,
    /// The next sequence number of each partition of the transaction.
    sequences: BTreeMap<PartitionId, i32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Idle,
    Open,
    /// A call is running, has failed or was cancelled. The transaction may lack a part.
    Incomplete,
    /// The coordinator may have committed the transaction.
    Committing,
}

impl TransactionalProducer {
    /// Writes a record to the partition of its key, as [`Client::produce`] does.
    pub async fn produce(
        &mut self,
        topic: &str,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<RecordPosition, ClientError> {
        let record = NewRecord::new(value).key(key);
        let mut positions = self.produce_batch(topic, [record]).await?;
        positions.pop().ok_or(ClientError::Shutdown)
    }

    /// Writes records, and returns their positions in the same order. It writes to all their
    /// partitions at once, and returns when the in-sync replicas have synced them.
    ///
    /// # Errors
    /// After any error, the transaction can only be aborted.
    pub async fn produce_batch(
        &mut self,
        topic: &str,
        records: impl IntoIterator<Item = NewRecord>,
    ) -> Result<Vec<RecordPosition>, ClientError> {
        let records: Vec<NewRecord> = records.into_iter().collect();
        if records.is_empty() {
            return Ok(Vec::new());
        }
        self.begin_write()?;
        let deadline = self.client.deadline();
        let (topic, drafts) = self.client.draft(topic, records, &deadline).await?;
        let mut by_partition = BTreeMap::<_, Vec<_>>::new();
        for (index, draft) in drafts {
            let partition = PartitionId::new(topic.id, index);
            let batch = self.next_batch(partition, &draft.records)?;
            let batches = by_partition.entry(partition).or_default();
            batches.push((draft.places, batch));
        }
        let (this, name, deadline) = (&*self, &topic.name, &deadline);
        let writes = by_partition.into_iter().map(|(id, batches)| async move {
            let mut written = Vec::new();
            for (places, batch) in batches {
                written.push((id, places, this.write(name, id, batch, deadline).await?));
            }
            Ok::<_, ClientError>(written)
        });
        let written = try_join_all(writes).await?;
        self.phase = Phase::Open;
        Ok(produce::positions(written.into_iter().flatten()))
    }

    /// Commits the transaction. Its records become visible a moment after this returns.
    ///
    /// # Errors
    /// After [`ClientError::Timeout`] the outcome is unknown. Repeat the call, or let
    /// [`Self::abort`] report the outcome.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        match self.phase {
            Phase::Idle => Ok(()),
            Phase::Incomplete => Err(must_abort("commit")),
            Phase::Open | Phase::Committing => {
                self.phase = Phase::Committing;
                self.end(Outcome::Commit).await
            }
        }
    }

    /// Commits the transaction together with the position after the records that `consumer` has
    /// returned. Do not also call [`Consumer::commit`].
    ///
    /// # Errors
    /// [`ClientError::Group`] if a partition of those records has moved to another consumer. A
    /// commit after every poll avoids that in a normal rebalance.
    pub async fn commit_with(&mut self, consumer: &mut Consumer) -> Result<(), ClientError> {
        let before = self.begin_write()?;
        let offsets = consumer.offsets_for_transaction()?;
        if offsets.offsets.is_empty() {
            self.phase = before;
        } else {
            self.stage(offsets).await?;
            self.phase = Phase::Open;
        }
        self.commit().await?;
        consumer.mark_committed();
        Ok(())
    }

    /// Aborts the transaction, and makes the producer ready for the next. Returns the outcome, which
    /// is [`Outcome::Commit`] only if a commit that had failed or was cancelled has taken effect.
    ///
    /// # Errors
    /// After [`ClientError::Timeout`], repeat the call. After [`ClientError::Transaction`], the
    /// producer is no longer usable.
    pub async fn abort(&mut self) -> Result<Outcome, ClientError> {
        let may_be_committed = self.phase == Phase::Committing;
        if !may_be_committed {
            self.phase = Phase::Incomplete;
        }
        match self.end(Outcome::Abort).await {
            Err(ClientError::Transaction(TransactionError::InvalidState)) if may_be_committed => {
                self.end(Outcome::Commit).await.map(|()| Outcome::Commit)
            }
            result => result.map(|()| Outcome::Abort),
        }
    }

    /// Marks the transaction as incomplete until the write succeeds. Returns the previous phase.
    fn begin_write(&mut self) -> Result<Phase, ClientError> {
        match self.phase {
            Phase::Idle | Phase::Open => Ok(std::mem::replace(&mut self.phase, Phase::Incomplete)),
            Phase::Incomplete | Phase::Committing => Err(must_abort("add to the transaction")),
        }
    }

    async fn stage(&self, offsets: GroupOffsets) -> Result<(), ClientError> {
        let call = Call::Stage(self.id.clone(), self.producer, offsets);
        match self.client.coordinate(call, "stage the offsets").await? {
            Answer::Staged(result) => Ok(result.map_err(MemberError::Refused)?),
            _ => Err(TransactionError::Unavailable.into()),
        }
    }

    async fn end(&mut self, outcome: Outcome) -> Result<(), ClientError> {
        let call = Call::End(self.id.clone(), self.producer, outcome);
        let answer = self.client.coordinate(call, "end the transaction").await?;
        (self.producer, self.phase) = (producer_of(&answer)?, Phase::Idle);
        self.sequences.clear();
        Ok(())
    }

    fn next_batch(
        &mut self,
        partition: PartitionId,
        records: &[NewRecord],
    ) -> Result<RecordBatch, ClientError> {
        let now = self.client.node.ports().clock.wall().0;
        let next = self.sequences.entry(partition).or_default();
        let batch = BatchBuilder::new(now).producer(self.producer.id, self.producer.epoch, *next);
        let batch = records.iter().fold(batch.transactional(), |batch, r| {
            batch.record(now, r.key.as_deref(), r.value.as_deref())
        });
        let batch = batch.build_within(MAX_BATCH_BYTES);
        let batch = batch.map_err(|error| ClientError::InvalidArgument(error.to_string()))?;
        *next = next.wrapping_add(batch.header().record_count) & i32::MAX;
        Ok(batch)
    }

    /// Writes one batch, with retries. Returns the offset of its first record.
    async fn write(
        &self,
        topic: &TopicName,
        partition: PartitionId,
        batch: RecordBatch,
        deadline: &Deadline,
    ) -> Result<Offset, ClientError> {
        let (node, mut deadline) = (&self.client.node, deadline.clone());
        let operation = || produce::operation(topic, partition);
        loop {
            self.client.check_running()?;
            if node.cluster_state().partition(&partition).is_none() {
                let topic = topic.clone();
                return Err(ClientError::UnknownTopic { topic });
            }
            let Some(leader) = Leader::of(&node.cluster_state(), partition) else {
                deadline.retry(NO_LEADER.to_owned(), operation).await?;
                continue;
            };
            let to = (partition, &leader);
            let attempt = produce::attempt(node, to, batch.clone(), Some(&self.id), &deadline);
            let reply = timeout_at(deadline.at, attempt).await;
            match reply.map_err(|_| deadline.expired(operation()))? {
                Ok(base) => return Ok(base),
                Err(Refusal::Retry(cause)) => deadline.retry(cause, operation).await?,
                Err(Refusal::Transaction(error)) => return Err(error.into()),
                Err(refusal) => return Err(ClientError::rejected(operation(), refusal)),
            }
        }
    }
}

fn must_abort(operation: &str) -> ClientError {
    let reason = "an earlier call has failed or was cancelled; abort the transaction";
    ClientError::rejected(operation.to_owned(), reason)
}
