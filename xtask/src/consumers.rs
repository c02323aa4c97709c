//! `cargo xtask consumers`: uses the crates from outside the checkout, as their READMEs say.

mod node;
mod origin;
mod raft_processes;
mod running;
mod store_processes;

use std::path::Path;
use std::process::Command as Process;
use std::time::Duration;

use crate::args::Args;
use crate::build::Programs;
use crate::process::plain_cargo;
use crate::report::Report;
use crate::workspace::{Package, Workspace};
use crate::{Command, Failure, files, readme};
use origin::Origin;
use running::Running;

pub(crate) const COMMAND: Command = Command {
    name: "consumers",
    about: "builds and runs the examples and the node outside the checkout, from packages and from git",
    help: "Usage: cargo xtask consumers [-p CRATE]... [--json]\n\n\
        Copies each crate's examples into a new crate in the temporary folder, with the dependencies\n\
        that its README lists, and runs them. Installs rivven-node and produces and consumes a record\n\
        with kcat. Does all this twice: from the output of cargo package, and from a local git URL.\n\
        It publishes nothing.",
    passes_on: false,
    run,
};

/// Users get these through `rivven-node`, whose installation builds them.
pub(crate) const PARTS_OF_NODE: [&str; 5] = [
    "rivven-cli",
    "rivven-health",
    "rivven-kafka-client",
    "rivven-mirror-links",
    "rivven-server",
];
/// How long an example may run.
const EXAMPLE_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let workspace = Workspace::load()?;
    let chosen = workspace.choose(args)?;
    let scratch = std::env::temp_dir().join(format!("rivven-consumers-{}", std::process::id()));
    files::recreate(&scratch)?;
    let origins = [
        Origin::packages(&workspace, &scratch.join("packages"))?,
        Origin::git(&workspace, &scratch.join("git"))?,
    ];
    let target = workspace.root.join("target/consumers");
    let mut report = Report::new("consumers");
    for origin in &origins {
        let is_chosen = |p: &&Package| chosen.is_empty() || chosen.contains(&p.name.as_str());
        let is_for_users = |p: &&Package| !PARTS_OF_NODE.contains(&p.name.as_str());
        for package in workspace.published().filter(is_chosen).filter(is_for_users) {
            let case = format!("{} from {}", package.name, origin.label);
            println!("consumers: {case}");
            let folder = scratch.join(format!("{}-{}", origin.label, package.folder()));
            let outcome = match package.name.as_str() {
                "rivven-node" => node::install_and_use(origin, &folder, &target),
                _ => run_examples(package, origin, &folder, &target),
            };
            if let Err(failure) = &outcome {
                println!("error: {case}: {failure}");
            }
            report.check(case, outcome.is_ok());
        }
    }
    if report.is_ok() {
        let _removed = std::fs::remove_dir_all(&scratch);
    } else {
        println!("consumers: the files are kept in {}", scratch.display());
    }
    Ok(report)
}

/// Cargo in a folder outside the checkout, without optimisation or debug information.
fn outside_cargo(folder: &Path, target: &Path) -> Process {
    let mut command = plain_cargo(folder);
    command.env("CARGO_TARGET_DIR", target);
    command.env("CARGO_PROFILE_DEV_DEBUG", "0");
    command.env("CARGO_INCREMENTAL", "0");
    command
}

/// Builds each of the package's examples as the program of a new crate in `folder`, and runs it.
///
/// The example that the README shows gets only the README's first table of dependencies. The others
/// get all tables.
fn run_examples(
    package: &Package,
    origin: &Origin,
    folder: &Path,
    target: &Path,
) -> Result<(), Failure> {
    let source = origin.sources_of(package);
    let readme = files::read(&source.join("README.md"))?;
    let tables = readme::dependency_tables(&readme);
    let examples = files::list(&source.join("examples"));
    if examples.is_empty() {
        return Err(Failure::new("it has no example"));
    }
    for path in examples {
        let name = path.file_stem().unwrap_or_default().to_string_lossy();
        let example = files::read(&path)?;
        let is_shown = readme::blocks(&readme, "rust").contains(&example);
        let tables = tables.iter().take(if is_shown { 1 } else { usize::MAX });
        let lines: Vec<String> = tables.flatten().map(|line| origin.redirect(line)).collect();
        let manifest = format!(
            "[package]\nname = \"{name}\"\nedition = \"2024\"\n\n[workspace]\n\n[dependencies]\n{}\n\n{}",
            lines.join("\n"),
            origin.patches(),
        );
        files::write(&folder.join("Cargo.toml"), &manifest)?;
        files::write(&folder.join("src/main.rs"), &example)?;
        let mut build = outside_cargo(folder, target);
        let program = Programs::build(build.args(["build", "--quiet"]))?.path(&name)?;
        if name == raft_processes::EXAMPLE {
            raft_processes::check(&program, folder)?;
        } else if name == store_processes::EXAMPLE {
            store_processes::check(&program, folder)?;
        } else {
            Running::start(Process::new(program).current_dir(folder))?.succeeds(EXAMPLE_TIMEOUT)?;
        }
    }
    Ok(())
}
