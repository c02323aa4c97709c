//! One turn of a tiered partition: its next objects, and its retention.

use std::collections::BTreeSet;

use crate::obstacle::passing;
use crate::service::copying::{self, Copied, Copy};
use crate::service::ports::{ExportRequest, Exported, RemoteChange};
use crate::service::{Bucket, Result};
use crate::tiering::{AWAITS_MARKER, MarkerSearch, Turn};
use crate::{BoxFuture, LeaderEpoch, Offset, PartitionId, Retained, Retention, Writer, planner};

pub(super) struct Work {
    pub(super) id: PartitionId,
    pub(super) epoch: LeaderEpoch,
    pub(super) turn: Turn,
}

pub(super) struct Outcome {
    pub(super) work: Work,
    pub(super) changes: Vec<(PartitionId, LeaderEpoch, RemoteChange)>,
    pub(super) retained: Option<Retained>,
    pub(super) result: Result<()>,
}

impl Work {
    /// A failure of one of the two parts does not stop the other.
    pub(super) fn run(mut self, bucket: Bucket<'_>) -> BoxFuture<'_, Outcome> {
        Box::pin(async move {
            let uploaded = self.upload(bucket).await;
            let expired = self.expire(bucket).await;
            let retained = expired.clone().ok().flatten();
            let mut changes = Vec::from_iter(uploaded.clone().ok().flatten());
            if let Some((new, old)) = retained.zip(self.turn.log.remote.chains.first())
                && (new.start > old.start || new.expired_bytes > old.expired_bytes)
            {
                changes.push(RemoteChange::Trim(new.start, new.expired_bytes));
            }
            Outcome {
                changes: changes
                    .into_iter()
                    .map(|change| (self.id, self.epoch, change))
                    .collect(),
                work: self,
                retained,
                result: uploaded.and(expired).map(drop),
            }
        })
    }

    async fn expire(&self, bucket: Bucket<'_>) -> Result<Option<Retained>> {
        let (Some(retention), None) = (self.turn.retention, self.turn.suspect) else {
            return Ok(None);
        };
        let reader = &bucket.local.reader;
        let retained = reader
            .retained(&self.turn.log.remote, retention, bucket.wall())
            .await?;
        // A slow bucket may have left an operator the time to raise the limits.
        let policy = bucket.node.metadata().policy(self.id.topic);
        let is_current =
            retention == Retention::default() || policy.is_some_and(|it| it.retention == retention);
        Ok(is_current.then_some(retained))
    }

    async fn upload(&mut self, bucket: Bucket<'_>) -> Result<Option<RemoteChange>> {
        let log = &self.turn.log;
        let suspect = self.turn.suspect;
        let Some(due_to) = self.turn.due_to.or(suspect) else {
            return Ok(None);
        };
        let last = log.remote.chains.last();
        let mut request = self.request(log.remote.end());
        request.last_epoch = last.map(|last| last.last_epoch);
        let local_start = match bucket.logs.export(self.id, request).await? {
            Some(local) if local.diverges => {
                return Err(passing("the leader's log differs from the bucket's"));
            }
            // Another attempt would end in the same way, and leave another unused object.
            Some(local) if self.turn.awaits_marker && local.end.is_none() => {
                return Err(passing(AWAITS_MARKER));
            }
            Some(local) => local.local_start,
            None if suspect.is_none() => return Ok(None),
            None => return Err(passing("its new leader cannot check its copy yet")),
        };
        self.turn.awaits_marker = false;
        if let Some(suspect) = suspect {
            return Box::pin(self.repair(bucket, local_start, suspect)).await;
        }
        if log.stable.is_none() {
            // Retention has deleted local records, and the remote ones are older.
            return Ok(Some(RemoteChange::Trim(local_start, 0)));
        }
        let mut copied = None;
        if log.remote.end() < local_start {
            copied = self.bridge(bucket, local_start).await?;
        }
        if copied.is_none() {
            copied = self.copy(bucket, local_start, due_to).await?;
        }
        match copied {
            Some(copied) => self.extension(bucket, copied).await.map(Some),
            None => Ok(None),
        }
    }

    fn request(&self, from: Offset) -> ExportRequest {
        let mut request = ExportRequest::default();
        request.leader_epoch = self.epoch;
        request.from = from;
        request
    }

    async fn repair(
        &self,
        bucket: Bucket<'_>,
        local_start: Offset,
        suspect: Offset,
    ) -> Result<Option<RemoteChange>> {
        let _memory = bucket.reserve(planner::OBJECT_BYTES / 2).await;
        let mut log = self.turn.log.clone();
        log.local.start = local_start;
        let kept = log
            .rewind(&bucket.local.reader, suspect.max(local_start))
            .await?;
        let Some((kept, last)) = kept.zip(log.remote.chains.last()) else {
            return Ok(None);
        };
        let partition = bucket.node.metadata().named(self.id);
        tracing::warn!(partition, offset = %suspect, "an object is damaged or missing, and its records are uploaded again");
        Ok(Some(RemoteChange::Rewind(last.head, kept)))
    }

    /// Looks for the objects between the remote end and the local log, which a repair or older metadata has dropped.
    async fn bridge(&self, bucket: Bucket<'_>, local_start: Offset) -> Result<Option<Copied>> {
        let log = &self.turn.log;
        let mut found = log.undo_repair();
        if let Some(chain) = log.open_chain(bucket.cluster, self.id)
            && found.is_none()
        {
            found = bucket.local.reader.recover(chain, local_start).await?;
        }
        if found.is_none() && !log.remote.chains.is_empty() {
            let partition = bucket.node.metadata().named(self.id);
            tracing::error!(partition, from = %log.remote.end(), to = %local_start, "records are neither local nor in the bucket; consumers skip them after the next upload");
        }
        Ok(found.map(|chain| (chain, BTreeSet::new())))
    }

    async fn copy(
        &self,
        bucket: Bucket<'_>,
        local_start: Offset,
        due_to: Offset,
    ) -> Result<Option<Copied>> {
        let log = &self.turn.log;
        let mut start = log.remote.end();
        if log.remote.chains.is_empty() {
            start = start.max(local_start);
        }
        let open = log.open_chain(bucket.cluster, self.id);
        let resumed = copying::resume(bucket, open).await?;
        if open.is_some() && resumed.is_none() {
            log.check_room()?;
        }
        let writer = resumed
            .unwrap_or_else(|| Writer::new(bucket.cluster, self.id, start, bucket.entropy()));
        let check = |local: &Exported, end: Offset| {
            if local.local_start > end.max(local_start) {
                return Err(passing("its records were deleted meanwhile"));
            }
            Ok(())
        };
        let mut request = self.request(start);
        if super::upload_limit(bucket, &*bucket.node.metadata(), self.id).is_some() {
            request.to = log.stable;
        }
        let copy = Copy {
            bucket,
            id: self.id,
            request,
            object_bytes: planner::object_bytes(&log.config),
            is_paced: false,
            due_to,
            check: &check,
        };
        copy.run(writer).await
    }

    /// The change that commits a longer chain, with the markers of the transactions that are open at its end.
    async fn extension(
        &mut self,
        bucket: Bucket<'_>,
        (chain, open): Copied,
    ) -> Result<RemoteChange> {
        let after = self
            .turn
            .log
            .remote
            .chains
            .last()
            .map(|last| last.head)
            .unwrap_or_default();
        let state = bucket.node.metadata();
        if !state.is_upgraded() {
            return Ok(RemoteChange::Extend(after, chain));
        }
        let mut search = MarkerSearch::new(state.late_markers(self.id), open, chain.end);
        while let Some(from) = search.wanted() {
            let mut request = self.request(from);
            request.to = Some(Offset::MAX);
            request.max_bytes = Writer::CHUNK_BYTES;
            let read = bucket.export(self.id, request).await?;
            if let Err(wait) = search.take(&read) {
                self.turn.awaits_marker = true;
                return Err(wait);
            }
        }
        Ok(RemoteChange::ExtendWithMarkers(
            after,
            chain,
            search.finish(),
        ))
    }
}
