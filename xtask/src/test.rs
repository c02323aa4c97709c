//! `cargo xtask test`: runs the tests, and reports those that were skipped because a tool is
//! missing.

mod counts;
mod programs;

use std::process::Command as Process;

use crate::args::Args;
use crate::process::{cargo, is_required, python, run_lines, works};
use crate::report::Report;
use crate::workspace::Workspace;
use crate::{Command, Failure};
use counts::Counts;

pub(crate) const COMMAND: Command = Command {
    name: "test",
    about: "runs the tests and names the clients and tools that are not installed",
    help: "Usage: cargo xtask test [-p CRATE]... [--json] [arguments of cargo test]\n\n\
        Runs the tests of the workspace, two test programs at a time, and goes on after a failure.\n\
        With -p it builds and tests only that crate and its\n\
        dependencies; the prefix rivven- may be left out.\n\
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

const WRAPPER: &str = "RUSTC_WRAPPER";

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let mut report = Report::new("test");
    let workspace = Workspace::load()?;
    let (names, others) = args.split_packages()?;
    let mut uses_clients = names.is_empty();
    let mut uses_tools = names.is_empty();
    let mut selection = Vec::new();
    if args.rest.is_empty() {
        selection.push("--workspace");
    }
    for name in names {
        let package = workspace.resolve(&name)?;
        uses_clients |= package == "rivven-tests";
        uses_tools |= package == "rivven-node";
        selection.extend(["--package", package]);
    }
    let tests = || {
        let mut tests = cargo(&workspace.root);
        tests.args(["test", "--no-fail-fast"]).args(&selection);
        if others.rest.is_empty() && std::env::var_os(WRAPPER).is_none() {
            tests.env(WRAPPER, workspace.root.join("xtask/rustc-wrapper"));
        }
        tests
    };
    let (mut ok, mut counts) = (true, Counts::default());
    if args.rest.is_empty() {
        // Naming the targets keeps cargo from building the examples, which already run as doctests.
        let built = programs::build(tests().arg("--tests"))?;
        for (passed, output) in programs::run(built, tests().arg("--doc"))? {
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
    if uses_clients {
        check_clients(&mut report);
    }
    if uses_tools {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::output;
    use crate::workspace::root;

    #[test]
    fn the_compiler_wrapper_adds_flags_only_to_quick_tests_and_at_level_one() {
        let last_flag = |name: &str, arguments: &str| {
            let mut wrapper = Process::new(root().unwrap().join("xtask/rustc-wrapper"));
            wrapper.envs([
                ("CARGO_PKG_NAME", "rivven-tests"),
                ("CARGO_CRATE_NAME", name),
            ]);
            let line = output(wrapper.arg("echo").args(arguments.split(' '))).unwrap();
            line.split_whitespace().last().unwrap().to_owned()
        };
        assert_eq!(last_flag("system", "-C opt-level=1 --test"), "opt-level=0");
        assert!(last_flag("simulation", "-C opt-level=1 --test").starts_with("passes="));
        assert!(last_flag("sim", "-C opt-level=1").starts_with("passes="));
        assert_eq!(last_flag("sim", "-C opt-level=2"), "opt-level=2");
    }

    #[test]
    fn the_compiler_wrapper_passes_on_cargos_variables() {
        let mut wrapper = Process::new(root().unwrap().join("xtask/rustc-wrapper"));
        wrapper.env("CARGO_BIN_EXE_rivven-node", "path");
        let value = output(wrapper.args(["printenv", "CARGO_BIN_EXE_rivven-node"]));
        assert_eq!(value.unwrap(), "path\n");
    }
}
