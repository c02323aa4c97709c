//! Builds the test programs and runs one per core. Cargo runs them one after another, which leaves
//! the CPU idle while tests wait for real processes.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread;

use serde_json::Value;

use crate::process::{cores, output, run_captured};
use crate::workspace::root;
use crate::{Failure, one_build};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TestProgram {
    /// Integration tests start real processes and mostly wait. Unit tests mostly compute.
    is_integration: bool,
    name: String,
    executable: PathBuf,
    /// The directory of its package, in which it runs.
    directory: PathBuf,
}

/// Runs `tests`, a `cargo test` command, without running the tests.
pub(super) fn build(tests: &mut Process) -> Result<Vec<TestProgram>, Failure> {
    tests.args(["--no-run", "--message-format=json-render-diagnostics"]);
    let messages = output(tests.stderr(Stdio::inherit()))?;
    Ok(messages.lines().filter_map(test_program).collect())
}

fn test_program(message: &str) -> Option<TestProgram> {
    let message: Value = serde_json::from_str(message).ok()?;
    let program = TestProgram {
        is_integration: message["target"]["kind"][0] == "test",
        name: message["target"]["name"].as_str()?.to_owned(),
        executable: message["executable"].as_str()?.into(),
        directory: Path::new(message["manifest_path"].as_str()?)
            .parent()?
            .into(),
    };
    (message["profile"]["test"] == true).then_some(program)
}

/// Runs all programs and `doctests`, unit tests beside integration tests, and prints the output of
/// each when it ends. Returns whether each passed, and its output.
pub(super) fn run(
    mut programs: Vec<TestProgram>,
    doctests: Option<Process>,
) -> Result<Vec<(bool, String)>, Failure> {
    programs.sort();
    let queue = Mutex::new(VecDeque::from(programs));
    let work = |take: fn(&mut VecDeque<TestProgram>) -> Option<TestProgram>| {
        let next = || take(&mut queue.lock().unwrap_or_else(PoisonError::into_inner));
        std::iter::from_fn(next)
            .map(run_program)
            .collect::<Vec<_>>()
    };
    thread::scope(|scope| {
        // Every second worker begins with the integration tests. This thread is worker 0.
        let spawn = |worker: usize| match worker % 2 {
            0 => scope.spawn(|| work(VecDeque::pop_front)),
            _ => scope.spawn(|| work(VecDeque::pop_back)),
        };
        let workers: Vec<_> = (1..cores().max(2)).map(spawn).collect();
        let mut results = Vec::new();
        if let Some(mut doctests) = doctests {
            results.push(run_one("doctests", &mut doctests));
        }
        results.extend(work(VecDeque::pop_front));
        for worker in workers {
            let ran = worker.join();
            results.extend(ran.map_err(|_| Failure::new("the test runner panicked"))?);
        }
        results.into_iter().collect()
    })
}

fn run_program(program: TestProgram) -> Result<(bool, String), Failure> {
    let mut command = Process::new(&program.executable);
    command.current_dir(&program.directory);
    command.envs(one_build::variables(&root()?));
    command.env("CARGO_MANIFEST_DIR", &program.directory);
    run_one(&program.name, &mut command)
}

fn run_one(name: &str, command: &mut Process) -> Result<(bool, String), Failure> {
    println!("test: {name} starts");
    let (ok, text) = run_captured(command)?;
    let verdict = if ok { "passed" } else { "FAILED" };
    println!("test: {name} {verdict}\n{text}");
    Ok((ok, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn program(kind: &str, executable: &str, is_test: bool) -> Option<TestProgram> {
        let message = serde_json::json!({
            "manifest_path": "/tmp/Cargo.toml",
            "target": {"kind": [kind], "name": executable},
            "profile": {"test": is_test},
            "executable": executable,
        });
        test_program(&message.to_string())
    }

    #[test]
    fn every_test_program_runs_once_in_its_package_and_a_failure_counts() {
        assert_eq!(program("bin", "true", false), None);
        let programs = [("lib", "true"), ("bin", "false"), ("test", "pwd")];
        let programs = programs.map(|(kind, name)| program(kind, name, true).unwrap());
        let mut doctests = Process::new("echo");
        doctests.arg("doc");
        let mut results = run(programs.into(), Some(doctests)).unwrap();
        results.sort();
        let expected = [(false, ""), (true, ""), (true, "/tmp\n"), (true, "doc\n")];
        assert_eq!(results, expected.map(|(ok, text)| (ok, text.to_owned())));
    }
}
