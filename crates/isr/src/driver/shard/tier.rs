//! A shard's part in tiering: what retention may delete, reads for uploads, and the check of a new leader's log.

use rivven_core_types::{LeaderEpoch, Offset, PartitionId};

use super::committed_tail;
use super::replicas::Replicas;
use crate::core::PartitionReplica;
use crate::core::deletion::Deletable;
use crate::driver::api::cleaner::Cleanup;
use crate::driver::command::{Command, Export};

/// What a log's settings may delete, and the offset below which its records go anyway.
pub(super) fn deletable(cleanup: &Cleanup, core: &PartitionReplica) -> (Deletable, Offset) {
    let (state, is_short) = (core.record(), cleanup.is_disk_short());
    let tier = cleanup.tier().filter(|_| core.check_leader(None).is_ok());
    let limits = tier
        .map(|tier| tier.local_limits(state.id, state.leader_epoch))
        .unwrap_or_default();
    let deletable = match limits.uploaded {
        // This holds on a full disk too. A replica that lacks these batches would store their retries twice.
        Some(end) => Deletable::Tiered(
            core.first_retriable_batch(limits.recent)
                .map_or(end, |first| first.min(end)),
        ),
        None if !cleanup.of(state.id.topic).delete || cleanup.is_held() => Deletable::Nothing,
        None if is_short => Deletable::Committed,
        None => Deletable::Stable,
    };
    (deletable, limits.expired.min(core.high_watermark()))
}

/// Answers a read, after another thread has loaded its records if they are not in memory.
pub(super) fn export(replicas: &mut Replicas, mut export: Box<Export>) {
    let (partition, request) = (export.partition, export.request);
    let replica = replicas
        .logs()
        .get(partition)
        .filter(|_| request.max_bytes > 0);
    let Some(job) = replica
        .filter(|_| !export.is_read_ahead)
        .and_then(|replica| replica.log.read_ahead(request.from, request.max_bytes))
    else {
        let eviction =
            replica.and_then(|replica| replica.log.evict_behind(request.from, request.max_bytes));
        let trimmed_to = replicas.trims().goal(partition);
        let exported = replicas.drive(partition, |core, log, _view, _now, out| {
            let mut exported = core.export(&request, log, out)?;
            // A copy cannot count on records whose deletion has begun.
            let doomed_to = trimmed_to.min(core.high_watermark());
            exported.local_start = exported.local_start.max(doomed_to);
            Ok(exported)
        });
        if let Some(evict) = eviction {
            replicas
                .context()
                .disk
                .spawn("isr-read", Box::pin(async move { evict() }));
        }
        return drop(export.reply.send(exported.flatten()));
    };
    export.is_read_ahead = true;
    let queue = replicas.context().queue.clone();
    let work = async move {
        job();
        if let Some(queue) = queue.upgrade() {
            let _stopped = queue.send(Command::Export(export)).await;
        }
    };
    replicas.context().disk.spawn("isr-read", Box::pin(work));
}

/// Restarts the log of the designated leader of `epoch` at the remote end, unless it continues the remote log.
/// Each call hands a part of its own records to the log store first. The replica is delayed until the last one.
pub(super) fn prepare_leader(replicas: &mut Replicas, partition: PartitionId, epoch: LeaderEpoch) {
    let Some(tier) = replicas.context().cleanup.tier() else {
        return;
    };
    let remote = tier.log(partition).unwrap_or_default();
    let compared = replicas.drive(partition, |core, log, _view, _now, out| {
        let is_new = epoch >= core.record().leader_epoch && core.check_leader(Some(epoch)).is_err();
        is_new
            .then(|| core.compare_with_remote(&remote, log, out))
            .flatten()
            .map(|from| (from, log.log_end()))
    });
    let Ok(Some((from, old_end))) = compared else {
        return;
    };
    if from < old_end {
        match committed_tail::copy_step(replicas, partition, (epoch, from)) {
            Ok(Some(_is_kept)) => {}
            Ok(None) | Err(rivven_core_types::LogError::NoDescriptor(_)) => return,
            Err(error) => {
                tracing::error!(%partition, %error, "cannot keep a copy of truncated records")
            }
        }
    }
    replicas.end_trims(partition);
    let restarted = replicas.drive(partition, |core, log, _view, _now, out| {
        core.restart_at(remote.end(), log, out)
    });
    if matches!(restarted, Ok(Ok(()))) && old_end > Offset::ZERO {
        tracing::warn!(%partition, %old_end, remote_end = %remote.end(), "a new leader lacks tiered records, and continues behind them");
    }
}

/// Lets a replica that has just become the leader write the markers that it lacks, before it takes any write.
pub(super) fn restore_markers(replicas: &mut Replicas, partition: PartitionId) {
    let Some(tier) = replicas.context().cleanup.tier() else {
        return;
    };
    let markers = tier.late_markers(partition);
    if markers.is_empty() {
        return;
    }
    let remote_end = tier.log(partition).unwrap_or_default().end();
    let wall = replicas.context().clock.wall();
    let written = replicas.drive(partition, |core, log, _view, _now, out| {
        core.restore_markers(&markers, remote_end, wall, log, out)
    });
    match written.flatten() {
        Ok(0) => {}
        Ok(count) => {
            tracing::warn!(%partition, count, "a new leader lacks the markers of tiered transactions, and writes them again")
        }
        Err(error) => {
            tracing::error!(%partition, %error, "cannot write the markers of tiered transactions")
        }
    }
}
