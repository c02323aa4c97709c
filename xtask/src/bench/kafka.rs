//! `cargo xtask bench kafka` and `security`: builds the node and the native client for the programs
//! in `tests/compat/bench`.

use std::process::Command as Process;

use crate::Failure;
use crate::build::Programs;
use crate::compat::python_module;
use crate::process::cargo;
use crate::workspace::root;

/// The variable that names each program, and the package and the binary to build if it is not set.
const PROGRAMS: [(&str, &str, &str); 2] = [
    ("KAFKA_LOAD", "rivven-kafka-bench", "kafka-load"),
    ("RIVVEN_NODE", "rivven-node", "rivven-node"),
];

/// Whether these arguments ask for a run, which prints figures.
pub(super) fn measures(rest: &[String]) -> bool {
    !rest.iter().any(|word| word == "--publish")
}

/// The command that runs the benchmark in `module`.
pub(super) fn command(module: &str, rest: &[String]) -> Result<Process, Failure> {
    let mut bench = python_module(module)?;
    // Kafka runs unless --systems leaves it out.
    bench.args(rest.iter().filter(|word| *word != "--compare"));
    for (variable, package, program) in PROGRAMS {
        if measures(rest) && std::env::var_os(variable).is_none() {
            let mut build = cargo(&root()?);
            build.args(["build", "--profile", "profiling", "--package", package]);
            bench.env(variable, Programs::build(&mut build)?.path(program)?);
        }
    }
    Ok(bench)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{is_required, output};

    #[test]
    fn the_statistics_and_parsers_pass_their_tests() {
        match python_module("unittest") {
            Ok(mut tests) => drop(output(tests.arg("bench.test_bench")).unwrap()),
            Err(missing) if is_required("linters") => panic!("{missing}"),
            Err(missing) => println!("SKIPPED: {missing}"),
        }
    }
}
