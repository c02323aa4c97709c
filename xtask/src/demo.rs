//! `cargo xtask demo`: builds the node and runs the demo on three processes.

use std::process::Command as Process;

use crate::args::Args;
use crate::build::{Programs, test_tool};
use crate::process::{cargo, linters, run as run_process};
use crate::report::Report;
use crate::workspace::root;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "demo",
    about: "builds the node and runs the demo of a three-node cluster",
    help: "Usage: cargo xtask demo [arguments of the demo]\n\n\
        Builds rivven-node and the program `demo` without optimisation, and runs the demo with all\n\
        arguments (`--runs N` repeats it; `--json` prints its figures as the last line).\n\
        RIVVEN_NODE names another node binary.",
    passes_on: true,
    run,
};

/// Tells the harness which node binary to start, so that it does not build one.
const NODE_VARIABLE: &str = "RIVVEN_NODE";

fn run(args: &Args) -> Result<Report, Failure> {
    let ok = run_process(program()?.args(&args.rest))?;
    Ok(Report::single("demo", ok))
}

/// The gate's step: one run with the build of the tests, which is already there.
pub(crate) fn once_with_test_build() -> Result<Report, Failure> {
    Ok(Report::single("demo", run_process(&mut of_test_build()?)?))
}

/// The command that runs the demo with the build of the tests.
pub(crate) fn of_test_build() -> Result<Process, Failure> {
    let mut demo = Process::new(test_tool("demo")?);
    demo.envs(linters());
    Ok(demo)
}

/// Builds the node and the demo, and returns the command that runs the demo.
fn program() -> Result<Process, Failure> {
    // One call for both packages: separate calls would resolve different features and compile the
    // shared dependencies twice.
    let mut build = cargo(&root()?);
    build.args(["build", "--bins", "--package", "rivven-node"]);
    let programs = Programs::build(build.args(["--package", "rivven-harness"]))?;
    let mut demo = Process::new(programs.path("demo")?);
    if std::env::var_os(NODE_VARIABLE).is_none() {
        demo.env(NODE_VARIABLE, programs.path("rivven-node")?);
    }
    Ok(demo)
}
