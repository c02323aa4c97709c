//! The repetitions of one incident, and when they amount to a fault.

use std::time::{Duration, Instant};

/// Incidents within this time count as one hit.
const HIT: Duration = Duration::from_millis(900);
/// A streak counts as lasting once it has `LASTING_HITS` hits over `LASTING_TIME`. An ordinary election
/// ends sooner than that.
const LASTING_HITS: u32 = 5;
const LASTING_TIME: Duration = Duration::from_secs(10);
/// The longest pause within a streak. Clients retry at least every 10 s.
const MAX_GAP: Duration = Duration::from_secs(12);
/// The longest pause between two attempts of a job.
const MAX_PERIOD: Duration = Duration::from_secs(150);
/// For how long a single refusal or error is a fault, and for how long a panic is.
const HOLD: Duration = Duration::from_secs(30);
const PANIC_HOLD: Duration = Duration::from_secs(600);

/// How an incident must recur to be a fault. The order is that of the faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pattern {
    Refusal,
    Panic,
    Transient,
    Error,
    FailedAttempt,
    Warning,
    /// Logins fail, and none has succeeded since.
    Lockout,
    ClientError,
}

impl Pattern {
    /// Whether an outage, such as a node that is down, may explain it.
    pub(super) const fn is_symptom(self) -> bool {
        !matches!(
            self,
            Self::Refusal | Self::Panic | Self::Lockout | Self::ClientError
        )
    }
}

#[derive(Debug)]
pub(super) struct Streak {
    pub(super) what: String,
    pub(super) detail: String,
    /// The keys in `Log::served` of the client that was refused last: one for the service that it asked
    /// for, and one for any service. They show whether that client was served before.
    pub(super) denied: [Option<u64>; 2],
    /// For how long the latest refusal holds its client back.
    pub(super) pause: Duration,
    pub(super) first: Instant,
    last: Instant,
    hits: u32,
    /// The start of the current run of closely spaced hits, and the number of hits in that run.
    dense: (Instant, u32),
    /// The last two pauses between hits, the latest first.
    gaps: [Duration; 2],
}

impl Streak {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            what: String::new(),
            detail: String::new(),
            denied: [None; 2],
            pause: Duration::ZERO,
            first: now,
            last: now,
            hits: 0,
            dense: (now, 0),
            gaps: [Duration::ZERO; 2],
        }
    }

    /// Takes in an incident. Returns whether it counts as a hit.
    pub(super) fn hit(&mut self, pattern: Pattern, now: Instant) -> bool {
        if self.is_over(pattern, now) {
            *self = Self::new(now);
        }
        let gap = now.saturating_duration_since(self.last);
        if self.hits > 0 && gap < HIT {
            return false;
        }
        if gap > MAX_GAP + self.pause {
            self.dense = (now, 0);
        }
        (self.last, self.gaps) = (now, [gap, self.gaps[0]]);
        self.hits = self.hits.saturating_add(1);
        self.dense.1 = self.dense.1.saturating_add(1);
        true
    }

    pub(super) const fn has_recurred(&self) -> bool {
        self.hits > 1
    }

    pub(super) fn is_over(&self, pattern: Pattern, now: Instant) -> bool {
        let memory = match pattern {
            Pattern::Refusal | Pattern::Error => HOLD,
            Pattern::Panic => PANIC_HOLD,
            Pattern::FailedAttempt => MAX_PERIOD,
            Pattern::Transient | Pattern::Warning | Pattern::Lockout | Pattern::ClientError => {
                MAX_GAP
            }
        };
        now > self.last + memory + self.pause
    }

    /// Whether a streak that is not over is a fault.
    pub(super) fn is_fault(&self, pattern: Pattern, now: Instant) -> bool {
        let (since, hits) = self.dense;
        let is_dense = hits >= LASTING_HITS
            && self.last >= since + LASTING_TIME
            && now <= self.last + MAX_GAP + self.pause;
        // A steady period, or one that doubles.
        let [latest, earlier] = self.gaps;
        let is_periodic = earlier >= LASTING_TIME / 2
            && (earlier * 3 / 4..=earlier * 9 / 4).contains(&latest)
            && now <= self.last + latest * 9 / 4;
        match pattern {
            Pattern::Refusal | Pattern::Error | Pattern::Panic => true,
            Pattern::FailedAttempt => is_dense || is_periodic,
            Pattern::Transient | Pattern::Warning | Pattern::Lockout | Pattern::ClientError => {
                is_dense
            }
        }
    }
}
