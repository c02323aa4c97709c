//! The follower role: fetch positions and the handling of fetch responses.

use std::time::Duration;

use rivven_core_types::transaction::Marker;
use rivven_core_types::{
    BrokerId, EpochEnd, LeaderEpoch, LogError, MonoTime, Offset, RecordBatch, ReplicaLog,
    split_stored_batches,
};

use super::compaction::COPY_AGAIN;
use super::partition::{PartitionReplica, Role};
use super::producers::ProducerTable;
use super::shortage::Delay;
use super::types::{FetchPosition, FetchReply, Output, ReplicaFetched};

/// The longest pauses after the first refused fetches in a leader epoch.
const FIRST_PAUSES: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(250)];

impl FetchPosition {
    /// Whether a response to this position also answers `other`.
    pub(crate) fn is_at(&self, other: &Self) -> bool {
        self.leader_epoch == other.leader_epoch
            && self.fetch_offset == other.fetch_offset
            && self.last_fetched_epoch == other.last_fetched_epoch
    }
}

impl PartitionReplica {
    /// The leader that this replica follows, if it is a follower.
    pub fn follows(&self) -> Option<BrokerId> {
        match &self.role {
            Role::Follower(follower) => Some(follower.leader),
            Role::Idle | Role::Leader(_) | Role::Offline(_) => None,
        }
    }

    /// Whether this follower is known to be so far behind that no write waits for it. Once its log
    /// end reaches the high watermark in the leader's last response, the leader may already have
    /// proposed it for the ISR, and commits then wait for it.
    pub fn catches_up(&self, log: &dyn ReplicaLog) -> bool {
        match &self.role {
            Role::Follower(f) => self.lacks_committed(f.leader_high_watermark, log),
            Role::Idle | Role::Leader(_) | Role::Offline(_) => false,
        }
    }

    /// Whether this follower is outside the committed ISR and its log ends below the leader's high
    /// watermark.
    pub fn lacks_committed(&self, leader_high_watermark: Offset, log: &dyn ReplicaLog) -> bool {
        self.follows().is_some()
            && !self.state.isr.contains(&self.me)
            && log.log_end() < leader_high_watermark
    }

    /// The end of the backoff after a rejected fetch, if it is still in the future.
    pub fn fetch_not_before(&self, now: MonoTime) -> Option<MonoTime> {
        match &self.role {
            Role::Follower(_) if self.is_delayed() => Some(now + self.settings.fetch_retry),
            Role::Follower(f) if f.retry_at > now => Some(f.retry_at),
            Role::Follower(_) | Role::Idle | Role::Leader(_) | Role::Offline(_) => None,
        }
    }

    /// The position to send in the next fetch.
    pub fn fetch_position(&self, log: &dyn ReplicaLog) -> FetchPosition {
        let durable_end = if self.is_probing(log) {
            Offset::ZERO
        } else {
            log.durable_end()
        };
        self.with_claim(FetchPosition {
            leader_epoch: self.state.leader_epoch,
            fetch_offset: log.log_end(),
            durable_end,
            last_fetched_epoch: log.last_epoch(),
            log_start: log.log_start(),
        })
    }

    /// Whether a fetch that was sent with the position `asked` still describes this follower.
    pub(super) fn is_current(&self, asked: &FetchPosition, log: &dyn ReplicaLog) -> bool {
        self.follows().is_some() && !self.is_delayed() && asked.is_at(&self.fetch_position(log))
    }

    /// Handles the response to the fetch that was sent with the position `asked`. The response is
    /// stale, and ignored, if the leader epoch or the log end has changed since.
    pub fn fetched(
        &mut self,
        now: MonoTime,
        asked: &FetchPosition,
        reply: FetchReply,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        if !self.is_current(asked, log) {
            return;
        }
        let has_claim = self.claim().is_some();
        let delay = match reply {
            FetchReply::Fetched(ReplicaFetched::Data { .. }) => Delay::Log,
            _ => Delay::Producers,
        };
        let result = match reply {
            FetchReply::OutOfRange { log_start, .. } if has_claim => {
                self.on_offer_declined(log_start, log)
            }
            FetchReply::Fetched(_) if has_claim => {
                self.back_off(now);
                Ok(())
            }
            FetchReply::Fetched(ReplicaFetched::Data {
                high_watermark,
                log_start,
                bytes,
            }) => self.append_fetched(now, high_watermark, log_start, bytes, log, out),
            FetchReply::Fetched(ReplicaFetched::Diverging { epoch, end }) => {
                self.truncate(epoch, end, log)
            }
            FetchReply::OutOfRange { log_start, .. } => self.on_out_of_range(now, log_start, log),
            FetchReply::Refused => {
                self.on_refusal(now);
                Ok(())
            }
        };
        if let Err(error) = result {
            // If a batch did not continue the log, the log is unchanged and the batch is fetched
            // again after the backoff. If the log failed, the replica is offline and the backoff
            // has no effect.
            let _mapped = self.delay_or_fail(&error, delay, log, out);
            self.back_off(now);
        }
    }

    /// Starts the backoff after a refused fetch. The first pauses in an epoch are short, because a
    /// new leader may merely have received the metadata later than this follower, and its first
    /// write waits for this follower's fetch.
    fn on_refusal(&mut self, now: MonoTime) {
        if let Role::Follower(follower) = &mut self.role {
            let longest = self.settings.fetch_retry;
            let shorter = FIRST_PAUSES.get(usize::from(follower.refusals));
            let shorter = shorter.filter(|pause| **pause < longest);
            follower.retry_at = now + *shorter.unwrap_or(&longest);
            follower.refusals += u8::from(shorter.is_some());
        }
    }

    fn back_off(&mut self, now: MonoTime) {
        let retry_at = now + self.settings.fetch_retry;
        if let Role::Follower(follower) = &mut self.role {
            follower.retry_at = retry_at;
        }
    }

    fn append_fetched(
        &mut self,
        now: MonoTime,
        leader_high_watermark: Offset,
        leader_log_start: Offset,
        bytes: bytes::Bytes,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), LogError> {
        if let Role::Follower(follower) = &mut self.role {
            follower.leader_high_watermark = leader_high_watermark;
        }
        // The response was corrupted in transit. Discard all of it and fetch again.
        let Ok(mut batches) = split_stored_batches(bytes) else {
            self.back_off(now);
            return Ok(());
        };
        // The leader may have merged the batches on both sides of this log's end into one gap.
        if let Some(first) = batches.first_mut()
            && let Some(rest) = first.gap_from(log.log_end())
        {
            *first = rest;
        }
        // Reject a batch from a future leader epoch. The batches before it are valid.
        let is_known = |batch: &&RecordBatch| {
            let epoch = batch.header().epoch();
            epoch.is_some_and(|epoch| epoch <= self.state.leader_epoch)
        };
        let known = batches.iter().take_while(is_known).count();
        let (known, unknown) = batches.split_at(known);
        // Append the batches before the next fetch offset reports them.
        let before = log.log_end();
        let appended = log.append_replicated_batches(known);
        let end = log.log_end();
        for batch in known {
            let header = batch.header();
            if header
                .end_offset()
                .is_some_and(|to| to > before && to <= end)
            {
                let marker = Marker::from_batch(batch).ok().flatten();
                self.producers
                    .record_stored(header, marker, self.promoted_in());
            }
        }
        // Batches that were appended before a failure also need a flush.
        if end > before {
            out.push(self.flush_request(log));
        }
        appended?;
        self.end_probing(log, out)?;
        if !unknown.is_empty() {
            self.back_off(now);
            return Ok(());
        }
        if leader_log_start > log.log_start() {
            log.trim_start(leader_log_start.min(log.log_end()))?;
        }
        let known = self.high_watermark;
        self.high_watermark = leader_high_watermark
            .min(log.log_end())
            .max(log.log_start());
        self.committed = self.committed.max(self.high_watermark);
        self.has_followed |= log.log_end() >= leader_high_watermark;
        if self.high_watermark > known {
            out.push(Output::HighWatermark);
        }
        Ok(())
    }

    /// Truncates the log where it diverges from the leader's, at the end of the greatest epoch that
    /// both have (KIP-279). This may take one fetch round for each epoch that only this log has.
    fn truncate(
        &mut self,
        leader_epoch: LeaderEpoch,
        leader_end: Offset,
        log: &mut dyn ReplicaLog,
    ) -> Result<(), LogError> {
        if leader_epoch == COPY_AGAIN {
            log.reset_for_copy(log.log_start(), leader_end)?;
            return self.after_truncation(log);
        }
        let log_end = log.log_end();
        let Some(target) = truncation_target(leader_epoch, leader_end, log) else {
            // The local records below the leader's log start may never have been committed, so they
            // and their producer state must be dropped.
            log.reset_to(leader_end.min(log_end))?;
            return self.after_truncation(log);
        };
        // After an unclean election, the truncated records may be the ones that replaced earlier
        // records in compaction. Only the leader still has those earlier records.
        let loses_committed = self.is_compacted && target < self.high_watermark;
        if target < log.cleaned_to() || loses_committed {
            log.reset_to(target.min(log.log_start()))?;
            return self.after_truncation(log);
        }
        if target <= log.log_start() {
            // No record remains. After an unclean election the leader may never have had the
            // records deleted here, and its batch boundaries may differ.
            log.reset_to(target)?;
        } else {
            // KAFKA-10706: truncate even if no record is above the target, to remove epochs without
            // records.
            let _end = log.truncate_to(target)?;
        }
        self.after_truncation(log)
    }

    fn on_out_of_range(
        &mut self,
        now: MonoTime,
        leader_start: Offset,
        log: &mut dyn ReplicaLog,
    ) -> Result<(), LogError> {
        // An empty log can be reset safely, even if its end offset or last epoch is beyond the
        // leader's.
        let empty = log.log_start() == log.log_end();
        if leader_start > log.log_end() || empty {
            // KAFKA-9491: the high watermark must move with the log start.
            log.reset_to(leader_start)?;
            return self.after_truncation(log);
        }
        // Truncating by offset alone would lose data. A later fetch resolves this by epoch.
        self.back_off(now);
        Ok(())
    }

    pub(super) fn after_truncation(&mut self, log: &dyn ReplicaLog) -> Result<(), LogError> {
        // The producer table must not keep truncated records, so a failure to rebuild it delays
        // the replica or takes it offline.
        self.producers =
            ProducerTable::rebuild(self.settings.max_producers, self.promoted_in(), log)?;
        self.high_watermark = self.high_watermark.min(log.log_end()).max(log.log_start());
        self.committed = self.committed.min(log.log_end());
        Ok(())
    }
}

/// Where a log diverges from that of a leader whose epoch `leader_epoch` ends at `leader_end`.
/// `None` if the leader has deleted all records of this log's epochs.
pub(super) fn truncation_target(
    leader_epoch: LeaderEpoch,
    leader_end: Offset,
    log: &dyn ReplicaLog,
) -> Option<Offset> {
    match log.epoch_end(leader_epoch) {
        Some(EpochEnd { epoch, end }) if epoch == leader_epoch => {
            Some(end.min(leader_end).min(log.log_end()))
        }
        Some(EpochEnd { end, .. }) => Some(end.min(log.log_end())),
        // All local epochs are above the epoch that the leader returned, and the leader has none of
        // them, so the logs share nothing. Truncating only to the leader's end offset might never
        // remove anything.
        None if leader_epoch.get() >= 0 => Some(log.log_start().min(leader_end)),
        None => None,
    }
}
