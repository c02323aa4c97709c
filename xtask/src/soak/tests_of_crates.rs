//! The parts of the long run that run tests of the workspace.

use std::process::Command as Process;

use super::Options;
use super::budget::Budget;
use crate::Failure;
use crate::one_build::cargo;
use crate::process::run as run_process;
use crate::released::{RELEASES, build_node};
use crate::report::Report;
use crate::test::{PROPERTY_SEED, check_clients, run_counted};
use crate::workspace::root;

/// `cargo test` with the build of `cargo xtask test`. The arguments are separated by spaces.
fn cargo_test(arguments: &str) -> Result<Process, Failure> {
    let mut tests = cargo(&root()?);
    tests.args(["test", "--workspace", "--no-fail-fast"]);
    tests.args(arguments.split_whitespace());
    Ok(tests)
}

pub(super) fn build() -> Result<(), Failure> {
    let built = run_process(&mut cargo_test("--tests --no-run")?)?;
    let failed = || Failure::new("the tests do not compile");
    built.then_some(()).ok_or_else(failed)
}

/// Runs tests and records the result. A filter that matches no test is a failure.
fn check_tests(name: &str, tests: &mut Process, report: &mut Report) -> Result<(), Failure> {
    let (ok, counts) = run_counted(tests)?;
    report.check(name, ok && counts.passed + counts.skipped > 0);
    report.skipped.extend(counts.missing);
    Ok(())
}

/// The variable that sets the number of histories, that number, and the test that runs them.
const HISTORIES: [(&str, &str, &str); 7] = [
    (
        "RIVVEN_ISR_SEEDS",
        "9000",
        "no_committed_record_is_lost_or_changed_under_any_faults",
    ),
    (
        "RIVVEN_METADATA_SEEDS",
        "1000",
        "committed_records_stay_with_whoever_may_lead",
    ),
    (
        "RIVVEN_SEGMENT_LOG_SEEDS",
        "8000",
        "no_durable_record_is_lost_and_nothing_invalid_is_served_after_power_losses",
    ),
    (
        "RIVVEN_SWIM_SEEDS",
        "2000",
        "random_stories_break_no_rule_and_end_in_agreement",
    ),
    (
        "RIVVEN_GROUPS_MODEL_STEPS",
        "2000000",
        "no_disturbance_breaks_an_invariant_and_all_ends_settled",
    ),
    (
        "RIVVEN_MIRROR_SEEDS",
        "2000",
        "a_promotion_after_any_faults_gives_equal_clusters",
    ),
    ("RIVVEN_RAFT_SEEDS", "24", "tests::determinism::"),
];

pub(super) fn histories(options: Options) -> Result<Report, Failure> {
    build()?;
    Budget::start(options.minutes).each(
        options.rotated(HISTORIES),
        |(variable, count, test), report| {
            let mut tests = cargo_test(&format!("--quiet --lib -- {test}"))?;
            check_tests(test, tests.env(variable, count), report)
        },
    )
}

pub(super) fn properties(options: Options) -> Result<Report, Failure> {
    build()?;
    Budget::start(options.minutes).repeat(1, |round, report| {
        let seed = (options.seed + round).to_string();
        let name = format!("{PROPERTY_SEED}={seed}");
        println!("{name}");
        let mut tests = cargo_test("--quiet --lib")?;
        check_tests(&name, tests.env(PROPERTY_SEED, seed), report)
    })
}

pub(super) fn end_to_end(_: Options) -> Result<Report, Failure> {
    build()?;
    let others = "--skip planted --skip rolling_upgrade --skip clients::";
    let mut tests = cargo_test(&format!("--tests -- --ignored {others}"))?;
    let mut report = Report::new("soak");
    check_tests("end-to-end", &mut tests, &mut report)?;
    Ok(report)
}

pub(super) fn clients(_: Options) -> Result<Report, Failure> {
    build()?;
    let mut tests = cargo_test("--test system -- --ignored clients::")?;
    let mut report = Report::new("soak");
    check_tests("clients", &mut tests, &mut report)?;
    check_clients(&mut report);
    Ok(report)
}

pub(super) fn upgrade(options: Options) -> Result<Report, Failure> {
    build()?;
    // The latest release comes first, because most clusters run it.
    Budget::start(options.minutes).each(RELEASES.into_iter().rev(), |commit, report| {
        let mut test = cargo_test("--test system --test operator -- --ignored rolling_upgrade")?;
        check_tests(
            commit,
            test.env("RIVVEN_RELEASED_NODE", build_node(commit)?),
            report,
        )
    })
}
