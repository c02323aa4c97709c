//! Documents that must not drift from the code.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::sources::Source;
use crate::COMMANDS;
use crate::manual::blocks;
use crate::workspace::Workspace;

const INVARIANT_RULE: &str = "invariant-test";

/// The cargo commands besides `xtask` that the documents may use.
const CARGO_COMMANDS: [&str; 8] = [
    "add", "build", "clippy", "doc", "fmt", "install", "run", "test",
];

/// Checks `documents`, the text of each Markdown file by path.
pub(super) fn check(
    documents: &BTreeMap<String, String>,
    workspace: &Workspace,
    sources: &[Source],
) -> Vec<Finding> {
    let tests: BTreeSet<&str> = sources.iter().flat_map(Source::test_functions).collect();
    let mut findings = Vec::new();
    let mut invariant_files = 0;
    for (path, text) in documents {
        if blocks::is_in_manual(path) {
            let finding =
                |(line, why)| Finding::new("command-block", format!("{path}:{line}"), why);
            findings.extend(blocks::read(text).faults.into_iter().map(finding));
        }
        match path.rsplit('/').next() {
            Some("README.md" | "CONTRIBUTING.md") => {
                findings.extend(check_commands(path, text, workspace));
            }
            Some("INVARIANTS.md") => {
                invariant_files += 1;
                findings.extend(check_invariants(path, text, &tests));
            }
            _ => {}
        }
    }
    if invariant_files == 0 {
        let place = "crates/*/INVARIANTS.md";
        findings.push(Finding::new(INVARIANT_RULE, place, "no such file exists"));
    }
    findings
}

/// Every `cargo` line in a code block must name a command, package and target that exist.
fn check_commands(path: &str, readme: &str, workspace: &Workspace) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut in_block = false;
    for (number, line) in readme.lines().enumerate() {
        let line = line.trim();
        if line.starts_with("```") {
            in_block = !in_block;
        }
        let command = line.trim_start_matches("$ ");
        if !in_block || !command.starts_with("cargo ") {
            continue;
        }
        let words: Vec<&str> = command.split_whitespace().collect();
        if let Some(why) = command_fault(&words, workspace) {
            let place = format!("{path}:{}", number + 1);
            findings.push(Finding::new("readme-command", place, why));
        }
    }
    findings
}

fn command_fault(words: &[&str], workspace: &Workspace) -> Option<String> {
    let cargo = words.get(1).copied().unwrap_or_default();
    if cargo == "xtask" {
        let name = words.get(2).copied().unwrap_or_default();
        let known = name == "help" || COMMANDS.iter().any(|c| c.name == name);
        return (!known).then(|| format!("cargo xtask has no command {name:?}"));
    }
    if !CARGO_COMMANDS.contains(&cargo) {
        return Some(format!("cargo {cargo} is not a standard cargo command"));
    }
    let end = words.iter().position(|w| *w == "--" || w.starts_with('#'));
    let words = words.get(..end.unwrap_or(words.len())).unwrap_or_default();
    for (flag, value) in words.iter().zip(words.iter().skip(1)) {
        let value = value.trim_matches(['\'', '"']);
        let missing = match *flag {
            "-p" | "--package" => workspace.package(value).is_none(),
            "--test" | "--bin" | "--example" | "--bench" => {
                let kind = flag.trim_start_matches('-');
                let mut targets = workspace.packages.iter().flat_map(|p| &p.targets);
                value != "*" && !targets.any(|(k, name)| k == kind && name == value)
            }
            _ => false,
        };
        if missing {
            return Some(format!("there is no {flag} {value}"));
        }
    }
    None
}

/// Every line that states an invariant must name, in backticks, a test that checks it. Such a line
/// contains the word "Invariant" and is neither a heading nor the plural.
fn check_invariants(path: &str, document: &str, tests: &BTreeSet<&str>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (number, line) in document.lines().enumerate() {
        if !line.replace("Invariants", "").contains("Invariant") || line.starts_with('#') {
            continue;
        }
        // Every second part of the line is in backticks.
        let mut quoted = line.split('`').skip(1).step_by(2);
        if !quoted.any(|word| tests.contains(word)) {
            let place = format!("{path}:{}", number + 1);
            let text = "names no existing test in backticks";
            findings.push(Finding::new(INVARIANT_RULE, place, text));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::workspace::Package;

    fn workspace() -> Workspace {
        Workspace {
            root: PathBuf::new(),
            packages: vec![Package {
                name: "rivven-cluster".to_owned(),
                manifest: PathBuf::new(),
                dependencies: Vec::new(),
                features: Vec::new(),
                targets: vec![("test".to_owned(), "three_node_cluster".to_owned())],
            }],
        }
    }

    fn found(command: &str) -> usize {
        let readme = format!("cargo nonsense in prose\n```bash\n{command}\n```\n");
        check_commands("README.md", &readme, &workspace()).len()
    }

    #[test]
    fn commands_of_the_readme_exist() {
        for good in [
            "cargo xtask ci",
            "$ cargo xtask tidy --json",
            "cargo test -p rivven-cluster --lib",
            "cargo test -p rivven-cluster --test '*'",
            "cargo test -p rivven-cluster --test three_node_cluster -- --test nothing",
            "cargo build --release   # -p comment",
            "curl cargo bogus",
        ] {
            assert_eq!(found(good), 0, "{good}");
        }
        for bad in [
            "cargo xtask bogus",
            "cargo xtask",
            "cargo bogus",
            "cargo test -p rivven-bogus",
            "cargo test -p rivven-cluster --test bogus",
            "cargo run --bin bogus",
        ] {
            assert_eq!(found(bad), 1, "{bad}");
        }
    }

    #[test]
    fn an_invariant_without_its_test_is_found() {
        let text = "#[cfg(test)]\nmod tests { fn acks_are_kept() {} }\nfn helper() {}";
        let sources = [Source::new("crates/isr/src/lib.rs", text)];
        let document = |line: &str| [("crates/isr/INVARIANTS.md".to_owned(), line.to_owned())];
        assert_eq!(check(&BTreeMap::new(), &workspace(), &sources).len(), 1);
        let check = |line: &str| check(&document(line).into(), &workspace(), &sources).len();
        assert_eq!(
            check("**Invariant:** kept (`Isr`, test `acks_are_kept`)."),
            0
        );
        assert_eq!(check("## Invariants"), 0);
        assert_eq!(check("**Invariant:** kept."), 1);
        assert_eq!(check("**Invariant:** kept (`no_such_test`)."), 1);
        assert_eq!(check("**Invariant:** kept (`helper`)."), 1);
    }
}
