//! `cargo xtask fuzz`: feeds mutated messages to every decoder, on stable Rust.

use std::process::Command as Process;

use crate::args::Args;
use crate::build::test_tool;
use crate::process::run as run_process;
use crate::report::Report;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "fuzz",
    about: "feeds mutated messages to every decoder",
    help: "Usage: cargo xtask fuzz [arguments of the program]\n\n\
        Builds and runs the program `fuzz` of rivven-tests with all arguments: --secs N (for each\n\
        target), --executions N, --target NAME, --seed N, --input HEX, --json, --list, --guided (by cargo-fuzz).",
    passes_on: true,
    run,
};

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let ok = run_process(Process::new(test_tool("fuzz")?).args(&args.rest))?;
    Ok(Report::single("fuzz", ok))
}

/// The gate's step: every input in `tests/fuzz-corpus`, then the same mutations on every run.
pub(crate) fn fixed_inputs() -> Result<Report, Failure> {
    // The number of executions ends each target, not the time.
    run(&Args::of("--seed 1 --executions 5000 --secs 600"))
}
