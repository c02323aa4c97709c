//! A cluster's notes on its bucket, and the rules by which they change. Store them as one value, and replace that
//! only if nobody else has. Each change may be repeated after a lost response.

mod backups;
mod damage;
mod restores;

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::wire::{self, WireError};
use serde::{Deserialize, Serialize};

pub(crate) use self::backups::{Attempt, Extent};
pub(crate) use self::damage::{Damage, Damages, UNLISTED_DAMAGE};
pub(crate) use self::restores::LastRestore;
pub use self::restores::Restore;
use crate::schedule::{BackupSchedule, Tally, Time};
use crate::{Bytes, ClusterId, TopicId, UnixMillis};

const MAX_BYTES: usize = 1 << 20;

/// The notes. Their limits keep them below 32 KiB, apart from the options of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// Whether the cluster has created its object in [`crate::Layout::CLUSTERS`].
    pub(crate) is_marked: bool,
    /// The cluster's latest tokens, oldest first, and how often it had been recovered when it drew them.
    pub(crate) tokens: Vec<u64>,
    pub(crate) recoveries: u64,
    /// With the time at which it was set.
    schedule: Option<(BackupSchedule, UnixMillis)>,
    /// The backup that an operator waits for, and the one with the id `last_attempt` while that runs.
    requested: Option<Extent>,
    running: Option<Extent>,
    /// An id is the time at which an attempt began, in Unix milliseconds, and above all earlier ones.
    last_attempt: u64,
    newest: Option<u64>,
    failure: Option<(u64, String)>,
    pub(crate) discarded: Vec<u64>,
    restore: Option<Restore>,
    cancelled_restore: Option<u64>,
    /// The clusters in whose folders this one may have a loan.
    pub(crate) lenders: BTreeSet<ClusterId>,
    #[serde(skip)]
    pub(crate) added: Added,
}

/// What the later versions of the ledger have added.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Added {
    uptime_ms: u64,
    schedule_set_at_ms: u64,
    /// The schedule's period counts from here.
    period_start: Option<Time>,
    newest_at: Option<Time>,
    tally: Tally,
    /// When the running backup began, and whether the schedule began it.
    begun: Option<(Time, bool)>,
    /// What the running backup has stored so far, or the last one if that has failed.
    pub(crate) draft: Option<u64>,
    /// Whether the draft has the cut of the running backup.
    has_cut: bool,
    /// The last backup that was cancelled, or whose failure was dismissed.
    cancelled_backup: Option<u64>,
    last_restore: Option<LastRestore>,
    /// The uptime at which each deleted topic was first seen.
    pub(crate) deleted_at_ms: BTreeMap<TopicId, u64>,
    pub(crate) damages: Damages,
    /// The newest backups that are complete and were not pruned, so that a lost one is missed. Version 3 has them.
    #[serde(skip)]
    backups: BTreeSet<u64>,
    /// The last attempts that the next one has continued. Version 4 has them.
    #[serde(skip)]
    continued: BTreeSet<u64>,
}

impl Ledger {
    /// Whether these bytes are from [`Self::encode_first_version`].
    pub(crate) fn is_first_version(bytes: &[u8]) -> bool {
        bytes.first() == Some(&1)
    }

    /// Reads any version.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        if Self::is_first_version(bytes) {
            return wire::decode(1, bytes, MAX_BYTES);
        }
        if bytes.first() == Some(&2) {
            let (ledger, added) = wire::decode(2, bytes, MAX_BYTES)?;
            return Ok(Self { added, ..ledger });
        }
        let ((ledger, added, backups), continued) = match bytes.first() {
            Some(3) => (wire::decode(3, bytes, MAX_BYTES)?, BTreeSet::new()),
            _ => wire::decode(4, bytes, MAX_BYTES)?,
        };
        let added = Added {
            backups,
            continued,
            ..added
        };
        Ok(Self { added, ..ledger })
    }

    /// Writes version 4.
    pub(crate) fn encode(&self) -> Result<Bytes, WireError> {
        let third = (self, &self.added, &self.added.backups);
        wire::encode(4, &(third, &self.added.continued), MAX_BYTES)
    }

    /// Writes version 1, for as long as release 0.1.7 must read it. That drops the uptime, the draft, the
    /// damage and the notes on the last restore.
    pub(crate) fn encode_first_version(&self) -> Result<Bytes, WireError> {
        wire::encode(1, self, MAX_BYTES)
    }

    pub(crate) const fn uptime_ms(&self) -> u64 {
        self.added.uptime_ms
    }

    /// Stores the uptime. Call it with each change.
    pub(crate) fn note_time(&mut self, now: Time) {
        self.added.uptime_ms = self.added.uptime_ms.max(now.uptime_ms);
        if let Some(newest) = self.newest_at()
            && self.added.newest_at.is_none()
        {
            // Version 1 has only the id, which a wrong clock may have put into the future.
            self.added.newest_at = Some(Time {
                wall: newest.wall.min(now.wall),
                uptime_ms: now.uptime_ms,
            });
        }
    }

    /// Whether the uptime should be stored although nothing else has changed. A restart forgets the rest of it.
    pub(crate) fn needs_time(&self, now: Time) -> bool {
        const LEAST_MS: u64 = 1_000;
        const MOST_MS: u64 = 10 * 60 * 1_000;
        let unstored = now.uptime_ms.saturating_sub(self.added.uptime_ms);
        let limit = match self.schedule() {
            Some(schedule) => (u64::from(schedule.every_seconds) * 50).clamp(LEAST_MS, MOST_MS),
            None if !self.added.deleted_at_ms.is_empty() => MOST_MS,
            None => return false,
        };
        unstored >= limit
    }

    /// Forgets the bucket and all that is in it, and ends what runs. The ids of backups go on rising.
    pub(crate) fn give_up(&mut self, now: Time) {
        let _none_may_run = self.cancel_backup(now);
        *self = Self {
            tokens: std::mem::take(&mut self.tokens),
            recoveries: self.recoveries,
            last_attempt: self.last_attempt,
            discarded: std::mem::take(&mut self.discarded),
            added: Added {
                uptime_ms: self.added.uptime_ms,
                cancelled_backup: self.added.cancelled_backup,
                ..Added::default()
            },
            ..Self::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_2_lacks_only_the_list_of_backups_and_gets_that_from_a_listing() {
        let now = Time::default();
        let mut ledger = Ledger::default();
        let ids = [(); 3].map(|()| {
            ledger.request_backup(Extent::Full).unwrap();
            let id = ledger.begin_backup(now, true).unwrap().id;
            ledger.complete_backup(id).unwrap();
            id
        });
        assert_eq!(Ledger::decode(&ledger.encode().unwrap()).unwrap(), ledger);
        let bytes = wire::encode(2, &(&ledger, &ledger.added), MAX_BYTES).unwrap();
        let mut old = Ledger::decode(&bytes).unwrap();
        assert_eq!(old.with_missing(&[]), ids[2..]);
        old.note_listing(&ids[2..], &ids, now);
        assert_eq!(old, ledger);
    }
}
