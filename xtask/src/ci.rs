//! `cargo xtask ci`: the gate that every change must pass. Its result depends only on the tree.

use std::process::Command as Process;

use crate::args::Args;
use crate::process::{cargo, run as run_process};
use crate::report::Report;
use crate::summary::Summary;
use crate::workspace::root;
use crate::{Command, Failure, demo, deny, fuzz, lint, sim, test, tidy};

pub(crate) const COMMAND: Command = Command {
    name: "ci",
    about: "runs the gate: every check that a change must pass",
    help: "Usage: cargo xtask ci [--json]\n\n\
        Runs fmt, tidy, lint, clippy, deny, doc, test, sim (fixed seeds and every regression seed),\n\
        fuzz (the stored inputs and a fixed seed) and one demo. Stops at the first failure and prints\n\
        how long each step took. `cargo xtask soak` is the long run.\n\
        REQUIRE=kcat,confluent,kafka-python,deny,linters makes a missing tool a failure.",
    passes_on: false,
    run,
};

type Step = (&'static str, fn() -> Result<Report, Failure>);

/// The quickest steps come first.
const STEPS: [Step; 10] = [
    ("fmt", || {
        check("fmt", cargo(&root()?).args(["fmt", "--all", "--check"]))
    }),
    ("tidy", || tidy::run(&Args::default())),
    ("lint", || lint::run(&Args::default())),
    ("clippy", || {
        let mut clippy = cargo(&root()?);
        clippy.args(["clippy", "--locked", "--workspace", "--all-targets"]);
        check("clippy", clippy.args(["--quiet", "--", "-D", "warnings"]))
    }),
    ("deny", || deny::check(deny::Scope::Repeatable)),
    ("doc", || {
        let mut doc = cargo(&root()?);
        doc.args(["doc", "--workspace", "--no-deps", "--quiet"]);
        check("doc", doc.env("RUSTDOCFLAGS", "-D warnings"))
    }),
    ("test", || test::run(&Args::default())),
    ("sim", sim::fixed_seeds),
    ("fuzz", fuzz::fixed_inputs),
    ("demo", demo::once_with_test_build),
];

fn check(name: &'static str, command: &mut Process) -> Result<Report, Failure> {
    Ok(Report::single(name, run_process(command)?))
}

fn run(args: &Args) -> Result<Report, Failure> {
    args.expect_none()?;
    Ok(run_steps(&STEPS))
}

fn run_steps(steps: &[Step]) -> Report {
    let mut summary = Summary::default();
    for (name, step) in steps {
        if !summary.run(name, step) {
            break;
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
    fn the_gate_stops_at_the_first_failure() {
        let pass: Step = ("pass", || Ok(Report::single("pass", true)));
        let fail: Step = ("fail", || Ok(Report::single("fail", false)));
        let broken: Step = ("broken", || Err(Failure::new("cannot start")));
        let report = run_steps(&[pass, fail, pass]);
        assert_eq!(
            cases(&report),
            [("pass", Some(true)), ("fail", Some(false))]
        );
        assert_eq!(
            cases(&run_steps(&[broken, pass])),
            [("broken", Some(false))]
        );
        assert!(run_steps(&[pass, pass]).is_ok());
    }

    #[test]
    fn the_order_of_the_steps_is_fixed() {
        let expected = [
            "fmt", "tidy", "lint", "clippy", "deny", "doc", "test", "sim", "fuzz", "demo",
        ];
        assert_eq!(STEPS.map(|(name, _)| name), expected);
    }
}
