//! `cargo xtask demo`: builds the node and runs the demo on three processes.

use std::process::Command as Process;

use crate::args::Args;
use crate::build::test_tool;
use crate::process::run as run_process;
use crate::report::Report;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "demo",
    about: "builds the node and runs the demo of a three-node cluster",
    help: "Usage: cargo xtask demo [arguments of the demo]\n\n\
        Builds rivven-node and the program `demo` as the tests do, and runs the demo with all\n\
        arguments (`--runs N` repeats it; `--json` prints its figures as the last line).\n\
        RIVVEN_NODE names another node binary.",
    passes_on: true,
    run,
};

/// Tells the harness which node binary to start, so that it does not build one.
const NODE_VARIABLE: &str = "RIVVEN_NODE";

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let ok = run_process(program()?.args(&args.rest))?;
    Ok(Report::single("demo", ok))
}

/// Builds the node and the demo, and returns the command that runs the demo.
pub(crate) fn program() -> Result<Process, Failure> {
    let mut demo = Process::new(test_tool("demo")?);
    if std::env::var_os(NODE_VARIABLE).is_none() {
        demo.env(NODE_VARIABLE, test_tool("rivven-node")?);
    }
    Ok(demo)
}
