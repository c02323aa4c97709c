//! Looks up offsets. A log finds a timestamp only to within a compressed batch, so this module
//! decompresses that batch, away from the threads that serve the partitions.

use std::sync::Arc;

use bytes::Bytes;
use rivven_coordinator::batch_rules::MAX_PLAIN_BYTES;
use rivven_coordinator::codecs::decompress;
use rivven_coordinator::replication::{
    FetchPartition, OffsetRequest, OffsetTarget, ReadRequest, ReplicationError, ReplicationManager,
};
use rivven_core_types::transaction::IsolationLevel;
use rivven_core_types::{
    BoxFuture, Compression, Offset, PartitionId, RecordBatch, TimestampedOffset,
};
use tokio::sync::Semaphore;

use super::{CoordinatorBroker, partition_error};
use crate::broker::error::BrokerError;
use crate::broker::reader::ListedOffset;

/// Maximum number of lookups that hold a batch in memory at a time.
const MAX_LOOKUPS: usize = 2;
/// How many bytes are read at a time if the first batch does not hold the record.
const SCAN_BYTES: usize = 1 << 20;

/// Limits the lookups by timestamp that are in progress.
#[derive(Debug, Clone)]
pub(super) struct Lookups(Arc<Semaphore>);

impl Default for Lookups {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_LOOKUPS)))
    }
}

/// The result of searching some batches.
enum Search {
    Found(TimestampedOffset),
    ContinueAt(Offset),
    Unreadable,
}

impl CoordinatorBroker {
    pub(super) fn look_up(
        &self,
        partition: PartitionId,
        request: OffsetRequest,
    ) -> BoxFuture<'static, Result<Option<ListedOffset>, BrokerError>> {
        let replication = self.replication();
        let (coordinator, lookups) = (self.coordinator.clone(), self.lookups.clone());
        let has_timestamp = matches!(
            request.target,
            OffsetTarget::MaxTimestamp | OffsetTarget::Timestamp(_)
        );
        // A deposed leader would report an end below records that its successor has acknowledged.
        let needs_end = matches!(
            request.target,
            OffsetTarget::Latest | OffsetTarget::MaxTimestamp
        );
        let confirmed = needs_end.then(|| coordinator.confirm_leader(partition));
        Box::pin(async move {
            let replication = replication?;
            if let Some(confirmed) = confirmed
                && let Err(error) = confirmed.await
            {
                return Err(partition_error(&error, partition, &coordinator));
            }
            let mut found = replication.find_offset(partition, request).await;
            if has_timestamp && let Ok(Some(near)) = found {
                let timestamp = match request.target {
                    OffsetTarget::Timestamp(timestamp) => timestamp,
                    _ => near.timestamp,
                };
                found = lookups
                    .exact(&replication, partition, near, timestamp, request.isolation)
                    .await;
            }
            let found = found.map_err(|e| partition_error(&e, partition, &coordinator))?;
            Ok(found.map(|found| ListedOffset {
                offset: found.offset,
                timestamp: has_timestamp.then_some(found.timestamp),
                leader_epoch: Some(found.epoch),
            }))
        })
    }
}

impl Lookups {
    /// Finds the first record from `near` on whose timestamp is at least `timestamp`. It is in the
    /// same batch, unless DeleteRecords has removed that batch's matching records.
    async fn exact(
        &self,
        replication: &ReplicationManager,
        partition: PartitionId,
        near: TimestampedOffset,
        timestamp: i64,
        isolation: IsolationLevel,
    ) -> Result<Option<TimestampedOffset>, ReplicationError> {
        let (mut offset, mut max_bytes) = (near.offset, 1);
        loop {
            let permit = Arc::clone(&self.0).acquire_owned().await;
            let request = ReadRequest::new(
                vec![FetchPartition {
                    partition,
                    offset,
                    current_leader_epoch: None,
                    max_bytes,
                }],
                max_bytes,
            )
            .with_isolation(isolation);
            let fetched = replication.read_batches(&request, None).await.pop();
            let batches = match fetched.ok_or(ReplicationError::Shutdown)? {
                Ok(fetched) if fetched.bytes.is_empty() => return Ok(None),
                Ok(fetched) => fetched.bytes,
                // The records were deleted during the lookup, so the client should ask again.
                Err(ReplicationError::OffsetOutOfRange { .. }) => {
                    return Err(ReplicationError::OffsetNotAvailable);
                }
                Err(error) => return Err(error),
            };
            let searched = tokio::task::spawn_blocking(move || {
                let _permit = permit;
                search(batches, offset, timestamp).unwrap_or(Search::Unreadable)
            });
            match searched.await.map_err(|_| ReplicationError::Shutdown)? {
                Search::Found(found) => return Ok(Some(found)),
                Search::ContinueAt(next) => (offset, max_bytes) = (next, SCAN_BYTES),
                // The start of the batch is too early, but a consumer misses nothing from there.
                Search::Unreadable => return Ok(Some(near)),
            }
        }
    }
}

/// Returns `None` if a batch cannot be decoded.
fn search(mut batches: Bytes, from: Offset, timestamp: i64) -> Option<Search> {
    let mut next = from;
    while !batches.is_empty() {
        let batch = RecordBatch::split_stored(&mut batches).ok()?;
        let header = batch.header();
        next = header.end_offset()?;
        if header.record_count == 0 || header.max_timestamp < timestamp {
            continue;
        }
        let plain = match header.compression() {
            Compression::None => batch.bytes().slice_ref(batch.payload()),
            codec => decompress(codec, batch.payload(), MAX_PLAIN_BYTES)
                .ok()?
                .into(),
        };
        for record in batch.records_of(&plain) {
            let record = record.ok()?;
            if record.offset >= from.get() && record.timestamp >= timestamp {
                return Some(Search::Found(TimestampedOffset {
                    offset: Offset::new(record.offset).ok()?,
                    timestamp: record.timestamp,
                    epoch: header.epoch()?,
                }));
            }
        }
    }
    (next > from).then_some(Search::ContinueAt(next))
}
