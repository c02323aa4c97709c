//! `cargo xtask test`: runs the tests, and reports those that were skipped because a tool is
//! missing.

mod counts;
mod programs;

use std::process::Command as Process;

use crate::args::Args;
use crate::process::{is_required, python, run_lines, works};
use crate::report::Report;
use crate::workspace::Workspace;
use crate::{Command, Failure, one_build};
use counts::Counts;

pub(crate) const COMMAND: Command = Command {
    name: "test",
    about: "runs the tests and names the clients and tools that are not installed",
    help: "Usage: cargo xtask test [-p CRATE]... [--json] [arguments of cargo test]\n\n\
        Runs the tests of the workspace, one test program per core, and goes on after a failure.\n\
        With -p it builds and tests only that crate, with the features that it has in the workspace.\n\
        The prefix rivven- may be left out.\n\
        Tests with real clients use kcat, confluent-kafka and kafka-python (of the Python\n\
        $RIVVEN_PYTHON, default python3); a missing one is reported as SKIPPED.\n\
        The same holds for chromium with chromedriver, promtool and systemd-analyze, which the tests\n\
        of rivven-node use. A test that leaves out any check for want of a tool counts as skipped.\n\
        REQUIRE=kcat,confluent,kafka-python,chromium,promtool,systemd makes it a failure.\n\
        Property tests use a fixed seed; PROPTEST_RNG_SEED=N chooses another.",
    passes_on: false,
    run,
};

/// The variable that seeds the property tests. `.cargo/config.toml` sets its default.
pub(crate) const PROPERTY_SEED: &str = "PROPTEST_RNG_SEED";

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    run_with(args, None)
}

/// Like [`run`], and a warning of rustdoc fails the crate's doctests.
pub(crate) fn run_and_check_docs(args: &Args) -> Result<Report, Failure> {
    run_with(args, Some("xtask/rustdoc-wrapper"))
}

fn run_with(args: &Args, rustdoc: Option<&str>) -> Result<Report, Failure> {
    let mut report = Report::new("test");
    let workspace = Workspace::load()?;
    let (names, others) = args.split_packages()?;
    let packages = names.iter().map(|name| workspace.resolve(name));
    let packages = packages.collect::<Result<Vec<_>, _>>()?;
    let is_selected = |package: &str| packages.is_empty() || packages.contains(&package);
    let tests = || {
        let mut tests = one_build::cargo(&workspace.root);
        tests.args(["test", "--no-fail-fast"]);
        if !others.has("--workspace") {
            tests.args(one_build::selection(&packages));
        }
        tests.envs(rustdoc.map(|wrapper| ("RUSTDOC", workspace.root.join(wrapper))));
        tests
    };
    let mut ok = true;
    let mut counts = Counts::default();
    if others.rest.is_empty() {
        // Naming the targets keeps cargo from building the examples, which already run as doctests.
        let built = programs::build(tests().arg("--tests"))?;
        let mut doctests = None;
        if workspace.has_target(&packages, "lib") {
            doctests.insert(tests()).arg("--doc");
        }
        for (passed, output) in programs::run(built, doctests)? {
            ok &= passed;
            output.lines().for_each(|line| counts.add(line));
        }
    } else {
        ok = run_lines(tests().args(&others.rest), |line| counts.add(line))?;
    }
    report.check("cargo test", ok);
    report.count("tests", "passed", counts.passed);
    report.count("tests", "failed", counts.failed);
    report.count("tests", "skipped", counts.skipped);
    report.count("tests", "ignored", counts.ignored);
    println!(
        "test: {} passed, {} failed, {} skipped, {} ignored",
        counts.passed, counts.failed, counts.skipped, counts.ignored
    );
    if is_selected("rivven-tests") {
        check_clients(&mut report);
    }
    if is_selected("rivven-node") {
        check_tools(&mut report);
    }
    counts.missing.extend(std::mem::take(&mut report.skipped));
    report.skipped.extend(counts.missing);
    Ok(report)
}

/// Reports the missing tools that the tests of `rivven-node` use.
fn check_tools(report: &mut Report) {
    for (tool, programs) in [
        ("chromium", &["chromium", "chromedriver"][..]),
        ("promtool", &["promtool"]),
        ("systemd", &["systemd-analyze"]),
    ] {
        let is_missing = |program: &&&str| !works(Process::new(program).arg("--version"));
        let missing = programs.iter().find(is_missing);
        check(tool, missing.unwrap_or(&tool), missing.is_none(), report);
    }
}

/// Reports each real client that is missing as skipped, or as a failure if `REQUIRE` names it.
pub(crate) fn check_clients(report: &mut Report) {
    let python = python();
    for (tool, name, found) in [
        ("kcat", "kcat", works(Process::new("kcat").arg("-V"))),
        (
            "confluent",
            "confluent-kafka",
            works(Process::new(&python).args(["-c", "import confluent_kafka"])),
        ),
        (
            "kafka-python",
            "kafka-python",
            works(Process::new(&python).args(["-c", "import kafka.coordinator.assignors"])),
        ),
    ] {
        check(tool, name, found, report);
    }
}

fn check(tool: &str, name: &str, found: bool, report: &mut Report) {
    if !found {
        println!("SKIPPED {tool}: {name} is not installed, its tests did not run");
        report.skipped.push(tool.to_owned());
    }
    if is_required(tool) {
        report.check(format!("{tool} is there"), found);
    }
}

/// Runs tests, and counts their results.
pub(crate) fn run_counted(tests: &mut Process) -> Result<(bool, Counts), Failure> {
    let mut counts = Counts::default();
    let ok = run_lines(tests, |line| counts.add(line))?;
    Ok((ok, counts))
}
