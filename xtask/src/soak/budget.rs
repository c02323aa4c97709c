//! Runs the steps of one part within its time budget. A step that has started is never interrupted.

use std::time::{Duration, Instant};

use crate::Failure;
use crate::report::Report;

/// The time that a part may take. Start it after the part's build.
pub(super) struct Budget {
    started: Instant,
    limit: Option<Duration>,
}

impl Budget {
    pub(super) fn start(minutes: Option<u64>) -> Self {
        Self {
            started: Instant::now(),
            limit: minutes.map(|minutes| Duration::from_secs(minutes * 60)),
        }
    }

    /// The time that is left, or `None` if there is no limit.
    pub(super) fn left(&self) -> Option<Duration> {
        let limit = self.limit?;
        Some(limit.saturating_sub(self.started.elapsed()))
    }

    fn is_spent(&self) -> bool {
        self.left() == Some(Duration::ZERO)
    }

    /// Runs `step` for each item until the time is up, and reports how many were left out.
    pub(super) fn each<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        mut step: impl FnMut(T, &mut Report) -> Result<(), Failure>,
    ) -> Result<Report, Failure> {
        let mut report = Report::new("soak");
        let mut items = items.into_iter();
        while let Some(item) = items.next() {
            step(item, &mut report)?;
            if self.is_spent() {
                let left = items.count();
                let skipped = (left > 0).then(|| format!("{left} steps over the time budget"));
                report.skipped.extend(skipped);
                break;
            }
        }
        Ok(report)
    }

    /// Runs rounds 0, 1, 2... until the time is up or one fails; `standard` rounds without a limit.
    pub(super) fn repeat(
        &self,
        standard: u64,
        mut round: impl FnMut(u64, &mut Report) -> Result<(), Failure>,
    ) -> Result<Report, Failure> {
        let mut report = Report::new("soak");
        for number in 0..self.limit.map_or(standard, |_| u64::MAX) {
            round(number, &mut report)?;
            if self.is_spent() || !report.is_ok() {
                break;
            }
        }
        Ok(report)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail_at(failing: u64) -> impl Fn(u64, &mut Report) -> Result<(), Failure> {
        move |number, report| {
            report.check(number.to_string(), number != failing);
            Ok(())
        }
    }

    #[test]
    fn a_spent_budget_runs_one_step_and_reports_the_rest() {
        let report = Budget::start(Some(0)).each(0..4, fail_at(9)).unwrap();
        assert_eq!(report.cases.len(), 1);
        assert_eq!(report.skipped, ["3 steps over the time budget"]);
        let report = Budget::start(Some(0)).repeat(4, fail_at(9)).unwrap();
        assert_eq!(report.cases.len(), 1);
    }

    #[test]
    fn without_a_budget_the_standard_amount_runs() {
        let report = Budget::start(None).each(0..4, fail_at(1)).unwrap();
        assert_eq!((report.cases.len(), report.is_ok()), (4, false));
        let report = Budget::start(None).repeat(4, fail_at(9)).unwrap();
        assert_eq!((report.cases.len(), report.is_ok()), (4, true));
    }

    #[test]
    fn with_time_left_rounds_go_on_until_one_fails() {
        let report = Budget::start(Some(60)).repeat(4, fail_at(9)).unwrap();
        assert_eq!((report.cases.len(), report.is_ok()), (10, false));
    }
}
