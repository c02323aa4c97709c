//! Remembers each part's result together with the code that it ran on.

mod digest;
mod readers;
mod record;

use std::path::{Path, PathBuf};
use std::process::Command as Process;

use self::digest::Files;
use self::record::{Run, Runs, Verdict};
use super::Options;
use super::parts::Part;
use crate::Failure;
use crate::process::output;
use crate::report::Report;

/// The parts that `--minutes` shortens without reporting skipped steps.
const SHORTENED: [&str; 6] = [
    "chaos",
    "demo",
    "endurance",
    "everything",
    "fuzz",
    "planted",
];

/// The results, and the files that a checkout has at one moment.
pub(super) struct Results {
    files: Files,
    runs: Runs,
}

impl Results {
    pub(super) fn of(root: &Path) -> Result<Self, Failure> {
        Ok(Self {
            files: Files::of(root)?,
            runs: record::read(root)?,
        })
    }

    /// The result on the present files.
    fn verdict(&self, part: &str) -> Option<&Verdict> {
        let run = self.runs.get(part)?;
        (run.digest == self.files.digest(part)).then_some(&run.verdict)
    }

    /// Whether a whole run has passed, and none has failed since.
    pub(super) fn has_passed(&self, part: &Part) -> bool {
        self.verdict(part.name) == Some(&Verdict::Passed)
    }

    fn describe(&self, part: &str) -> String {
        match (self.verdict(part), self.runs.get(part)) {
            (Some(verdict), _) => verdict.to_string(),
            (None, Some(run)) => format!(
                "not run; on other files, at {}: {}",
                run.commit, run.verdict
            ),
            (None, None) => "not run".to_owned(),
        }
    }

    pub(super) fn print(&self, parts: &[&Part]) -> Report {
        let mut report = Report::new("soak");
        for part in parts {
            println!("{:<12} {}", part.name, self.describe(part.name));
            report.check(part.name, self.has_passed(part));
        }
        report
    }
}

/// Records the results of one run of a part, for the files that the checkout had at its start.
pub(super) struct Recorder {
    root: PathBuf,
    part: &'static str,
    digest: String,
    commit: String,
}

impl Recorder {
    /// Fails if git cannot list the checkout.
    pub(super) fn start(root: &Path, part: &'static str) -> Result<Self, Failure> {
        let mut head = Process::new("git");
        head.current_dir(root)
            .args(["rev-parse", "--short=8", "HEAD"]);
        Ok(Self {
            root: root.to_owned(),
            part,
            digest: Files::of(root)?.digest(part),
            commit: output(&mut head)?.trim().to_owned(),
        })
    }

    fn have_files_changed(&self) -> Result<bool, Failure> {
        Ok(Files::of(&self.root)?.digest(self.part) != self.digest)
    }

    /// `decide` gets the result so far on the same files, and returns the new one.
    fn record(&self, decide: impl FnOnce(Option<Verdict>) -> Verdict) -> Result<(), Failure> {
        record::update(&self.root, |runs| {
            let before = runs.remove(self.part);
            let same_files = before.filter(|run| run.digest == self.digest);
            let run = Run {
                digest: self.digest.clone(),
                commit: self.commit.clone(),
                verdict: decide(same_files.map(|run| run.verdict)),
            };
            runs.insert(self.part.to_owned(), run);
        })
    }

    /// The seeds that earlier runs on the same files have counted, if the part needs more.
    pub(super) fn clean_seeds(&self) -> Result<u64, Failure> {
        match record::read(&self.root)?.remove(self.part) {
            Some(Run {
                digest,
                verdict: Verdict::Seeds(count),
                ..
            }) if digest == self.digest => Ok(count),
            _ => Ok(0),
        }
    }

    /// Counts clean seeds at once, so that a run which is stopped keeps them. The part passes with `needed` in all.
    pub(super) fn add_seeds(&self, count: u64, needed: u64) -> Result<(), Failure> {
        if self.have_files_changed()? {
            return Ok(());
        }
        self.record(|before| {
            let total = match before {
                Some(Verdict::Passed) => needed,
                Some(Verdict::Seeds(earlier)) => earlier + count,
                _ => count,
            };
            if total < needed {
                Verdict::Seeds(total)
            } else {
                Verdict::Passed
            }
        })
    }

    fn finish(&self, options: Options, outcome: Option<&Report>) -> Result<(), Failure> {
        let Some(report) = outcome.filter(|report| report.is_ok()) else {
            return self.record(|_| Verdict::Failed);
        };
        let reason = if self.have_files_changed()? {
            "the files changed meanwhile".to_owned()
        } else if super::seeds::are_counted(self.part) {
            return Ok(());
        } else if options.minutes.is_some() && SHORTENED.contains(&self.part) {
            "within a time limit".to_owned()
        } else if !report.skipped.is_empty() {
            format!("without {}", report.skipped.join("; "))
        } else {
            return self.record(|_| Verdict::Passed);
        };
        // A run that does not count neither hides a failure nor undoes a success.
        self.record(|before| match before {
            None | Some(Verdict::Partial(_)) => Verdict::Partial(reason),
            Some(earlier) => earlier,
        })
    }
}

/// Runs a part, and records its result.
pub(super) fn run(
    root: &Path,
    part: &Part,
    options: Options,
    work: impl FnOnce() -> Result<Report, Failure>,
) -> Result<Report, Failure> {
    let Ok(recorder) = Recorder::start(root, part.name) else {
        println!("soak: git cannot list this checkout, so the result is not recorded");
        return work();
    };
    let outcome = work();
    recorder.finish(options, outcome.as_ref().ok())?;
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;
    use crate::soak::part;

    fn git(folder: &Path, arguments: &str) {
        let mut git = Process::new("git");
        git.args(["-c", "user.name=test", "-c", "user.email=test@localhost"]);
        git.args(["-c", "commit.gpgsign=false"]);
        output(git.current_dir(folder).args(arguments.split(' '))).unwrap();
    }

    fn checkout(name: &str) -> PathBuf {
        let root = std::env::temp_dir().join(format!("xtask-{name}-{}", std::process::id()));
        files::write(&root.join(".gitignore"), "clone").unwrap();
        git(&root, "init -q");
        git(&root, "add -A");
        git(&root, "commit -q -m first");
        root
    }

    #[test]
    fn the_list_names_parts() {
        assert!(SHORTENED.iter().all(|name| part(name).is_ok()));
    }

    #[test]
    fn only_a_whole_run_on_the_present_files_counts() {
        let root = checkout("results");
        let write = |path, text| files::write(&root.join(path), text).unwrap();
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
        assert_eq!(run_both(None, &pass), [true, true]);
        write("tests/compat/runner.py", "new");
        assert_eq!(passed(), [true, false]);
        assert_eq!(
            run_both(None, &|| Report::single("part", false)),
            [false, false]
        );
        run_both(None, &skip);
        assert_eq!(Results::of(&root).unwrap().describe("fuzz"), "FAILED");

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

    #[test]
    fn another_clone_goes_on_with_the_seeds_of_a_run_that_was_stopped() {
        let root = checkout("seeds");
        let mixes = part("mixes").unwrap();
        let stopped = Recorder::start(&root, mixes.name).unwrap();
        stopped.add_seeds(10, 30).unwrap();
        git(&root, "add -A");
        git(&root, "commit -q -m results");
        git(&root, "clone -q . clone");

        let clone = root.join("clone");
        let describe = || Results::of(&clone).unwrap().describe(mixes.name);
        let resumed = Recorder::start(&clone, mixes.name).unwrap();
        assert_eq!(resumed.clean_seeds().unwrap(), 10);
        let options = Options {
            minutes: None,
            seed: 1,
        };
        let short_run = || {
            resumed.add_seeds(10, 30)?;
            Ok(Report::single("part", true))
        };
        run(&clone, mixes, options, short_run).unwrap();
        assert_eq!(describe(), "clean seeds so far: 20");
        resumed.add_seeds(10, 30).unwrap();
        assert_eq!(describe(), "passed");

        files::write(&clone.join("lib.rs"), "new").unwrap();
        resumed.add_seeds(10, 30).unwrap();
        let earlier = format!("not run; on other files, at {}: passed", resumed.commit);
        assert_eq!(describe(), earlier);
        let anew = Recorder::start(&clone, mixes.name).unwrap();
        anew.add_seeds(10, 30).unwrap();
        assert_eq!(describe(), "clean seeds so far: 10");

        files::write(&clone.join(record::FILE), "<<<<<<< HEAD\n").unwrap();
        let refusal = Results::of(&clone).err().unwrap().to_string();
        assert!(refusal.contains("delete the line"), "{refusal}");
        std::fs::remove_dir_all(root).unwrap();
    }
}
