//! Shows the remote logs in the metadata to replication. A node without a bucket needs this too, so that it
//! deletes nothing that is not uploaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use rivven_core_types::{BoxFuture, EpochEnd, LeaderEpoch, Offset, PartitionId, TimestampedOffset};
use rivven_isr::{ControllerError, FetchPartition, LocalLimits, ReadResult, RemoteTier};
use rivven_metadata::{
    BucketCommand, ClusterState, Command, MetadataLevel, RemoteChange, TieringMode,
};
use rivven_tiered_log::{BlobError, LateMarker, Reader, RemoteLog};

use crate::raft::proposals::MetadataProposer;
use crate::raft::state_watch::StateWatch;
use crate::sync::lock;

const TRIM_DEADLINE: Duration = Duration::from_secs(10);

/// What a node with a bucket adds.
#[derive(Default)]
pub(crate) struct Attachment {
    pub(crate) reader: OnceLock<Arc<Reader>>,
    /// [`LocalLimits::recent`] of each tiered replica.
    pub(crate) recent: Mutex<BTreeMap<PartitionId, Offset>>,
    /// The partitions whose local records may be the only intact copy.
    pub(crate) held: Mutex<BTreeSet<PartitionId>>,
}

pub(super) struct NodeTier {
    pub(super) state: StateWatch,
    pub(super) proposer: MetadataProposer,
    pub(super) attachment: Arc<Attachment>,
}

/// A partition's remote log, which is empty if it is not tiered.
pub(crate) fn remote_log(state: &ClusterState, id: PartitionId) -> RemoteLog {
    state
        .bucket()
        .partition(id)
        .map(|record| record.remote.clone())
        .unwrap_or_default()
}

impl std::fmt::Debug for NodeTier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeTier").finish_non_exhaustive()
    }
}

impl NodeTier {
    fn reader(&self) -> Result<&Arc<Reader>, BlobError> {
        self.attachment
            .reader
            .get()
            .ok_or_else(|| BlobError::Unavailable("this node has no bucket".to_owned()))
    }
}

impl RemoteTier for NodeTier {
    fn is_used(&self) -> bool {
        self.state.current().bucket().ledger().is_some()
    }

    fn log(&self, id: PartitionId) -> Option<RemoteLog> {
        let state = self.state.current();
        let deleted_to = state.bucket().pending_deletion(id);
        if deleted_to.is_none() && state.configs().tiering(id.topic) == TieringMode::Off {
            return None;
        }
        let mut log = remote_log(&state, id);
        if let Some(start) = deleted_to {
            log.trim(start, 0);
        }
        Some(log)
    }

    fn is_deleted(&self, id: PartitionId) -> bool {
        self.state.current().partition(&id).is_none()
    }

    fn local_limits(&self, id: PartitionId, epoch: LeaderEpoch) -> LocalLimits {
        let (state, mut limits) = (self.state.current(), LocalLimits::default());
        let remote = remote_log(&state, id);
        if state
            .partition(&id)
            .is_none_or(|partition| partition.leader_epoch != epoch)
        {
            // The log may have the local retention of a topic that is no longer tiered.
            limits.uploaded = Some(Offset::ZERO);
            return limits;
        }
        limits.expired = remote.start;
        limits.uploaded = (state.configs().tiering(id.topic) == TieringMode::On).then(|| {
            if lock(&self.attachment.held).contains(&id) {
                Offset::ZERO
            } else {
                remote.end()
            }
        });
        limits.recent = lock(&self.attachment.recent)
            .get(&id)
            .copied()
            .unwrap_or_default();
        limits
    }

    fn holds_logs(&self) -> bool {
        self.state.current().bucket().holds_logs()
    }

    fn defers_deletions(&self) -> bool {
        let state = self.state.current();
        state.bucket().holds_logs() && state.level() >= MetadataLevel::FOURTEENTH
    }

    fn late_markers(&self, id: PartitionId) -> Vec<LateMarker> {
        self.state.current().bucket().late_markers(id).to_vec()
    }

    fn poll_read(
        &self,
        log: &RemoteLog,
        read: &FetchPartition,
        result: &mut ReadResult,
        waker: &Waker,
    ) -> Poll<Result<Offset, BlobError>> {
        let slice =
            ready!(
                self.reader()?
                    .poll_read(&log.chains, read.offset, read.max_bytes, waker)
            )?;
        (result.bytes, result.aborted_transactions) = (slice.bytes, slice.aborted);
        Poll::Ready(Ok(slice.next))
    }

    fn find_time<'a>(
        &'a self,
        log: &'a RemoteLog,
        timestamp: i64,
    ) -> BoxFuture<'a, Result<Option<TimestampedOffset>, BlobError>> {
        Box::pin(async move { self.reader()?.find_time(&log.chains, timestamp).await })
    }

    fn find_newest<'a>(
        &'a self,
        log: &'a RemoteLog,
        timestamp: i64,
    ) -> BoxFuture<'a, Result<Option<TimestampedOffset>, BlobError>> {
        Box::pin(async move { self.reader()?.find_newest(&log.chains, timestamp).await })
    }

    fn epoch_end<'a>(
        &'a self,
        log: &'a RemoteLog,
        asked: LeaderEpoch,
    ) -> BoxFuture<'a, Result<Option<EpochEnd>, BlobError>> {
        Box::pin(async move { self.reader()?.epoch_end(&log.chains, asked).await })
    }

    fn trim(
        &self,
        id: PartitionId,
        epoch: LeaderEpoch,
        start: Offset,
    ) -> BoxFuture<'_, Result<(), ControllerError>> {
        Box::pin(async move {
            let command = Command::Bucket(BucketCommand::Change(vec![(
                id,
                epoch,
                RemoteChange::Trim(start, 0),
            )]));
            let committed = self.proposer.commit(&command, TRIM_DEADLINE).await;
            committed.map(drop).map_err(|error| ControllerError {
                reason: error.to_string(),
            })
        })
    }
}
