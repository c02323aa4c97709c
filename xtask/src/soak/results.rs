//! Remembers each part's results together with the code that it ran on.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command as Process;

use super::Options;
use super::parts::Part;
use crate::process::output;
use crate::report::Report;
use crate::{Failure, files};

/// The parts that a change to the docs alone invalidates.
const READ_DOCS: [&str; 6] = [
    "compat",
    "consumers",
    "dist",
    "end-to-end",
    "manual",
    "properties",
];
/// The parts that `--minutes` shortens without reporting skipped steps.
const SHORTENED: [&str; 13] = [
    "buckets",
    "chaos",
    "demo",
    "endurance",
    "everything",
    "fuzz",
    "healing",
    "mirrors",
    "mixes",
    "planted",
    "restores",
    "seeds",
    "transactions",
];
const PASSED: &str = "passed";
const PARTIAL: &str = "partial";
const FAILED: &str = "FAILED";

/// The results for the files that a checkout has at one moment, committed or not.
pub(super) struct Results {
    folder: PathBuf,
    /// Digests of the files. They only need to be stable for one toolchain.
    code: u64,
    code_and_docs: u64,
}

impl Results {
    pub(super) fn of(root: &Path) -> Result<Self, Failure> {
        let mut git = Process::new("git");
        git.current_dir(root).args([
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ]);
        let listed = output(&mut git)?;
        let mut paths = Vec::from_iter(
            listed
                .split('\0')
                .map(Path::new)
                .filter(|it| root.join(it).is_file()),
        );
        paths.sort_unstable();
        let mut code = DefaultHasher::new();
        let mut all = DefaultHasher::new();
        for path in paths {
            let file = (path, files::read_bytes(&root.join(path))?);
            file.hash(&mut all);
            if !path.starts_with("docs") && path.extension().is_none_or(|it| it != "md") {
                file.hash(&mut code);
            }
        }
        Ok(Self {
            folder: root.join("target/soak-results"),
            code: code.finish(),
            code_and_docs: all.finish(),
        })
    }

    /// It has a line for each run.
    fn file(&self, part: &Part) -> PathBuf {
        let digest = if READ_DOCS.contains(&part.name) {
            self.code_and_docs
        } else {
            self.code
        };
        self.folder.join(format!("{}-{digest:016x}", part.name))
    }

    fn runs(&self, part: &Part) -> String {
        files::read(&self.file(part)).unwrap_or_default()
    }

    /// Whether a whole run has passed, and none has failed since.
    pub(super) fn has_passed(&self, part: &Part) -> bool {
        self.runs(part)
            .lines()
            .rfind(|run| !run.starts_with(PARTIAL))
            .is_some_and(|run| run.starts_with(PASSED))
    }

    pub(super) fn print(&self, parts: &[&Part]) -> Report {
        let mut report = Report::new("soak");
        for part in parts {
            let runs = Vec::from_iter(self.runs(part).lines()).join("; ");
            println!(
                "{:<12} {}",
                part.name,
                if runs.is_empty() { "not run" } else { &runs }
            );
            report.check(part.name, self.has_passed(part));
        }
        report
    }
}

/// Runs a part, and records its result.
pub(super) fn run(
    root: &Path,
    part: &Part,
    options: Options,
    work: impl FnOnce() -> Result<Report, Failure>,
) -> Result<Report, Failure> {
    let Ok(before) = Results::of(root) else {
        println!("soak: git cannot list this checkout, so the result is not recorded");
        return work();
    };
    let outcome = work();
    let has_changed = Results::of(root)?.file(part) != before.file(part);
    let is_shortened = options.minutes.is_some() && SHORTENED.contains(&part.name);
    let verdict = match outcome.as_ref().ok().filter(|report| report.is_ok()) {
        None => FAILED.to_owned(),
        Some(_) if has_changed => format!("{PARTIAL}, since the files changed meanwhile"),
        Some(_) if is_shortened => format!("{PARTIAL}, within a time limit"),
        Some(report) if !report.skipped.is_empty() => {
            format!("{PARTIAL}, without {:?}", report.skipped)
        }
        Some(_) => PASSED.to_owned(),
    };
    files::write(
        &before.file(part),
        &format!("{}{verdict} (seed {})\n", before.runs(part), options.seed),
    )?;
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::part;

    #[test]
    fn the_lists_name_parts() {
        assert!(
            READ_DOCS
                .iter()
                .chain(&SHORTENED)
                .all(|name| part(name).is_ok())
        );
    }

    #[test]
    fn only_a_whole_run_on_the_present_files_counts() {
        let root = std::env::temp_dir().join(format!("xtask-results-{}", std::process::id()));
        let write = |path, text| files::write(&root.join(path), text).unwrap();
        write(".gitignore", "target");
        output(Process::new("git").arg("init").arg(&root)).unwrap();
        let parts = ["fuzz", "manual"].map(|name| part(name).unwrap());
        let passed = || parts.map(|part| Results::of(&root).unwrap().has_passed(part));
        let run_both = |minutes, work: &dyn Fn() -> Report| {
            for part in parts {
                run(&root, part, Options { minutes, seed: 1 }, || Ok(work())).unwrap();
            }
            passed()
        };
        let pass = || Report::single("part", true);
        let skip = || {
            let mut report = pass();
            report.skipped.push("a tool".into());
            report
        };
        assert_eq!(run_both(None, &skip), [false, false]);
        assert_eq!(run_both(Some(1), &pass), [false, true]);
        assert_eq!(run_both(None, &pass), [true, true]);
        assert_eq!(run_both(None, &skip), [true, true]);
        write("README.md", "new");
        assert_eq!(passed(), [true, false]);
        assert_eq!(
            run_both(None, &|| Report::single("part", false)),
            [false, false]
        );

        assert_eq!(run_both(None, &pass), [true, true]);
        write("lib.rs", "new");
        assert_eq!(passed(), [false, false]);
        run_both(None, &|| {
            write("lib.rs", "changed meanwhile");
            pass()
        });
        write("lib.rs", "new");
        assert_eq!(passed(), [false, false]);
        std::fs::remove_dir_all(root).unwrap();
    }
}
