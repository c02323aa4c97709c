//! Lifeguard's dynamic suspicion timeout: how long a suspect has to refute.

use crate::micros::Micros;
use crate::wire::message::Accusers;
use crate::wire::profile::MemberId;

/// The maximum timeout as a multiple of the minimum.
const MAX_OVER_MIN: u64 = 6;
/// The minimum timeout applies once this many members, besides the first, suspect the member.
const WANTED_CONFIRMATIONS: usize = 2;

/// How many warning pings this node sends to a suspect, a period apart, before declaring it dead.
/// The suspect's acks repeat a refutation that this node may have missed.
const WARNINGS: u8 = 2;

/// A running suspicion.
///
/// It starts with the maximum timeout, which falls logarithmically with the number of members that
/// independently fail to reach the suspect (Dadgar, Phillips, Currey: "Lifeguard", 2017, section
/// IV-B).
#[derive(Debug, Clone, Copy)]
pub(crate) struct Suspicion {
    pub(crate) started: Micros,
    min: Micros,
    confirmations_wanted: usize,
    pub(crate) accusers: Accusers,
    /// Time added to the deadline because this process was paused or received no datagrams.
    postponed: Micros,
    /// Remaining pings to the suspect before the deadline.
    warnings_left: u8,
    /// The time from which another member's report of the death is accepted.
    accept_death_at: Micros,
    /// An upper bound on the deadline before `postponed` is added. Set by a report of the death that
    /// arrives before `accept_death_at`.
    latest: Option<Micros>,
}

impl Suspicion {
    /// `others` is the number of live members other than this node and the suspect.
    pub(crate) fn new(now: Micros, min: Micros, others: usize, accusers: Accusers) -> Self {
        Self {
            started: now,
            min,
            confirmations_wanted: others.min(WANTED_CONFIRMATIONS),
            accusers,
            postponed: Micros(0),
            warnings_left: WARNINGS,
            accept_death_at: now + Micros(min.0 / 2),
            latest: None,
        }
    }

    /// Starts a suspicion from another member's report of a death. The timeout is twice the
    /// minimum, regardless of confirmations.
    pub(crate) fn from_death_report(now: Micros, min: Micros) -> Self {
        Self::new(now, min.times(2), 0, Accusers::default())
    }

    /// Returns this suspicion, limited to end no later than `reported`, the suspicion made from a
    /// report of the death. Past and future confirmations still shorten it.
    pub(crate) fn shortened(self, reported: &Self) -> Self {
        Self {
            accept_death_at: reported.accept_death_at,
            latest: Some(reported.deadline() - self.postponed),
            ..self
        }
    }

    /// Records that `accuser` also suspects the member. Returns whether this confirmation is new
    /// and was still needed to shorten the timeout.
    pub(crate) fn confirm(&mut self, accuser: MemberId) -> bool {
        self.accusers.as_slice().len() <= self.confirmations_wanted && self.accusers.add(accuser)
    }

    pub(crate) fn deadline(&self) -> Micros {
        let confirmations = self.accusers.as_slice().len().saturating_sub(1);
        let max = self.min.times(MAX_OVER_MIN);
        // Lifeguard's log(n + 1) / log(k + 1) in thousandths, for n confirmations of the k wanted.
        // k is at most two.
        let thousandths = match (confirmations, self.confirmations_wanted) {
            (n, k) if n >= k => 1000,
            (1, 2) => 631,
            _ => 0,
        };
        let shorter = Micros((max - self.min).0 / 1000 * thousandths);
        let end = self.started + (max - shorter);
        self.latest.map_or(end, |latest| end.min(latest)) + self.postponed
    }

    /// Returns when the suspect is next pinged, or the deadline if no pings remain.
    pub(crate) fn next_step(&self, interval: Micros) -> Micros {
        self.deadline() - interval.times(u64::from(self.warnings_left))
    }

    /// Records a warning ping sent to the suspect now. Returns `false` if none was left. The
    /// suspect always gets half a period to reply, even if confirmations have shortened the
    /// deadline.
    pub(crate) fn warn(&mut self, now: Micros, interval: Micros) -> bool {
        let Some(left) = self.warnings_left.checked_sub(1) else {
            return false;
        };
        self.warnings_left = left;
        let least = now + Micros(interval.0 / 2);
        self.postpone(least - self.deadline());
        true
    }

    pub(crate) fn postpone(&mut self, by: Micros) {
        self.postponed = self.postponed + by;
    }

    /// Returns whether the suspicion is old enough to accept another member's report of the death.
    pub(crate) fn accepts_death_report(&self, now: Micros) -> bool {
        now >= self.accept_death_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_independent_confirmation_shortens_the_timeout() {
        let start = Micros(1_000_000);
        let min = Micros(400_000);
        let mut suspicion = Suspicion::new(start, min, 10, Accusers::one(MemberId(1)));
        assert_eq!(suspicion.deadline() - start, Micros(2_400_000));
        assert!(!suspicion.confirm(MemberId(1)), "the same one again");
        assert!(suspicion.confirm(MemberId(2)));
        assert_eq!(suspicion.deadline() - start, Micros(1_138_000));
        assert!(suspicion.confirm(MemberId(3)));
        assert_eq!(suspicion.deadline() - start, min);
        assert!(!suspicion.confirm(MemberId(4)), "no more are wanted");
        suspicion.postpone(Micros(5));
        assert_eq!(suspicion.deadline() - start, Micros(400_005));
    }

    #[test]
    fn the_accused_is_warned_twice_and_has_half_a_period_after_the_last_warning() {
        let (min, interval) = (Micros(400_000), Micros(100_000));
        let mut suspicion = Suspicion::new(Micros(0), min, 0, Accusers::one(MemberId(1)));
        assert_eq!(suspicion.next_step(interval), Micros(200_000));
        assert!(suspicion.warn(Micros(200_000), interval));
        assert_eq!(suspicion.next_step(interval), Micros(300_000));
        assert!(suspicion.warn(Micros(390_000), interval));
        assert_eq!(suspicion.next_step(interval), Micros(440_000));
        assert!(!suspicion.warn(Micros(440_000), interval));
    }

    #[test]
    fn where_nobody_else_could_confirm_the_timeout_is_the_shortest() {
        let min = Micros(400_000);
        let suspicion = Suspicion::new(Micros(0), min, 0, Accusers::one(MemberId(1)));
        assert_eq!(suspicion.deadline(), min);
    }
}
