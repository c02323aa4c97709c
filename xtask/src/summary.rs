//! Runs the named steps of `ci` and `soak`, and prints a table of their times and results.

use std::time::{Duration, Instant};

use crate::Failure;
use crate::report::{Case, Report};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Passed,
    Failed,
    Skipped,
}

/// The steps that have run so far.
#[derive(Default)]
pub(crate) struct Summary {
    table: Vec<Row>,
    /// How many tests passed, failed and were skipped.
    tests: Vec<Case>,
}

impl Summary {
    /// Runs a step and records its result. Returns false if it failed.
    pub(crate) fn run(
        &mut self,
        name: &'static str,
        step: impl FnOnce() -> Result<Report, Failure>,
    ) -> bool {
        println!("\n==> {name}");
        let start = Instant::now();
        let outcome = step();
        self.add(name, start.elapsed(), outcome)
    }

    /// Records the result of a step. Returns false if it failed.
    pub(crate) fn add(
        &mut self,
        name: &'static str,
        took: Duration,
        outcome: Result<Report, Failure>,
    ) -> bool {
        let report = outcome.unwrap_or_else(|failure| {
            eprintln!("{name}: {failure}");
            Report::failed(name)
        });
        let verdict = verdict(&report);
        let cases = report.cases.into_iter();
        self.tests.extend(cases.filter(|case| case.case == "tests"));
        self.table.push((name, verdict, took, report.skipped));
        verdict != Verdict::Failed
    }

    /// Prints the table and returns one report for all steps.
    pub(crate) fn finish(self, command: &'static str) -> Report {
        print_table(&self.table);
        let mut report = Report::new(command);
        for (name, verdict, _, skipped) in self.table {
            if verdict != Verdict::Skipped {
                report.check(name, verdict == Verdict::Passed);
            }
            report.skipped.extend(skipped);
        }
        report.cases.extend(self.tests);
        report
    }
}

/// A step that skipped some of its checks passes on the others, if there are any. Without cargo-deny,
/// `deny` counts as skipped.
fn verdict(report: &Report) -> Verdict {
    if !report.is_ok() {
        Verdict::Failed
    } else if (report.skipped.iter()).any(|s| s == "cargo-deny" || report.cases.is_empty()) {
        Verdict::Skipped
    } else {
        Verdict::Passed
    }
}

type Row = (&'static str, Verdict, Duration, Vec<String>);

fn print_table(table: &[Row]) {
    println!("\n{:<12} {:>8}  result", "step", "seconds");
    for (name, verdict, took, skipped) in table {
        let result = match verdict {
            Verdict::Passed => "passed",
            Verdict::Failed => "FAILED",
            Verdict::Skipped => "SKIPPED",
        };
        let without = match skipped.as_slice() {
            [] => String::new(),
            names => format!(" (skipped: {})", names.join(", ")),
        };
        println!("{name:<12} {:>8.1}  {result}{without}", took.as_secs_f64());
    }
    println!("{}", closing_line(table));
}

/// Counts the steps that passed and failed, and everything that was skipped.
fn closing_line(table: &[Row]) -> String {
    let count = |wanted| table.iter().filter(|(_, v, _, _)| *v == wanted).count();
    let (passed, failed) = (count(Verdict::Passed), count(Verdict::Failed));
    match table
        .iter()
        .map(|(_, _, _, names)| names.len())
        .sum::<usize>()
    {
        0 => format!("{passed} passed, {failed} failed"),
        skipped => format!("{passed} passed, {failed} failed, {skipped} skipped"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(verdict: Verdict, skipped: &[&str]) -> Row {
        let skipped = skipped.iter().map(ToString::to_string).collect();
        ("x", verdict, Duration::ZERO, skipped)
    }

    #[test]
    fn the_closing_line_counts_the_steps() {
        let table = [
            row(Verdict::Passed, &[]),
            row(Verdict::Failed, &[]),
            row(Verdict::Passed, &[]),
        ];
        assert_eq!(closing_line(&table), "2 passed, 1 failed");
        let table = [
            row(Verdict::Skipped, &["cargo-deny"]),
            row(Verdict::Passed, &["kcat", "confluent"]),
        ];
        assert_eq!(closing_line(&table), "1 passed, 0 failed, 3 skipped");
    }

    #[test]
    fn a_skipped_part_is_no_pass_of_a_step_that_did_not_run() {
        let mut report = Report::new("deny");
        report.skipped.push("advisories".to_owned());
        assert_eq!(verdict(&report), Verdict::Skipped);
        report.check("licences", true);
        assert_eq!(verdict(&report), Verdict::Passed);
        report.skipped.push("cargo-deny".to_owned());
        assert_eq!(verdict(&report), Verdict::Skipped);
        report.check("cargo-deny", false);
        assert_eq!(verdict(&report), Verdict::Failed);
    }
}
