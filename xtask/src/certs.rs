//! `cargo xtask certs`: certificates for development.

use std::process::Command as Process;

use crate::args::Args;
use crate::build::test_tool;
use crate::process::run as run_process;
use crate::report::Report;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "certs",
    about: "makes a CA and certificates for nodes, for development",
    help: "Usage: cargo xtask certs --out DIR --cluster NAME --node NAME [--node NAME]... [--days N]\n\n\
        Runs `rivven-node certs` with all arguments.",
    passes_on: true,
    run,
};

fn run(args: &Args) -> Result<Report, Failure> {
    let mut command = Process::new(test_tool("rivven-node")?);
    command.arg("certs");
    let mut report = Report::new("certs");
    report.check("certs", run_process(command.args(&args.rest))?);
    Ok(report)
}
