//! A leader's questions to the transaction coordinator, and what it does with the answers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rivven_core_types::transaction::{
    Enlistment, Inquiry, Marker, Outcome, Protocol, Resolution, TransactionError, TransactionNumber,
};
use rivven_core_types::{BoxFuture, MonoTime, PartitionId, ProducerId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::inner::Inner;
use super::{ReplicationManager, send};
use crate::core::transactions::{CONCURRENT, OpenTransaction};
use crate::driver::api::events::ReplicaEvent;
use crate::driver::command::{Command, Question, TransactionCommand, shard_of};
use crate::error::ReplicationError;

/// Deadline of a call to the coordinator, and of the steps of one inquiry together.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the refusal of an old epoch waits for the coordinator.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum questions taken from the queue at once.
const MAX_GROUP: usize = 1024;
/// The pause before a leader asks again about a transaction that seems to be an orphan. A deposed
/// leader also finds transactions open that have ended, and learns of its successor meanwhile.
const ORPHAN_PAUSE: Duration = Duration::from_secs(1);

/// Asks the shards' questions concurrently, until the manager stops. The shards bound their number.
pub(super) async fn run(manager: Weak<Inner>, mut queue: mpsc::Receiver<Question>) {
    let mut running = JoinSet::new();
    let mut group = Vec::new();
    loop {
        tokio::select! {
            biased;
            taken = queue.recv_many(&mut group, MAX_GROUP) => {
                // The other shards may have further partitions of the same transactions.
                tokio::task::yield_now().await;
                group.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(MAX_GROUP));
                let Some(inner) = manager.upgrade().filter(|_| taken > 0) else {
                    return;
                };
                ReplicationManager { inner }.start(&mut group, &mut running);
            }
            Some(_ended) = running.join_next() => {}
        }
    }
}

async fn within<T>(
    timeout: Duration,
    call: BoxFuture<'static, Result<T, TransactionError>>,
) -> Result<T, TransactionError> {
    let result = tokio::time::timeout(timeout, call).await;
    result.unwrap_or(Err(TransactionError::Unavailable))
}

impl ReplicationManager {
    /// Starts the questions. The enlistments of one transaction share a call.
    fn start(&self, questions: &mut Vec<Question>, running: &mut JoinSet<()>) {
        let mut merged: BTreeMap<_, Enlistment> = BTreeMap::new();
        let mut unanchored: BTreeMap<_, BTreeSet<PartitionId>> = BTreeMap::new();
        for question in questions.drain(..) {
            match question {
                Question::Enlist {
                    enlistment: asked,
                    needs_anchor,
                } => {
                    if needs_anchor {
                        let partitions = unanchored.entry(asked.producer).or_default();
                        partitions.extend(&asked.partitions);
                    }
                    let is_v1 = asked.protocol == Protocol::V1;
                    merged
                        .entry((asked.producer, asked.id.clone(), is_v1))
                        .and_modify(|all| {
                            all.partitions.extend(&asked.partitions);
                            all.log_ends.extend(&asked.log_ends);
                        })
                        .or_insert(asked);
                }
                Question::Continue(partition, open) => {
                    running.spawn(self.clone().permit_to_continue(partition, open));
                }
                Question::Resolve(partition, transaction, permit) => {
                    let manager = self.clone();
                    running.spawn(async move {
                        // The shard asks again while the transaction stays open.
                        if let Err(error) = manager.sweep(partition, transaction).await {
                            tracing::debug!(%partition, %error, "an open transaction was not resolved");
                        }
                        drop(permit);
                    });
                }
            }
        }
        for enlistment in merged.into_values() {
            let unanchored = unanchored.get(&enlistment.producer).cloned();
            let unanchored = Arc::new(unanchored.unwrap_or_default());
            running.spawn(self.clone().enlist(enlistment, unanchored));
        }
    }

    /// Calls the authority before it returns, so that it can batch the calls that come together.
    fn enlist(
        self,
        asked: Enlistment,
        unanchored: Arc<BTreeSet<PartitionId>>,
    ) -> BoxFuture<'static, ()> {
        let call = self.authority().map(|it| it.enlist(asked.clone()));
        Box::pin(async move {
            let mut result = async { within(CALL_TIMEOUT, call?).await }.await;
            if result == Err(TransactionError::InvalidState) && asked.partitions.len() > 1 {
                // The coordinator has refused the partitions as a whole. Ask again for each one
                // alone, because the producer may have added only some of them.
                let alone = |partition: &PartitionId| {
                    let mut one = Enlistment::new(
                        asked.id.clone(),
                        asked.producer,
                        vec![*partition],
                        asked.protocol,
                    );
                    one.log_ends.extend(asked.log_ends.get_key_value(partition));
                    self.clone().enlist(one, Arc::clone(&unanchored))
                };
                let calls: JoinSet<()> = asked.partitions.iter().map(alone).collect();
                calls.join_all().await;
                return;
            }
            if result.is_ok() && self.anchor(&asked, &unanchored).await.is_err() {
                result = Err(TransactionError::Unavailable);
            }
            for partition in asked.partitions {
                let enlisted = TransactionCommand::Enlisted {
                    partition,
                    producer: asked.producer.id,
                    result,
                };
                let _stopped = self.tell(partition, enlisted).await;
            }
        })
    }

    /// Has the coordinator keep where the logs of the `unanchored` partitions have ended.
    async fn anchor(
        &self,
        asked: &Enlistment,
        unanchored: &BTreeSet<PartitionId>,
    ) -> Result<(), TransactionError> {
        let mut calls = JoinSet::new();
        for (partition, log_end) in &asked.log_ends {
            if unanchored.contains(partition) {
                let mut inquiry = Inquiry::new(asked.producer, *partition);
                inquiry.log_end = Some(*log_end);
                calls.spawn(within(CALL_TIMEOUT, self.authority()?.resolve(inquiry)));
            }
        }
        // If the transaction has ended meanwhile, its marker refuses the batch or ends it.
        let mut answers = calls.join_all().await.into_iter();
        answers.try_for_each(|answer| answer.map(drop))
    }

    /// Lets the producer's waiting batches join `open`, if that is its current transaction. Otherwise
    /// the producer retries them, until `open` has ended.
    async fn permit_to_continue(self, partition: PartitionId, open: OpenTransaction) {
        let deadline = self.inner.ports.clock.now() + CALL_TIMEOUT;
        let inquiry = Inquiry::new(open.producer, partition);
        let result = match self.resolve(inquiry, open, deadline).await {
            Ok(Resolution::Open { number, .. }) => Ok(number),
            Ok(_) => Err(TransactionError::Concurrent),
            Err(_) => Err(TransactionError::Unavailable),
        };
        let enlisted = TransactionCommand::Enlisted {
            partition,
            producer: open.producer.id,
            result,
        };
        let _stopped = self.tell(partition, enlisted).await;
    }

    /// Tells the coordinator of the epoch for which a partition has refused a batch. If the
    /// coordinator was restored from an older backup, it has not reached that epoch, and must
    /// replace the producer id.
    pub(super) async fn report_epoch(&self, inquiry: Inquiry) {
        if let Ok(authority) = self.authority() {
            let _next_refusal_repeats_it = within(REPORT_TIMEOUT, authority.resolve(inquiry)).await;
        }
    }

    async fn tell(
        &self,
        partition: PartitionId,
        command: TransactionCommand,
    ) -> Result<(), ReplicationError> {
        let shards = &self.inner.shards;
        let shard = shards.get(shard_of(partition, shards.len()));
        let shard = shard.ok_or(ReplicationError::Shutdown)?;
        send(shard, Command::Transaction(command)).await
    }

    /// A producer's open transaction in a partition that this node leads.
    pub(super) async fn find_transaction(
        &self,
        partition: PartitionId,
        producer: ProducerId,
    ) -> Result<Option<OpenTransaction>, ReplicationError> {
        self.ask(partition, |reply| {
            Command::Transaction(TransactionCommand::Find {
                partition,
                producer,
                reply,
            })
        })
        .await
    }

    /// Asks the coordinator about an open transaction. Records its number, or writes its marker.
    async fn resolve(
        &self,
        inquiry: Inquiry,
        transaction: OpenTransaction,
        deadline: MonoTime,
    ) -> Result<Resolution, ReplicationError> {
        let (partition, producer) = (inquiry.partition, transaction.producer);
        let located = self.ask(partition, |reply| {
            Command::Transaction(TransactionCommand::Locate {
                inquiry,
                transaction,
                reply,
            })
        });
        let inquiry = located.await?;
        let left = deadline.since(self.inner.ports.clock.now());
        let resolution = within(left, self.authority()?.resolve(inquiry)).await?;
        match resolution {
            Resolution::Open { number, .. } => {
                let numbered = TransactionCommand::Numbered {
                    partition,
                    transaction,
                    number,
                };
                self.tell(partition, numbered).await?;
            }
            Resolution::Decided(marker) => {
                if marker.producer.id != producer.id || marker.producer.epoch < producer.epoch {
                    return Err(TransactionError::InvalidState.into());
                }
                let confirmed = Some(transaction);
                match self
                    .write_marker(partition, marker, confirmed, deadline)
                    .await
                {
                    // The transaction has ended meanwhile, or the leader epoch has changed.
                    Err(error) if error == CONCURRENT => {
                        self.write_marker(partition, marker, None, deadline).await?;
                    }
                    result => result?,
                }
                // A restored coordinator has repeated a commit that the log has already. It may
                // do so for as long as another partition is offline, and knows no later transaction.
                if self.find_transaction(partition, producer.id).await? == Some(transaction) {
                    return Ok(Resolution::Unknown);
                }
            }
            _ => {}
        }
        Ok(resolution)
    }

    /// Writes a marker that the leader could not match with its producer's open transaction. If
    /// that transaction is an orphan, the call fails until the periodic sweep has aborted it.
    pub(super) async fn confirm(
        &self,
        partition: PartitionId,
        marker: Marker,
        deadline: MonoTime,
    ) -> Result<(), ReplicationError> {
        if let Some(open) = self.find_transaction(partition, marker.producer.id).await? {
            let inquiry = Inquiry::new(open.producer, partition);
            let _acted_on = self.resolve(inquiry, open, deadline).await?;
        }
        self.write_marker(partition, marker, None, deadline).await
    }

    /// Ends a transaction that stays open, if it is decided or an orphan.
    async fn sweep(
        &self,
        partition: PartitionId,
        open: OpenTransaction,
    ) -> Result<(), ReplicationError> {
        let deadline = self.inner.ports.clock.now() + CALL_TIMEOUT;
        let inquiry = Inquiry::new(open.producer, partition);
        if self.resolve(inquiry, open, deadline).await? == Resolution::Unknown {
            tokio::time::sleep(ORPHAN_PAUSE).await;
            if self.find_transaction(partition, open.producer.id).await? == Some(open) {
                let _outcome = self.force_end(partition, open, deadline).await?;
            }
        }
        Ok(())
    }

    /// Has the coordinator abort a transaction, or aborts it as an orphan. A decided transaction
    /// keeps its outcome.
    pub(super) async fn force_end(
        &self,
        partition: PartitionId,
        open: OpenTransaction,
        deadline: MonoTime,
    ) -> Result<Outcome, ReplicationError> {
        // Without a controller session, this log may be outdated.
        let contact_until = Duration::from_nanos(self.inner.contact_until.load(Ordering::Acquire));
        if self.inner.ports.clock.now().since_origin() >= contact_until {
            return Err(ReplicationError::ControllerContactLost);
        }
        let producer = open.producer;
        let inquiry = Inquiry::new(producer, partition).aborting();
        match self.resolve(inquiry, open, deadline).await? {
            Resolution::Decided(marker) => return Ok(marker.outcome),
            Resolution::Unknown => {}
            _ => return Err(CONCURRENT),
        }
        let number = TransactionNumber::new(0);
        let marker = Marker::new(producer.next_epoch(), number, Outcome::Abort);
        self.write_marker(partition, marker, Some(open), deadline)
            .await?;
        crate::metrics::ORPHANS_ABORTED.get().increment(1);
        let mailboxes = &self.inner.mailboxes;
        if let Some(mailbox) = mailboxes.get(shard_of(partition, mailboxes.len())) {
            mailbox.events.push(ReplicaEvent::OrphanAborted {
                partition,
                producer,
                first_offset: open.first_offset,
            });
        }
        tracing::warn!(%partition, %producer, first_offset = %open.first_offset,
            "aborted an open transaction that the coordinator does not know");
        Ok(Outcome::Abort)
    }
}
