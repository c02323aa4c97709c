//! `cargo xtask compat`: holds the broker to a running Apache Kafka.

use std::process::Command as Process;

use crate::args::Args;
use crate::build::test_tool;
use crate::process::{python, run_lines, works};
use crate::report::Report;
use crate::workspace::root;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "compat",
    about: "runs Kafka's clients and tools against Apache Kafka and rivven-node, and compares",
    help: "Usage: cargo xtask compat [CLIENT[/SCENARIO]...] [--list] [--reuse] [--kafka-only] [--json]\n\n\
        Runs the named scenarios, or all, against three Kafka nodes and then against three of ours.\n\
        Every difference that docs/internals/kafka-comparison.md does not list is a failure.\n\n  \
        --list        Names the scenarios\n  \
        --reuse       Takes Kafka's results from an earlier run, if the client's scenarios are unchanged\n  \
        --kafka-only  Only records Kafka's results\n\n\
        Tests the program $RIVVEN_NODE, or else builds rivven-node. Needs a JDK, Maven and Python 3.15\n\
        ($RIVVEN_PYTHON, default python3); some clients need Go, Node.js, kcat or confluent-kafka.\n\
        `.ci/with-tools cargo xtask compat` installs them. Results and logs stay in target/compat/run.",
    passes_on: false,
    run,
};

/// The command that runs a Python module, which may be one of `tests/compat` or `tests/bench`.
pub(crate) fn python_module(module: &str) -> Result<Process, Failure> {
    let python = python();
    let version_check = "import sys; sys.exit(sys.version_info < (3, 15))";
    if !works(Process::new(&python).args(["-c", version_check])) {
        return Err(Failure::new(format!(
            "{python} is missing or older than Python 3.15; RIVVEN_PYTHON names another"
        )));
    }
    let mut command = Process::new(python);
    let tests = root()?.join("tests");
    let path = std::env::join_paths([tests.join("compat"), tests.join("bench")]);
    command.env("PYTHONPATH", path.map_err(|e| Failure::new(e.to_string()))?);
    command.args(["-B", "-m", module]);
    Ok(command)
}

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let mut runner = python_module("runner")?;
    runner.args(&args.rest);
    let needs_no_node = |word: &String| matches!(word.as_str(), "--list" | "--kafka-only");
    if std::env::var_os("RIVVEN_NODE").is_none() && !args.rest.iter().any(needs_no_node) {
        runner.env("RIVVEN_NODE", test_tool("rivven-node")?);
    }
    let mut report = Report::new("compat");
    let ok = run_lines(&mut runner, |line| {
        if let Some((scenario, passed)) = verdict(line) {
            report.check(scenario, passed);
        }
    })?;
    report.check("compat", ok);
    Ok(report)
}

/// The scenario that a line of the runner judges, and whether it passed.
fn verdict(line: &str) -> Option<(&str, bool)> {
    let mut words = line.split(' ');
    let passed = match words.next()? {
        "PASSED" => true,
        "FAILED" => false,
        _ => return None,
    };
    Some((words.next()?, passed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unindented_verdicts_count() {
        assert_eq!(verdict("PASSED java/admin (3)"), Some(("java/admin", true)));
        assert_eq!(verdict("FAILED java/tools"), Some(("java/tools", false)));
        assert_eq!(verdict("  FAILED in a message"), None);
        assert_eq!(verdict("building target/compat/go"), None);
    }

    #[test]
    fn the_npm_lock_file_names_no_registry() {
        let lock = root().unwrap().join("tests/compat/js/package-lock.json");
        let lock = std::fs::read_to_string(lock).unwrap();
        assert!(lock.contains("\"integrity\"") && !lock.contains("\"resolved\""));
    }
}
