//! The patched copy of the tree and its build, both under `target/planted`.
//!
//! The copy has its own target directory. Cargo gives a workspace crate the same file names wherever
//! the workspace lies, so in a shared directory it could take a patched crate for the real one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use super::catalogue;
use crate::workspace::{self, Workspace};
use crate::{Failure, files, one_build};

pub(super) struct Scratch {
    root: PathBuf,
    folder: PathBuf,
    bugs: BTreeSet<String>,
}

impl Scratch {
    /// Brings the copy up to date with the checkout and the catalogue.
    pub(super) fn update() -> Result<Self, Failure> {
        let workspace = Workspace::load()?;
        let mut patched = catalogue::load(&workspace.root)?;
        if let Some((place, text)) = patched.problems.first() {
            return Err(Failure::new(format!(
                "{place}: {text}\n`cargo xtask tidy` lists every fault of the catalogue"
            )));
        }
        leave_out_other_tests(&workspace.root, &mut patched.files)?;
        let folder = workspace.root.join("target/planted");
        mirror(&workspace.root, &folder.join("tree"), &patched.files)?;
        let (normal, build) = (workspace.root.join("target"), folder.join("build"));
        if !build.exists() {
            copy_dependencies(&workspace, &normal.join("debug"), &build.join("debug"))?;
        }
        let bugs = patched.bugs;
        let root = workspace.root;
        Ok(Self { root, folder, bugs })
    }

    /// `cargo` in the copy. It also reads the checkout's `.cargo/config.toml`, which lies above it.
    pub(super) fn cargo(&self) -> Process {
        let mut cargo = one_build::cargo(&self.root);
        cargo.current_dir(self.folder.join("tree"));
        // The patches are not written for Clippy.
        cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
        let build = self.folder.join("build");
        cargo.env("CARGO_TARGET_DIR", &build);
        // A user's `build.build-dir` setting would otherwise be shared with the normal build.
        cargo.env("CARGO_BUILD_BUILD_DIR", &build);
        cargo
    }

    /// The names of all bugs.
    pub(super) fn bugs(&self) -> &BTreeSet<String> {
        &self.bugs
    }

    pub(super) fn trigger_log(&self) -> PathBuf {
        self.folder.join("triggered.txt")
    }
}

/// Empties the test build of each library that has no test named `planted`. Selecting packages instead
/// would change the features of their dependencies, and compile everything twice.
fn leave_out_other_tests(
    root: &Path,
    patched: &mut BTreeMap<String, String>,
) -> Result<(), Failure> {
    let mut sources = workspace::files(root)?;
    sources.retain(|path| {
        path.extension().is_some_and(|e| e == "rs") && !path.starts_with("tests/src/bin")
    });
    let names_planted =
        |line: &str| line.contains("planted") && (line.contains("fn ") || line.contains("mod "));
    for library in sources.iter().filter(|path| path.ends_with("src/lib.rs")) {
        let folder = library.parent().unwrap_or(library);
        let mut is_needed = false;
        for source in sources.iter().filter(|path| path.starts_with(folder)) {
            is_needed |= files::read(&root.join(source))?.lines().any(names_planted);
        }
        if !is_needed {
            let text = patched.entry(library.to_string_lossy().into_owned());
            let text = text.or_insert(files::read(&root.join(library))?);
            text.insert_str(0, "#![cfg(not(test))]\n");
        }
    }
    Ok(())
}

/// Makes `copy` equal to `root`, except for the `patched` files. Writes only the files that differ,
/// because cargo rebuilds by modification time.
fn mirror(root: &Path, copy: &Path, patched: &BTreeMap<String, String>) -> Result<(), Failure> {
    let mut paths = workspace::files(root)?;
    // In a git worktree `.git` is a file.
    paths.retain(|path| path != Path::new(".git"));
    if copy.exists() {
        for stale in workspace::files(copy)? {
            if paths.binary_search(&stale).is_err() {
                files::remove(&copy.join(stale))?;
            }
        }
    }
    for path in paths {
        let content = match patched.get(path.to_string_lossy().as_ref()) {
            Some(text) => text.clone().into_bytes(),
            None => files::read_bytes(&root.join(&path))?,
        };
        let target = copy.join(path);
        if !files::read_bytes(&target).is_ok_and(|old| old == content) {
            files::write_bytes(&target, &content)?;
        }
    }
    Ok(())
}

/// Copies the compiled third-party crates from the normal build, and nothing of the workspace. This
/// only saves time: cargo checks each fingerprint and rebuilds what is stale or missing.
fn copy_dependencies(workspace: &Workspace, from: &Path, to: &Path) -> Result<(), Failure> {
    for package in files::list(&from.join("build")) {
        let name = package.file_name().unwrap_or_default();
        if workspace.package(&name.to_string_lossy()).is_some() {
            continue;
        }
        for unit in files::list(&package) {
            let hash = unit.file_name().unwrap_or_default();
            let copy = to.join("build").join(name).join(hash);
            // The fingerprint comes last, so that an interrupted copy never marks a partial file as fresh.
            for folder in ["out", "run", "fingerprint"] {
                if unit.join(folder).exists() {
                    files::copy_tree(&unit.join(folder), &copy.join(folder))?;
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn the_copy_follows_the_tree_and_keeps_unchanged_files() {
        let root = std::env::temp_dir().join(format!("xtask-{}-mirror", std::process::id()));
        let copy = root.join("target/tree");
        files::recreate(&root).unwrap();
        for name in ["same.rs", "src/patched.rs", "gone.rs"] {
            files::write(&root.join(name), "real").unwrap();
        }
        let patched = BTreeMap::from([("src/patched.rs".to_owned(), "bug".to_owned())]);
        mirror(&root, &copy, &patched).unwrap();
        let open = |name| std::fs::File::open(copy.join(name)).unwrap();
        for name in ["same.rs", "src/patched.rs"] {
            open(name).set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        files::remove(&root.join("gone.rs")).unwrap();
        mirror(&root, &copy, &patched).unwrap();
        for name in ["same.rs", "src/patched.rs"] {
            let modified = open(name).metadata().unwrap().modified().unwrap();
            assert_eq!(modified, SystemTime::UNIX_EPOCH, "{name}");
        }
        assert!(!copy.join("gone.rs").exists());
        assert_eq!(files::read(&copy.join("src/patched.rs")).unwrap(), "bug");
        assert_eq!(files::read(&root.join("src/patched.rs")).unwrap(), "real");
        std::fs::remove_dir_all(root).unwrap();
    }
}
