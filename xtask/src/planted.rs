//! Planted bugs: proves that the simulator and the tests find known bugs.
//!
//! The bugs are patches in `tests/planted`, whose README explains the format. They are applied to a
//! scratch copy of the tree, never to the checkout.

pub(crate) mod catalogue;
mod scratch;

use std::collections::BTreeSet;

use crate::process::run_lines;
use crate::report::Report;
use crate::sim::Simulator;
use crate::test::run_counted;
use crate::{Failure, files};
use scratch::Scratch;

/// The simulator's default arguments for the hunt. Later arguments override them.
pub(crate) const HUNT: &str = "--planted --seeds 40 --secs 60";

/// The tree with every bug patched in, and its simulator.
pub(crate) struct PatchedBuild {
    scratch: Scratch,
    pub(crate) sim: Simulator,
}

impl PatchedBuild {
    /// Updates the scratch copy and builds its simulator.
    pub(crate) fn new() -> Result<Self, Failure> {
        let scratch = Scratch::update()?;
        let sim = Simulator::build_with(scratch.cargo())?;
        Ok(Self { scratch, sim })
    }

    /// Runs the tests that plant bugs and then the simulator with `arguments`. The report fails
    /// unless one of the two finds each bug.
    pub(crate) fn find_all(&self, arguments: &str, report: &mut Report) -> Result<(), Failure> {
        let (tests_ok, triggered) = self.run_tests()?;
        report.check("tests that plant bugs", tests_ok);
        let mut tally = Tally::default();
        let sim_ok = run_lines(&mut self.sim.command(arguments), |line| tally.add(line))?;
        report.check("the simulator finds its bugs", sim_ok);

        // Such a test passes only if it detects the bugs that it plants.
        let is_found = |bug: &String| tests_ok && triggered.contains(bug);
        tally.by_tests.retain(is_found);
        let bugs = self.scratch.bugs();
        let (by_sim, by_tests) = (tally.by_sim.len(), tally.by_tests.len());
        let missing = tally.missing(bugs);
        let mut summary = format!(
            "planted: {} of {} bugs found, {by_sim} by the simulator and {by_tests} by tests",
            by_sim + by_tests,
            bugs.len()
        );
        if !missing.is_empty() {
            summary += &format!("\nplanted: NOT FOUND: {}", missing.join(", "));
        }
        // The simulator's JSON must stay the last line of the standard output.
        if arguments.contains("--json") {
            eprintln!("{summary}");
        } else {
            println!("{summary}");
        }
        report.count("planted bugs", "found", by_sim + by_tests);
        report.check("every planted bug is found", missing.is_empty());
        report.skipped.extend(tally.skipped);
        Ok(())
    }

    /// Returns whether the tests passed, and the bugs that took effect in them.
    fn run_tests(&self) -> Result<(bool, BTreeSet<String>), Failure> {
        let log = self.scratch.trigger_log();
        files::write(&log, "")?;
        let mut tests = self.scratch.cargo();
        tests.args(["test", "--workspace", "--lib", "--no-fail-fast"]);
        tests.args(["--", "--quiet", "--include-ignored", "planted"]);
        let (ok, _) = run_counted(tests.env(catalogue::TRIGGER_LOG, &log))?;
        Ok((ok, files::read(&log)?.lines().map(str::to_owned).collect()))
    }
}

/// What the simulator's output says about each bug.
#[derive(Debug, Default)]
struct Tally {
    by_sim: BTreeSet<String>,
    /// The bugs that the simulator leaves to the tests of their crates.
    by_tests: BTreeSet<String>,
    /// The bugs that were not tried because the time budget ran out.
    skipped: BTreeSet<String>,
}

impl Tally {
    fn add(&mut self, line: &str) {
        let (head, verdict) = line.split_once(": ").unwrap_or_default();
        let (set, bug) = match head.split_once(' ') {
            Some(("planted", bug)) if verdict.starts_with("found ") => (&mut self.by_sim, bug),
            Some(("planted", bug)) if verdict.starts_with("left to ") => (&mut self.by_tests, bug),
            Some(("SKIPPED", bug)) => (&mut self.skipped, bug),
            _ => return,
        };
        set.insert(bug.to_owned());
    }

    fn missing<'a>(&self, bugs: &'a BTreeSet<String>) -> Vec<&'a str> {
        let sets = [&self.by_sim, &self.by_tests, &self.skipped];
        let missing = |bug: &&str| !sets.iter().any(|set| set.contains(*bug));
        bugs.iter().map(String::as_str).filter(missing).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bug_is_missing_unless_it_is_found_or_skipped() {
        let mut tally = Tally::default();
        for line in [
            "planted a: found after 2 seeds: no record lost (triggered 3 times, 5 ms)",
            "planted b: left to the tests of rivven-isr",
            "planted c: NOT FOUND in 40 seeds (triggered 0 times, 5 ms)",
            "SKIPPED d: the time is up",
            "sim: 1 of 2 planted bugs found",
        ] {
            tally.add(line);
        }
        let bugs = ["a", "b", "c", "d", "e"].map(str::to_owned).into();
        assert_eq!(tally.missing(&bugs), ["c", "e"]);
    }
}
