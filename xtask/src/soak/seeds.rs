//! The parts of the long run that run the simulated cluster.

use super::Options;
use super::budget::Budget;
use crate::process::run_lines;
use crate::report::Report;
use crate::sim::Simulator;
use crate::workspace::root;
use crate::{Failure, regressions};

/// The simulator's arguments for the transactional workload.
const TRANSACTIONS: &str = "--secs 30 --transactions";

/// The number of seeds in one step of the simulator. The end of a budget discards the step that is
/// running, so a step then has only one seed per core.
fn block(options: Options) -> u64 {
    let cores = || std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    options.minutes.map_or(10, |_| cores())
}

/// Runs `count` seeds from `first` and adds those that fail to the gate's regression seeds.
fn play(
    sim: &Simulator,
    (first, count): (u64, u64),
    options: &str,
    report: &mut Report,
) -> Result<(), Failure> {
    let arguments = format!("--seed {first} --seeds {count} {options}");
    let mut output = Vec::new();
    // With `--json` the simulator prints only failed seeds and a summary.
    let ok = run_lines(sim.command(&arguments).arg("--json"), |line| {
        output.push(line.to_owned());
    })?;
    report.check(arguments, ok);
    regressions::record(&root()?, options, &output)
}

pub(super) fn mixed(options: Options) -> Result<Report, Failure> {
    fresh_seeds(options, 500, "--secs 30")
}

pub(super) fn fresh(options: Options) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    let block = block(options);
    Budget::start(options.minutes).repeat(500 / block, |round, report| {
        let seeds = (options.seed + round * block, block);
        play(&sim, seeds, "--secs 120 --dense", report)?;
        let moves = if round % 2 == 0 { "" } else { " --moves" };
        let mode = format!("--secs 60 --compaction{moves}");
        play(&sim, seeds, &mode, report)
    })
}

pub(super) fn transactions(options: Options) -> Result<Report, Failure> {
    /// The syncs of one node from its start until some seconds into the workload.
    const SYNCS: u64 = 1_000;
    let sim = Simulator::build()?;
    let block = block(options);
    Budget::start(options.minutes).repeat(300 / block, |round, report| {
        let mode = match round % 6 {
            1 => " --moves",
            3 => " --members",
            5 => " --distance",
            _ => "",
        };
        let seeds = (options.seed + round * block, block);
        play(
            &sim,
            seeds,
            &format!("{TRANSACTIONS} --queues{mode}"),
            report,
        )?;
        // The step is odd, so that one node and all nodes take turns.
        let sync = 1 + (options.seed + round * 33) % SYNCS;
        play(
            &sim,
            (sync, 1),
            &format!("{TRANSACTIONS} --boundaries"),
            report,
        )
    })
}

pub(super) fn restores(options: Options) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    let block = block(options);
    Budget::start(options.minutes).repeat(200 / block, |round, report| {
        let seeds = (options.seed + round * block, block);
        play(&sim, seeds, "--restores", report)
    })
}

pub(super) fn healing(options: Options) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    let block = block(options);
    Budget::start(options.minutes).repeat(200 / block, |round, report| {
        let seeds = (options.seed + round * block, block);
        let mode = if round % 4 == 3 {
            "--healing --zones"
        } else {
            "--healing"
        };
        play(&sim, seeds, mode, report)
    })
}

pub(super) fn mirrors(options: Options) -> Result<Report, Failure> {
    fresh_seeds(options, 200, "--secs 40 --mirrors --members")
}

pub(super) fn buckets(options: Options) -> Result<Report, Failure> {
    fresh_seeds(options, 200, "--secs 30 --buckets --members")
}

fn fresh_seeds(options: Options, count: u64, mode: &str) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    let block = block(options);
    Budget::start(options.minutes).repeat(count / block, |round, report| {
        let seeds = (options.seed + round * block, block);
        play(&sim, seeds, mode, report)
    })
}

pub(super) fn coverage(options: Options) -> Result<Report, Failure> {
    type Step = fn(&Simulator, &mut Report) -> Result<(), Failure>;
    let steps: [Step; 5] = [
        |sim, report| {
            let output = sim.play_once("--seed 1 --seeds 30 --secs 30 --marks", report)?;
            regressions::record(&root()?, "--secs 30", &output)
        },
        |sim, report| play(sim, (1, 6), "--secs 60 --moves", report),
        |sim, report| {
            let output = sim.play_twice(
                &format!("--seed 1 --seeds 20 {TRANSACTIONS} --marks"),
                report,
            )?;
            regressions::record(&root()?, TRANSACTIONS, &output)
        },
        |sim, report| {
            let mode = "--secs 60 --compaction";
            let output = sim.play_twice(&format!("--seed 1 --seeds 20 {mode} --marks"), report)?;
            regressions::record(&root()?, mode, &output)
        },
        |sim, report| {
            let mode = "--secs 120 --dense";
            let output = sim.play_once(&format!("--seed 1 --seeds 70 {mode} --marks"), report)?;
            regressions::record(&root()?, mode, &output)
        },
    ];
    let sim = Simulator::build()?;
    Budget::start(options.minutes).each(options.rotated(steps), |step, report| step(&sim, report))
}

pub(super) fn boundaries(options: Options) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    let block = block(options);
    let blocks = options.rotated(0..500_u64.div_ceil(block));
    Budget::start(options.minutes).each(blocks, |round, report| {
        play(
            &sim,
            (1 + round * block, block),
            "--secs 20 --boundaries",
            report,
        )
    })
}
