//! `cargo xtask ci`: the gate that every change must pass. Its result depends only on the tree.

use std::process::Command as Process;

use crate::args::Args;
use crate::background::{Background, LOWEST_PRIORITY};
use crate::process::{cargo, lint_builds, run as run_process};
use crate::report::Report;
use crate::summary::Summary;
use crate::workspace::root;
use crate::{Command, Failure, demo, deny, fuzz, manual, sim, test, tidy};

pub(crate) const COMMAND: Command = Command {
    name: "ci",
    about: "runs the gate: every check that a change must pass",
    help: "Usage: cargo xtask ci [--json]\n\n\
        Runs fmt, tidy, deny, test, examples, sim (fixed seeds and every regression seed),\n\
        fuzz (the stored inputs and a fixed seed), one demo and the manual. Stops at the first failure\n\
        and prints how long each step took. Clippy and rustdoc check each crate as it is built; the\n\
        linters of other languages run in the background and report last.\n\
        `cargo xtask soak` is the long run.\n\
        REQUIRE=kcat,confluent,kafka-python,deny,linters,chromium,curl,promtool,systemd,unshare,helm\n\
        makes a missing tool a failure.",
    passes_on: false,
    run,
};

type Step = (&'static str, fn() -> Result<Report, Failure>);

/// The quickest steps come first.
const STEPS: [Step; 9] = [
    ("fmt", || {
        check("fmt", cargo(&root()?).args(["fmt", "--all", "--check"]))
    }),
    ("tidy", || tidy::run(&Args::default())),
    ("deny", || deny::check(deny::Scope::Repeatable)),
    ("test", || test::run(&Args::default())),
    ("examples", lint_examples),
    ("sim", sim::fixed_seeds),
    ("fuzz", fuzz::fixed_inputs),
    ("demo", demo::once_with_test_build),
    ("manual", || manual::run(&Args::default())),
];

fn check(name: &'static str, command: &mut Process) -> Result<Report, Failure> {
    Ok(Report::single(name, run_process(command)?))
}

/// Lints the targets that the tests do not build, such as examples and benchmarks.
fn lint_examples() -> Result<Report, Failure> {
    let mut build = cargo(&root()?);
    build.args(
        "build --locked --quiet --workspace --profile test --bins --examples --bench *".split(' '),
    );
    check("examples", &mut build)
}

fn run(args: &Args) -> Result<Report, Failure> {
    args.expect_none()?;
    lint_builds(&root()?);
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
