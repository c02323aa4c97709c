//! `cargo xtask node`: runs `rivven-node` from the build of the tests.

use std::os::unix::process::CommandExt as _;
use std::process::Command as Process;

use crate::args::Args;
use crate::build::test_tool;
use crate::report::Report;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "node",
    about: "builds rivven-node and runs it",
    help: "Usage: cargo xtask node [arguments of rivven-node]\n\n\
        Builds the node as the tests do, and runs it with all arguments: `cargo xtask node dev`.\n\
        It is slower than the node that `cargo install --locked --path crates/node` builds.",
    passes_on: true,
    run,
};

fn run(args: &Args) -> Result<Report, Failure> {
    let node = test_tool("rivven-node")?;
    // The node takes this process's place, so it gets the signals and sets the exit status.
    let error = Process::new(&node).args(&args.rest).exec();
    Err(Failure::new(format!("{}: {error}", node.display())))
}
