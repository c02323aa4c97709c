//! The stored part of a window.

use rivven_core_types::{EpochEnd, LeaderEpoch};
use serde::{Deserialize, Serialize};

/// The maximum number of runs. It is above what the largest window can have.
const MAX_RUNS: usize = 65_536;
/// How many leader epochs are remembered.
pub(crate) const MAX_EPOCHS: usize = 8;

/// How far a group has come in one partition. It is a [`Window`](crate::Window) without its locks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Fields")]
pub struct Progress {
    pub(crate) start: i64,
    /// The offsets from `start` on, without holes.
    pub(crate) runs: Vec<Run>,
    /// The last leader epochs of the records that were read, each with its first such offset.
    pub(crate) epochs: Vec<(LeaderEpoch, i64)>,
}

/// Consecutive offsets in one state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) length: i64,
    /// The deliveries that have ended. `None` if the records are acknowledged or archived, and below
    /// -1 if they wait for their dead letters.
    pub(crate) deliveries: Option<i16>,
}

/// A decoded [`Progress`] before its validation.
#[derive(Deserialize)]
struct Fields {
    start: i64,
    runs: Vec<Run>,
    epochs: Vec<(LeaderEpoch, i64)>,
}

impl TryFrom<Fields> for Progress {
    type Error = &'static str;

    fn try_from(
        Fields {
            start,
            runs,
            epochs,
        }: Fields,
    ) -> Result<Self, Self::Error> {
        let end = runs.iter().try_fold(start, |at, run| {
            let is_valid = run.length > 0 && run.deliveries != Some(-1);
            at.checked_add(run.length).filter(|_| is_valid)
        });
        let is_bounded = runs.len() <= MAX_RUNS && epochs.len() <= MAX_EPOCHS;
        if start < 0 || end.is_none() || !is_bounded || epochs.iter().any(|(_, at)| *at < 0) {
            return Err("the offsets of a share group are out of range");
        }
        Ok(Self {
            start,
            runs,
            epochs,
        })
    }
}

impl Progress {
    /// The progress of a group that has been delivered nothing from `start` on.
    pub fn at(start: i64) -> Self {
        Self {
            start: start.max(0),
            ..Self::default()
        }
    }

    /// Uses `epoch` as the leader epoch of the last record read, if none is known. Without an
    /// epoch, [`Self::reconcile`] cannot tell that the log has lost its tail.
    pub(crate) fn anchor(&mut self, epoch: LeaderEpoch) {
        if self.epochs.is_empty() {
            let end = self.end();
            self.epochs.push((epoch, end));
        }
    }

    /// The start offset: all records before it are acknowledged or archived.
    pub const fn start(&self) -> i64 {
        self.start
    }

    /// How many offsets after the start offset are acknowledged or archived.
    pub fn finished(&self) -> i64 {
        let finished = self.runs.iter().filter(|run| run.deliveries.is_none());
        finished.map(|run| run.length).sum()
    }

    /// The offset after the last record that is finished, or only waits for its dead letter.
    pub fn finished_to(&self) -> Option<i64> {
        let last = self
            .runs
            .iter()
            .rposition(|run| run.deliveries.is_none_or(i16::is_negative))?;
        Some(self.start + self.runs[..=last].iter().map(|run| run.length).sum::<i64>())
    }

    /// How many records have failed a delivery, and wait for the next one or are in it.
    pub fn retrying(&self) -> u64 {
        let failed = self.runs.iter().filter(|run| run.deliveries > Some(0));
        failed.map(|run| run.length.unsigned_abs()).sum()
    }

    /// Whether a record that was given up still waits for its dead letter.
    pub fn awaits_dead_letters(&self) -> bool {
        self.runs
            .iter()
            .any(|run| run.deliveries.is_some_and(i16::is_negative))
    }

    /// The leader epoch of the last record that was read.
    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.epochs.last().map(|(epoch, _)| *epoch)
    }

    /// Forgets the offsets at which the log now has other records, as a follower truncates (KIP-279).
    /// `found` is the log's answer for [`Self::last_epoch`]. Repeat this until it returns true.
    pub fn reconcile(&mut self, found: EpochEnd) -> bool {
        let matches = self.last_epoch().is_none_or(|last| last <= found.epoch);
        let mut end = found.end.get();
        while let Some((_, first)) = self.epochs.pop_if(|(epoch, _)| *epoch > found.epoch) {
            end = end.min(first);
        }
        self.epochs.retain(|(_, first)| *first <= end);
        self.start = self.start.min(end);
        let mut left = end - self.start;
        self.runs.retain_mut(|run| {
            run.length = run.length.min(left);
            left -= run.length;
            run.length > 0
        });
        matches || self.epochs.is_empty()
    }

    /// The offset after the last one that was read.
    pub fn end(&self) -> i64 {
        self.start + self.runs.iter().map(|run| run.length).sum::<i64>()
    }

    /// An upper bound of the size in memory and when encoded.
    pub(crate) const fn bytes(&self) -> usize {
        16 * (1 + self.runs.len() + MAX_EPOCHS)
    }
}
