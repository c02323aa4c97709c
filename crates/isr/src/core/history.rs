//! Keeps the log of a deposed leader from winning an election by its last epoch.
//!
//! A leader can commit the records of an earlier epoch without writing any. The leader of an epoch
//! in between may have other records at those offsets, which were never committed (Raft paper,
//! figure 8). Its log has the higher last epoch, so the records alone would make it the longest.
//!
//! A replica whose last records may be committed in that way therefore saves the present epoch, its
//! *matched epoch*, before it counts for the commit. A follower's fetches until then are *probes*:
//! the leader compares the logs and responds, but records no progress.

use rivven_core_types::{LeaderEpoch, LogError, Offset, RecoveryState, ReplicaLog};
use serde::{Deserialize, Serialize};

use super::partition::{PartitionReplica, Role};
use super::types::{FetchPosition, Output};

/// Maximum number of leader epochs in a summary. Logs that diverge earlier count as matching.
const MAX_EPOCHS: usize = 16;

/// Whether another leader epoch lies between a log's last one and the present one.
fn skips_an_epoch(last: Option<LeaderEpoch>, present: LeaderEpoch) -> bool {
    last.and_then(LeaderEpoch::next)
        .is_some_and(|next| next < present)
}

impl FetchPosition {
    /// A probe reports no durable records, so that a leader of an earlier release waits too.
    pub(crate) fn is_probe(&self) -> bool {
        self.durable_end == Offset::ZERO
            && self.fetch_offset > Offset::ZERO
            && skips_an_epoch(self.last_fetched_epoch, self.leader_epoch)
    }
}

impl PartitionReplica {
    /// Whether this log's last records may become committed while a deposed leader has others.
    fn has_contested_tail(&self, log: &dyn ReplicaLog) -> bool {
        self.high_watermark < log.log_end()
            && skips_an_epoch(log.last_epoch(), self.state.leader_epoch)
    }

    /// Whether this follower must save its matched epoch before it reports progress.
    pub(crate) fn is_probing(&self, log: &dyn ReplicaLog) -> bool {
        matches!(&self.role, Role::Follower(follower) if !follower.has_saved_match)
            && self.has_contested_tail(log)
    }

    /// Whether the leader takes this follower's fetches for probes until its first flush.
    pub(super) fn resembles_probe(&self, log: &dyn ReplicaLog) -> bool {
        log.durable_end() == Offset::ZERO
            && self.follows().is_some()
            && skips_an_epoch(log.last_epoch(), self.state.leader_epoch)
    }

    /// Call it when a response has shown that this follower's log matches the leader's, before the
    /// high watermark moves.
    pub(super) fn end_probing(
        &mut self,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> Result<(), LogError> {
        if !self.is_probing(log) {
            return Ok(());
        }
        log.save_matched_epoch(self.state.leader_epoch)?;
        if let Role::Follower(follower) = &mut self.role {
            follower.has_saved_match = true;
        }
        out.push(Output::Progress);
        Ok(())
    }

    /// Adds this leader's epoch to its log.
    pub(super) fn begin_epoch(&self, log: &mut dyn ReplicaLog) -> Result<(), LogError> {
        let epoch = self.state.leader_epoch;
        // A replica whose records an unclean election gives up may have a higher last epoch too.
        let gives_up_others = self.state.recovery == RecoveryState::Recovering
            && skips_an_epoch(log.last_epoch(), epoch);
        let has_rivals = self.state.replicas.len() > 1;
        if !(has_rivals && (self.has_contested_tail(log) || gives_up_others)) {
            return log.assign_epoch_lazily(epoch, log.log_end());
        }
        // The entry in the epoch table serves a controller that compares only the last epochs. It is
        // not enough, because the next leader makes this log drop it.
        log.save_matched_epoch(epoch)?;
        log.assign_epoch(epoch, log.log_end())
    }

    /// Summarizes this replica's log, for an election among replicas that may lack committed records.
    ///
    /// # Errors
    /// A [shortage](LogError::is_shortage) keeps it from reading the log's matched epoch.
    pub fn history(&self, log: &dyn ReplicaLog) -> Result<LogHistory, LogError> {
        LogHistory::of(log, self.committed_end(log))
    }
}

/// A summary of a replica's log, from [`PartitionReplica::history`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LogHistory {
    last_epoch: Option<LeaderEpoch>,
    matched_epoch: Option<LeaderEpoch>,
    committed_end: Offset,
    log_end: Offset,
    /// The epochs that have records, each with its first offset. The newest comes first.
    epochs: Vec<(LeaderEpoch, Offset)>,
}

impl LogHistory {
    fn of(log: &dyn ReplicaLog, committed_end: Offset) -> Result<Self, LogError> {
        let mut epochs = Vec::new();
        let mut next = log.last_epoch().and_then(|last| log.epoch_end(last));
        while let Some(current) = next
            && epochs.len() < MAX_EPOCHS
        {
            let earlier = LeaderEpoch::new(current.epoch.get().saturating_sub(1));
            next = log.epoch_end(earlier).filter(|it| it.epoch < current.epoch);
            let start = next.map_or_else(|| log.log_start(), |it| it.end);
            if start < current.end {
                epochs.push((current.epoch, start));
            }
        }
        let matched_epoch = match log.matched_epoch() {
            Ok(epoch) => epoch,
            Err(error) if error.is_shortage() => return Err(error),
            // Waiting would keep the partition offline for good.
            Err(_) => None,
        };
        Ok(Self {
            last_epoch: log.last_epoch(),
            matched_epoch,
            // Only committed records are deleted.
            committed_end: committed_end.max(log.log_start()),
            log_end: log.log_end(),
            epochs,
        })
    }

    /// Adds the controller's knowledge that this replica has been in the ISR in `epoch` or later, and has
    /// lost no records since.
    pub fn note_in_sync(&mut self, epoch: LeaderEpoch) {
        self.matched_epoch = self.matched_epoch.max(Some(epoch));
    }

    /// Whether this log has the higher last epoch, and yet `witness` is the one to elect.
    /// `unclean_election` is the epoch that the partition's last unclean election began.
    #[must_use]
    pub fn is_deposed_by(&self, witness: &Self, unclean_election: Option<LeaderEpoch>) -> bool {
        if self.last_epoch <= witness.last_epoch {
            return false;
        }
        // A later unclean election may have given up the witness's records.
        if witness.last_epoch.max(witness.matched_epoch) < unclean_election {
            return false;
        }
        // Unless one has given up this log's committed records, a witness without them was rolled back.
        if unclean_election <= self.last_epoch && witness.lacks_records_of(self, self.committed_end)
        {
            return false;
        }
        if witness.matched_epoch > self.last_epoch.max(self.matched_epoch) {
            return self.lacks_records_of(witness, witness.log_end);
        }
        // A log from an earlier release has no matched epoch, so its high watermark must do.
        self.lacks_records_of(witness, witness.committed_end)
    }

    /// Whether this log certainly lacks a record that `other` has below `end`. Two logs with the same
    /// epoch at an offset match up to that offset, so only the last record is compared.
    fn lacks_records_of(&self, other: &Self, end: Offset) -> bool {
        if self.log_end < end {
            return true;
        }
        match (self.epoch_before(end), other.epoch_before(end)) {
            (Some(ours), Some(theirs)) => ours != theirs,
            _ => false,
        }
    }

    /// The epoch of the record just below `end`, if the summary has it.
    fn epoch_before(&self, end: Offset) -> Option<LeaderEpoch> {
        let found = self.epochs.iter().find(|(_, start)| *start < end);
        found.map(|(epoch, _)| *epoch)
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::BatchBuilder;

    use super::*;
    use crate::MemLog;

    /// A log with one record for each of these epochs.
    fn log(epochs: &[i32]) -> MemLog {
        let mut log = MemLog::default();
        let batch = BatchBuilder::new(0).record(0, None, None).build().unwrap();
        for epoch in epochs.iter().copied().map(LeaderEpoch::new) {
            if log.last_epoch() != Some(epoch) {
                log.assign_epoch(epoch, log.log_end()).unwrap();
            }
            let _appended = log.append_as_leader(epoch, &batch).unwrap();
        }
        log
    }

    fn committed(epochs: &[i32], end: i64) -> LogHistory {
        LogHistory::of(&log(epochs), Offset::new(end).unwrap()).unwrap()
    }

    fn matched(epochs: &[i32], epoch: i32) -> LogHistory {
        let mut log = log(epochs);
        log.save_matched_epoch(LeaderEpoch::new(epoch)).unwrap();
        LogHistory::of(&log, Offset::ZERO).unwrap()
    }

    #[test]
    fn a_log_that_matched_a_later_leader_deposes_one_that_diverges() {
        let witness = matched(&[0, 1, 1], 5);
        for (suspect, expected) in [
            (committed(&[0, 1, 3, 3], 0), true),
            (committed(&[0, 0, 0, 3], 0), true),
            (committed(&[0, 3], 0), true),
            // The later leader was rolled back.
            (committed(&[0, 1, 3, 3], 4), false),
            // It extends the witness.
            (committed(&[0, 1, 1, 3], 0), false),
            // It has led or matched later still.
            (committed(&[0, 1, 6], 0), false),
            (matched(&[0, 1, 3, 3], 6), false),
        ] {
            assert_eq!(
                suspect.is_deposed_by(&witness, None),
                expected,
                "{suspect:?}"
            );
            assert!(!witness.is_deposed_by(&suspect, None));
        }
        let given_up = committed(&[0, 1, 3, 3], 4);
        assert!(given_up.is_deposed_by(&witness, Some(LeaderEpoch::new(5))));
        let later = LeaderEpoch::new(6);
        assert!(!given_up.is_deposed_by(&witness, Some(later)));
        let mut follower = committed(&[0, 1, 1], 3);
        follower.note_in_sync(later);
        assert!(given_up.is_deposed_by(&follower, Some(later)));
    }

    #[test]
    fn a_high_watermark_deposes_a_log_unless_an_unclean_election_has_followed() {
        for (suspect_committed, witness_committed, election, expected) in [
            (2, 4, None, true),
            (0, 3, Some(1), true),
            (2, 4, Some(4), false),
            (2, 2, None, false),
            (2, 4, Some(2), false),
            (2, 4, Some(3), false),
            (3, 4, None, false),
        ] {
            let suspect = committed(&[1, 1, 3, 3, 3], suspect_committed);
            let witness = committed(&[1, 1, 1, 1], witness_committed);
            let found = suspect.is_deposed_by(&witness, election.map(LeaderEpoch::new));
            assert_eq!(found, expected, "{suspect:?} {witness:?} {election:?}");
        }
    }

    #[test]
    fn records_that_a_summary_no_longer_has_count_as_matching() {
        let witness = matched(&[0, 0], 50);
        let mut trimmed = log(&[0, 0, 4, 4]);
        trimmed.trim_start(Offset::new(3).unwrap()).unwrap();
        let trimmed = LogHistory::of(&trimmed, Offset::ZERO).unwrap();
        assert!(!trimmed.is_deposed_by(&witness, None));

        let long = committed(&Vec::from_iter([0, 0].into_iter().chain(1..40)), 0);
        assert_eq!(long.epochs.len(), MAX_EPOCHS);
        assert!(!long.is_deposed_by(&witness, None));
    }
}
