//! `cargo xtask mutants`: mutation testing of the sans-IO cores.

use serde_json::Value;

use crate::args::Args;
use crate::process::{plain_cargo, run as run_process, works};
use crate::report::{Case, Report};
use crate::workspace::root;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "mutants",
    about: "mutation testing: lists the code changes that no test detects",
    help: "Usage: cargo xtask mutants -p CRATE [--json] [arguments of cargo gamma run]\n\n\
        Needs cargo-gamma (cargo install cargo-gamma --locked), which compiles all mutants at once.\n\
        Fails if the tests of the crate notice less than 90 % of them, by failing or by not ending.\n\
        `--file GLOB` picks files. What is changed: .cargo/gamma.toml. Reports: target/mutants.",
    passes_on: false,
    run,
};

/// The minimum percentage of mutants that tests must detect.
const MIN_DETECTED_PERCENT: usize = 90;

/// Makes the random tests shorter and repeatable.
const SHORT_RUNS: [(&str, &str); 9] = [
    ("RIVVEN_ISR_SEEDS", "40"),
    ("RIVVEN_SWIM_SEEDS", "10"),
    ("RIVVEN_METADATA_SEEDS", "6"),
    ("RIVVEN_GROUPS_MODEL_STEPS", "20000"),
    ("PROPTEST_CASES", "200"),
    ("PROPTEST_RNG_SEED", "1"),
    ("PROPTEST_MAX_SHRINK_ITERS", "0"),
    ("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1"),
    ("RUST_BACKTRACE", "0"),
];

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let root = root()?;
    if !works(plain_cargo(&root).args(["gamma", "--version"])) {
        return Err(Failure::new(
            "cargo-gamma is missing: cargo install cargo-gamma --locked",
        ));
    }
    if args.split_packages()?.0.is_empty() {
        return Err(Failure::new("name a crate with -p; see --help"));
    }
    let reports = root.join("target/mutants");
    let mut gamma = plain_cargo(&root);
    gamma.args([
        "gamma",
        "run",
        "--config",
        ".cargo/gamma.toml",
        "--artifact-dir",
    ]);
    gamma.arg(&reports).args(&args.rest).envs(SHORT_RUNS);
    // cargo-gamma works offline, but needs the dependencies of every platform.
    if !run_process(plain_cargo(&root).args(["fetch", "--quiet"]))? || !run_process(&mut gamma)? {
        return Ok(Report::failed("mutants"));
    }
    let path = reports.join("gamma-report.json");
    let text = std::fs::read_to_string(&path);
    let text = text.map_err(|error| Failure::new(format!("{}: {error}", path.display())))?;
    Ok(Tally::of(&serde_json::from_str(&text)?).report())
}

/// The outcomes of the mutants that compile.
#[derive(Debug, Default, PartialEq, Eq)]
struct Tally {
    killed: usize,
    hung: usize,
    survived: usize,
}

impl Tally {
    /// Counts the mutants in a report with the schema of mutation-testing-elements.
    fn of(report: &Value) -> Self {
        let files = report["files"].as_object().into_iter().flatten();
        let mut tally = Self::default();
        for mutant in files
            .filter_map(|(_, file)| file["mutants"].as_array())
            .flatten()
        {
            let text = |key| mutant[key].as_str().unwrap_or_default();
            match text("status") {
                "CompileError" | "Ignored" => {}
                "Killed" => tally.killed += 1,
                _ if text("statusReason").starts_with("timed out") => tally.hung += 1,
                _ => tally.survived += 1,
            }
        }
        tally
    }

    fn report(&self) -> Report {
        let Self {
            killed,
            hung,
            survived,
        } = *self;
        let permille = (killed + hung) * 1000 / (killed + hung + survived).max(1);
        let percent = format!("{}.{}", permille / 10, permille % 10);
        println!("mutants: {killed} killed, {hung} hung, {survived} survived: {percent} % noticed");
        let mut report = Report::new("mutants");
        for (metric, count) in [("killed", killed), ("hung", hung), ("survived", survived)] {
            report.count("mutants", metric, count);
        }
        let mut noticed = Case::new(
            "mutants",
            "noticed",
            percent.parse().unwrap_or_default(),
            "%",
        );
        noticed.ok = Some(permille >= MIN_DETECTED_PERCENT * 10);
        noticed
            .more
            .insert("target".to_owned(), MIN_DETECTED_PERCENT.into());
        report.cases.push(noticed);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_does_not_compile_does_not_count_and_what_no_test_reaches_survives() {
        let text = r#"{"files": {"a.rs": {"mutants": [{"status": "Killed"}, {"status": "CompileError"},
            {"status": "Survived", "statusReason": "timed out: after 4 s"}, {"status": "NoCoverage"}]}}}"#;
        let tally = Tally::of(&serde_json::from_str(text).unwrap());
        assert_eq!((tally.killed, tally.hung, tally.survived), (1, 1, 1));
        assert!(!Tally { killed: 7, ..tally }.report().is_ok());
        assert!(Tally { killed: 8, ..tally }.report().is_ok());
        assert!(!Tally::default().report().is_ok());
    }
}
