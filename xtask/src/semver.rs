//! `cargo xtask semver`: checks that every crate still offers the API of each release.

mod re_exports;

use std::path::{Path, PathBuf};

use crate::args::Args;
use crate::files;
use crate::process::{plain_cargo, run as run_process, works};
use crate::released::{RELEASES, unpack};
use crate::report::Report;
use crate::workspace::{self, Package, Workspace};
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "semver",
    about: "checks that every crate still offers the API of each release",
    help: "Usage: cargo xtask semver [-p CRATE]... [--json]\n\n\
        Runs cargo-semver-checks against each released commit as a minor release, for each crate with\n\
        all features, and checks that no feature was removed. Items marked #[doc(hidden)] count as API.\n\
        An item that has moved to another crate of the workspace is followed there.\n\
        Installs cargo-semver-checks into target/ci-tools if it is missing.",
    passes_on: false,
    run,
};

const TOOL_VERSION: &str = "0.52.0";

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let current = Workspace::load()?;
    let chosen = current.choose(args)?;
    let tool = tool(&current.root)?;
    let target = current.root.join("target/semver");
    let current_api = describe_api(&current, &target, "current")?;
    let whole_api = target.join("with-re-exports");
    files::recreate(&whole_api)?;
    for package in current.published() {
        let api = re_exports::read_with_re_exports(&current_api, &package.name.replace('-', "_"))?;
        files::write(&whole_api.join(json_name(package)), &api.to_string())?;
    }
    let mut report = Report::new("semver");
    // The latest release has the most items, so a run that is cut short begins there.
    for commit in RELEASES.into_iter().rev() {
        let released = Workspace::load_at(unpack(commit)?)?;
        let released_api = describe_api(&released, &target, commit)?;
        let is_chosen = |old: &&Package| chosen.is_empty() || chosen.contains(&old.name.as_str());
        for old in released.published().filter(is_chosen) {
            println!("semver: {} against {commit}", old.name);
            let mut check = std::process::Command::new(&tool);
            check.args(["semver-checks", "--release-type", "minor"]);
            check.arg("--baseline-rustdoc");
            check.arg(released_api.join(json_name(old)));
            check.arg("--current-rustdoc");
            check.arg(whole_api.join(json_name(old)));
            let compatible = run_process(&mut check)?;
            let lost = lost_features(old, current.package(&old.name));
            for feature in &lost {
                println!("error: {} no longer has the feature {feature}", old.name);
            }
            let case = format!("{} against {commit}", old.name);
            report.check(case, compatible && lost.is_empty());
        }
    }
    Ok(report)
}

fn lost_features<'a>(old: &'a Package, new: Option<&Package>) -> Vec<&'a String> {
    let kept = |feature: &String| new.is_some_and(|new| new.features.contains(feature));
    old.features.iter().filter(|f| !kept(f)).collect()
}

/// The path of cargo-semver-checks, which is built on first use.
fn tool(root: &Path) -> Result<PathBuf, Failure> {
    let prefix = root.join(format!("target/ci-tools/semver-checks-{TOOL_VERSION}"));
    let tool = prefix.join("bin/cargo-semver-checks");
    if !works(std::process::Command::new(&tool).arg("--version")) {
        let mut install = plain_cargo(root);
        install.args(["install", "cargo-semver-checks", "--locked"]);
        install.args(["--version", TOOL_VERSION, "--root"]);
        install.env("CARGO_PROFILE_RELEASE_LTO", "off");
        install.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1");
        if !run_process(install.arg(&prefix))? {
            return Err(Failure::new("cannot install cargo-semver-checks"));
        }
    }
    Ok(tool)
}

/// Writes the rustdoc JSON of every published crate into `target/label` and returns that folder.
///
/// One rustdoc run covers the workspace. Left to itself, cargo-semver-checks would compile the
/// dependencies again for each crate.
fn describe_api(workspace: &Workspace, target: &Path, label: &str) -> Result<PathBuf, Failure> {
    let (build, tree) = (target.join("build"), target.join("tree"));
    files::recreate(&build.join("doc"))?;
    copy_for_rustdoc(&workspace.root, &tree)?;
    let mut doc = plain_cargo(&tree);
    doc.args(["doc", "--locked", "--lib", "--no-deps", "--all-features"]);
    for package in workspace.published() {
        doc.args(["--package", &package.name]);
    }
    doc.arg("--target-dir").arg(&build);
    // The flags that cargo-semver-checks itself passes: JSON output is not stable yet.
    doc.env("RUSTC_BOOTSTRAP", "1").env(
        "RUSTDOCFLAGS",
        "-Zunstable-options --document-private-items --document-hidden-items \
         --output-format=json --cap-lints=allow",
    );
    if !run_process(&mut doc)? {
        return Err(Failure::new(format!("rustdoc failed for {label}")));
    }
    let folder = target.join(label);
    files::recreate(&folder)?;
    for name in workspace.published().map(json_name) {
        files::copy(&build.join("doc").join(&name), &folder.join(name))?;
    }
    Ok(folder)
}

/// Copies a workspace with two changes.
///
/// `#[doc(hidden)]` is removed. We allow hiding an item but not removing a hidden one, and
/// cargo-semver-checks judges both the other way round. The profiles are removed too, so that all
/// versions share one build of the dependencies.
fn copy_for_rustdoc(root: &Path, copy: &Path) -> Result<(), Failure> {
    files::recreate(copy)?;
    for path in workspace::files(root)? {
        let (from, to) = (root.join(&path), copy.join(&path));
        if path.extension().is_some_and(|extension| extension == "rs") {
            files::write(&to, &files::read(&from)?.replace("#[doc(hidden)]", ""))?;
        } else if path == Path::new("Cargo.toml") {
            let manifest = files::read(&from)?;
            files::write(
                &to,
                manifest.split("\n[profile.").next().unwrap_or_default(),
            )?;
        } else {
            files::copy(&from, &to)?;
        }
    }
    Ok(())
}

fn json_name(package: &Package) -> String {
    format!("{}.json", package.name.replace('-', "_"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_feature_or_crate_is_found() {
        let package = |features: &[&str]| Package {
            name: "x".to_owned(),
            manifest: PathBuf::new(),
            dependencies: Vec::new(),
            features: features.iter().map(ToString::to_string).collect(),
            targets: Vec::new(),
        };
        let old = package(&["tls", "quic"]);
        assert_eq!(lost_features(&old, Some(&package(&["tls"]))), ["quic"]);
        assert_eq!(lost_features(&old, None).len(), 2);
        assert!(lost_features(&old, Some(&package(&["new", "quic", "tls"]))).is_empty());
    }
}
