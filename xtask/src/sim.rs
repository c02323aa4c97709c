//! `cargo xtask sim`: seeds of the simulated cluster.

use std::collections::BTreeMap;
use std::process::Command as Process;

use crate::args::Args;
use crate::day::today;
use crate::process::{cargo, run as run_process, run_lines};
use crate::report::Report;
use crate::test::run_counted;
use crate::workspace::root;
use crate::{Command, Failure};

pub(crate) const COMMAND: Command = Command {
    name: "sim",
    about: "plays seeds of a whole simulated cluster with faults and checks every invariant",
    help: "Usage: cargo xtask sim [--meta | --planted] [arguments of the program]\n\n\
        Builds the program `sim` of rivven-tests and runs it with all arguments:\n\
        --seed S, --seeds N, --minutes M, --secs T, --jobs J, --replay S, --only A,B, --marks, --dense, --members, --moves, --calm,\n\
        --boundaries, --every E, --json; `cargo xtask sim -- --help` says more.\n\
        --meta     plays the seeds in two fresh processes and compares their traces\n\
        --planted  plants each known bug and counts the seeds until the swarm finds it; then runs the\n\
                   tests of the crates that find the others\n\
        --bug NAME with --planted: this bug alone; with --replay: plays with it",
    passes_on: true,
    run,
};

/// Seeds that every CI run plays, with simulated seconds of faults each.
const CI_SEEDS: &str = "50";
const CI_SECONDS: &str = "120";
/// Seeds that no run has played before, and how many are played before the next look at the time.
const CI_FRESH_SEEDS: u64 = 500;
const CI_FRESH_BLOCK: u64 = 50;
/// Seeds with nodes that join and leave for good, each of which broke a rule once.
const MEMBER_SEEDS: [&str; 3] = ["2079100263", "2081600129", "2081600189"];
/// Seeds in which the partitions that clients write are reassigned.
const MOVE_SEEDS: &str = "6";
const MOVE_SECONDS: &str = "60";
/// Fresh seeds begin above this, a block of them per day.
const FRESH: u64 = 1_000_000;
const FRESH_PER_DAY: u64 = 100_000;
/// The first syncs of a node; the power goes at each.
const BOUNDARIES: &str = "500";
const BOUNDARY_SECONDS: &str = "20";
/// Within so many seeds of so many seconds the swarm finds each planted bug that is its to find.
const PLANTED_SEEDS: &str = "40";
const PLANTED_SECONDS: &str = "60";
/// Histories of single parts that CI plays, 20,000 in all; each test plays fewer without being asked.
const CORES: [(&str, &str, &str); 4] = [
    (
        "RIVVEN_ISR_SEEDS",
        "9000",
        "no_committed_record_is_lost_or_changed_under_any_faults",
    ),
    (
        "RIVVEN_METADATA_SEEDS",
        "1000",
        "committed_records_stay_with_whoever_may_lead",
    ),
    (
        "RIVVEN_SEGMENT_LOG_SEEDS",
        "8000",
        "no_durable_record_is_lost_and_nothing_invalid_is_served_after_power_losses",
    ),
    (
        "RIVVEN_SWIM_SEEDS",
        "2000",
        "random_stories_break_no_rule_and_end_in_agreement",
    ),
];
/// The crates whose tests plant bugs of their own.
const PLANTING: [&str; 5] = [
    "rivven-isr",
    "rivven-metadata",
    "rivven-raft-store",
    "rivven-segment-log",
    "rivven-swim",
];

fn program(rest: &[String]) -> Result<Process, Failure> {
    let mut sim = cargo(&root()?);
    sim.args(["run", "--quiet", "--package", "rivven-tests"]);
    sim.args(["--bin", "sim", "--"]);
    sim.args(rest);
    Ok(sim)
}

/// The tests that plant bugs in a single part. A filter that finds no test proves nothing.
fn planting_tests() -> Result<bool, Failure> {
    let mut tests = cargo(&root()?);
    tests.args(["test", "--quiet", "--lib"]);
    for package in PLANTING {
        tests.args(["--package", package]);
    }
    let (ok, counts) = run_counted(tests.arg("planted"))?;
    Ok(ok && counts.passed >= PLANTING.len())
}

/// Many histories of single parts, each in a test of its crate, which must be there.
fn cores() -> Result<bool, Failure> {
    // The build of `cargo test --workspace` serves here too.
    let mut tests = cargo(&root()?);
    tests.args(["test", "--quiet", "--workspace", "--lib", "--"]);
    for (variable, seeds, test) in CORES {
        tests.env(variable, seeds).arg(test);
    }
    let (ok, counts) = run_counted(&mut tests)?;
    Ok(ok && counts.passed == CORES.len())
}

/// The seeds in which nodes that join and leave once broke a rule.
fn members() -> Result<bool, Failure> {
    let mut ok = true;
    for seed in MEMBER_SEEDS {
        let words = format!("--seed {seed} --seeds 1 --secs {CI_SECONDS} --members");
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        ok &= run_process(&mut program(&words)?)?;
    }
    Ok(ok)
}

pub(crate) fn run(args: &Args) -> Result<Report, Failure> {
    let mut report = Report::new("sim");
    let (meta, rest): (Vec<_>, Vec<_>) = args.rest.iter().cloned().partition(|w| w == "--meta");
    let rest: Vec<String> = rest.into_iter().filter(|word| word != "--").collect();
    if meta.is_empty() {
        let ok = run_process(&mut program(&rest)?)?;
        report.check("sim", ok);
        let has = |wanted: &str| rest.iter().any(|word| word == wanted);
        if has("--planted") && !has("--bug") {
            report.check("tests that plant bugs", planting_tests()?);
        }
        return Ok(report);
    }
    let first = traces(&rest)?;
    let second = traces(&rest)?;
    compare(&mut report, &first, &second);
    Ok(report)
}

/// The last step of `cargo xtask ci`: many histories of single parts, then seeds of whole clusters that no run
/// has played before, by the date. Each find is worth its time, but no machine is so slow that the gate must be
/// late for them: when `in_time` no longer holds, a first block of seeds is enough, and it says so.
pub(crate) fn fresh(in_time: impl Fn() -> bool) -> Result<Report, Failure> {
    let mut report = Report::new("fresh");
    if in_time() {
        report.check("single parts", cores()?);
    }
    let from = FRESH + today() * FRESH_PER_DAY;
    let (mut played, mut failed) = (0, Vec::new());
    while played < CI_FRESH_SEEDS && (played == 0 || in_time()) {
        let words = format!(
            "--seed {} --seeds {CI_FRESH_BLOCK} --secs {CI_SECONDS} --dense",
            from + played
        );
        let arguments: Vec<String> = words.split(' ').map(str::to_owned).collect();
        let ok = run_lines(&mut program(&arguments)?, |line| {
            failed.extend(line.contains("VIOLATION").then(|| line.to_owned()));
        })?;
        failed.extend((!ok).then(|| format!("`cargo xtask sim {words}` has failed")));
        played += CI_FRESH_BLOCK;
    }
    // Once more at the end, which is all that may be left of a long output.
    failed.iter().for_each(|line| println!("fresh: {line}"));
    println!("fresh: {played} of {CI_FRESH_SEEDS} seeds, as the time allowed");
    report.check("fresh seeds", failed.is_empty());
    Ok(report)
}

/// A step of `cargo xtask ci`: the same seeds of whole clusters each time; once more in another process, whose
/// traces must be equal; a loss of power at each of the first syncs; and each planted bug, which must be found.
pub(crate) fn ci() -> Result<Report, Failure> {
    let mut report = Report::new("sim");
    let words = |words: &[&str]| words.iter().map(ToString::to_string).collect::<Vec<_>>();
    let base = [
        "--seed", "1", "--seeds", CI_SEEDS, "--secs", CI_SECONDS, "--marks", "--dense",
    ];
    let mut first = Traces::new();
    let ok = run_lines(&mut program(&words(&base))?, |line| {
        first.extend(trace_of(line));
    })?;
    report.check("base seeds", ok);
    report.check("members that change", members()?);
    let moves = words(&["--seeds", MOVE_SEEDS, "--secs", MOVE_SECONDS, "--moves"]);
    report.check("records that move", run_process(&mut program(&moves)?)?);
    let again = words(&["--seed", "1", "--seeds", CI_SEEDS, "--secs", CI_SECONDS]);
    let second = traces(&again)?;
    compare(&mut report, &first, &second);
    let cuts = [
        "--boundaries",
        "--seeds",
        BOUNDARIES,
        "--secs",
        BOUNDARY_SECONDS,
        "--json",
    ];
    let ok = run_process(&mut program(&words(&cuts))?)?;
    report.check("power lost at each sync", ok);
    // The tests of single parts that plant bugs are run with all others.
    let planted = [
        "--planted",
        "--seeds",
        PLANTED_SEEDS,
        "--secs",
        PLANTED_SECONDS,
    ];
    let ok = run_process(&mut program(&words(&planted))?)?;
    report.check("planted bugs", ok);
    Ok(report)
}

/// The trace of each seed.
type Traces = BTreeMap<u64, String>;

fn traces(rest: &[String]) -> Result<Traces, Failure> {
    let mut words = rest.to_vec();
    words.push("--traces".to_owned());
    let mut found = Traces::new();
    let ok = run_lines(&mut program(&words)?, |line| {
        if let Some((seed, trace)) = line.split_once(' ')
            && let Ok(seed) = seed.parse()
        {
            found.insert(seed, trace.to_owned());
        }
    })?;
    if ok {
        Ok(found)
    } else {
        Err(Failure::new("the simulator did not print its traces"))
    }
}

/// The trace in the line that tells of a seed.
fn trace_of(line: &str) -> Option<(u64, String)> {
    let (seed, rest) = line.strip_prefix("seed ")?.split_once(':')?;
    let (_, rest) = rest.split_once("trace ")?;
    let (trace, _) = rest.split_once(" events")?;
    Some((seed.parse().ok()?, trace.replacen("of ", "", 1)))
}

fn compare(report: &mut Report, first: &Traces, second: &Traces) {
    let differ = first
        .iter()
        .filter(|(seed, trace)| second.get(seed) != Some(trace));
    let differ: Vec<_> = differ.map(|(seed, _)| *seed).collect();
    println!(
        "sim: {} of {} seeds have the same trace in two processes",
        first.len() - differ.len(),
        first.len()
    );
    if !differ.is_empty() {
        println!("sim: these differ: {differ:?}");
    }
    report.count("seeds", "compared", first.len());
    let same = !first.is_empty() && first.len() == second.len() && differ.is_empty();
    report.check("equal seeds, equal traces", same);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn traces_are_read_from_both_kinds_of_lines_and_compared() {
        let line = "seed 7: 12 acked, recovered in 3 ms, trace 00ab of 55 events, 30 s in 4 ms";
        assert_eq!(trace_of(line), Some((7, "00ab 55".to_owned())));
        assert_eq!(trace_of("seed 7: VIOLATION of \"x\""), None);
        let first = Traces::from([(7, "00ab 55".to_owned())]);
        let mut report = Report::new("sim");
        compare(&mut report, &first, &first.clone());
        assert!(report.is_ok());
        compare(
            &mut report,
            &first,
            &Traces::from([(7, "00ac 55".to_owned())]),
        );
        assert!(!report.is_ok());
        let mut report = Report::new("sim");
        compare(&mut report, &Traces::new(), &Traces::new());
        assert!(!report.is_ok(), "nothing compared proves nothing");
    }
}
