//! Deleting records at the start of the log, by retention or on request (KIP-107).
//!
//! The leader deletes only below its high watermark, and followers adopt its log start from fetch
//! responses. No log start is therefore beyond the log end of a future leader, even one whose high
//! watermark lags. Retention also stops at the last stable offset, but a request does not.
//!
//! Retention does not wait for a transaction while space is short, or while the ISR is too small to
//! take a marker. Followers with full disks leave the ISR, and free space only when the leader does.

use rivven_core_types::{LogError, MonoTime, Offset, ReplicaLog, ScrubOutcome, UnixMillis};

use super::partition::{PartitionReplica, Role};
use super::purgatory::{AckId, Waiting};
use super::types::Output;
use crate::error::ReplicationError;

/// A request to delete the oldest records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeleteIn {
    /// An id chosen by the caller, returned in [`Output::Ack`].
    pub id: AckId,
    /// The first offset to keep; `None` means the high watermark.
    pub before: Option<Offset>,
    /// When to stop waiting for the in-sync replicas to delete the records.
    pub deadline: MonoTime,
}

/// What retention may delete on a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(
    not(feature = "tokio"),
    allow(dead_code, reason = "only the driver knows the policy and the disk")
)]
pub(crate) enum Deletable {
    Nothing,
    /// The records below the last stable offset.
    Stable,
    /// The records below the high watermark.
    Committed,
    /// The records below this offset, which are in a bucket.
    Tiered(Offset),
}

impl PartitionReplica {
    /// Deletes committed records. An [`Output::Ack`] with the new log start follows once every
    /// member of the ISR and the ELR has deleted them too, so that no clean election can bring them
    /// back.
    pub fn delete_records(
        &mut self,
        now: MonoTime,
        input: DeleteIn,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        if let Err(error) = self.try_delete(now, input, log, out) {
            out.push(Output::Ack {
                id: input.id,
                result: Err(error),
            });
        }
    }

    /// Acknowledges a valid deletion, and leaves its records in place. The [`Output::Ack`] has the requested start
    /// as its base. Returns `false`, and does nothing, if the deletion would fail or remove no record.
    #[cfg(feature = "tokio")]
    pub(crate) fn defer_deletion(
        &self,
        input: DeleteIn,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> bool {
        let base = input.before.unwrap_or(self.high_watermark);
        let log_start = log.log_start();
        if self.check_leader(None).is_err() || base <= log_start || base > self.high_watermark {
            return false;
        }
        out.push(Output::Ack {
            id: input.id,
            result: Ok(super::types::Acked { base, log_start }),
        });
        true
    }

    fn try_delete(
        &mut self,
        now: MonoTime,
        input: DeleteIn,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplicationError> {
        let leader = self.check_leader(None)?;
        let before = input.before.unwrap_or(self.high_watermark);
        if before > self.high_watermark {
            return Err(ReplicationError::OffsetOutOfRange {
                requested: before,
                log_start: log.log_start(),
                log_end: self.high_watermark,
            });
        }
        if leader.waiting.trimmed.len() >= self.settings.max_pending_acks {
            return Err(ReplicationError::Overloaded {
                queue: "pending deletions",
            });
        }
        log.trim_start(before)
            .map_err(|error| self.on_log_error(&error, out))?;
        let waiting = Waiting {
            id: input.id,
            required: log.log_start().min(before),
            base: before,
            since: now,
            deadline: input.deadline,
        };
        if let Role::Leader(leader) = &mut self.role {
            leader.waiting.trimmed.insert(waiting);
        }
        out.push(Output::Appended);
        self.complete_trimmed(log, out);
        Ok(())
    }

    /// The lowest log start in the ISR and the ELR, as far as this leader knows.
    fn low_watermark(&self, log: &dyn ReplicaLog) -> Offset {
        let Role::Leader(leader) = &self.role else {
            return Offset::ZERO;
        };
        let electable = self.state.isr.iter().chain(&self.state.elr);
        let starts = electable.filter(|b| **b != self.me).map(|b| {
            let progress = leader.remotes.get(*b).and_then(|remote| remote.progress);
            progress.map_or(Offset::ZERO, |p| p.log_start)
        });
        starts.fold(log.log_start(), Offset::min)
    }

    /// Whether the last stable offset rests on a deletion that the next leader may lack.
    pub(super) fn may_lose_stable_offset(&self, log: &dyn ReplicaLog) -> bool {
        let first = self
            .producers
            .transactions()
            .first_unstable(self.high_watermark);
        first.is_some_and(|first| first.max(self.low_watermark(log)) < log.log_start())
    }

    /// Acknowledges the deletions that every member of the ISR and the ELR has applied.
    pub(crate) fn complete_trimmed(&mut self, log: &dyn ReplicaLog, out: &mut Vec<Output>) {
        if !matches!(&self.role, Role::Leader(leader) if !leader.waiting.trimmed.is_empty()) {
            return;
        }
        let reached = self.low_watermark(log);
        let Role::Leader(leader) = &mut self.role else {
            return;
        };
        while let Some(w) = leader.waiting.trimmed.pop_reached(reached) {
            out.push(super::leader::ack(&w, log));
        }
    }

    /// Applies the retention settings and expires idle producers. Returns whether the log start
    /// moved. A follower deletes only what its leader has deleted, but rolls its segments as the
    /// leader does so that it can free them.
    pub fn apply_retention(
        &mut self,
        now: MonoTime,
        wall: UnixMillis,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> bool {
        self.apply_retention_to(Deletable::Stable, now, wall, log, out)
    }

    /// Like [`PartitionReplica::apply_retention`], but deletes only what is `deletable`.
    pub(crate) fn apply_retention_to(
        &mut self,
        deletable: Deletable,
        now: MonoTime,
        wall: UnixMillis,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> bool {
        let Some(limit) = self.begin_retention(deletable, now, log) else {
            return false;
        };
        let before = log.log_start();
        match log.apply_retention(wall, limit) {
            Ok(start) if start > before => {
                out.push(Output::Appended);
                true
            }
            Ok(_) => false,
            Err(error) => {
                let _mapped = self.on_log_error(&error, out);
                false
            }
        }
    }

    /// Expires idle producers, and returns the offset below which retention may delete.
    pub(crate) fn begin_retention(
        &mut self,
        deletable: Deletable,
        now: MonoTime,
        log: &dyn ReplicaLog,
    ) -> Option<Offset> {
        let takes_markers = self.has_authority && !self.is_under_min_isr();
        let limit = match (&self.role, deletable) {
            (Role::Follower(_), _) | (Role::Leader(_), Deletable::Nothing) => log.log_start(),
            (Role::Leader(_), Deletable::Tiered(end)) => end.min(self.high_watermark),
            // A mirror deletes what its source has deleted.
            (Role::Leader(_), _) if self.is_mirror() => log.log_start(),
            (Role::Leader(_), Deletable::Stable) if takes_markers => self.last_stable_offset(log),
            (Role::Leader(_), _) => self.high_watermark,
            (Role::Idle | Role::Offline(_), _) => return None,
        };
        self.producers.forget_silent(now, log.log_end());
        Some(limit)
    }

    /// Handles the end of a trim that the driver has made through [`ReplicaLog::background_trim`].
    #[cfg(feature = "tokio")]
    pub(crate) fn trimmed(
        &mut self,
        result: Result<(), LogError>,
        log: &dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        self.high_watermark = self.high_watermark.max(log.log_start());
        match (result, &self.role) {
            (Ok(()), Role::Leader(_)) => out.push(Output::Appended),
            (Ok(()), _) => {}
            // A follower must not report a log start that may not be durable.
            (Err(error), Role::Follower(_)) => {
                let _mapped = self.delay_or_fail(&error, super::shortage::Delay::Log, log, out);
            }
            (Err(error), _) => {
                let _mapped = self.on_log_error(&error, out);
            }
        }
    }

    /// Whether [`PartitionReplica::fetched`] would adopt the log start in a response to `asked`.
    #[cfg(feature = "tokio")]
    pub(crate) fn adopts_log_start(
        &self,
        asked: &super::FetchPosition,
        log: &dyn ReplicaLog,
    ) -> bool {
        self.is_current(asked, log) && self.claim().is_none()
    }

    /// Handles the result of a scrub job, which checks a range of the log for corruption.
    /// Corruption takes the replica offline.
    pub fn scrubbed(
        &mut self,
        generation: u64,
        outcome: ScrubOutcome,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        let found: Result<(), LogError> = log.finish_scrub(generation, outcome);
        if let Err(error) = found {
            let _mapped = self.on_log_error(&error, out);
        }
    }
}
