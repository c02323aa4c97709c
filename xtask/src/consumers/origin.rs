//! Where an outside crate gets our crates from.

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use serde_json::json;

use crate::process::{output, plain_cargo};
use crate::workspace::{Package, Workspace};
use crate::{Failure, files};

/// A copy of the working tree in a form that users depend on.
pub(super) struct Origin {
    pub(super) label: &'static str,
    folder: PathBuf,
    /// The crates that `folder` holds as unpacked packages. Empty if it is a git repository.
    packages: Vec<String>,
}

impl Origin {
    /// Runs `cargo package` and unpacks each `.crate` file into `folder`.
    pub(super) fn packages(workspace: &Workspace, folder: &Path) -> Result<Self, Failure> {
        let target = folder.join("target");
        let mut package = plain_cargo(&workspace.root);
        // The outside crates compile every package, so cargo need not.
        package.args(["package", "--allow-dirty", "--no-verify"]);
        let packages: Vec<String> = workspace.published().map(|p| p.name.clone()).collect();
        package.args(packages.iter().map(|name| format!("--package={name}")));
        output(package.arg("--target-dir").arg(&target))?;
        for name in &packages {
            let archive = format!("package/{name}-{}.crate", env!("CARGO_PKG_VERSION"));
            files::recreate(&folder.join(name))?;
            let mut unpack = Process::new("tar");
            unpack.current_dir(folder.join(name));
            unpack.args(["--strip-components=1", "-xmzf"]);
            output(unpack.arg(target.join(archive)))?;
            files::read(&folder.join(name).join("LICENSE"))?;
        }
        Ok(Self {
            label: "packages",
            folder: folder.to_owned(),
            packages,
        })
    }

    /// Commits the working tree to a new git repository in `folder`.
    pub(super) fn git(workspace: &Workspace, folder: &Path) -> Result<Self, Failure> {
        files::recreate(folder)?;
        let git = |tree: &Path, arguments: &[&str]| {
            let mut git = Process::new("git");
            git.current_dir(tree)
                .arg("--git-dir")
                .arg(folder.join(".git"));
            git.args(["--work-tree", ".", "-c", "commit.gpgsign=false"]);
            git.args(["-c", "user.name=xtask", "-c", "user.email=xtask@localhost"]);
            output(git.args(arguments))
        };
        output(Process::new("git").current_dir(folder).arg("init"))?;
        git(&workspace.root, &["add", "--all"])?;
        git(&workspace.root, &["commit", "--message", "Working tree"])?;
        git(folder, &["reset", "--hard"])?;
        Ok(Self {
            label: "git",
            folder: folder.to_owned(),
            packages: Vec::new(),
        })
    }

    fn url(&self) -> Option<String> {
        let is_git = self.packages.is_empty();
        is_git.then(|| format!("file://{}", self.folder.display()))
    }

    /// The folder with the package's README and examples.
    pub(super) fn sources_of(&self, package: &Package) -> PathBuf {
        match self.url() {
            Some(_) => self.folder.join("crates").join(package.folder()),
            None => self.folder.join(&package.name),
        }
    }

    /// A dependency line of a README, with its `path` replaced by this origin.
    pub(super) fn redirect(&self, line: &str) -> String {
        let Some((before, rest)) = line.split_once("path = \"") else {
            return line.to_owned();
        };
        let after = rest.split_once('"').map_or("", |(_, after)| after);
        match self.url() {
            Some(url) => format!("{before}git = {}{after}", json!(url)),
            None => format!("{before}version = \"{}\"{after}", env!("CARGO_PKG_VERSION")),
        }
    }

    /// The `[patch]` table that lets the unpacked packages stand in for a registry.
    pub(super) fn patches(&self) -> String {
        let line = |name: &String| {
            let path = json!(self.folder.join(name).to_string_lossy());
            format!("{name} = {{ path = {path} }}\n")
        };
        let lines: String = self.packages.iter().map(line).collect();
        format!("[patch.crates-io]\n{lines}")
    }

    /// Adds the arguments with which `cargo install` finds `rivven-node`.
    pub(super) fn locate_node(&self, install: &mut Process) -> Result<(), Failure> {
        if let Some(url) = self.url() {
            install.args(["--locked", "--git", &url, "rivven-node"]);
        } else {
            let config = self.folder.join("patches.toml");
            files::write(&config, &self.patches())?;
            install.arg("--config").arg(config);
            install.arg("--path").arg(self.folder.join("rivven-node"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_path_dependencies_are_redirected() {
        let origin = |packages: &[&str]| Origin {
            label: "",
            folder: "/o".into(),
            packages: packages.iter().map(ToString::to_string).collect(),
        };
        let line = r#"a = { path = "x/a", features = ["f"] }"#;
        assert_eq!(
            origin(&[]).redirect(line),
            r#"a = { git = "file:///o", features = ["f"] }"#
        );
        assert!(
            origin(&["a"])
                .redirect(line)
                .starts_with("a = { version = \"")
        );
        assert_eq!(origin(&[]).redirect("b = \"1\""), "b = \"1\"");
    }
}
