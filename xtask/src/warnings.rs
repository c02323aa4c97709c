//! Fails on the warnings of rustc and Clippy.
//!
//! The build only warns, so that an unused variable does not keep a test from running. Cargo stores
//! each crate's warnings and repeats them, so this check compiles nothing a second time.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use serde_json::Value;

use crate::Failure;
use crate::one_build::{cargo, has_clippy, selection};
use crate::report::Report;
use crate::workspace::Workspace;

/// Builds every target of `packages`, or of all if there is none, and prints what the compiler says.
pub(crate) fn check(workspace: &Workspace, packages: &[&str]) -> Result<Report, Failure> {
    if !has_clippy() {
        return Err(Failure::new(
            "Clippy is not installed: run `rustup component add clippy`",
        ));
    }
    let mut build = cargo(&workspace.root);
    build.args(["build", "--locked", "--profile", "test", "--keep-going"]);
    build.args(selection(packages));
    build.args(["--message-format=json", "--tests"]);
    for (kind, flag) in [
        ("lib", "--lib"),
        ("bin", "--bins"),
        ("example", "--examples"),
        // `--benches` would compile each library and binary as a benchmark too.
        ("bench", "--bench=*"),
    ] {
        if workspace.has_target(packages, kind) {
            build.arg(flag);
        }
    }
    let failed = |error: std::io::Error| Failure::new(format!("cargo build: {error}"));
    let mut build = build.stdout(Stdio::piped()).spawn().map_err(failed)?;
    // A library and its test program give the same warnings.
    let mut seen = BTreeSet::new();
    if let Some(messages) = build.stdout.take() {
        for message in BufReader::new(messages).lines() {
            if let Some(text) = diagnostic(&message.map_err(failed)?)
                && seen.insert(text.clone())
            {
                eprint!("{text}");
            }
        }
    }
    let mut report = Report::new("clippy");
    report.check("it compiles", build.wait().map_err(failed)?.success());
    report.check("there is no warning", seen.is_empty());
    Ok(report)
}

/// The text of a warning or an error, if `message` is one.
fn diagnostic(message: &str) -> Option<String> {
    let message: Value = serde_json::from_str(message).ok()?;
    Some(message["message"]["rendered"].as_str()?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_compilers_messages_are_diagnostics() {
        let warning = r#"{"reason":"compiler-message","message":{"rendered":"warning: unused"}}"#;
        assert_eq!(diagnostic(warning).unwrap(), "warning: unused");
        assert_eq!(diagnostic(r#"{"reason":"compiler-artifact"}"#), None);
    }
}
