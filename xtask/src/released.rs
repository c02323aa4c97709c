//! The released commits: their sources for the API check, and their nodes for the rolling upgrade.

use std::path::PathBuf;
use std::process::Command as Process;

use crate::Failure;
use crate::build::Programs;
use crate::process::{output, plain_cargo};
use crate::workspace::root;

/// The releases whose API must stay, and from which a running cluster must be able to upgrade.
pub(crate) const RELEASES: [&str; 4] = ["5c6055e", "65995fb3", "b5c6a058", "f6558830"];

/// Unpacks `commit` into `target/released` and returns its folder.
pub(crate) fn unpack(commit: &str) -> Result<PathBuf, Failure> {
    let root = root()?;
    let tree = root.join("target/released").join(commit);
    std::fs::create_dir_all(&tree)
        .map_err(|error| Failure::new(format!("{}: {error}", tree.display())))?;
    let archive = tree.with_extension("tar");
    let mut export = Process::new("git");
    export.current_dir(&root).args(["archive", "--output"]);
    output(export.arg(&archive).arg(commit)).map_err(|failure| {
        Failure::new(format!(
            "{failure}\nA shallow clone lacks this commit: run `git fetch --unshallow`."
        ))
    })?;
    // The files get the commit's time, so unpacking them again causes no rebuild.
    output(
        Process::new("tar")
            .current_dir(&tree)
            .arg("-xf")
            .arg(&archive),
    )?;
    Ok(tree)
}

/// Builds the node of `commit` without optimisation, and returns the binary.
pub(crate) fn build_node(commit: &str) -> Result<PathBuf, Failure> {
    let tree = unpack(commit)?;
    let mut build = plain_cargo(&tree);
    build.args(["build", "--locked", "--package", "rivven-node"]);
    for profile in [
        "dev",
        "dev.package.\"*\"",
        "dev.package.rivven-core-types",
        "dev.package.rivven-raft-store",
    ] {
        build.args(["--config", &format!("profile.{profile}.opt-level=0")]);
    }
    build.arg("--target-dir").arg(tree.join("target"));
    Programs::build(&mut build)?.path("rivven-node")
}
