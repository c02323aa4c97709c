//! `cargo xtask bench kafka`, `security` and `scale`: builds the node and the native client for the
//! Python programs in `tests/bench`.

use std::process::Command as Process;

use crate::Failure;
use crate::build::{Programs, bench_program};
use crate::compat::python_module;
use crate::dist::node::{self, Pgo};
use crate::process::{host_target, plain_cargo};
use crate::workspace::root;

pub(super) const INSTALL: &str = "kafka_bench.install";
pub(super) const PGO: &str = "kafka_bench.pgo";

/// Whether these arguments ask for a run, which prints figures.
pub(super) fn measures(rest: &[String]) -> bool {
    !rest.iter().any(|word| word == "--publish")
}

/// The command that runs the benchmark in `module`.
pub(super) fn command(module: &str, rest: &[String]) -> Result<Process, Failure> {
    let mut bench = python_module(module)?;
    // Kafka runs unless --systems leaves it out.
    bench.args(rest.iter().filter(|word| *word != "--compare"));
    let needs = |variable| measures(rest) && std::env::var_os(variable).is_none();
    if needs("KAFKA_LOAD") {
        bench.env("KAFKA_LOAD", bench_program("kafka-load", None)?);
    }
    if needs("RIVVEN_BASELINE") && module == PGO {
        bench.env("RIVVEN_BASELINE", node::build(&host_target()?, Pgo::Off)?);
    }
    if needs("RIVVEN_NODE") && [INSTALL, PGO].contains(&module) {
        bench.env("RIVVEN_NODE", node::build(&host_target()?, Pgo::Train)?);
    } else if needs("RIVVEN_NODE") {
        let mut build = plain_cargo(&root()?);
        build.args([
            "build",
            "--profile",
            "profiling",
            "--package",
            "rivven-node",
        ]);
        bench.env(
            "RIVVEN_NODE",
            Programs::build(&mut build)?.path("rivven-node")?,
        );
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
            Ok(mut tests) => drop(output(tests.arg("kafka_bench.test_bench")).unwrap()),
            Err(missing) if is_required("linters") => panic!("{missing}"),
            Err(missing) => println!("SKIPPED: {missing}"),
        }
    }
}
