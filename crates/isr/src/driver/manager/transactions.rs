//! The manager's calls for transactions: markers, an operator's abort, and status.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::transaction::{
    Marker, Outcome, Producer, TransactionAuthority, TransactionError,
};
use rivven_core_types::{BoxFuture, MonoTime, Offset, PartitionId, Unpoisoned};
use tokio::sync::oneshot;

use super::long_poll::group;
use super::{ReplicationManager, acknowledged};
use crate::core::Acks;
use crate::core::transactions::{CONCURRENT, OpenTransaction, Unstable, WriteKind};
use crate::driver::api::{Produce, ProduceOptions, Produced};
use crate::driver::command::{Command, MarkerWrite, TransactionCommand, TransactionalWrite};
use crate::error::ReplicationError;

/// A marker that a shard has taken, or the reason why none has.
type Queued = Result<oneshot::Receiver<Result<Produced, ReplicationError>>, ReplicationError>;

/// The open transactions of one local replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenTransactions {
    /// The partition.
    pub partition: PartitionId,
    /// Whether this node leads it.
    pub is_leader: bool,
    /// How many transactions are open.
    pub count: usize,
    /// The last stable offset.
    pub last_stable_offset: Offset,
    /// The high watermark.
    pub high_watermark: Offset,
    /// The producer of the transaction with the lowest first offset.
    pub oldest: Producer,
    /// That transaction's first offset.
    pub first_offset: Offset,
    /// How long this replica has seen it open. A restart or a truncation resets that.
    pub open_for: Duration,
}

impl ReplicationManager {
    /// Connects the manager to the transaction coordinator. Call it before the first assignment.
    ///
    /// Until then the manager refuses [`ProduceOptions::transaction`], aborts no orphan, and writes
    /// and deletes transactional and control batches like any other.
    pub fn set_transaction_authority(&self, authority: Arc<dyn TransactionAuthority>) {
        *self.inner.authority.write().unpoisoned() = Some(authority);
        for mailbox in &self.inner.mailboxes {
            mailbox.has_authority.store(true, Ordering::Release);
        }
    }

    pub(super) fn authority(&self) -> Result<Arc<dyn TransactionAuthority>, TransactionError> {
        let authority = self.inner.authority.read().unpoisoned().clone();
        authority.ok_or(TransactionError::NotEnabled)
    }

    /// Describes a transactional batch to its shard. Returns `None` for any other batch.
    pub(super) fn transactional_write(
        &self,
        produce: &mut Produce,
        options: &ProduceOptions<'_>,
    ) -> Result<Option<Box<TransactionalWrite>>, ReplicationError> {
        let header = produce.batch.header();
        let is_transactional = header.is_transactional() && !header.is_control();
        let Some((id, protocol)) = options.transaction.filter(|_| is_transactional) else {
            return Ok(None);
        };
        let _is_set = self.authority()?;
        produce.acks = Acks::All;
        let kind = WriteKind::Transactional {
            protocol,
            may_resume: options.may_resume,
            enlisted: None,
        };
        let id = Some(id.clone());
        Ok(Some(Box::new(TransactionalWrite { kind, id })))
    }

    /// Writes the coordinator's markers to partitions that this node leads. They are queued before
    /// this returns. Neither flow control nor a nearly full disk holds them back.
    ///
    /// Returns a future for each marker, in order. It ends when the marker is committed and every
    /// in-sync replica has synced it. A marker that is not newer than its producer's last one is not
    /// appended, and its future waits for that one. Poll the futures concurrently.
    ///
    /// # Errors
    /// At once if this node does not lead the partition, or its ISR is too small. The call may be
    /// repeated after any error.
    pub fn write_markers(
        &self,
        markers: impl IntoIterator<Item = (PartitionId, Marker)>,
        timeout: Duration,
    ) -> Vec<BoxFuture<'static, Result<(), ReplicationError>>> {
        let markers: Vec<_> = markers.into_iter().collect();
        let deadline = self.inner.ports.clock.now() + timeout;
        let queued = self.queue_markers(&markers, None, deadline);
        let finish = |((partition, marker), queued): (_, Queued)| -> BoxFuture<'static, _> {
            let manager = self.clone();
            Box::pin(async move {
                match acknowledged(queued?, timeout).await {
                    // Boxed, so that the usual future stays small.
                    Err(error) if error == CONCURRENT => {
                        Box::pin(manager.confirm(partition, marker, deadline)).await
                    }
                    result => result.map(|_offset| ()),
                }
            })
        };
        markers.into_iter().zip(queued).map(finish).collect()
    }

    /// Sends each shard its markers in one command.
    fn queue_markers(
        &self,
        markers: &[(PartitionId, Marker)],
        confirmed: Option<OpenTransaction>,
        deadline: MonoTime,
    ) -> Vec<Queued> {
        const UNENCODABLE: ReplicationError = ReplicationError::InvalidRequest("invalid marker");
        let wall = self.inner.ports.clock.wall();
        let mut queued: Vec<Queued> = markers.iter().map(|_| Err(UNENCODABLE)).collect();
        let encode = |(index, &(partition, marker)): (usize, &(PartitionId, Marker))| {
            let batch = marker.to_batch(wall).ok()?;
            let (_, epoch, _) = batch.header().producer()?;
            (epoch.get() >= 0).then_some(())?;
            let (reply, response) = oneshot::channel();
            queued[index] = Ok(response);
            let write = MarkerWrite {
                partition,
                batch,
                kind: WriteKind::Marker { marker, confirmed },
                deadline,
                reply,
            };
            Some((index, write))
        };
        let writes = markers.iter().enumerate().filter_map(encode);
        for (_, writes) in group(writes, self.inner.shards.len(), |write| write.partition) {
            let (indexes, writes): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
            let partition = writes[0].partition;
            let command = Command::Transaction(TransactionCommand::Markers(writes));
            if let Err(error) = self.try_send(partition, command) {
                for index in indexes {
                    queued[index] = Err(error.clone());
                }
            }
        }
        queued
    }

    /// Writes one marker. With `confirmed`, it is appended if and only if that transaction is open.
    pub(super) async fn write_marker(
        &self,
        partition: PartitionId,
        marker: Marker,
        confirmed: Option<OpenTransaction>,
        deadline: MonoTime,
    ) -> Result<(), ReplicationError> {
        let mut queued = self.queue_markers(&[(partition, marker)], confirmed, deadline);
        let timeout = deadline.since(self.inner.ports.clock.now());
        let queued = queued.pop().ok_or(ReplicationError::Shutdown)?;
        acknowledged(queued?, timeout).await.map(|_offset| ())
    }

    /// Aborts a producer's open transaction on an operator's request (KIP-664). The coordinator
    /// aborts it in all its partitions and fences the producer. If the coordinator does not know it,
    /// the leader aborts it in this partition.
    ///
    /// Returns the outcome, which is [`Outcome::Commit`] if that was already decided.
    ///
    /// # Errors
    /// [`TransactionError::InvalidState`] if the producer id has no open transaction here, and
    /// [`ReplicationError::InvalidProducerEpoch`] if it has one in another epoch.
    pub async fn abort_transaction(
        &self,
        partition: PartitionId,
        producer: Producer,
        timeout: Duration,
    ) -> Result<Outcome, ReplicationError> {
        let deadline = self.inner.ports.clock.now() + timeout;
        let open = self.find_transaction(partition, producer.id).await?;
        let open = open.ok_or(TransactionError::InvalidState)?;
        if open.producer != producer {
            return Err(ReplicationError::InvalidProducerEpoch {
                current: open.producer.epoch,
                found: producer.epoch,
            });
        }
        self.force_end(partition, open, deadline).await
    }

    /// The latest published last stable offset of a partition.
    pub fn last_stable_offset(&self, partition: PartitionId) -> Option<Offset> {
        let published = self.inner.published();
        match published.unstable().get(&partition) {
            Some(unstable) => Some(unstable.last_stable_offset),
            None => Some(published.statuses().get(&partition)?.high_watermark()),
        }
    }

    /// The offsets of the markers at the end of a log that this node leads, which are no lag for a
    /// consumer. The range ends at the log end offset, and holds at most the last 255.
    pub fn trailing_markers(&self, partition: PartitionId) -> Option<std::ops::Range<Offset>> {
        let published = self.inner.published();
        published.statuses().get(&partition)?.trailing_markers()
    }

    /// The local replicas that have an open transaction, sorted by partition. The cost does not
    /// depend on the number of other partitions.
    pub fn open_transactions(&self) -> Vec<OpenTransactions> {
        let (now, published) = (self.inner.ports.clock.now(), self.inner.published());
        let describe = |(partition, unstable): (&PartitionId, &Unstable)| {
            let (oldest, first_offset, seen) = unstable.oldest?;
            Some(OpenTransactions {
                partition: *partition,
                is_leader: unstable.is_leader,
                count: unstable.open,
                last_stable_offset: unstable.last_stable_offset,
                high_watermark: published.statuses().get(partition)?.high_watermark(),
                oldest,
                first_offset,
                open_for: now.since(seen),
            })
        };
        published.unstable().iter().filter_map(describe).collect()
    }
}
