//! The workspace as `cargo metadata` describes it.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::Failure;
use crate::args::Args;
use crate::process::{output, plain_cargo};

/// What a dependency is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Normal,
    Dev,
    Build,
}

/// One line of a `[dependencies]` table.
#[derive(Debug, Clone)]
pub(crate) struct Dependency {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    pub(crate) features: Vec<String>,
}

/// One package of the workspace.
#[derive(Debug, Clone)]
pub(crate) struct Package {
    pub(crate) name: String,
    /// Absolute.
    pub(crate) manifest: PathBuf,
    pub(crate) dependencies: Vec<Dependency>,
    pub(crate) features: Vec<String>,
    /// Kind and name of each target: `("test", "three_node_cluster")`.
    pub(crate) targets: Vec<(String, String)>,
}

impl Package {
    /// The folder that holds its manifest.
    pub(crate) fn directory(&self) -> &Path {
        self.manifest.parent().unwrap_or(&self.manifest)
    }

    /// The name of the folder that it is in.
    pub(crate) fn folder(&self) -> &str {
        let folder = self.manifest.parent().and_then(Path::file_name);
        folder.and_then(|f| f.to_str()).unwrap_or_default()
    }
}

/// All packages, sorted by name.
#[derive(Debug, Clone)]
pub(crate) struct Workspace {
    pub(crate) root: PathBuf,
    pub(crate) packages: Vec<Package>,
}

/// The root of the workspace: the folder above this package.
pub(crate) fn root() -> Result<PathBuf, Failure> {
    let manifest = std::env::var_os("CARGO_MANIFEST_DIR")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")), PathBuf::from);
    let parent = manifest.parent().map(Path::to_path_buf);
    parent.ok_or_else(|| Failure::new("cannot find the workspace's root"))
}

/// Every file below `root`, relative to it and sorted, except in hidden folders and build output.
pub(crate) fn files(root: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut files = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(folder) = folders.pop() {
        let fail = |error: std::io::Error| Failure::new(format!("{}: {error}", folder.display()));
        for entry in std::fs::read_dir(root.join(&folder)).map_err(fail)? {
            let entry = entry.map_err(fail)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if !entry.file_type().map_err(fail)?.is_dir() {
                files.push(folder.join(name));
            } else if !(name.starts_with('.') || name == "target" || name.starts_with("target-")) {
                folders.push(folder.join(name));
            }
        }
    }
    files.sort();
    Ok(files)
}

impl Workspace {
    pub(crate) fn load() -> Result<Self, Failure> {
        Self::load_at(root()?)
    }

    pub(crate) fn load_at(root: PathBuf) -> Result<Self, Failure> {
        let mut command = plain_cargo(&root);
        command.args([
            "metadata",
            "--format-version",
            "1",
            "--no-deps",
            "--offline",
        ]);
        let packages = packages(&serde_json::from_str(&output(&mut command)?)?)?;
        Ok(Self { root, packages })
    }

    pub(crate) fn package(&self, name: &str) -> Option<&Package> {
        self.packages.iter().find(|p| p.name == name)
    }

    /// The packages under `crates/`, which users depend on.
    pub(crate) fn published(&self) -> impl Iterator<Item = &Package> {
        let crates = self.root.join("crates");
        let packages = self.packages.iter();
        packages.filter(move |package| package.manifest.starts_with(&crates))
    }

    /// Whether one of `packages`, or of all if there is none, has a target of this kind.
    pub(crate) fn has_target(&self, packages: &[&str], kind: &str) -> bool {
        let all = self.packages.iter();
        all.filter(|package| packages.is_empty() || packages.contains(&package.name.as_str()))
            .any(|package| package.targets.iter().any(|(other, _)| other == kind))
    }

    /// The full name of the package called `name` or `rivven-name`.
    pub(crate) fn resolve(&self, name: &str) -> Result<&str, Failure> {
        let package = self.package(name);
        let package = package.or_else(|| self.package(&format!("rivven-{name}")));
        package.map(|p| p.name.as_str()).ok_or_else(|| {
            let names: Vec<&str> = self.published().map(|p| p.name.as_str()).collect();
            let names = names.join(", ");
            Failure::new(format!("there is no crate {name:?}; there are: {names}"))
        })
    }

    /// The packages that `args` names with `-p`, for a command that takes no other arguments.
    pub(crate) fn choose(&self, args: &Args) -> Result<Vec<&str>, Failure> {
        let (names, rest) = args.split_packages()?;
        rest.expect_none()?;
        names.iter().map(|name| self.resolve(name)).collect()
    }
}

fn packages(metadata: &Value) -> Result<Vec<Package>, Failure> {
    let mut packages = Vec::new();
    for package in items(&metadata["packages"]) {
        let targets = items(&package["targets"])
            .map(|target| Ok((text(&target["kind"][0])?, text(&target["name"])?)));
        let dependencies = items(&package["dependencies"]).map(dependency);
        let features = package["features"].as_object().into_iter().flatten();
        packages.push(Package {
            name: text(&package["name"])?,
            manifest: PathBuf::from(text(&package["manifest_path"])?),
            dependencies: dependencies.collect::<Result<_, _>>()?,
            features: features.map(|(name, _)| name.clone()).collect(),
            targets: targets.collect::<Result<_, Failure>>()?,
        });
    }
    packages.sort_by(|a, b| a.name.cmp(&b.name));
    if packages.is_empty() {
        return Err(Failure::new("cargo metadata names no packages"));
    }
    Ok(packages)
}

fn dependency(dependency: &Value) -> Result<Dependency, Failure> {
    Ok(Dependency {
        name: text(&dependency["name"])?,
        kind: match dependency["kind"].as_str() {
            None => Kind::Normal,
            Some("dev") => Kind::Dev,
            Some("build") => Kind::Build,
            Some(other) => return Err(Failure::new(format!("dependency kind {other:?}"))),
        },
        features: items(&dependency["features"])
            .map(text)
            .collect::<Result<_, _>>()?,
    })
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(json: &Value) -> Result<String, Failure> {
    json.as_str()
        .map(str::to_owned)
        .ok_or_else(|| Failure::new("cargo metadata: a text is missing"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_read() {
        let text = r#"{"packages":[{"name":"rivven-isr","manifest_path":"/w/crates/isr/Cargo.toml",
            "dependencies":[{"name":"bytes","kind":null,"features":["serde"]},
                            {"name":"proptest","kind":"dev","features":[]}],
            "features":{"default":["tokio"],"tokio":[]},
            "targets":[{"kind":["lib"],"name":"rivven_isr"}]}]}"#;
        let packages = packages(&serde_json::from_str(text).unwrap()).unwrap();
        let package = &packages[0];
        assert_eq!(package.folder(), "isr");
        assert_eq!(package.features, ["default", "tokio"]);
        assert_eq!(package.dependencies[0].features, ["serde"]);
        assert_eq!(package.dependencies[1].kind, Kind::Dev);
        assert_eq!(
            package.targets,
            [("lib".to_owned(), "rivven_isr".to_owned())]
        );
        assert!(super::packages(&Value::Null).is_err());
    }
}
