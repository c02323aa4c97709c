//! The workspace's own commands: `cargo xtask <command>`. Every command waits for this program's build,
//! so it has few dependencies and no procedural macros.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints"
)]

mod args;
mod background;
mod bench;
mod build;
mod certs;
mod chaos;
mod check;
mod ci;
mod compat;
mod consumers;
mod demo;
mod deny;
mod dist;
mod features;
mod files;
mod fuzz;
mod lint;
mod manual;
mod mutants;
mod node;
mod one_build;
mod planted;
mod platforms;
mod process;
mod readme;
mod regressions;
mod released;
mod report;
mod semver;
mod sim;
mod soak;
mod summary;
mod test;
mod tidy;
mod warnings;
mod workspace;

use std::fmt;
use std::process::ExitCode;

use crate::args::Args;
use crate::report::Report;

/// Why a command could not run at all. A failed check is a [`Report`] instead.
#[derive(Debug)]
pub(crate) struct Failure(String);

impl Failure {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl From<pico_args::Error> for Failure {
    fn from(error: pico_args::Error) -> Self {
        Self(error.to_string())
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self(format!("JSON: {error}"))
    }
}

/// One command.
pub(crate) struct Command {
    pub(crate) name: &'static str,
    about: &'static str,
    help: &'static str,
    /// Whether it forwards its arguments, `--json` included, to another program.
    passes_on: bool,
    run: fn(&Args) -> Result<Report, Failure>,
}

/// Every command, in the order in which the help lists them.
pub(crate) const COMMANDS: [Command; 22] = [
    node::COMMAND,
    check::COMMAND,
    ci::COMMAND,
    soak::COMMAND,
    dist::COMMAND,
    tidy::COMMAND,
    lint::COMMAND,
    deny::COMMAND,
    test::COMMAND,
    features::COMMAND,
    platforms::COMMAND,
    semver::COMMAND,
    consumers::COMMAND,
    sim::COMMAND,
    demo::COMMAND,
    manual::COMMAND,
    chaos::COMMAND,
    compat::COMMAND,
    fuzz::COMMAND,
    mutants::COMMAND,
    certs::COMMAND,
    bench::COMMAND,
];

fn usage() -> String {
    let mut text = "Usage: cargo xtask <command> [--json] [arguments]\n\nCommands:\n".to_owned();
    for command in &COMMANDS {
        text.push_str(&format!("  {:<9} {}\n", command.name, command.about));
    }
    text.push_str(
        "\n--json prints one JSON object as the last line; <command> --help says more.\n\
         Every command exits with 1 if it failed and 2 if it was called wrongly.\n",
    );
    text
}

fn main() -> ExitCode {
    let mut words = std::env::args().skip(1);
    let Some(name) = words.next() else {
        eprint!("{}", usage());
        return ExitCode::from(2);
    };
    if matches!(name.as_str(), "help" | "--help" | "-h") {
        print!("{}", usage());
        return ExitCode::SUCCESS;
    }
    let Some(command) = COMMANDS.iter().find(|c| c.name == name) else {
        eprintln!("There is no command {name:?}.\n");
        eprint!("{}", usage());
        return ExitCode::from(2);
    };
    let args = Args::new(words.collect(), command.passes_on);
    if args.help {
        println!(
            "cargo xtask {}: {}\n\n{}",
            command.name, command.about, command.help
        );
        return ExitCode::SUCCESS;
    }
    match (command.run)(&args) {
        Ok(report) => {
            if args.json {
                println!("{}", report.to_json());
            }
            ExitCode::from(u8::from(!report.is_ok()))
        }
        Err(failure) => {
            eprintln!("{}: {failure}", command.name);
            if args.json {
                println!("{}", Report::failed(command.name).to_json());
            }
            ExitCode::FAILURE
        }
    }
}
