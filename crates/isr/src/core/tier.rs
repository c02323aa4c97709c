//! A partition whose older records are in a bucket (`docs/decisions/0032-history-and-backups-in-a-bucket.md`).
#![cfg_attr(
    not(feature = "tokio"),
    allow(dead_code, reason = "only the driver knows the bucket")
)]

pub use rivven_core_types::remote::{ExportRequest, Exported};
use rivven_core_types::remote::{LateMarker, RemoteLog};
use rivven_core_types::{
    LeaderEpoch, LogError, Offset, ReplicaLog, UnixMillis, aborted_transactions,
};

use super::partition::PartitionReplica;
use super::shortage::Delay;
use super::types::Output;
use crate::error::ReplicationError;

/// Whether a log continues a copy that ends at `end` in `last_epoch`.
fn continues(log: &dyn ReplicaLog, end: Offset, last_epoch: Option<LeaderEpoch>) -> bool {
    let has_epoch = |epoch| {
        log.epoch_end(epoch)
            .is_some_and(|own| own.epoch == epoch && own.end >= end)
    };
    log.log_start() >= end || log.log_end() >= end && last_epoch.is_none_or(has_epoch)
}

impl PartitionReplica {
    pub(crate) fn export(
        &mut self,
        request: &ExportRequest,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<Exported, ReplicationError> {
        let leader = self.check_leader(Some(request.leader_epoch))?;
        if self.may_be_rolled_back(leader) {
            return Err(ReplicationError::OffsetNotAvailable);
        }
        self.check_restored()?;
        let mut exported = Exported::default();
        exported.diverges = !continues(log, request.from, request.last_epoch);
        exported.local_start = log.log_start();
        exported.stable = self.last_stable_offset(log);
        exported.end = self.knows_end(leader).then_some(self.high_watermark);
        exported.cleaned_to = log.cleaned_to();
        exported.horizon = log.tombstone_horizon();
        let from = request.from.max(log.log_start());
        let to = request
            .to
            .unwrap_or(exported.stable)
            .min(self.high_watermark);
        if from < to && request.max_bytes > 0 && !exported.diverges {
            let read = log.read(from, to, request.max_bytes);
            let read = read
                .and_then(|slice| Ok((slice.bytes, aborted_transactions(log, from, slice.next)?)));
            (exported.bytes, exported.aborted) =
                read.map_err(|error| self.on_log_error(&error, out))?;
        }
        Ok(exported)
    }

    /// Keeps a designated leader from leading while its log does not continue the remote one, whose
    /// records are all committed. Returns the offset from which its own records may differ.
    pub(crate) fn compare_with_remote(
        &mut self,
        remote: &RemoteLog,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Option<Offset> {
        self.delay = self.delay.min(Delay::Producers);
        if self.is_offline()
            || continues(
                log,
                remote.end(),
                remote.chains.last().map(|chain| chain.last_epoch),
            )
        {
            return None;
        }
        self.leave_role(out);
        self.delay = Delay::Remote;
        Some(if log.log_end() < remote.end() {
            self.high_watermark
        } else {
            log.log_start()
        })
    }

    /// Whether the transaction that `late` ends has no marker in this log.
    fn lacks(&self, late: &LateMarker, remote_end: Offset, log: &dyn ReplicaLog) -> bool {
        let end = late.offset.checked_add(1).unwrap_or(Offset::MAX);
        let transactions = self.producers.transactions();
        let id = late.marker.producer.id;
        // An earlier leader may have written it again. It must not end a later transaction.
        let is_replaced = transactions
            .last_marker(id)
            .is_some_and(|last| last.offset >= remote_end);
        let has_later = transactions
            .open_of(id)
            .is_some_and(|open| open.first >= remote_end);
        !continues(log, end, Some(late.leader_epoch)) && !is_replaced && !has_later
    }

    /// On a leader, writes the markers of tiered transactions that an unclean election has lost. A copy of the
    /// partition would otherwise end such a transaction with the producer's next marker. Returns their number.
    pub(crate) fn restore_markers(
        &mut self,
        markers: &[LateMarker],
        remote_end: Offset,
        wall: UnixMillis,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<usize, ReplicationError> {
        // A mirror copies the markers again.
        if self.check_leader(None).is_err() || self.has_copied_producers() {
            return Ok(0);
        }
        let mut count = 0;
        for late in markers {
            if self.lacks(late, remote_end, log)
                && let Ok(batch) = late.marker.to_batch(wall)
            {
                let batch = batch.restamped(log.log_end(), self.state.leader_epoch);
                self.append_unchecked(&[batch], log, out)?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Empties the log, and lets the replica lead from the remote end.
    pub(crate) fn restart_at(
        &mut self,
        remote_end: Offset,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), LogError> {
        log.reset_to(remote_end)
            .inspect_err(|error| drop(self.delay_or_fail(error, Delay::Remote, log, out)))?;
        (self.delay, self.high_watermark) = (Delay::Producers, remote_end);
        Ok(())
    }
}
