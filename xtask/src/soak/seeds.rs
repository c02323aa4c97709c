//! The parts of the long run that run the simulated cluster.

use super::Options;
use super::budget::Budget;
use super::results::Recorder;
use crate::process::run_lines;
use crate::report::Report;
use crate::sim::Simulator;
use crate::workspace::root;
use crate::{Failure, regressions};

/// The simulator's arguments for the transactional workload.
const TRANSACTIONS: &str = "--secs 30 --transactions";

/// The parts that run fresh seeds, and how many each needs. Clean seeds add up over the runs on the same files.
const NEEDED: [(&str, u64); 7] = [
    ("mixes", 500),
    ("seeds", 500),
    ("transactions", 300),
    ("restores", 200),
    ("healing", 200),
    ("mirrors", 200),
    ("buckets", 200),
];

fn needed(part: &str) -> Option<u64> {
    let found = NEEDED.iter().find(|(name, _)| *name == part);
    found.map(|(_, count)| *count)
}

pub(super) fn are_counted(part: &str) -> bool {
    needed(part).is_some()
}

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

/// One step of a part with fresh seeds.
struct Block<'a> {
    sim: &'a Simulator,
    /// It counts on from the earlier runs, so that short runs take turns in the modes too.
    round: u64,
    /// The first seed, and their number.
    seeds: (u64, u64),
    report: &'a mut Report,
}

impl Block<'_> {
    fn play(&mut self, mode: &str) -> Result<(), Failure> {
        play(self.sim, self.seeds, mode, self.report)
    }
}

/// Runs the seeds that `part` still needs, or as many as fit into a time limit.
fn in_blocks(
    part: &'static str,
    options: Options,
    step: impl Fn(&mut Block<'_>) -> Result<(), Failure>,
) -> Result<Report, Failure> {
    let needed = needed(part).ok_or_else(|| Failure::new(format!("{part} counts no seeds")))?;
    // Outside a git checkout, nothing is recorded.
    let recorder = Recorder::start(&root()?, part).ok();
    let earlier = recorder.as_ref().map_or(Ok(0), Recorder::clean_seeds)?;
    let sim = Simulator::build()?;
    let size = block(options);
    let rounds = needed.saturating_sub(earlier).div_ceil(size).max(1);
    Budget::start(options.minutes).repeat(rounds, |round, report| {
        // Even with the same `--seed`, no seed is counted twice.
        let first = options.seed + earlier + round * size;
        step(&mut Block {
            sim: &sim,
            round: earlier / size + round,
            seeds: (first, size),
            report,
        })?;
        match &recorder {
            Some(recorder) if report.is_ok() => recorder.add_seeds(size, needed),
            _ => Ok(()),
        }
    })
}

pub(super) fn mixed(options: Options) -> Result<Report, Failure> {
    in_blocks("mixes", options, |block| block.play("--secs 30"))
}

pub(super) fn fresh(options: Options) -> Result<Report, Failure> {
    in_blocks("seeds", options, |block| {
        block.play("--secs 120 --dense")?;
        let moves = if block.round % 2 == 0 { "" } else { " --moves" };
        block.play(&format!("--secs 60 --compaction{moves}"))
    })
}

pub(super) fn transactions(options: Options) -> Result<Report, Failure> {
    /// The syncs of one node from its start until some seconds into the workload.
    const SYNCS: u64 = 1_000;
    in_blocks("transactions", options, |block| {
        let mode = match block.round % 6 {
            1 => " --moves",
            3 => " --members",
            5 => " --distance",
            _ => "",
        };
        block.play(&format!("{TRANSACTIONS} --queues{mode}"))?;
        // The step is odd, so that one node and all nodes take turns.
        let sync = 1 + (options.seed + block.round * 33) % SYNCS;
        let mode = format!("{TRANSACTIONS} --boundaries");
        play(block.sim, (sync, 1), &mode, block.report)
    })
}

pub(super) fn restores(options: Options) -> Result<Report, Failure> {
    in_blocks("restores", options, |block| block.play("--restores"))
}

pub(super) fn healing(options: Options) -> Result<Report, Failure> {
    in_blocks("healing", options, |block| {
        let zones = if block.round % 4 == 3 { " --zones" } else { "" };
        block.play(&format!("--healing{zones}"))
    })
}

pub(super) fn mirrors(options: Options) -> Result<Report, Failure> {
    in_blocks("mirrors", options, |block| {
        block.play("--secs 40 --mirrors --members")
    })
}

pub(super) fn buckets(options: Options) -> Result<Report, Failure> {
    in_blocks("buckets", options, |block| {
        block.play("--secs 30 --buckets --members")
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
