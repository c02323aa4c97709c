//! Runs seeds of the simulated cluster; see `sim --help`. Exits with 1 if an invariant was broken.
#![allow(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a command-line tool prints"
)]

mod arguments;
mod campaign;
#[cfg(feature = "planted")]
mod hunt;
mod stopwatch;
#[cfg(any(test, feature = "planted"))]
mod suites;
mod totals;

use std::process::ExitCode;
use std::time::Instant;

use arguments::Arguments;
use rivven_tests::sim::{SwarmReport, shrink};
use totals::Totals;

/// The allocator that `rivven-node` uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Whether this program was built from the tree that `tests/planted` has been applied to. `xtask`
/// changes this line in that tree.
const CATALOGUE_APPLIED: bool = false;

fn main() -> ExitCode {
    let arguments = Arguments::read();
    if arguments.replay.is_some()
        && let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env()
    {
        let log = tracing_subscriber::fmt().with_env_filter(filter);
        log.without_time().with_writer(std::io::stderr).init();
    }
    if (arguments.planted || arguments.bug.is_some()) && !CATALOGUE_APPLIED {
        eprintln!(
            "this build contains no planted bugs, so --planted and --bug would have no effect; \
             `cargo xtask sim` with the same arguments builds a copy that contains them"
        );
        return ExitCode::from(2);
    }
    let done = match () {
        #[cfg(feature = "planted")]
        () if arguments.planted => hunt::hunt(&arguments),
        #[cfg(not(feature = "planted"))]
        () if arguments.planted => Err("--planted needs the cargo feature `planted`".to_owned()),
        () if arguments.traces => traces(&arguments),
        () if arguments.replay.is_some() => replay(&arguments),
        () => play(&arguments),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn print_report(report: &SwarmReport, wall_millis: u128) {
    println!(
        "seed {}: {} acked, {} read, {} commands, {} crashes, {} leader changes, {} isr changes, \
         {} faults, recovered in {} ms, trace {:016x} of {} events, {} s in {wall_millis} ms",
        report.seed,
        report.acked,
        report.read,
        report.metadata_commands,
        report.crashes,
        report.leader_changes,
        report.isr_changes,
        report.faults(),
        report.recovery_millis,
        report.trace,
        report.events,
        report.simulated_millis / 1000,
    );
    if let Some(violation) = &report.violation {
        println!(
            "seed {}: VIOLATION of \"{}\" at {} ms: {}",
            report.seed, violation.invariant, violation.at_millis, violation.detail
        );
        let features: Vec<_> = report
            .counters
            .keys()
            .filter_map(|name| name.strip_prefix("feature: "))
            .collect();
        if !features.is_empty() {
            println!("seed {} has --features {}", report.seed, features.join(","));
        }
    }
}

/// Runs all seeds and checks their totals.
fn play(arguments: &Arguments) -> Result<bool, String> {
    let started = Instant::now();
    let mut totals = Totals::default();
    campaign::each_seed(arguments, |report, wall| {
        if !arguments.json || report.violation.is_some() {
            print_report(&report, wall.as_millis());
        }
        totals.add(arguments, &report, wall);
    })?;
    let wall = started.elapsed();
    if !arguments.json {
        totals.print();
    }
    totals.print_verdict(arguments, wall);
    if arguments.json {
        println!("{}", totals.json(arguments, wall));
    }
    if let Some(seed) = totals.first_violation() {
        println!(
            "sim: replay with `cargo xtask sim --replay {seed} {}`",
            arguments.for_replay()
        );
    }
    Ok(totals.is_good(arguments))
}

/// Prints the event log of one seed. If it breaks an invariant, finds a small set of faults that
/// suffices.
fn replay(arguments: &Arguments) -> Result<bool, String> {
    #[cfg(feature = "planted")]
    let _bug = arguments
        .bug
        .as_deref()
        .map(rivven_core_types::plant)
        .transpose()
        .map_err(|e| e.to_string())?;
    let started = Instant::now();
    let run = |options| {
        arguments
            .run(arguments.first, options)
            .map_err(|e| e.to_string())
    };
    let report = run(&arguments.options)?;
    report.story.iter().for_each(|line| println!("{line}"));
    for (what, n) in &report.counters {
        println!("{n:>8} {what}");
    }
    print_report(&report, started.elapsed().as_millis());
    if report.violation.is_none() || arguments.boundaries || arguments.has_scenario() {
        return Ok(report.violation.is_none());
    }
    let shrunk = shrink(&report, &arguments.options).map_err(|e| e.to_string())?;
    println!(
        "shrunk from {} faults to {} in {} runs:",
        report.steps.len(),
        shrunk.report.steps.len(),
        shrunk.runs
    );
    for (step, fault) in &shrunk.report.steps {
        println!("{step:>8} {fault}");
    }
    let only: Vec<_> = shrunk
        .options
        .only
        .iter()
        .flatten()
        .map(ToString::to_string)
        .collect();
    println!(
        "sim: `cargo xtask sim --replay {} {} --only {}` replays only these",
        arguments.first,
        arguments.for_replay(),
        only.join(",")
    );
    Ok(false)
}

/// Prints the trace of every seed and nothing that depends on the machine, for comparison.
fn traces(arguments: &Arguments) -> Result<bool, String> {
    let mut lines = Vec::new();
    campaign::each_seed(arguments, |report, _| {
        lines.push((report.seed, report.trace, report.events));
    })?;
    lines.sort_unstable();
    for (seed, trace, events) in lines {
        println!("{seed} {trace:016x} {events}");
    }
    Ok(true)
}
