//! Appending and reading single records, without building or parsing batches.

use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{BatchBuilder, LeaderEpoch, Offset, PartitionId, split_stored_batches};
use tokio::time::Instant;

use super::ReplicationManager;
use crate::core::{Acks, FetchPartition, PartitionStatus, ReadRequest, ReplicaRole};
use crate::driver::api::Produce;
use crate::error::ReplicationError;

/// Deadline of [`ReplicationManager::append`].
const APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause before retrying a request that changed nothing.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Bytes that one [`ReplicationManager::read`] requests.
const READ_BYTES: usize = 1 << 20;
/// Upper limit of a read's wait, which keeps its deadline representable.
const MAX_READ_WAIT: Duration = Duration::from_secs(60);

/// A committed record, as [`ReplicationManager::read`] returns it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedRecord {
    /// The record's offset.
    pub offset: Offset,
    /// The offset from which to continue reading.
    pub next_offset: Offset,
    /// The timestamp in Unix milliseconds.
    pub timestamp: i64,
    /// The key, if the record has one.
    pub key: Option<Bytes>,
    /// The value; empty for a tombstone.
    pub value: Bytes,
    /// Whether the value is null. Only a batch given to [`ReplicationManager::produce`] can have
    /// such a record.
    pub is_tombstone: bool,
}

impl ReplicationManager {
    /// Appends one record with acks=all, and returns its offset once it is committed.
    ///
    /// Call it on the leader. It waits up to 30 seconds in total for the partition to have a
    /// leader, for `min_isr` replicas to be in sync, and for the commit. It never appends the record
    /// twice. Use [`ReplicationManager::produce`] for keys, batches, pipelining and other `acks`.
    ///
    /// # Errors
    /// [`ReplicationError::NotLeader`] on a follower; [`ReplicationError::NoLeader`] or
    /// [`ReplicationError::NotEnoughReplicas`] at the deadline;
    /// [`ReplicationError::InvalidRequest`] if the value does not fit into a batch of 1 MiB. After
    /// an error with [`ReplicationError::outcome_unknown`], the record may still commit.
    pub async fn append(
        &self,
        partition: PartitionId,
        value: impl AsRef<[u8]>,
    ) -> Result<Offset, ReplicationError> {
        let now = self.inner.ports.clock.wall().0;
        let builder = BatchBuilder::new(now).record(now, None, Some(value.as_ref()));
        let too_large = ReplicationError::InvalidRequest("the value exceeds the 1 MiB batch limit");
        let batch = builder.build().map_err(|_| too_large)?;
        let deadline = Instant::now() + APPEND_TIMEOUT;
        loop {
            let error = match self.check_leads(partition).await {
                Ok(()) => {
                    let produced = self.produce(Produce {
                        partition,
                        batch: batch.clone(),
                        acks: Acks::All,
                        timeout: deadline.saturating_duration_since(Instant::now()),
                    });
                    match produced.await {
                        Ok(produced) => return Ok(produced.base_offset),
                        Err(error) => error,
                    }
                }
                Err(ReplicationError::NotLeader { leader_hint: None }) => {
                    let waited = APPEND_TIMEOUT;
                    ReplicationError::NoLeader { partition, waited }
                }
                Err(error) => error,
            };
            // None of these errors appends anything.
            let is_transient = self.awaits_assignment(&error)
                || matches!(
                    error,
                    ReplicationError::NoLeader { .. }
                        | ReplicationError::NotEnoughReplicas { .. }
                        | ReplicationError::Overloaded { .. }
                );
            if !is_transient || Instant::now() + RETRY_PAUSE >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads committed records from offset `from`, on the leader or on an in-sync follower.
    ///
    /// It returns as soon as there is a record, with up to about 1 MiB of them. The result is empty
    /// if no record is committed at `from` within `max_wait` (at most 60 seconds). A follower learns
    /// of a commit about [`fetch_max_wait`](crate::ReplicationConfig::fetch_max_wait) after the
    /// leader, and at worst three times as late. Transaction markers are skipped, but the records of
    /// open and aborted transactions are not: use [`ReplicationManager::read_batches`] for that.
    ///
    /// # Errors
    /// [`ReplicationError::OffsetOutOfRange`] on the leader if `from` is outside the log. After
    /// `max_wait`: [`ReplicationError::NotLeader`] on a follower that is out of sync or lacks
    /// `from`, and [`ReplicationError::OffsetNotAvailable`] if the replica does not know yet whether
    /// `from` is committed. [`ReplicationError::InvalidRequest`] for a compressed batch; read those
    /// with [`ReplicationManager::read_batches`].
    pub async fn read(
        &self,
        partition: PartitionId,
        mut from: Offset,
        max_wait: Duration,
    ) -> Result<Vec<CommittedRecord>, ReplicationError> {
        let deadline = Instant::now() + max_wait.min(MAX_READ_WAIT);
        let wanted = FetchPartition {
            partition,
            offset: from,
            current_leader_epoch: None,
            max_bytes: READ_BYTES,
        };
        // List this broker as being in the consumer's rack, so that it serves the read even as a
        // follower (KIP-392).
        let mut request =
            ReadRequest::new(vec![wanted], READ_BYTES).with_rack_brokers([self.node_id()]);
        loop {
            request = request.with_wait(1, deadline.saturating_duration_since(Instant::now()));
            let fetched = self.read_batches(&request, None).await.pop();
            let error = match fetched.ok_or(ReplicationError::Shutdown)? {
                Ok(fetched) => match decode(fetched.bytes, from)? {
                    (records, Some(after_markers)) if records.is_empty() => {
                        from = after_markers;
                        request.partitions.iter_mut().for_each(|p| p.offset = from);
                        continue;
                    }
                    (records, _) => return Ok(records),
                },
                Err(error) => error,
            };
            let is_transient = self.awaits_assignment(&error)
                || matches!(error, ReplicationError::NotLeader { .. });
            if !is_transient || Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether the error may only mean that the controller's assignment has not arrived yet.
    fn awaits_assignment(&self, error: &ReplicationError) -> bool {
        !self.inner.is_standalone && matches!(error, ReplicationError::UnknownPartition { .. })
    }

    /// Checks leadership without appending. Unlike a `NotLeader` from a write, one from this check
    /// proves that the record is not in the log.
    async fn check_leads(&self, partition: PartitionId) -> Result<(), ReplicationError> {
        let status = self.status(partition);
        if status.is_some_and(|status| status.role == ReplicaRole::Leader) {
            return Ok(());
        }
        let asked = self.epoch_end(partition, LeaderEpoch::new(i32::MAX), None);
        asked.await.map(|_end| ())
    }

    /// The status, including the effect of every call that has returned.
    pub(crate) async fn current_status(&self, partition: PartitionId) -> Option<PartitionStatus> {
        // A shard publishes statuses after it responds, but before it takes further commands, so
        // this request waits for them.
        let _any_response = self.epoch_end(partition, LeaderEpoch::new(0), None).await;
        self.status(partition)
    }
}

/// Returns the records, and the offset after the last marker.
fn decode(
    bytes: Bytes,
    from: Offset,
) -> Result<(Vec<CommittedRecord>, Option<Offset>), ReplicationError> {
    const UNREADABLE: ReplicationError =
        ReplicationError::InvalidRequest("a batch is compressed or malformed; use `read_batches`");
    let (mut records, mut after_markers) = (Vec::new(), None);
    for batch in split_stored_batches(bytes).map_err(|_| UNREADABLE)? {
        if batch.header().is_control() {
            after_markers = batch.header().end_offset();
            continue;
        }
        let share = |part: &[u8]| batch.bytes().slice_ref(part);
        for record in batch.records() {
            let record = record.map_err(|_| UNREADABLE)?;
            let offset = Offset::new(record.offset).map_err(|_| UNREADABLE)?;
            if offset >= from {
                records.push(CommittedRecord {
                    offset,
                    next_offset: offset.checked_add(1).unwrap_or(Offset::MAX),
                    timestamp: record.timestamp,
                    key: record.key.map(share),
                    value: record.value.map(share).unwrap_or_default(),
                    is_tombstone: record.value.is_none(),
                });
            }
        }
    }
    Ok((records, after_markers))
}
