//! The one build that the tests, the simulator, the demo and the gate share.
//!
//! Cargo compiles a crate again if its features, its profile or its compiler differ. So every
//! command selects the same features, and calls cargo with the same variables.
//! See docs/decisions/0018-build-profiles.md.

use std::ffi::OsString;
use std::path::Path;
use std::process::{Command as Process, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use crate::Failure;
use crate::process::{output, plain_cargo, works};
use crate::report::Report;
use crate::workspace::Workspace;

/// The package that turns on every feature that `--workspace` does.
pub(crate) const FEATURES: &str = "rivven-features";

static COMPILES_WHOLE_CRATES: AtomicBool = AtomicBool::new(false);

/// From now on, a crate that has changed is compiled as in a clean build, and not incrementally.
/// That takes longer, and the code runs faster.
pub(crate) fn compile_whole_crates() {
    COMPILES_WHOLE_CRATES.store(true, Ordering::Relaxed);
}

/// Whether Clippy is installed. Without it, the tests still build.
pub(crate) fn has_clippy() -> bool {
    static FOUND: OnceLock<bool> = OnceLock::new();
    *FOUND.get_or_init(|| works(Process::new("clippy-driver").arg("--version")))
}

/// The variables of the build. A program that calls cargo needs them too, or it builds anew.
pub(crate) fn variables(root: &Path) -> Vec<(&'static str, OsString)> {
    // `clippy-wrapper` decides what is incremental. If cargo did, it would keep two builds.
    let mut variables = vec![("CARGO_INCREMENTAL", "0".into())];
    if std::env::var_os("RUSTC_WRAPPER").is_none() {
        variables.push(("RUSTC_WRAPPER", root.join("xtask/rustc-wrapper").into()));
    }
    if has_clippy() {
        let clippy = root.join("xtask/clippy-wrapper");
        variables.push(("RUSTC_WORKSPACE_WRAPPER", clippy.into()));
    }
    if COMPILES_WHOLE_CRATES.load(Ordering::Relaxed) {
        variables.push(("RIVVEN_WHOLE_CRATES", "1".into()));
    }
    variables
}

/// `cargo` with the variables of the build.
pub(crate) fn cargo(root: &Path) -> Process {
    let mut command = plain_cargo(root);
    command.envs(variables(root));
    command
}

/// The arguments that select `packages`, or all if there is none, with the workspace's features.
pub(crate) fn selection<'a>(packages: &[&'a str]) -> Vec<&'a str> {
    if packages.is_empty() {
        return vec!["--workspace"];
    }
    let selected = packages.iter().copied().chain([FEATURES]);
    selected.flat_map(|name| ["--package", name]).collect()
}

/// The gate's step: once all is built, the tests of a single package must need no compiler.
pub(crate) fn check_reuse() -> Result<Report, Failure> {
    let workspace = Workspace::load()?;
    let mut report = Report::new("reuse");
    for package in &workspace.packages {
        let mut tests = cargo(&workspace.root);
        tests.args(["test", "--no-run", "--tests", "--message-format=json"]);
        tests.args(selection(&[&package.name]));
        let compiled = compiled_targets(&output(tests.stderr(Stdio::piped()))?);
        report.check(&package.name, compiled.is_empty());
        if !compiled.is_empty() {
            println!(
                "reuse: the tests of {} have compiled {} again. Compare `cargo tree --edges features` \
                 with that of --workspace, and add the missing features to tests/features/Cargo.toml.",
                package.name,
                compiled.join(", ")
            );
            // Each further package could take minutes.
            break;
        }
    }
    Ok(report)
}

/// The names of the targets that cargo's messages do not call fresh.
fn compiled_targets(messages: &str) -> Vec<String> {
    messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["fresh"] == false)
        .filter_map(|message| Some(message["target"]["name"].as_str()?.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::workspace::root;

    #[test]
    fn a_single_package_is_selected_with_the_features_of_all() {
        assert_eq!(selection(&[]), ["--workspace"]);
        let expected = ["--package", "rivven-isr", "--package", FEATURES];
        assert_eq!(selection(&["rivven-isr"]), expected);
    }

    #[test]
    fn only_a_target_that_is_not_fresh_counts_as_compiled() {
        let messages = r#"{"target":{"name":"bytes"},"fresh":true}
            {"target":{"name":"tokio"},"fresh":false}
            {"reason":"build-finished"}"#;
        assert_eq!(compiled_targets(messages), ["tokio"]);
    }

    #[test]
    fn the_compiler_wrapper_adds_flags_only_to_quick_tests_and_at_level_one() {
        let last_flag = |name: &str, arguments: &str| {
            let mut wrapper = Process::new(root().unwrap().join("xtask/rustc-wrapper"));
            wrapper.envs([
                ("CARGO_PKG_NAME", "rivven-tests"),
                ("CARGO_CRATE_NAME", name),
            ]);
            let line = output(wrapper.arg("echo").args(arguments.split(' '))).unwrap();
            line.split_whitespace().last().unwrap().to_owned()
        };
        assert_eq!(last_flag("system", "-C opt-level=1 --test"), "opt-level=0");
        assert!(last_flag("simulation", "-C opt-level=1 --test").starts_with("passes="));
        assert!(last_flag("sim", "-C opt-level=1").starts_with("passes="));
        assert_eq!(last_flag("sim", "-C opt-level=2"), "opt-level=2");
    }

    #[test]
    fn the_compiler_wrapper_passes_on_cargos_variables() {
        let mut wrapper = Process::new(root().unwrap().join("xtask/rustc-wrapper"));
        wrapper.env("CARGO_BIN_EXE_rivven-node", "path");
        let value = output(wrapper.args(["printenv", "CARGO_BIN_EXE_rivven-node"]));
        assert_eq!(value.unwrap(), "path\n");
    }

    #[test]
    fn only_a_crate_that_was_compiled_before_is_compiled_incrementally() {
        let folder = std::env::temp_dir().join(format!("xtask-{}-wrapper", std::process::id()));
        let deps = folder.join("deps");
        std::fs::create_dir_all(&deps).unwrap();
        let driver = folder.join("clippy-driver");
        std::fs::write(&driver, "#!/bin/sh\necho \"$@\"\n").unwrap();
        std::fs::set_permissions(&driver, std::fs::Permissions::from_mode(0o755)).unwrap();
        let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap());
        let is_incremental = |whole_crates: &str| {
            let mut wrapper = Process::new(root().unwrap().join("xtask/clippy-wrapper"));
            wrapper.env("PATH", &path).env("CARGO_CRATE_NAME", "isr");
            wrapper.env("RIVVEN_WHOLE_CRATES", whole_crates);
            wrapper.args(["rustc", "-C", "extra-filename=-1f", "--out-dir"]);
            output(wrapper.arg(&deps)).unwrap().contains("incremental=")
        };
        assert!(!is_incremental(""));
        std::fs::write(deps.join("isr-1f.d"), "").unwrap();
        assert!(is_incremental(""));
        assert!(!is_incremental("1"));
        std::fs::remove_dir_all(folder).unwrap();
    }
}
