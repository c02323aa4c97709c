//! A cluster's notes on its bucket, and the rules by which they change. Store them as one value, and replace that
//! only if nobody else has. Each change may be repeated after a lost response.

mod backups;
mod damage;
mod restores;

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::wire::{self, WireError};
use serde::{Deserialize, Serialize};

pub use self::backups::{Attempt, Extent};
pub use self::damage::Damage;
pub use self::restores::{LastRestore, Restore};
use crate::schedule::{BackupSchedule, Tally, Time};
use crate::{Bytes, ClusterId, TopicId, UnixMillis};

const MAX_BYTES: usize = 1 << 20;

/// The notes. Their limits keep them below 32 KiB, apart from the options of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ledger {
    /// Whether the cluster has created its object in [`crate::Layout::CLUSTERS`].
    pub is_marked: bool,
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
    pub lenders: BTreeSet<ClusterId>,
    #[serde(skip)]
    pub(crate) added: Added,
}

/// What version 2 of the ledger has added.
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
    cancelled_backup: Option<u64>,
    last_restore: Option<LastRestore>,
    /// The uptime at which each deleted topic was first seen.
    pub(crate) deleted_at_ms: BTreeMap<TopicId, u64>,
    damages: damage::Damages,
}

impl Ledger {
    /// Reads either version.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        if bytes.first() == Some(&1) {
            return wire::decode(1, bytes, MAX_BYTES);
        }
        let (ledger, added): (Self, Added) = wire::decode(2, bytes, MAX_BYTES)?;
        Ok(Self { added, ..ledger })
    }

    /// Writes version 2.
    pub fn encode(&self) -> Result<Bytes, WireError> {
        wire::encode(2, &(self, &self.added), MAX_BYTES)
    }

    /// Writes version 1, for as long as release 0.1.7 must read it. That drops the uptime, the draft, the
    /// damage and the notes on the last restore.
    pub fn encode_first_version(&self) -> Result<Bytes, WireError> {
        wire::encode(1, self, MAX_BYTES)
    }

    pub(crate) const fn uptime_ms(&self) -> u64 {
        self.added.uptime_ms
    }

    /// Stores the uptime. Call it with each change.
    pub fn note_time(&mut self, now: Time) {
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
    pub fn needs_time(&self, now: Time) -> bool {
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
    pub fn give_up(&mut self, now: Time) {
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
