//! Builds the workspace's programs, with cargo's progress on the terminal.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Command as Process, Stdio};

use serde_json::Value;

use crate::Failure;
use crate::one_build::cargo;
use crate::process::{output, plain_cargo};
use crate::workspace::root;

/// The programs that one cargo call has built, by name.
pub(crate) struct Programs(BTreeMap<String, PathBuf>);

impl Programs {
    /// Runs `build`, a `cargo build` command, and collects the programs from its messages.
    pub(crate) fn build(build: &mut Process) -> Result<Self, Failure> {
        build.arg("--message-format=json-render-diagnostics");
        let messages = output(build.stderr(Stdio::inherit()))?;
        Ok(Self(messages.lines().filter_map(program).collect()))
    }

    pub(crate) fn path(&self, name: &str) -> Result<PathBuf, Failure> {
        let path = self.0.get(name).cloned();
        path.ok_or_else(|| Failure::new(format!("cargo built no program named {name}")))
    }
}

fn program(message: &str) -> Option<(String, PathBuf)> {
    let message: Value = serde_json::from_str(message).ok()?;
    let path = message["executable"].as_str()?;
    let name = message["target"]["name"].as_str()?;
    Some((name.to_owned(), PathBuf::from(path)))
}

/// Builds a target of `tests/bench` with only its own dependencies, and returns its path.
pub(crate) fn bench_program(target: &str, feature: Option<&str>) -> Result<PathBuf, Failure> {
    let mut build = plain_cargo(&root()?);
    build.args([
        "build",
        "--profile",
        "profiling",
        "--package",
        "rivven-bench",
    ]);
    build.args(["--no-default-features", "--bench", target]);
    for feature in feature.into_iter().chain([target]) {
        build.args(["--features", feature]);
    }
    Programs::build(&mut build)?.path(target)
}

/// Builds a program such as `sim`, `chaos` or `fuzz` and returns its path. The profile and the
/// features are those of `cargo xtask test`, so the two share one build.
pub(crate) fn test_tool(name: &str) -> Result<PathBuf, Failure> {
    test_tool_with(cargo(&root()?), name)
}

/// Like [`test_tool`], in the workspace in which `build`, a bare `cargo` command, runs.
pub(crate) fn test_tool_with(mut build: Process, name: &str) -> Result<PathBuf, Failure> {
    build.args(["build", "--workspace", "--profile", "test", "--bin", name]);
    Programs::build(&mut build)?.path(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_with_an_executable_name_a_program() {
        let binary = r#"{"target":{"name":"demo"},"executable":"/t/debug/demo"}"#;
        let expected = ("demo".to_owned(), PathBuf::from("/t/debug/demo"));
        assert_eq!(program(binary), Some(expected));
        let library = r#"{"target":{"name":"bytes"},"executable":null}"#;
        assert_eq!(program(library), None);
        assert_eq!(program(r#"{"reason":"build-finished"}"#), None);
    }
}
