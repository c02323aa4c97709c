//! `cargo xtask lint`: linters for the Python, JavaScript, Java and Go files in the tree.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use crate::args::Args;
use crate::process::{is_required, python, run as run_process, works};
use crate::report::Report;
use crate::workspace::{files, root};
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "lint",
    about: "checks the Python, JavaScript, Java and Go files and the workflows with their linters",
    help: "Usage: cargo xtask lint [--json]\n\n\
        Checks every Python file with ruff, and with mypy --strict unless it is a test (below\n\
        tests/system, or named test_*.py). Both run in the Python $RIVVEN_PYTHON, default python3.\n\
        Checks every .js and .mjs file with eslint, and with tsc --checkJs --strict unless it is below\n\
        tests or xtask. Both come from the PATH; xtask/javascript pins their versions.\n\
        Compiles Java files with -Xlint:all -Werror, against the dependencies of the nearest pom.xml.\n\
        Runs go vet in the module of each Go file.\n\
        Checks the workflows with actionlint, and the scripts in xtask/dist with shellcheck.\n\
        A missing linter is reported as SKIPPED; REQUIRE=linters makes it a failure.",
    passes_on: false,
    run,
};

/// Test helpers that are older than the Python checks. Do not add to this list.
const EXEMPT: [&str; 9] = [
    "tests/data/librdkafka_client.py",
    "tests/data/librdkafka_probe.py",
    "tests/system/clients/administration.py",
    "tests/system/clients/confluent.py",
    "tests/system/clients/failover.py",
    "tests/system/clients/groups.py",
    "tests/system/clients/groups_kafka_python.py",
    "tests/system/clients/member.py",
    "tests/system/clients/static_members.py",
];

const WORKFLOWS: &str = ".github/workflows";
/// A script in a hidden folder, which the list of files leaves out.
const REUSE_BUILD: &str = ".ci/reuse-build";

/// Halves the CPU time of a JVM that lives for seconds.
const QUICK_JVM: &str = "-XX:TieredStopAtLevel=1";

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    args.expect_none()?;
    let root = root()?;
    let files = files(&root)?;
    let mut report = Report::new("lint");
    lint_python(&root, &files, &mut report)?;
    lint_javascript(&root, &files, &mut report)?;
    lint_java(&root, &files, &mut report)?;
    lint_go(&root, &files, &mut report)?;
    lint_scripts(&root, &files, &mut report)?;
    Ok(report)
}

/// Whether one of the linters reads this file.
pub(crate) fn checks(file: &Path) -> bool {
    let has = |extension: &&str| file.extension().is_some_and(|found| found == *extension);
    ["py", "js", "mjs", "java", "go"].iter().any(has)
        || file.starts_with(WORKFLOWS)
        || is_script(file)
        || file == Path::new(REUSE_BUILD)
}

/// Whether shellcheck reads this file. The other shell scripts are older than this check.
fn is_script(file: &Path) -> bool {
    file.starts_with("xtask/dist") && !file.ends_with("control") && !file.ends_with("conffiles")
}

fn lint_scripts(root: &Path, files: &[PathBuf], report: &mut Report) -> Result<(), Failure> {
    let scripts = files
        .iter()
        .filter(|file| is_script(file))
        .cloned()
        .chain([REUSE_BUILD.into()])
        .collect();
    let workflows = crate::files::list(&root.join(WORKFLOWS));
    for (linter, files) in [("shellcheck", scripts), ("actionlint", workflows)] {
        if is_installed(linter, Process::new(linter).arg("--version"), report) {
            let ok = run_process(Process::new(linter).current_dir(root).args(files))?;
            report.check(linter, ok);
        }
    }
    Ok(())
}

/// The files to check that have this extension.
fn checked<'a>(files: &'a [PathBuf], extension: &str) -> Vec<&'a Path> {
    let files = files.iter().map(PathBuf::as_path);
    files
        .filter(|file| file.extension().is_some_and(|found| found == extension))
        .filter(|file| !EXEMPT.iter().any(|exempt| Path::new(exempt) == *file))
        .collect()
}

fn is_test(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    file.starts_with("tests/system") || name.starts_with("test_")
}

/// Groups the files with this extension by the nearest folder above them that holds `manifest`.
/// A file without one is grouped by its own folder.
fn projects<'a>(
    files: &'a [PathBuf],
    extension: &str,
    manifest: &str,
) -> BTreeMap<&'a Path, Vec<&'a Path>> {
    let mut projects: BTreeMap<&Path, Vec<&Path>> = BTreeMap::new();
    for file in checked(files, extension) {
        let has_manifest = |folder: &&Path| files.contains(&folder.join(manifest));
        let folder = file.ancestors().skip(1).find(has_manifest);
        let folder = folder.or_else(|| file.parent()).unwrap_or(file);
        projects.entry(folder).or_default().push(file);
    }
    projects
}

/// Whether `probe` succeeds. Otherwise reports the linter as skipped, or as failed if it is required.
fn is_installed(name: &str, probe: &mut Process, report: &mut Report) -> bool {
    let found = works(probe);
    if !found {
        println!("SKIPPED {name}: it is not installed");
        report.skipped.push(name.to_owned());
        if is_required("linters") {
            report.check(format!("{name} is installed"), false);
        }
    }
    found
}

fn lint_python(root: &Path, files: &[PathBuf], report: &mut Report) -> Result<(), Failure> {
    let all = checked(files, "py");
    let sources: Vec<&Path> = all.iter().copied().filter(|file| !is_test(file)).collect();
    let style = "--no-cache --isolated --target-version py315 --line-length 100";
    let ruff = format!("check {style} --select E,F,W,B,I,UP");
    let format = format!("format {style} --diff");
    let mypy = "--strict --implicit-reexport --cache-dir target/mypy";
    for (linter, arguments, files) in [
        ("ruff", ruff.as_str(), &all),
        ("ruff", format.as_str(), &all),
        ("mypy", mypy, &sources),
    ] {
        let module = || {
            let mut command = Process::new(python());
            command.current_dir(root).args(["-m", linter]);
            command
        };
        if !files.is_empty() && is_installed(linter, module().arg("--version"), report) {
            let ok = run_process(module().args(arguments.split(' ')).args(files))?;
            report.check(format!("{linter} {arguments}"), ok);
        }
    }
    Ok(())
}

/// Whether a JavaScript file ships with a crate. Only such files need types.
fn is_shipped(file: &Path) -> bool {
    !file.starts_with("xtask") && !file.iter().any(|folder| folder == "tests")
}

fn lint_javascript(root: &Path, files: &[PathBuf], report: &mut Report) -> Result<(), Failure> {
    let all = [checked(files, "js"), checked(files, "mjs")].concat();
    let shipped: Vec<&Path> = all.iter().copied().filter(|f| is_shipped(f)).collect();
    let eslint = "--max-warnings 0 --config xtask/javascript/eslint.config.mjs";
    let tsc =
        "--allowJs --checkJs --strict --noEmit --skipLibCheck --target es2022 --module es2022";
    for (linter, arguments, files) in [("eslint", eslint, &all), ("tsc", tsc, &shipped)] {
        if !files.is_empty() && is_installed(linter, Process::new(linter).arg("--version"), report)
        {
            let mut command = Process::new(linter);
            command.current_dir(root).args(arguments.split(' '));
            let ok = run_process(command.args(files))?;
            report.check(format!("{linter} {arguments}"), ok);
        }
    }
    Ok(())
}

fn lint_java(root: &Path, files: &[PathBuf], report: &mut Report) -> Result<(), Failure> {
    for (folder, sources) in projects(files, "java", "pom.xml") {
        if !is_installed("javac", Process::new("javac").arg("-version"), report) {
            break;
        }
        let classes = root.join("target/java").join(folder);
        let mut javac = Process::new("javac");
        javac.arg(format!("-J{QUICK_JVM}"));
        // The `path` lint complains about the manifests of dependencies, not about this code.
        javac.args(["-Xlint:all,-path", "-Werror", "-proc:none", "-d"]);
        javac.arg(&classes).current_dir(root);
        if files.contains(&folder.join("pom.xml")) {
            if !is_installed("mvn", Process::new("mvn").arg("--version"), report) {
                continue;
            }
            let list = classes.join("classpath");
            javac.arg("-cp").arg(class_path(&root.join(folder), &list)?);
        }
        let ok = run_process(javac.args(sources))?;
        report.check(format!("javac {}", folder.display()), ok);
    }
    Ok(())
}

/// Has Maven fetch the dependencies of the project in `folder` and write their paths to `list`.
fn class_path(folder: &Path, list: &Path) -> Result<String, Failure> {
    const GOAL: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath";
    let mut maven = Process::new("mvn");
    let options = std::env::var("MAVEN_OPTS").unwrap_or_default();
    maven.env("MAVEN_OPTS", format!("{QUICK_JVM} {options}"));
    maven.args(["--batch-mode", "--quiet", GOAL]);
    maven.arg(format!("-Dmdep.outputFile={}", list.display()));
    if !run_process(maven.current_dir(folder))? {
        let folder = folder.display();
        return Err(Failure::new(format!("Maven failed in {folder}")));
    }
    std::fs::read_to_string(list).map_err(|e| Failure::new(format!("{}: {e}", list.display())))
}

fn lint_go(root: &Path, files: &[PathBuf], report: &mut Report) -> Result<(), Failure> {
    for folder in projects(files, "go", "go.mod").into_keys() {
        if !is_installed("go", Process::new("go").arg("version"), report) {
            break;
        }
        let mut vet = Process::new("go");
        let ok = run_process(vet.current_dir(root.join(folder)).args(["vet", "./..."]))?;
        report.check(format!("go vet {}", folder.display()), ok);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_python_is_checked_and_only_sources_need_types() {
        let files = [EXEMPT[0], "tests/system/clients/new.py", "tests/tool.py"].map(PathBuf::from);
        let found = checked(&files, "py");
        assert_eq!(found, [&files[1], &files[2]]);
        assert!(is_test(found[0]) && !is_test(found[1]));
        assert!(is_test(Path::new("tools/test_tool.py")));
    }

    #[test]
    fn only_shipped_javascript_needs_types() {
        assert!(is_shipped(Path::new(
            "crates/server/src/admin/page/main.js"
        )));
        assert!(!is_shipped(Path::new("tests/compat/client.mjs")));
        assert!(!is_shipped(Path::new("crates/node/tests/probe.js")));
    }

    #[test]
    fn the_npm_lock_file_names_no_registry() {
        let lock = root().unwrap().join("xtask/javascript/package-lock.json");
        let lock = std::fs::read_to_string(lock).unwrap();
        assert!(lock.contains("\"integrity\"") && !lock.contains("\"resolved\""));
    }

    #[test]
    fn files_belong_to_the_nearest_manifest() {
        let files = ["a/pom.xml", "a/src/A.java", "a/src/x/B.java", "b/C.java"].map(PathBuf::from);
        let found = projects(&files, "java", "pom.xml");
        assert_eq!(found[Path::new("a")], [&files[1], &files[2]]);
        assert_eq!(found[Path::new("b")], [&files[3]]);
    }

    #[test]
    fn every_exempt_file_exists() {
        let root = root().unwrap();
        assert!(EXEMPT.iter().all(|file| root.join(file).is_file()));
    }
}
