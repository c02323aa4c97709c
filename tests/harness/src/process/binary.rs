//! Builds the node's binary and finds its path.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tokio::sync::OnceCell;

use crate::failure::{Doing, Failure};

/// The path of the binary, once it has been built.
static BINARY: OnceCell<PathBuf> = OnceCell::const_new();

/// The path of a freshly built `rivven-node`; built once per process, into the target directory and
/// with the profile of the program that runs. `RIVVEN_NODE` names another binary instead.
pub async fn node_binary() -> Result<PathBuf, Failure> {
    let build = || async {
        let built = tokio::task::spawn_blocking(build).await;
        built.doing(|| "building rivven-node".to_owned())?
    };
    BINARY.get_or_try_init(build).await.cloned()
}

fn build() -> Result<PathBuf, Failure> {
    if let Some(path) = std::env::var_os("RIVVEN_NODE") {
        return Ok(PathBuf::from(path));
    }
    let profile_dir = profile_dir()?;
    let target = profile_dir.parent().unwrap_or(&profile_dir);
    let selection = match profile_dir.file_name().and_then(|name| name.to_str()) {
        // The features of the whole workspace, so that the libraries of `cargo test` are reused.
        Some("debug") | None => vec!["--profile", "test", "--workspace", "--bin", "rivven-node"],
        // Benchmarks measure the node with the features that users get.
        Some(profile) => vec!["--profile", profile, "--package", "rivven-node"],
    };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // Removes these variables as `cargo xtask` does. Build scripts that depend on them would
    // otherwise make cargo recompile their dependants.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_MANIFEST_") || text.starts_with("CARGO_PKG_") {
            command.env_remove(name);
        }
    }
    let output = command
        .current_dir(workspace_root())
        .args(["build", "--quiet"])
        .args(selection)
        .arg("--target-dir")
        .arg(target)
        .stdin(Stdio::null())
        .output()
        .doing(|| "cannot run cargo".to_owned())?;
    if !output.status.success() {
        let errors = String::from_utf8_lossy(&output.stderr);
        return Err(Failure::new(format!(
            "building rivven-node failed:\n{errors}"
        )));
    }
    Ok(profile_dir.join(format!("rivven-node{}", std::env::consts::EXE_SUFFIX)))
}

/// `target/<profile>`: where the running program is. A test or a benchmark is further down, in
/// `build/<package>/<hash>/out`.
fn profile_dir() -> Result<PathBuf, Failure> {
    let program = std::env::current_exe()?;
    let dir = program.parent().unwrap_or(&program);
    let above = dir.ancestors().nth(4).filter(|_| dir.ends_with("out"));
    Ok(above.unwrap_or(dir).to_owned())
}

/// The root of the workspace that this was built from.
pub fn workspace_root() -> PathBuf {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    manifest.ancestors().nth(2).unwrap_or(manifest).to_owned()
}
