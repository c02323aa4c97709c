//! One turn of a tiered partition: its next objects, and its retention.

use rivven_core_types::{BoxFuture, LeaderEpoch, Offset, PartitionId};
use rivven_isr::{ExportRequest, Exported, ReplicationError};
use rivven_metadata::RemoteChange;
use rivven_tiered_log::{Chain, RemoteLog, Retained, Retention, Writer};

use super::repair;
use crate::bucket::copying::{self, Copy};
use crate::bucket::shared::{Attached, Result, failed, named};

pub(super) struct Work {
    pub(super) id: PartitionId,
    pub(super) epoch: LeaderEpoch,
    pub(super) remote: RemoteLog,
    /// See [`rivven_metadata::BucketPartition::superseded`].
    pub(super) superseded: Vec<Chain>,
    /// A local offset whose object may be damaged. A turn that checks it does nothing else.
    pub(super) suspect: Option<Offset>,
    /// It is false with `remote.log.copy.disable`.
    pub(super) uploads: bool,
    pub(super) pending_bytes: u64,
    pub(super) object_bytes: usize,
    /// [`Copy::due_to`], if the remote log has to follow the local one.
    pub(super) due_to: Option<Offset>,
    /// The settings, if they may let an object expire.
    pub(super) retention: Option<Retention>,
}

pub(super) struct Outcome {
    pub(super) id: PartitionId,
    pub(super) changes: Vec<(PartitionId, LeaderEpoch, RemoteChange)>,
    pub(super) retained: Option<Retained>,
    pub(super) has_checked: bool,
    pub(super) result: Result<()>,
}

impl Work {
    pub(super) const fn is_due(&self) -> bool {
        self.due_to.is_some() || self.retention.is_some() || self.suspect.is_some()
    }

    /// A failure of one of the two parts does not stop the other.
    pub(super) fn run(self, bucket: Attached<'_>) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let (uploaded, expired) = (self.upload(bucket).await, self.expire(bucket).await);
            let (retained, first) = (expired.clone().ok().flatten(), self.remote.chains.first());
            let is_news = |new: &Retained| {
                first.is_some_and(|old| {
                    new.start > old.start || new.expired_bytes > old.expired_bytes
                })
            };
            let trim = retained
                .filter(is_news)
                .map(|new| RemoteChange::Trim(new.start, new.expired_bytes));
            let changes = uploaded.clone().ok().flatten().into_iter().chain(trim);
            let changes = changes
                .map(|change| (self.id, self.epoch, change))
                .collect();
            Outcome {
                id: self.id,
                changes,
                retained,
                has_checked: self.suspect.is_some(),
                result: uploaded.and(expired).map(drop),
            }
        })
    }

    async fn expire(&self, bucket: Attached<'_>) -> Result<Option<Retained>> {
        let Some(retention) = self.retention.filter(|_| self.suspect.is_none()) else {
            return Ok(None);
        };
        let retained = bucket
            .local
            .reader
            .retained(&self.remote, retention, bucket.wall())
            .await?;
        // A slow bucket may have left an operator the time to raise the limits.
        let state = bucket.node.cluster_state();
        let limits = state
            .topic_by_id(&self.id.topic)
            .map(|topic| (topic.log.retention_ms, topic.log.retention_bytes));
        Ok(
            (retention == Retention::default() || limits == Some((retention.ms, retention.bytes)))
                .then_some(retained),
        )
    }

    async fn upload(&self, bucket: Attached<'_>) -> Result<Option<RemoteChange>> {
        let Some(due_to) = self.due_to.or(self.suspect) else {
            return Ok(None);
        };
        let (id, last, mut request) =
            (self.id, self.remote.chains.last(), ExportRequest::default());
        (request.leader_epoch, request.from, request.last_epoch) = (
            self.epoch,
            self.remote.end(),
            last.map(|last| last.last_epoch),
        );
        let local_start = match bucket.logs.export(id, request).await {
            Ok(log) if log.diverges => {
                return Err(failed("the leader's log differs from the bucket's"));
            }
            Ok(log) => log.local_start,
            Err(ReplicationError::OffsetNotAvailable) if self.suspect.is_none() => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        if let Some(suspect) = self.suspect {
            let rewind =
                Box::pin(repair::rewind(bucket, &self.remote, local_start, suspect)).await?;
            return Ok(rewind.inspect(|_| tracing::warn!(partition = named(&bucket.node.cluster_state(), id), offset = %suspect, "an object is damaged or missing, and its records are uploaded again")));
        }
        if !self.uploads {
            // Retention has deleted local records, and the remote ones are older.
            return Ok(Some(RemoteChange::Trim(local_start, 0)));
        }
        if self.remote.end() < local_start
            && let undone @ Some(_) = repair::undo(&self.remote, &self.superseded)
        {
            return Ok(undone);
        }
        let is_whole = |last: &&Chain| {
            last.end == last.head.end && self.superseded.iter().all(|old| old.id != last.id)
        };
        let own = last
            .filter(|last| (last.cluster, last.partition) == (bucket.cluster, id))
            .filter(is_whole);
        if let Some(chain) = last.filter(|last| last.end < local_start) {
            if own.is_some()
                && let Some(longer) = bucket.local.reader.recover(chain, local_start).await?
            {
                return Ok(Some(RemoteChange::Extend(chain.head, longer)));
            }
            let partition = named(&bucket.node.cluster_state(), id);
            tracing::error!(partition, from = %chain.end, to = %local_start, "records are neither local nor in the bucket; consumers skip them after the next upload");
        }
        let resumed = match own {
            Some(chain) => copying::resume(bucket, chain).await?,
            None => None,
        };
        let start = last.map_or_else(|| request.from.max(local_start), |last| last.end);
        let writer = resumed.unwrap_or_else(|| {
            Writer::new(bucket.cluster, id, start, &*bucket.node.ports().entropy)
        });
        let check = &|log: &Exported, end: Offset| {
            (log.local_start <= end.max(local_start))
                .then_some(())
                .ok_or_else(|| failed("its records were deleted meanwhile"))
        };
        let chain = Copy {
            bucket,
            id,
            request,
            object_bytes: self.object_bytes,
            is_paced: false,
            due_to,
            check,
        }
        .run(writer)
        .await?;
        Ok(chain.map(|chain| {
            RemoteChange::Extend(last.map(|last| last.head).unwrap_or_default(), chain)
        }))
    }
}
