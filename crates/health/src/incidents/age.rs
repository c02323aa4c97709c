//! For how long a recorded incident is shown.

use rivven_cluster::coordinator::IncidentRecord;

/// An incident is shown as a finding until `FINDING_MS` after it happened, and as a notice until
/// `NOTICE_MS`. The first period is short, because a past incident must not block `status --wait`.
pub(super) const FINDING_MS: u64 = 60 * 1_000;
pub(super) const NOTICE_MS: u64 = 24 * 3_600 * 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Age {
    Finding,
    Notice,
}

impl Age {
    /// `None` after a day. A time in the future counts by its distance too, so that a wall clock
    /// that was set back does not prolong a finding.
    pub(crate) const fn of(at_ms: u64, now_ms: u64) -> Option<Self> {
        match now_ms.abs_diff(at_ms) {
            0..FINDING_MS => Some(Self::Finding),
            FINDING_MS..NOTICE_MS => Some(Self::Notice),
            _ => None,
        }
    }
}

pub(super) fn time_ms(record: &IncidentRecord) -> u64 {
    u64::try_from(record.at.0).unwrap_or(0)
}
