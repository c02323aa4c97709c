//! The packages that are linked into the node: their licences and the bill of materials.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use serde_json::{Value, json};

use super::{Release, VERSION};
use crate::process::{output, plain_cargo};
use crate::{Failure, files, workspace};

/// The beginnings of the names of licence files, in lower case.
const LICENCE_FILES: [&str; 6] = [
    "copying",
    "copyright",
    "licence",
    "license",
    "notice",
    "unlicense",
];

struct Dependency {
    /// An SPDX expression.
    licence: String,
    authors: Vec<String>,
    /// The sources, or `None` for a crate of the workspace.
    folder: Option<PathBuf>,
}

/// The packages by name and version, such as `bytes v1.12.2`.
pub(super) struct Dependencies(BTreeMap<String, Dependency>);

impl Dependencies {
    /// Leaves out what only tests, build scripts, procedural macros and other platforms use.
    pub(super) fn of_node(root: &Path, target: &str) -> Result<Self, Failure> {
        let mut tree = plain_cargo(root);
        tree.args(["tree", "--locked", "--package", "rivven-node"]);
        tree.args(["--edges", "normal,no-proc-macro", "--prefix", "none"]);
        let tree = output(tree.args(["--target", target]))?;
        let linked: BTreeSet<&str> = tree.lines().filter_map(|l| l.split(" (").next()).collect();

        let mut metadata = plain_cargo(root);
        metadata.args(["metadata", "--locked", "--format-version", "1"]);
        let metadata = output(metadata.args(["--filter-platform", target]))?;
        let metadata: Value = serde_json::from_str(&metadata)?;
        let mut found = BTreeMap::new();
        for package in metadata["packages"].as_array().into_iter().flatten() {
            let text = |key: &str| package[key].as_str().unwrap_or_default();
            let folder = Path::new(text("manifest_path")).parent();
            let is_ours = package["source"].is_null();
            let dependency = Dependency {
                // Old manifests separate alternatives with a slash.
                licence: text("license").replace(" / ", "/").replace('/', " OR "),
                authors: serde_json::from_value(package["authors"].clone())?,
                folder: folder.filter(|_| !is_ours).map(Path::to_owned),
            };
            found.insert(id(text("name"), text("version")), dependency);
        }
        found.retain(|id, _| linked.contains(id.as_str()));
        match linked.iter().find(|id| !found.contains_key(**id)) {
            Some(id) => Err(Failure::new(format!("cargo metadata lacks {id}"))),
            None => Ok(Self(found)),
        }
    }

    /// Lists the packages, and then each distinct licence text once. The texts include those of
    /// bundled C libraries.
    pub(super) fn licences(&self) -> Result<String, Failure> {
        let mut list = "rivven-node contains Rust's standard library (MIT OR Apache-2.0, \
            copyright The Rust Project Developers) and these packages:\n\n"
            .to_owned();
        let mut texts = BTreeMap::<String, Vec<String>>::new();
        for (id, dependency) in &self.0 {
            let Some(folder) = &dependency.folder else {
                continue;
            };
            list += &format!("{id}: {}\n", dependency.licence);
            let mut paths = workspace::files(folder)?;
            paths.retain(|path| is_licence_file(path));
            if paths.is_empty() {
                let authors = dependency.authors.join(", ");
                list += "    The package has no licence file; the standard text applies.\n";
                list.extend((!authors.is_empty()).then(|| format!("    Authors: {authors}\n")));
            }
            for path in paths {
                let text = files::read_bytes(&folder.join(&path))?;
                let text = String::from_utf8_lossy(&text).trim().to_owned();
                let source = format!("{id}: {}", path.display());
                texts.entry(text).or_default().push(source);
            }
        }
        for (text, sources) in texts {
            let rule = "=".repeat(80);
            list += &format!("\n{rule}\n{}\n{rule}\n\n{text}\n", sources.join("\n"));
        }
        Ok(list)
    }

    /// A CycloneDX document. Syft writes it from the lock file's entries for the linked packages.
    pub(super) fn bill_of_materials(&self, release: &Release) -> Result<String, Failure> {
        let folder = release.work.join("bill");
        let lock = files::read(&release.root.join("Cargo.lock"))?;
        files::write(&folder.join("Cargo.lock"), &self.linked_entries(&lock))?;
        let mut syft = Process::new("syft");
        syft.current_dir(folder).args(["scan", "dir:.", "--quiet"]);
        syft.args(["--source-name", "rivven-node", "--source-version", VERSION]);
        syft.envs([
            ("SYFT_CHECK_FOR_APP_UPDATE", "false"),
            ("SYFT_FILE_METADATA_SELECTION", "none"),
        ]);
        let bill = output(syft.args(["--output", "cyclonedx-json"]))?;
        let mut bill: Value = serde_json::from_str(&bill)?;
        // A lock file has no licences.
        let mut listed = 0;
        for component in bill["components"].as_array_mut().into_iter().flatten() {
            let text = |key: &str| component[key].as_str().unwrap_or_default();
            if let Some(dependency) = self.0.get(&id(text("name"), text("version"))) {
                component["licenses"] = json!([{"expression": dependency.licence}]);
                listed += 1;
            }
        }
        if listed != self.0.len() {
            let linked = self.0.len();
            return Err(Failure::new(format!(
                "syft lists {listed} of {linked} packages"
            )));
        }
        // These two would make each run's artefacts differ.
        bill.as_object_mut().map(|bill| bill.remove("serialNumber"));
        let metadata = bill["metadata"].as_object_mut();
        metadata.map(|metadata| metadata.remove("timestamp"));
        Ok(format!("{bill:#}\n"))
    }

    fn linked_entries(&self, lock: &str) -> String {
        let is_kept = |entry: &&str| {
            let value = |key| entry.lines().find_map(|line: &str| line.strip_prefix(key));
            let value = |key| value(key).map(|text: &str| text.trim_matches('"'));
            let package = value("name = ").zip(value("version = "));
            package.is_none_or(|(name, version)| self.0.contains_key(&id(name, version)))
        };
        let entries: Vec<&str> = lock.split("\n\n").filter(is_kept).collect();
        entries.join("\n\n") + "\n"
    }
}

fn id(name: &str, version: &str) -> String {
    format!("{name} v{version}")
}

fn is_licence_file(path: &Path) -> bool {
    let name = files::name(path).to_lowercase();
    LICENCE_FILES.iter().any(|start| name.starts_with(start)) && !name.ends_with(".rs")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::host_target;

    #[test]
    fn only_linked_packages_are_listed_and_bundled_c_code_has_its_licence() {
        let root = workspace::root().unwrap();
        let dependencies = Dependencies::of_node(&root, &host_target().unwrap()).unwrap();
        let lock = dependencies.linked_entries(&files::read(&root.join("Cargo.lock")).unwrap());
        assert_eq!(lock.matches("[[package]]").count(), dependencies.0.len());
        for (name, is_linked) in [("redb", true), ("proptest", false), ("serde_derive", false)] {
            let entry = format!("name = \"{name}\"");
            assert_eq!(lock.contains(&entry), is_linked, "{name}");
        }
        let licences = dependencies.licences().unwrap();
        assert!(licences.contains(": zstd/LICENSE\n") && !licences.contains("\nrivven-isr"));
        assert!(dependencies.0.values().all(|each| !each.licence.is_empty()));
    }
}
