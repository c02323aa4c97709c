//! A partition that copies one of another cluster, and its promotion
//! (`docs/decisions/0031-mirrors-keep-offsets.md`).
#![cfg_attr(
    not(feature = "tokio"),
    allow(dead_code, reason = "only the driver knows the mirrors")
)]

use rivven_core_types::transaction::{Marker, Outcome};
use rivven_core_types::{
    BatchHeader, LeaderEpoch, LogError, MonoTime, Offset, RecordBatch, ReplicaLog, UnixMillis,
};

use super::partition::{PartitionReplica, Role};
use super::producers::SequenceCheck;
use super::producers::promotion::AT_PROMOTION;
use super::purgatory::{AckId, Waiting};
use super::shortage::Delay;
use super::transactions::{OpenTransaction, WriteKind};
use super::types::{Acks, ClusterView, Output};
use crate::error::ReplicationError;

/// What the metadata says of a partition that is a mirror, or was one. The default is a running mirror.
/// Each change must come with a new leader epoch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorRole {
    /// The first leader epoch in which the partition takes writes. It must stay set afterwards.
    pub promoted_in: Option<LeaderEpoch>,
    /// The offset at which the leader must truncate its log. It serves nothing while this is set. The
    /// controller must treat the truncation as an unclean election.
    pub rewind_to: Option<Offset>,
    /// Whether the records come from a backup. Clients then get retriable errors until the promotion.
    pub is_restore: bool,
    /// The log may yet be truncated at this offset or above, so compaction stays below it while the disk has
    /// room. A change of it needs no new leader epoch.
    pub cleans_below: Option<Offset>,
}

/// Whether a partition is a mirror or was one, and whether its leader must truncate first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MirrorPhase {
    Never,
    Serving,
    Rewinding,
    Restoring,
}

/// The log of a mirror's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct MirrorLog {
    /// The leader epoch.
    pub leader_epoch: LeaderEpoch,
    /// The log start offset.
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The log end offset.
    pub end: Offset,
    /// The end of the copied records, once they are committed and the partition takes writes.
    pub cut_over: Option<Offset>,
}

/// Batches of a mirror's source. Each must begin where the one before it ends.
#[derive(Debug)]
pub(crate) struct CopyIn<'a> {
    pub(crate) id: AckId,
    pub(crate) leader_epoch: LeaderEpoch,
    pub(crate) batches: &'a [RecordBatch],
    pub(crate) deadline: MonoTime,
}

impl PartitionReplica {
    pub(crate) fn is_mirror(&self) -> bool {
        self.mirror != MirrorPhase::Never && self.promoted_in().is_none()
    }

    pub(super) fn promoted_in(&self) -> Option<LeaderEpoch> {
        (self.promotion_epoch.get() > 0).then_some(self.promotion_epoch)
    }

    /// Whether the producer table has the ids of another cluster.
    pub(crate) fn has_copied_producers(&self) -> bool {
        let is_cleared = |epoch| self.producers.is_cleared_for(epoch);
        self.mirror != MirrorPhase::Never && !self.promoted_in().is_some_and(is_cleared)
    }

    /// Call it before [`Self::apply`], with metadata that is at least as new as that partition state.
    pub(crate) fn set_mirror(
        &mut self,
        role: Option<MirrorRole>,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let before = self.promoted_in();
        self.mirror = match role {
            None => MirrorPhase::Never,
            Some(MirrorRole {
                is_restore: true,
                promoted_in: None,
                ..
            }) => MirrorPhase::Restoring,
            Some(MirrorRole {
                rewind_to: None, ..
            }) => MirrorPhase::Serving,
            Some(_) => MirrorPhase::Rewinding,
        };
        self.promotion_epoch = role
            .and_then(|role| role.promoted_in)
            .unwrap_or(LeaderEpoch::new(0));
        // The table of a log that was just opened mixes the producers of both clusters.
        let is_mixed = self.promoted_in() > before
            && log.last_epoch() >= self.promoted_in()
            && self.has_copied_producers();
        if is_mixed && let Err(error) = self.after_truncation(log) {
            let _mapped = self.delay_or_fail(&error, Delay::Producers, log, out);
        }
    }

    /// Handles a client's write or a coordinator's marker while [`Self::has_copied_producers`].
    pub(super) fn check_write_to_mirror(
        &self,
        kind: WriteKind,
    ) -> Result<SequenceCheck, ReplicationError> {
        match kind {
            _ if !self.is_mirror() => Err(self.not_leader()),
            // The transaction's records here are given up, or the source ends them.
            WriteKind::Marker { .. } => Ok(SequenceCheck::Duplicate {
                base: Offset::ZERO,
                end: Offset::ZERO,
            }),
            _ if self.mirror == MirrorPhase::Restoring => Err(self.not_leader()),
            _ => Err(ReplicationError::ReadOnlyMirror),
        }
    }

    /// Refuses a client's read of a log that is being restored. It would take that log's end for the real one.
    pub(super) fn check_restored(&self) -> Result<(), ReplicationError> {
        (self.mirror != MirrorPhase::Restoring)
            .then_some(())
            .ok_or(ReplicationError::OffsetNotAvailable)
    }

    pub(crate) fn check_copier(&self, epoch: LeaderEpoch) -> Result<(), ReplicationError> {
        let _leads = self.check_leader(Some(epoch))?;
        let refusal = ReplicationError::InvalidRequest("the partition is not a mirror");
        self.is_mirror().then_some(()).ok_or(refusal)
    }

    /// Appends batches at the offsets that they have. An [`Output::Ack`] follows once the whole log
    /// is committed.
    pub(crate) fn append_copies(
        &mut self,
        now: MonoTime,
        copy: &CopyIn<'_>,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplicationError> {
        self.check_copier(copy.leader_epoch)?;
        if self.is_under_min_isr() {
            return Err(ReplicationError::NotEnoughReplicas {
                in_sync: self.state.isr.len(),
                required: self.min_isr(),
            });
        }
        let base = log.log_end();
        let follow = |end, batch: &RecordBatch| {
            batch
                .header()
                .end_offset()
                .filter(|_| batch.header().base() == Some(end))
        };
        let required = copy.batches.iter().try_fold(base, follow);
        let required = required.ok_or(ReplicationError::InvalidRequest(
            "a copied batch does not begin at the log end",
        ))?;
        // The source sends lost offsets first in a fetch. Its producer's next marker may have another outcome.
        let headers = copy.batches.iter().map(RecordBatch::header);
        let has_lost = headers
            .take_while(|header| header.is_gap())
            .any(BatchHeader::is_lost);
        // A restore knows the outcomes.
        let is_restore = self.mirror == MirrorPhase::Restoring;
        if has_lost && !is_restore && self.producers.transactions().open_count() > 0 {
            return Err(ReplicationError::InvalidRequest(
                "the source has skipped the next offsets, which may have ended a transaction; the copy goes on \
                 once `topic delete-records` has removed them and all earlier records at the source",
            ));
        }
        self.append_unchecked(copy.batches, log, out)?;
        let waiting = Waiting {
            id: copy.id,
            required,
            base,
            since: now,
            deadline: copy.deadline,
        };
        self.await_ack(Acks::All, waiting, log, out);
        self.advance_high_watermark(now, view, log, out);
        Ok(())
    }

    /// Appends batches that have their offsets already.
    pub(super) fn append_unchecked(
        &mut self,
        batches: &[RecordBatch],
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplicationError> {
        if batches.is_empty() {
            return Ok(());
        }
        let epoch = self.state.leader_epoch;
        let base = |batch: &RecordBatch| batch.header().base().unwrap_or_default();
        let appended = if batches.iter().all(|batch| batch.header().is_dense()) {
            log.append_batches_as_leader(epoch, batches)
        } else {
            // Only this call takes batches that lack records, and it needs a copy of their bytes.
            let stamped: Vec<_> = batches
                .iter()
                .map(|batch| batch.restamped(base(batch), epoch))
                .collect();
            log.append_replicated_batches(&stamped)
        };
        for batch in batches
            .iter()
            .take_while(|batch| base(batch) < log.log_end())
        {
            self.producers.record_batch(batch, base(batch));
        }
        out.extend([Output::Appended, self.flush_request(log)]);
        appended.map_err(|error| self.on_log_error(&error, out))
    }

    /// On a promoted leader, aborts the source's open transactions and forgets its producers. Returns
    /// those transactions. Call it after each step while [`Self::has_copied_producers`].
    pub(crate) fn take_over(
        &mut self,
        wall: UnixMillis,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Vec<OpenTransaction> {
        self.producers.close_deleted(log.log_start());
        let leader_epoch = self.state.leader_epoch;
        let leads =
            |epoch: &LeaderEpoch| *epoch <= leader_epoch && matches!(self.role, Role::Leader(_));
        let Some(promoted_in) = self.promoted_in().filter(leads) else {
            return Vec::new();
        };
        let open = self.producers.transactions().all_open();
        let mut open: Vec<_> = open
            .filter_map(|open| self.open_transaction(open.producer.id))
            .collect();
        open.retain(|transaction| {
            let marker = Marker::new(transaction.producer, AT_PROMOTION, Outcome::Abort);
            marker.to_batch(wall).is_ok_and(|batch| {
                let batch = batch.restamped(log.log_end(), leader_epoch);
                self.append_unchecked(&[batch], log, out).is_ok()
            })
        });
        if self.producers.transactions().open_count() == 0 {
            self.producers.clear_for(promoted_in);
        }
        open
    }

    pub(crate) fn mirror_log(&self, log: &dyn ReplicaLog) -> Result<MirrorLog, ReplicationError> {
        let leader = self.check_leader(None)?;
        let is_final = !self.has_copied_producers() && self.knows_end(leader);
        let copied_end = |promoted_in: LeaderEpoch| {
            let before = log.epoch_end(LeaderEpoch::new(promoted_in.get() - 1));
            before.map_or_else(|| log.log_start(), |before| before.end)
        };
        Ok(MirrorLog {
            leader_epoch: self.state.leader_epoch,
            start: log.log_start(),
            stable: self.last_stable_offset(log),
            end: log.log_end(),
            cut_over: self.promoted_in().filter(|_| is_final).map(copied_end),
        })
    }

    /// Where the designated leader of `epoch` must truncate its log. Zero means that it starts anew.
    pub(crate) fn rewind_target(
        &self,
        epoch: LeaderEpoch,
        role: Option<MirrorRole>,
        log: &dyn ReplicaLog,
    ) -> Result<Offset, ReplicationError> {
        self.check_epoch(Some(epoch))?;
        let waits = self.state.leader == Some(self.me)
            && matches!(self.role, Role::Idle)
            && self.mirror == MirrorPhase::Rewinding
            && !self.is_delayed();
        let end = role
            .and_then(|role| role.rewind_to)
            .filter(|_| waits)
            .ok_or_else(|| self.not_leader())?;
        // Compaction may have replaced earlier records by those that are removed.
        if log.cleaned_to() > end.max(log.log_start()) {
            return Ok(Offset::ZERO);
        }
        // Nothing copies a promoted log again, so it keeps its offsets even if it is left empty.
        if self.promoted_in().is_some() {
            return Ok(end.max(log.log_start()));
        }
        Ok(if log.log_start() < end {
            end
        } else {
            Offset::ZERO
        })
    }

    /// Truncates the log at [`Self::rewind_target`].
    pub(crate) fn rewind(
        &mut self,
        target: Offset,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplicationError> {
        let truncated: Result<(), LogError> = match target {
            Offset::ZERO => log.reset_to(target),
            _ => log.truncate_to(target).map(drop),
        };
        let rebuilt = truncated.and_then(|()| self.after_truncation(log));
        rebuilt.map_err(|error| self.delay_or_fail(&error, Delay::Producers, log, out))
    }
}
