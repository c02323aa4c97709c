//! What a partition's leader does next for a backup. Each step may run on another leader.

use serde::{Deserialize, Serialize};

use super::SavedLog;
use crate::obstacle::{lasting, passing};
use crate::{Chain, LeaderEpoch, Obstacle, Offset, PartitionId, Reader, RemoteLog, planner};

const DELETED: &str = "records were deleted before it had them; that happens if a disk is almost full, tiering is turned off, or the metadata level is below 14";

/// How far a partition of a backup has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Step {
    /// The partition.
    pub id: PartitionId,
    /// Its cut, and its chains so far.
    pub log: SavedLog,
    /// Whether the log's copy is still that of the last backup.
    pub(super) is_inherited: bool,
    pub(super) added_bytes: u64,
    /// Whether the chains have all records of the cut.
    pub is_done: bool,
}

/// A partition as its leader has it now.
#[derive(Debug, Clone, Default)]
pub(crate) struct LedLog {
    /// Its tiered records.
    pub(crate) remote: RemoteLog,
    /// Whether tiering uploads its further records.
    pub(crate) is_tiering: bool,
    /// Whether it is compacted.
    pub(crate) is_compacted: bool,
    /// Whether retention also limits its size.
    pub(crate) has_size_limit: bool,
    /// The epoch of its last unclean election.
    pub(crate) last_unclean: Option<LeaderEpoch>,
    /// The start of the local log.
    pub(crate) local_start: Offset,
    /// Whether the local log has other records than the step's copy.
    pub(crate) diverges: bool,
    /// The offset up to which compaction has cleaned it.
    pub(crate) cleaned_to: Offset,
    /// Its tombstone horizon.
    pub(crate) horizon: Offset,
}

/// What the leader does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    /// It has tiering upload the records below this offset.
    Tier(Offset),
    /// It continues the step's copy, or begins one at this offset, and then calls [`Step::uploaded`].
    Upload(Offset),
    /// Nothing.
    Done,
}

impl Step {
    /// Brings the chains up to date with what tiering has stored, and says what is left to do.
    pub(crate) async fn advance(
        &mut self,
        led: &LedLog,
        reader: &Reader,
    ) -> Result<Next, Obstacle> {
        let cut = self.log.cut;
        let stable = cut.stable.max(cut.start);
        let from = led.remote.end().clamp(cut.start, cut.end);
        if led.last_unclean > Some(cut.leader_epoch) {
            return Err(lasting("it has had an unclean election meanwhile"));
        }
        if cut.start < cut.end && led.remote.start > cut.start {
            return Err(lasting(DELETED));
        }
        if from < stable && led.is_tiering {
            return Ok(Next::Tier(stable));
        }
        self.log.history = reader.part(&led.remote.chains, cut.start..stable).await?;
        self.log.unstable = reader.part(&led.remote.chains, stable..cut.end).await?;
        let copy = self.reusable_copy(led, from);
        self.log.copy = reader.part(copy.as_slice(), from..cut.end).await?.pop();
        self.log.horizon = led.horizon;
        self.is_inherited = false;
        let reached = self.log.copy.map_or(from, |copy| copy.end);
        self.is_done = reached == cut.end;
        if self.is_done {
            return Ok(Next::Done);
        }
        self.check(led, reached)?;
        Ok(Next::Upload(from))
    }

    fn reusable_copy(&self, led: &LedLog, from: Offset) -> Option<Chain> {
        let log = &self.log;
        let may_shrink = self.is_inherited && led.is_compacted;
        let was_compacted =
            self.is_inherited && !led.is_compacted && led.cleaned_to > log.cut.start;
        if was_compacted || may_shrink && led.has_size_limit {
            // A restored log would keep the replaced values, or exceed its limit with them and lose live ones.
            return None;
        }
        let copy = planner::reusable_copy(log, &log.cut, from, may_shrink)?;
        // A copy still has the values whose tombstones compaction has dropped since. They must not outlive the
        // backups of their time.
        let has_erased_values = self.is_inherited && led.horizon != log.horizon;
        let misses_tombstones = planner::misses_tombstones(copy.end, log.horizon, led.horizon);
        (!led.diverges && !has_erased_values && !misses_tombstones).then_some(copy)
    }

    /// Judges the log at each read of an upload that has reached the offset `reached`.
    pub(crate) fn check(&self, led: &LedLog, reached: Offset) -> Result<(), Obstacle> {
        if led.cleaned_to > self.log.cut.stable {
            Err(lasting(
                "it was compacted meanwhile, because a disk is almost full",
            ))
        } else if led.local_start > reached {
            Err(lasting(DELETED))
        } else if led.horizon != self.log.horizon {
            Err(passing("its tombstones were dropped meanwhile"))
        } else {
            Ok(())
        }
    }

    /// Takes the longer copy, of which `added_bytes` are new.
    pub(crate) fn uploaded(&mut self, copy: Chain, added_bytes: u64) -> Result<(), Obstacle> {
        let cut = self.log.cut;
        if copy.last_epoch > cut.leader_epoch || copy.end > cut.end {
            return Err(lasting("it has lost records since the backup began"));
        }
        self.log.copy = Some(copy);
        self.added_bytes = added_bytes;
        self.is_done = copy.end == cut.end;
        Ok(())
    }
}
