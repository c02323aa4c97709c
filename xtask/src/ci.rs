//! `cargo xtask ci`: the gate that every change must pass. Its result depends only on the tree.

use std::process::Command as Process;

use crate::args::Args;
use crate::background::{Background, LOWEST_PRIORITY};
use crate::process::{plain_cargo, run as run_process};
use crate::report::Report;
use crate::summary::Summary;
use crate::workspace::{Workspace, root};
use crate::{Command, Failure, demo, deny, fuzz, manual, one_build, sim, test, tidy, warnings};

pub(crate) const COMMAND: Command = Command {
    name: "ci",
    about: "runs the gate: every check that a change must pass",
    help: "Usage: cargo xtask ci [--json]\n\n\
        Runs fmt, tidy, deny, clippy, test, sim (fixed seeds and every regression seed), fuzz (the\n\
        stored inputs and a fixed seed), one demo, the manual, and reuse (`test -p` compiles nothing).\n\
        Stops at the first failure and prints how long each step took. rustdoc checks each crate\n\
        before its doctests. The linters of other languages run in the background and report last.\n\
        `cargo xtask soak` is the long run.\n\
        REQUIRE=kcat,confluent,kafka-python,deny,linters,chromium,curl,promtool,systemd,unshare,helm\n\
        makes a missing tool a failure.",
    passes_on: false,
    run,
};

type Step = (&'static str, fn() -> Result<Report, Failure>);

/// The quickest steps come first.
const STEPS: [Step; 10] = [
    ("fmt", check_format),
    ("tidy", || tidy::run(&Args::default())),
    ("deny", || deny::check(deny::Scope::Repeatable)),
    ("clippy", || warnings::check(&Workspace::load()?, &[])),
    ("test", || test::run_and_check_docs(&Args::default())),
    ("sim", sim::fixed_seeds),
    ("fuzz", fuzz::fixed_inputs),
    ("demo", || demo::run(&Args::default())),
    ("manual", || manual::run(&Args::default())),
    ("reuse", one_build::check_reuse),
];

fn check_format() -> Result<Report, Failure> {
    let mut fmt = plain_cargo(&root()?);
    fmt.args(["fmt", "--all", "--check"]);
    Ok(Report::single("fmt", run_process(&mut fmt)?))
}

fn run(args: &Args) -> Result<Report, Failure> {
    args.expect_none()?;
    one_build::compile_whole_crates();
    let xtask = std::env::current_exe().map_err(|error| Failure::new(error.to_string()))?;
    let log = root()?.join("target/lint.log");
    let other_languages = Background::start(Process::new(xtask).arg("lint"), LOWEST_PRIORITY, log)?;
    Ok(run_steps(&STEPS, vec![("lint", other_languages)]))
}

fn run_steps(steps: &[Step], background: Vec<(&'static str, Background)>) -> Report {
    let mut summary = Summary::default();
    if steps.iter().all(|(name, step)| summary.run(name, step)) {
        for (name, job) in background {
            summary.run(name, || Ok(Report::single(name, job.finish()?)));
        }
    }
    summary.finish("ci")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cases(report: &Report) -> Vec<(&str, Option<bool>)> {
        let cases = report.cases.iter();
        cases.map(|case| (case.case.as_str(), case.ok)).collect()
    }

    #[test]
    fn a_background_job_that_fails_fails_the_gate() {
        let log =
            |name| std::env::temp_dir().join(format!("xtask-{}-{name}.log", std::process::id()));
        let job = |name| {
            (
                name,
                Background::start(&Process::new(name), 0, log(name)).unwrap(),
            )
        };
        let report = run_steps(&[], vec![job("true"), job("false")]);
        assert_eq!(
            cases(&report),
            [("true", Some(true)), ("false", Some(false))]
        );
        for name in ["true", "false"] {
            std::fs::remove_file(log(name)).unwrap();
        }
    }

    #[test]
    fn the_gate_stops_at_the_first_failure() {
        let pass: Step = ("pass", || Ok(Report::single("pass", true)));
        let fail: Step = ("fail", || Ok(Report::single("fail", false)));
        let broken: Step = ("broken", || Err(Failure::new("cannot start")));
        let report = run_steps(&[pass, fail, pass], Vec::new());
        assert_eq!(
            cases(&report),
            [("pass", Some(true)), ("fail", Some(false))]
        );
        assert_eq!(
            cases(&run_steps(&[broken, pass], Vec::new())),
            [("broken", Some(false))]
        );
        assert!(run_steps(&[pass, pass], Vec::new()).is_ok());
    }
}
