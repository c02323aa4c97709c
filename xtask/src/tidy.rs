//! `cargo xtask tidy`: the project's rules that the compiler cannot check.

mod cycles;
mod docs;
mod edges;
mod examples;
mod hidden;
mod lexer;
mod links;
mod manifests;
mod planted;
mod sources;

use std::collections::BTreeMap;
use std::path::Path;

use crate::args::Args;
use crate::report::Report;
use crate::workspace::{Workspace, files};
use crate::{Command, Failure};
use sources::Source;

pub(crate) const COMMAND: Command = Command {
    name: "tidy",
    about: "checks the project's rules that the compiler cannot check",
    help: "Usage: cargo xtask tidy [--json]\n\n\
        Checks dependencies between crates, import cycles between the top folders of a crate, the number\n\
        of #[doc(hidden)] items, manifests, profiles, file lengths, forbidden words, the\n\
        test layout, sleeps and ignored tests, cargo commands in the READMEs and CONTRIBUTING.md,\n\
        the marks of command blocks, examples, links in Markdown files,\n\
        crates/*/INVARIANTS.md, and the catalogue of planted bugs.\n\
        A test may sleep if a comment beside it says `sleep-ok: <why>`: a poll with a deadline, or a\n\
        simulated delay on a paused clock that another file pauses.",
    passes_on: false,
    run,
};

/// A violation of a rule, or a warning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Finding {
    rule: &'static str,
    place: String,
    text: String,
    is_warning: bool,
}

impl Finding {
    fn new(rule: &'static str, place: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            rule,
            place: place.into(),
            text: text.into(),
            is_warning: false,
        }
    }
}

/// The rules, in the order in which they are reported.
const RULES: [&str; 18] = [
    "layers",
    "import-cycle",
    "doc-hidden",
    "package-name",
    "manifest",
    "profile",
    "file-length",
    "forbidden-word",
    "test-layout",
    "sleep",
    "ignored-test",
    "readme-command",
    "command-block",
    "crate-readme",
    "link",
    "invariant-test",
    "planted-bug",
    "top-level",
];

/// The maximum size of a file that is read.
const MAX_FILE_BYTES: u64 = 4 * 1024 * 1024;

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    args.expect_none()?;
    let workspace = Workspace::load()?;
    let sources = load_sources(&workspace.root)?;
    let documents = load_documents(&workspace.root)?;
    let read = |path: &str| read(&workspace.root.join(path));
    let findings = [
        edges::check(&workspace.packages),
        manifests::check_packages(&workspace.packages, |p| read_optional(&p.manifest)),
        manifests::check_licences(workspace.published()),
        manifests::check_profiles(
            &read("Cargo.toml")?,
            &read_optional_at(&workspace, ".cargo/config.toml"),
        ),
        manifests::check_top_level(&entries(&workspace.root)?),
        sources::check(&sources),
        cycles::check(&sources),
        hidden::check(&sources),
        planted::check(&workspace.root, &sources)?,
        docs::check(&documents, &workspace, &sources),
        links::check(&documents, |path| workspace.root.join(path).exists()),
        examples::check(&workspace),
    ]
    .concat();
    Ok(report(&findings, sources.len()))
}

fn report(findings: &[Finding], files: usize) -> Report {
    let mut report = Report::new("tidy");
    for finding in findings {
        let kind = if finding.is_warning {
            "warning"
        } else {
            "error"
        };
        println!(
            "{kind}[{}] {}: {}",
            finding.rule, finding.place, finding.text
        );
    }
    for rule in RULES {
        let broken = findings.iter().any(|f| f.rule == rule && !f.is_warning);
        report.check(rule, !broken);
    }
    report.count("files", "read", files);
    let errors = findings.iter().filter(|f| !f.is_warning).count();
    let warnings = findings.len() - errors;
    println!("tidy: {files} files, {errors} errors, {warnings} warnings");
    report
}

fn read(path: &Path) -> Result<String, Failure> {
    let fail = |error: std::io::Error| Failure::new(format!("{}: {error}", path.display()));
    let length = std::fs::metadata(path).map_err(fail)?.len();
    if length > MAX_FILE_BYTES {
        return Err(Failure::new(format!("{}: {length} bytes", path.display())));
    }
    std::fs::read_to_string(path).map_err(fail)
}

/// The file's text, or an empty text if it is missing. The rules for that file then report it.
fn read_optional(path: &Path) -> String {
    read(path).unwrap_or_default()
}

fn read_optional_at(workspace: &Workspace, path: &str) -> String {
    read_optional(&workspace.root.join(path))
}

/// The names in a folder, sorted; folders end in '/'.
fn entries(folder: &Path) -> Result<Vec<String>, Failure> {
    let fail = |error: std::io::Error| Failure::new(format!("{}: {error}", folder.display()));
    let mut names = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(fail)? {
        let entry = entry.map_err(fail)?;
        let mut name = entry.file_name().to_string_lossy().into_owned();
        if entry.file_type().map_err(fail)?.is_dir() {
            name.push('/');
        }
        names.push(name);
    }
    names.sort();
    Ok(names)
}

/// The text of every Markdown file, by path relative to the root.
fn load_documents(root: &Path) -> Result<BTreeMap<String, String>, Failure> {
    let paths = files(root)?.into_iter();
    paths
        .filter(|path| path.extension().is_some_and(|extension| extension == "md"))
        .map(|path| Ok((path.display().to_string(), read(&root.join(path))?)))
        .collect()
}

/// All Rust files of the workspace, by path relative to the root.
fn load_sources(root: &Path) -> Result<Vec<Source>, Failure> {
    let mut sources = Vec::new();
    for path in files(root)? {
        if path.extension().is_some_and(|extension| extension == "rs") {
            let text = read(&root.join(&path))?;
            sources.push(Source::new(path.to_string_lossy(), &text));
        }
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    sources::mark_test_modules(&mut sources);
    Ok(sources)
}
