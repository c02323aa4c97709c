//! `cargo xtask sim`: seeds of the simulated cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command as Process;

use crate::args::Args;
use crate::build::{test_tool, test_tool_with};
use crate::planted::{HUNT, PatchedBuild};
use crate::process::{run as run_process, run_lines, run_parallel};
use crate::report::Report;
use crate::workspace::root;
use crate::{Command, Failure, regressions};

pub(crate) const COMMAND: Command = Command {
    name: "sim",
    about: "runs seeds of a whole simulated cluster with faults and checks every invariant",
    help: "Usage: cargo xtask sim [--meta | --planted] [arguments of the program]\n\n\
        Builds the program `sim` of rivven-tests and runs it with all arguments:\n\
        --seed S, --seeds N, --minutes M, --secs T, --jobs J, --replay S, --only A,B, --marks, --dense, --members, --moves, --calm,\n\
        --features A,B, --plain, --compaction, --transactions, --queues, --mirrors, --buckets, --distance, --restores, --healing, --zones, --faults A,B, --boundaries, --every E, --json; `cargo xtask sim -- --help` says more.\n\
        --meta     runs the seeds in two fresh processes and compares their traces\n\
        --planted  applies the bugs in tests/planted to a copy of the tree and builds it. Fails unless the\n           \
        simulator or a test finds every bug (default: --seeds 40 --secs 60)\n\
        --bug NAME with --planted: runs only the simulator, with this bug; with --replay: replays with it",
    passes_on: true,
    run,
};

/// The seeds that the gate runs twice, to compare their traces.
const GATE_SEEDS: &str = "--seed 14 --seeds 2 --secs 20";
/// Further seeds of the gate, one line for each mode of the simulator.
const GATE_MODES: [&str; 10] = [
    "--seed 1 --seeds 2 --secs 40 --plain",
    "--seed 0 --seeds 4 --secs 20 --distance",
    "--seed 17 --seeds 8 --secs 30 --compaction --marks",
    "--seed 2 --seeds 2 --secs 20 --queues",
    "--seed 1 --seeds 10 --every 5 --secs 20 --boundaries",
    "--seed 1 --seeds 4 --secs 30 --mirrors",
    "--seed 1 --seeds 2 --secs 20 --buckets",
    "--seed 7 --seeds 4 --restores",
    "--seed 0 --seeds 14 --healing",
    "--seed 0 --seeds 3 --healing --zones",
];

/// The simulator, ready to run.
pub(crate) struct Simulator(PathBuf);

impl Simulator {
    pub(crate) fn build() -> Result<Self, Failure> {
        test_tool("sim").map(Self)
    }

    /// Builds the simulator of the workspace in which `cargo` runs.
    pub(crate) fn build_with(cargo: Process) -> Result<Self, Failure> {
        test_tool_with(cargo, "sim").map(Self)
    }

    /// The command that runs it with these arguments, separated by spaces.
    pub(crate) fn command(&self, arguments: &str) -> Process {
        let mut command = Process::new(&self.0);
        command.args(arguments.split_whitespace());
        command
    }

    fn play(&self, arguments: &str) -> Result<bool, Failure> {
        run_process(&mut self.command(arguments))
    }

    /// Runs seeds, records whether they passed, and returns the output.
    pub(crate) fn play_once(
        &self,
        arguments: &str,
        report: &mut Report,
    ) -> Result<Vec<String>, Failure> {
        let mut output = Vec::new();
        let ok = run_lines(&mut self.command(arguments), |line| {
            output.push(line.to_owned());
        })?;
        report.check(arguments, ok);
        Ok(output)
    }

    /// Like [`Self::play_once`]. Then runs the seeds in a second process and compares the traces.
    pub(crate) fn play_twice(
        &self,
        arguments: &str,
        report: &mut Report,
    ) -> Result<Vec<String>, Failure> {
        let output = self.play_once(arguments, report)?;
        if report.is_ok() {
            let first = output.iter().filter_map(|line| trace_of(line)).collect();
            compare(report, &first, &self.traces(arguments)?);
        }
        Ok(output)
    }

    fn traces(&self, arguments: &str) -> Result<Traces, Failure> {
        let mut found = Traces::new();
        let ok = run_lines(self.command(arguments).arg("--traces"), |line| {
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
}

fn run(args: &Args) -> Result<Report, Failure> {
    let is_ours = |word: &&str| matches!(*word, "--meta" | "--");
    let words = args.rest.iter().map(String::as_str);
    let arguments = words.filter(|w| !is_ours(w)).collect::<Vec<_>>().join(" ");
    let mut report = Report::new("sim");
    if args.has("--planted") || args.has("--bug") {
        let patched = PatchedBuild::new()?;
        let defaults = if args.has("--planted") { HUNT } else { "" };
        let arguments = format!("{defaults} {arguments}");
        if args.has("--bug") || args.has("--help") {
            report.check("sim", patched.sim.play(&arguments)?);
        } else {
            patched.find_all(&arguments, &mut report)?;
        }
        return Ok(report);
    }
    let sim = Simulator::build()?;
    if args.has("--meta") {
        compare(
            &mut report,
            &sim.traces(&arguments)?,
            &sim.traces(&arguments)?,
        );
        return Ok(report);
    }
    report.check("sim", sim.play(&arguments)?);
    Ok(report)
}

/// The gate's step: a few fixed seeds and every regression seed.
pub(crate) fn fixed_seeds() -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    let mut report = Report::new("sim");
    sim.play_twice(GATE_SEEDS, &mut report)?;
    let regressions = regressions::seeds(&root()?)?;
    let regressions = regressions.iter().map(String::as_str);
    if report.is_ok() {
        let runs = GATE_MODES.into_iter().chain(regressions);
        let runs = runs.map(|arguments| (arguments, sim.command(arguments)));
        for (arguments, ok) in run_parallel("sim", runs.collect())? {
            report.check(arguments, ok);
        }
    }
    Ok(report)
}

/// The trace of each seed.
type Traces = BTreeMap<u64, String>;

/// Parses the seed and its trace from a line of the simulator's output.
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
