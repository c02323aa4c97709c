//! The file with the latest result of each part. It is committed, so that another clone can resume the run.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::path::Path;

use crate::{Failure, files};

pub(super) const FILE: &str = "tests/soak-results.txt";
const HEADER: &str = "# Written by `cargo xtask soak`: each part, the digest of its files, the commit that was checked out, and its result.\n";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed,
    /// So many seeds were clean, and the part needs more.
    Seeds(u64),
    /// Nothing has failed, but the run does not count, for this reason.
    Partial(String),
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => f.write_str("passed"),
            Self::Failed => f.write_str("FAILED"),
            Self::Seeds(count) => write!(f, "clean seeds so far: {count}"),
            Self::Partial(reason) => write!(f, "partial: {}", reason.replace('\n', " ")),
        }
    }
}

impl Verdict {
    fn parse(text: &str) -> Option<Self> {
        match text.split_once(": ") {
            None if text == "passed" => Some(Self::Passed),
            None if text == "FAILED" => Some(Self::Failed),
            Some(("clean seeds so far", count)) => count.parse().ok().map(Self::Seeds),
            Some(("partial", reason)) => Some(Self::Partial(reason.to_owned())),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) digest: String,
    pub(super) commit: String,
    pub(super) verdict: Verdict,
}

/// By part.
pub(super) type Runs = BTreeMap<String, Run>;

fn parse(line: &str) -> Option<(String, Run)> {
    let (part, rest) = line.split_once(' ')?;
    let (digest, rest) = rest.trim_start().split_once(' ')?;
    let (commit, verdict) = rest.split_once(' ')?;
    let run = Run {
        digest: digest.to_owned(),
        commit: commit.to_owned(),
        verdict: Verdict::parse(verdict)?,
    };
    Some((part.to_owned(), run))
}

/// Keeps other processes out of the file while it lives. The lanes of a run record their results at any time.
fn lock(root: &Path) -> Result<File, Failure> {
    let folder = File::open(root).map_err(files::failure(root))?;
    folder.lock().map_err(files::failure(root))?;
    Ok(folder)
}

fn read_locked(root: &Path) -> Result<Runs, Failure> {
    let path = root.join(FILE);
    if !path.exists() {
        return Ok(Runs::new());
    }
    let mut runs = Runs::new();
    for line in files::read(&path)?.lines() {
        if let Some((part, run)) = parse(line) {
            runs.insert(part, run);
        } else if !line.starts_with('#') && !line.trim().is_empty() {
            return Err(Failure::new(format!(
                "{FILE}: {line:?} is no result; delete the line, and its part runs again"
            )));
        }
    }
    Ok(runs)
}

pub(super) fn read(root: &Path) -> Result<Runs, Failure> {
    let _lock = lock(root)?;
    read_locked(root)
}

pub(super) fn update(root: &Path, change: impl FnOnce(&mut Runs)) -> Result<(), Failure> {
    let _lock = lock(root)?;
    let mut runs = read_locked(root)?;
    change(&mut runs);
    let lines = runs
        .iter()
        .map(|(part, run)| format!("{part:<12} {} {} {}\n", run.digest, run.commit, run.verdict));
    files::write(
        &root.join(FILE),
        &(HEADER.to_owned() + &String::from_iter(lines)),
    )
}
