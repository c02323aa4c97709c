//! `cargo xtask check`: the quick check of only what a change touches.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command as Process;

use crate::args::{Args, parser, remaining};
use crate::manual::blocks::is_in_manual;
use crate::process::{output, plain_cargo, run as run_process};
use crate::report::Report;
use crate::summary::Summary;
use crate::workspace::Workspace;
use crate::{Command, Failure, lint, manual, test, tidy, warnings};

pub(crate) const COMMAND: Command = Command {
    name: "check",
    about: "checks only the crates and the pages of the manual that a change touches",
    help: "Usage: cargo xtask check [--since COMMIT] [--list] [--json]\n\n\
        Runs fmt, tidy, Clippy and the tests of each crate that has a changed or new file. Runs the blocks\n\
        of the manual's changed pages, and the other linters if a file of theirs has changed.\n\
        It does not test the crates that depend on a changed one; `cargo xtask ci` does.\n\n  \
        --since COMMIT  Compares with the point where this branch left COMMIT (default: the upstream\n                  \
        branch, or else HEAD)\n  \
        --list          Only says what it would check",
    passes_on: false,
    run,
};

/// What a change touches.
#[derive(Debug, Default, PartialEq, Eq)]
struct Touched {
    crates: BTreeSet<String>,
    pages: Vec<String>,
    needs_linters: bool,
    /// The files that affect every crate.
    shared: Vec<String>,
}

fn run(args: &Args) -> Result<Report, Failure> {
    let mut options = parser(&args.rest);
    let only_lists = options.contains("--list");
    let since: Option<String> = options.opt_value_from_str("--since")?;
    Args::of(&remaining(options).join(" ")).expect_none()?;
    let workspace = Workspace::load()?;
    let touched = touched(&workspace, &changed_files(&workspace.root, since)?);
    println!(
        "check: crates {:?}, pages {:?}",
        touched.crates, touched.pages
    );
    for file in &touched.shared {
        println!("check: {file} affects every crate, and only `cargo xtask ci` tests them all");
    }
    if only_lists {
        return Ok(Report::new("check"));
    }
    let selection = touched.crates.iter().map(|name| format!("-p {name} "));
    let selection = Args::of(&selection.collect::<String>());
    let mut summary = Summary::default();
    summary.run("tidy", || tidy::run(&Args::default()));
    if !touched.crates.is_empty() {
        summary.run("fmt", || {
            let mut fmt = plain_cargo(&workspace.root);
            fmt.args(["fmt", "--check"]).args(&selection.rest);
            Ok(Report::single("fmt", run_process(&mut fmt)?))
        });
        let packages: Vec<&str> = touched.crates.iter().map(String::as_str).collect();
        summary.run("clippy", || warnings::check(&workspace, &packages));
        summary.run("test", || test::run_and_check_docs(&selection));
    }
    if touched.needs_linters {
        summary.run("lint", || lint::run(&Args::default()));
    }
    if !touched.pages.is_empty() {
        summary.run("manual", || {
            manual::run(&Args::of(&touched.pages.join(" ")))
        });
    }
    Ok(summary.finish("check"))
}

/// The paths that differ from the base commit, whether they are committed, staged, edited or new.
fn changed_files(root: &Path, since: Option<String>) -> Result<Vec<String>, Failure> {
    let git = |arguments: &[&str]| output(Process::new("git").current_dir(root).args(arguments));
    let base = match since {
        Some(commit) => git(&["merge-base", "HEAD", &commit])?,
        None => {
            git(&["merge-base", "HEAD", "@{upstream}"]).or_else(|_| git(&["rev-parse", "HEAD"]))?
        }
    };
    let changed = git(&["diff", "--name-only", "--no-renames", "-z", base.trim()])?;
    let new = git(&["ls-files", "--others", "--exclude-standard", "-z"])?;
    let paths = changed + &new;
    Ok(paths.split_terminator('\0').map(str::to_owned).collect())
}

fn touched(workspace: &Workspace, changed: &[String]) -> Touched {
    let mut touched = Touched::default();
    for file in changed {
        let path = workspace.root.join(file);
        let is_linted = lint::checks(Path::new(file));
        touched.needs_linters |= is_linted;
        let holders = workspace.packages.iter();
        let holders = holders.filter(|package| path.starts_with(package.directory()));
        if let Some(package) = holders.max_by_key(|package| package.directory()) {
            touched.crates.insert(package.name.clone());
        } else if is_in_manual(file) {
            touched.pages.extend(path.exists().then(|| file.clone()));
        } else if file.starts_with("docs/") && !file.ends_with(".md") && !is_linted {
            // The node's tests check the deployment files and the alert rules.
            touched.crates.insert("rivven-node".to_owned());
        } else if file.ends_with(".toml") || file == "Cargo.lock" {
            touched.shared.push(file.clone());
        }
    }
    touched
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_belongs_to_the_innermost_crate_or_to_its_kind_of_check() {
        let changed = [
            "crates/isr/src/deleted.rs",
            "tests/harness/src/lib.rs",
            "docs/monitoring/alerts.yml",
            "docs/use/topics.md",
            "docs/use/deleted.md",
            "docs/internals/formats.md",
            ".github/workflows/ci.yml",
            "Cargo.lock",
        ];
        let expected = Touched {
            crates: ["rivven-harness", "rivven-isr", "rivven-node"]
                .map(str::to_owned)
                .into(),
            pages: vec!["docs/use/topics.md".to_owned()],
            needs_linters: true,
            shared: vec!["Cargo.lock".to_owned()],
        };
        let workspace = Workspace::load().unwrap();
        assert_eq!(touched(&workspace, &changed.map(str::to_owned)), expected);
        assert_eq!(touched(&workspace, &[]), Touched::default());
    }
}
