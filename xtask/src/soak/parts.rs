//! The parts of the long run.

use std::process::Command as Process;

use super::Options;
use super::budget::Budget;
use crate::args::Args;
use crate::build::test_tool;
use crate::planted::{HUNT, PatchedBuild};
use crate::process::{cargo, run as run_process, run_lines};
use crate::released::{RELEASES, build_node};
use crate::report::Report;
use crate::sim::Simulator;
use crate::test::{PROPERTY_SEED, run_counted};
use crate::workspace::root;
use crate::{Failure, chaos, compat, consumers, demo, deny, features, manual, regressions, semver};

pub(super) struct Part {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) run: fn(Options) -> Result<Report, Failure>,
}

pub(super) const PARTS: [Part; 20] = [
    Part {
        name: "seeds",
        about: "500 fresh seeds of the simulated cluster, and 500 with a compacted topic",
        run: fresh_seeds,
    },
    Part {
        name: "transactions",
        about: "300 fresh seeds of the simulated cluster with transactions and a share group, and a power loss at 30 syncs",
        run: transactions,
    },
    Part {
        name: "restores",
        about: "200 fresh seeds of the simulated cluster with backups and restores",
        run: restores,
    },
    Part {
        name: "coverage",
        about: "70 fixed seeds, which must reach every mark and repeat their traces; 6 with reassignments, 20 with compaction, 20 with transactions",
        run: coverage,
    },
    Part {
        name: "boundaries",
        about: "a power loss at each of a node's first 500 syncs",
        run: boundaries,
    },
    Part {
        name: "planted",
        about: "patches each known bug into a copy of the tree; the simulator or a test must find it",
        run: planted,
    },
    Part {
        name: "histories",
        about: "20,000 histories of the replication core, the metadata, the segment log and SWIM; more for groups and Raft",
        run: histories,
    },
    Part {
        name: "properties",
        about: "the unit tests, with a fresh seed for the property tests",
        run: properties,
    },
    Part {
        name: "fuzz",
        about: "6 seconds of fresh inputs for each decoder",
        run: fuzz,
    },
    Part {
        name: "chaos",
        about: "2 minutes of faults on real processes under load",
        run: chaos,
    },
    Part {
        name: "endurance",
        about: "45 minutes of ordinary operation on real processes; fails on loss and on leaks",
        run: endurance,
    },
    Part {
        name: "clients",
        about: "all tests with real clients, the long ones included",
        run: clients,
    },
    Part {
        name: "compat",
        about: "Kafka's clients, tools and frameworks, compared with a running Apache Kafka",
        run: |_| compat::run(&Args::default()),
    },
    Part {
        name: "manual",
        about: "every command block of the manual, the long ones included",
        run: |_| manual::run(&Args::of("--long")),
    },
    Part {
        name: "upgrade",
        about: "builds each released commit and upgrades a cluster from it under load",
        run: upgrade,
    },
    Part {
        name: "demo",
        about: "20 runs of the demo",
        run: demo,
    },
    Part {
        name: "features",
        about: "every crate with each feature, none and all",
        run: features,
    },
    Part {
        name: "semver",
        about: "cargo-semver-checks against each released commit",
        run: |_| semver::run(&Args::default()),
    },
    Part {
        name: "consumers",
        about: "the examples and the node, built outside the checkout from packages and from git",
        run: |_| consumers::run(&Args::default()),
    },
    Part {
        name: "advisories",
        about: "cargo-deny, including yanked versions and the age of the advisory database",
        run: |_| deny::check(deny::Scope::All),
    },
];

/// Seeds in one step of the simulator.
const BLOCK: u64 = 10;
/// The simulator's arguments for the transactional workload.
const TRANSACTIONS: &str = "--secs 30 --transactions";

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

fn fresh_seeds(options: Options) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    Budget::start(options.minutes).repeat(500 / BLOCK, |round, report| {
        let seeds = (options.seed + round * BLOCK, BLOCK);
        play(&sim, seeds, "--secs 120 --dense", report)?;
        let moves = if round % 2 == 0 { "" } else { " --moves" };
        let mode = format!("--secs 60 --compaction{moves}");
        play(&sim, seeds, &mode, report)
    })
}

fn transactions(options: Options) -> Result<Report, Failure> {
    /// The syncs of one node from its start until some seconds into the workload.
    const SYNCS: u64 = 1_000;
    let sim = Simulator::build()?;
    Budget::start(options.minutes).repeat(300 / BLOCK, |round, report| {
        let mode = match round % 6 {
            1 => " --moves",
            3 => " --members",
            5 => " --distance",
            _ => "",
        };
        let seeds = (options.seed + round * BLOCK, BLOCK);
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

fn restores(options: Options) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    Budget::start(options.minutes).repeat(200 / BLOCK, |round, report| {
        let seeds = (options.seed + round * BLOCK, BLOCK);
        play(&sim, seeds, "--restores", report)
    })
}

fn coverage(options: Options) -> Result<Report, Failure> {
    type Step = fn(&Simulator, &mut Report) -> Result<(), Failure>;
    let steps: [Step; 4] = [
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
            let output =
                sim.play_twice("--seed 1 --seeds 70 --secs 120 --dense --marks", report)?;
            regressions::record(&root()?, "--secs 120 --dense", &output)
        },
    ];
    let sim = Simulator::build()?;
    Budget::start(options.minutes).each(steps, |step, report| step(&sim, report))
}

fn boundaries(options: Options) -> Result<Report, Failure> {
    let sim = Simulator::build()?;
    Budget::start(options.minutes).each(0..10, |block, report| {
        play(&sim, (1 + block * 50, 50), "--secs 20 --boundaries", report)
    })
}

fn planted(options: Options) -> Result<Report, Failure> {
    let limit = options
        .minutes
        .map(|minutes| format!("--minutes {minutes}"));
    let arguments = format!("{HUNT} {}", limit.unwrap_or_default());
    let mut report = Report::new("soak");
    PatchedBuild::new()?.find_all(&arguments, &mut report)?;
    Ok(report)
}

/// `cargo test` with the build of `cargo xtask test`. The arguments are separated by spaces.
fn cargo_test(arguments: &str) -> Result<Process, Failure> {
    let mut tests = cargo(&root()?);
    tests.args(["test", "--workspace", "--no-fail-fast"]);
    tests.args(arguments.split_whitespace());
    Ok(tests)
}

fn build_tests() -> Result<(), Failure> {
    let built = run_process(&mut cargo_test("--no-run")?)?;
    let failed = || Failure::new("the tests do not compile");
    built.then_some(()).ok_or_else(failed)
}

/// Runs tests and records the result. A filter that matches no test is a failure.
fn check_tests(name: &str, tests: &mut Process, report: &mut Report) -> Result<(), Failure> {
    let (ok, counts) = run_counted(tests)?;
    report.check(name, ok && counts.passed + counts.skipped > 0);
    Ok(())
}

/// The variable that sets the number of histories, that number, and the test that runs them.
const HISTORIES: [(&str, &str, &str); 6] = [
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
    (
        "RIVVEN_GROUPS_MODEL_STEPS",
        "2000000",
        "no_disturbance_breaks_an_invariant_and_all_ends_settled",
    ),
    ("RIVVEN_RAFT_SEEDS", "24", "tests::determinism::"),
];

fn histories(options: Options) -> Result<Report, Failure> {
    build_tests()?;
    Budget::start(options.minutes).each(HISTORIES, |(variable, count, test), report| {
        let mut tests = cargo_test(&format!("--quiet --lib -- {test}"))?;
        check_tests(test, tests.env(variable, count), report)
    })
}

fn properties(options: Options) -> Result<Report, Failure> {
    build_tests()?;
    Budget::start(options.minutes).repeat(1, |round, report| {
        let seed = (options.seed + round).to_string();
        let name = format!("{PROPERTY_SEED}={seed}");
        println!("{name}");
        let mut tests = cargo_test("--quiet --lib")?;
        check_tests(&name, tests.env(PROPERTY_SEED, seed), report)
    })
}

fn fuzz(options: Options) -> Result<Report, Failure> {
    let fuzzer = test_tool("fuzz")?;
    Budget::start(options.minutes).repeat(3, |round, report| {
        let arguments = format!("--secs 2 --seed {}", options.seed + round);
        let ok = run_process(Process::new(&fuzzer).args(arguments.split(' ')))?;
        report.check(arguments, ok);
        Ok(())
    })
}

fn chaos(options: Options) -> Result<Report, Failure> {
    /// In two minutes this schedule injects every kind of fault.
    const FIRST_SEED: u64 = 2;
    const ROUND_SECS: u64 = 120;
    test_tool("rivven-node")?;
    test_tool("chaos")?;
    let budget = Budget::start(options.minutes);
    budget.repeat(1, |round, report| {
        let seed = round
            .checked_sub(1)
            .map_or(FIRST_SEED, |n| options.seed + n);
        let left = budget.left().map_or(ROUND_SECS, |left| left.as_secs());
        let arguments = format!("--seed {seed} --secs {}", left.clamp(20, ROUND_SECS));
        let outcome = chaos::run(&Args::of(&arguments))?;
        report.check(arguments, outcome.is_ok());
        report.skipped = outcome.skipped;
        Ok(())
    })
}

fn endurance(options: Options) -> Result<Report, Failure> {
    test_tool("rivven-node")?;
    let mut arguments = format!("endurance --seed {}", options.seed);
    arguments.extend(
        options
            .minutes
            .map(|minutes| format!(" --minutes {minutes}")),
    );
    let outcome = chaos::run(&Args::of(&arguments))?;
    let mut report = Report::new("soak");
    report.check(arguments, outcome.is_ok());
    report.skipped = outcome.skipped;
    Ok(report)
}

fn clients(options: Options) -> Result<Report, Failure> {
    build_tests()?;
    let selections = ["--ignored", ""];
    let mut report = Budget::start(options.minutes).each(selections, |selection, report| {
        let arguments = format!("--test system -- clients:: {selection}");
        check_tests(&arguments, &mut cargo_test(&arguments)?, report)
    })?;
    crate::test::check_clients(&mut report);
    Ok(report)
}

fn upgrade(options: Options) -> Result<Report, Failure> {
    build_tests()?;
    let nodes = RELEASES.map(build_node);
    let releases = RELEASES.into_iter().zip(nodes);
    Budget::start(options.minutes).each(releases, |(commit, node), report| {
        let mut test = cargo_test("--test system --test operator -- --ignored rolling_upgrade")?;
        check_tests(commit, test.env("RIVVEN_RELEASED_NODE", node?), report)
    })
}

fn demo(options: Options) -> Result<Report, Failure> {
    let mut demo = demo::program()?;
    Budget::start(options.minutes).repeat(20, |round, report| {
        println!("\nRun {}", round + 1);
        report.check(format!("run {}", round + 1), run_process(&mut demo)?);
        Ok(())
    })
}

fn features(options: Options) -> Result<Report, Failure> {
    Budget::start(options.minutes).each(features::checks()?, features::run_check)
}
