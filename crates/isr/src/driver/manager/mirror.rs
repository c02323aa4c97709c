//! The manager's calls for the copier of a mirror. They work on the partitions that this node leads,
//! and for which [`crate::PartitionController::mirror_role`] returns a role.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{LeaderEpoch, Offset, PartitionId, RecordBatch};
use tokio::sync::oneshot;

use super::{ReplicationManager, acknowledged};
use crate::core::MirrorLog;
use crate::driver::api::Produced;
use crate::driver::command::{Command, MirrorCommand, MirrorWrite, shard_of};
use crate::error::ReplicationError;

impl ReplicationManager {
    /// Appends each partition's batches at the offsets that they have, and waits as for `acks=all`.
    /// They must continue the log, and the partition must be in the given leader epoch.
    ///
    /// Nothing limits the bytes in flight, so wait for one call before the next. A call that fails or is
    /// dropped may have appended some of the batches, but not after a later [`Self::mirror_log`].
    pub async fn append_mirrored(
        &self,
        copies: BTreeMap<PartitionId, (LeaderEpoch, Vec<RecordBatch>)>,
        timeout: Duration,
    ) -> BTreeMap<PartitionId, Result<Produced, ReplicationError>> {
        let clock = &self.inner.ports.clock;
        let (deadline, has_space) = (clock.now() + timeout, self.takes_records());
        let (mut shards, mut results) = (BTreeMap::<_, (Vec<_>, Vec<_>)>::new(), BTreeMap::new());
        for (partition, (leader_epoch, batches)) in copies {
            if !has_space && !batches.is_empty() {
                results.insert(partition, Err(ReplicationError::DiskFull));
                continue;
            }
            let (reply, response) = oneshot::channel();
            let (writes, responses) = shards
                .entry(shard_of(partition, self.inner.shards.len()))
                .or_default();
            writes.push(MirrorWrite {
                partition,
                leader_epoch,
                batches,
                reply,
            });
            responses.push((partition, response));
        }
        let mut waiting = Vec::new();
        for (writes, responses) in shards.into_values() {
            let command = Command::Mirror(MirrorCommand::Append { writes, deadline });
            match responses
                .first()
                .map_or(Ok(()), |(any, _)| self.try_send(*any, command))
            {
                Ok(()) => waiting.extend(responses),
                Err(error) => {
                    results.extend(responses.iter().map(|(id, _)| (*id, Err(error.clone()))))
                }
            }
        }
        let limit = tokio::time::Instant::now() + timeout + super::SHARD_GRACE;
        for (partition, response) in waiting {
            let result = tokio::time::timeout_at(limit, acknowledged(response, timeout)).await;
            let late = ReplicationError::RequestTimedOut { waited: timeout };
            results.insert(partition, result.unwrap_or(Err(late)));
        }
        results
    }

    /// Like [`Self::delete_records`], which a mirror refuses.
    pub async fn trim_mirror(
        &self,
        partition: PartitionId,
        leader_epoch: LeaderEpoch,
        start: Offset,
        timeout: Duration,
    ) -> Result<(), ReplicationError> {
        self.trim_remote(partition, Some(start), Some(leader_epoch), timeout)
            .await?;
        let (deadline, (reply, response)) =
            (self.inner.ports.clock.now() + timeout, oneshot::channel());
        let trim = MirrorCommand::Trim {
            partition,
            leader_epoch,
            start,
            deadline,
            reply,
        };
        self.try_send(partition, Command::Mirror(trim))?;
        acknowledged(response, timeout).await.map(drop)
    }

    /// Describes a log, including the effect of all earlier appends.
    pub async fn mirror_log(&self, partition: PartitionId) -> Result<MirrorLog, ReplicationError> {
        let describe = |reply| Command::Mirror(MirrorCommand::Describe { partition, reply });
        self.ask(partition, describe).await
    }

    /// Truncates a log as [`crate::MirrorRole::rewind_to`] says, after the log store has kept the removed
    /// records. A log that was compacted beyond that offset is emptied. The call may be repeated.
    pub async fn rewind_mirror(
        &self,
        partition: PartitionId,
        leader_epoch: LeaderEpoch,
    ) -> Result<(), ReplicationError> {
        let step = |reply| {
            Command::Mirror(MirrorCommand::Rewind {
                partition,
                leader_epoch,
                reply,
            })
        };
        while !self.ask(partition, step).await? {}
        Ok(())
    }
}
