//! Joins a partition's remote log to its local one, for lookups and deletions. No shard waits for a bucket.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::remote::{BlobError, RemoteLog};
use rivven_core_types::{
    BoxFuture, EpochEnd, LeaderEpoch, Offset, PartitionId, TimestampedOffset, Unpoisoned,
};

use super::ReplicationManager;
use crate::driver::command::{Command, Export};
use crate::{ExportRequest, Exported, OffsetRequest, OffsetTarget, RemoteTier, ReplicationError};

/// How long a lookup waits for the bucket. Its downloads go on, and serve the retry.
const LOOKUP_WAIT: Duration = Duration::from_secs(4);

/// The start that clients see.
pub(super) fn log_start(remote: &RemoteLog, local_start: Offset) -> Offset {
    if remote.chains.is_empty() {
        remote.start.max(local_start)
    } else {
        remote.start
    }
}

async fn looked_up<T>(lookup: BoxFuture<'_, Result<T, BlobError>>) -> Result<T, ReplicationError> {
    let found = tokio::time::timeout(LOOKUP_WAIT, lookup).await;
    found
        .ok()
        .and_then(Result::ok)
        .ok_or(ReplicationError::OffsetNotAvailable)
}

impl ReplicationManager {
    /// Lets reads, lookups, deletions and retention cover the records in a bucket. Call it before the first
    /// assignment. [`crate::PartitionStatus`] goes on to describe the local log.
    pub fn set_remote_tier(&self, tier: Arc<dyn RemoteTier>) {
        *self.inner.cleanup.tier.write().unpoisoned() = Some(tier);
    }

    /// The log start offset that clients see, given that of the local log.
    pub fn log_start_with_remote(&self, partition: PartitionId, local_start: Offset) -> Offset {
        self.remote(partition)
            .map_or(local_start, |(_, remote)| log_start(&remote, local_start))
    }

    /// Reads a log that this node leads, for a copy elsewhere.
    ///
    /// # Errors
    /// [`ReplicationError::OffsetNotAvailable`] while the log may be an older copy, or is being restored.
    pub async fn export(
        &self,
        partition: PartitionId,
        request: ExportRequest,
    ) -> Result<Exported, ReplicationError> {
        self.ask(partition, |reply| {
            Command::Export(Box::new(Export {
                partition,
                request,
                is_read_ahead: false,
                reply,
            }))
        })
        .await
    }

    /// Applies retention to a log soon, because its [`crate::LocalLimits`] have changed.
    pub fn check_retention(&self, partition: PartitionId) {
        let _the_next_pass_does_it = self.try_send(partition, Command::CheckRetention(partition));
    }

    fn remote(&self, partition: PartitionId) -> Option<(Arc<dyn RemoteTier>, RemoteLog)> {
        let tier = self.inner.cleanup.tier()?;
        tier.log(partition).map(|remote| (tier, remote))
    }

    /// Whether the local log still has all records of the remote one.
    async fn is_all_local(
        &self,
        partition: PartitionId,
        mut request: OffsetRequest,
        remote: &RemoteLog,
    ) -> Result<bool, ReplicationError> {
        if remote.chains.is_empty() {
            return Ok(true);
        }
        request.target = OffsetTarget::EarliestLocal;
        let first = self.ask(partition, |reply| Command::ListOffset {
            partition,
            request,
            reply,
        });
        Ok(first
            .await?
            .is_some_and(|first| first.offset <= remote.start))
    }

    /// Completes a lookup. The `local` one comes first, so that no record moves out of sight in between.
    pub(super) async fn find_remote_offset(
        &self,
        partition: PartitionId,
        request: OffsetRequest,
        local: Option<TimestampedOffset>,
    ) -> Result<Option<TimestampedOffset>, ReplicationError> {
        let Some((tier, remote)) = self.remote(partition) else {
            let tier = self.inner.cleanup.tier();
            if tier.is_some_and(|tier| tier.is_deleted(partition)) {
                return Err(ReplicationError::UnknownPartition { partition });
            }
            return Ok(local);
        };
        let near_end = |distance: i64| {
            let last = remote.chains.last()?;
            Some(TimestampedOffset {
                offset: Offset::new(last.end.get() - distance).ok()?,
                timestamp: -1,
                epoch: last.last_epoch,
            })
        };
        let local = local.map(|found| TimestampedOffset {
            offset: found.offset.max(remote.start),
            ..found
        });
        Ok(match request.target {
            OffsetTarget::Timestamp(_) | OffsetTarget::MaxTimestamp
                if self.is_all_local(partition, request, &remote).await? =>
            {
                local
            }
            OffsetTarget::Latest | OffsetTarget::EarliestLocal => local,
            OffsetTarget::Earliest => local.map(|found| TimestampedOffset {
                offset: log_start(&remote, found.offset),
                ..found
            }),
            OffsetTarget::LatestTiered => near_end(1),
            // As in Kafka, there is none while all records are uploaded.
            OffsetTarget::EarliestPendingUpload => near_end(0).filter(|first| {
                self.status(partition)
                    .is_some_and(|log| first.offset < log.high_watermark)
            }),
            OffsetTarget::Timestamp(time) => {
                looked_up(tier.find_time(&remote, time)).await?.or(local)
            }
            OffsetTarget::MaxTimestamp => {
                looked_up(tier.find_newest(&remote, local.map_or(0, |found| found.timestamp)))
                    .await?
                    .or(local)
            }
        })
    }

    /// Completes [`Self::epoch_end`]. A consumer of local records needs no bucket for it.
    pub(super) async fn remote_epoch_end(
        &self,
        partition: PartitionId,
        local: EpochEnd,
    ) -> Result<EpochEnd, ReplicationError> {
        let Some((tier, remote)) = self.remote(partition) else {
            return Ok(local);
        };
        let is_local = |log: crate::PartitionStatus| {
            log.log_start < local.end || log.log_start <= remote.start
        };
        if remote.chains.is_empty() || self.status(partition).is_some_and(is_local) {
            return Ok(local);
        }
        Ok(looked_up(tier.epoch_end(&remote, local.epoch))
            .await?
            .unwrap_or(local))
    }

    /// Commits the new start of a partition that is tiered or being backed up, and returns it. `copier` is the epoch in which a mirror follows
    /// its source. The local log is trimmed second, so that no hole can lie between the two.
    pub(super) async fn trim_remote(
        &self,
        partition: PartitionId,
        before: Option<Offset>,
        copier: Option<LeaderEpoch>,
        timeout: Duration,
    ) -> Result<Option<Offset>, ReplicationError> {
        let Some(tier) = self.inner.cleanup.tier() else {
            return Ok(before);
        };
        let remote = match tier.log(partition) {
            Some(remote) => remote,
            None if tier.defers_deletions() => RemoteLog::default(),
            None => return Ok(before),
        };
        if before.is_some_and(|start| start <= remote.start) {
            return Ok(before);
        }
        let (epoch, end) = if let Some(epoch) = copier {
            (epoch, self.mirror_log(partition).await?.end)
        } else {
            // This deletes nothing, and fails where the real deletion would.
            self.delete_local(partition, Some(Offset::ZERO), timeout)
                .await?;
            let latest = self
                .find_offset(partition, OffsetRequest::new(OffsetTarget::Latest))
                .await?;
            latest
                .map(|latest| (latest.epoch, latest.offset))
                .ok_or(ReplicationError::OffsetNotAvailable)?
        };
        let start = before.unwrap_or(end);
        if start > end {
            return Err(ReplicationError::OffsetOutOfRange {
                requested: start,
                log_start: remote.start,
                log_end: end,
            });
        }
        let committed = tokio::time::timeout(timeout, tier.trim(partition, epoch, start)).await;
        match committed {
            _ if tier.log(partition).is_none_or(|now| now.start >= start) => Ok(Some(start)),
            Ok(Ok(())) => Err(ReplicationError::NotLeader { leader_hint: None }),
            _ => Err(ReplicationError::RequestTimedOut { waited: timeout }),
        }
    }
}
