//! The parts of the long run.

use std::process::Command as Process;

use super::budget::Budget;
use super::{Options, seeds, tests_of_crates};
use crate::args::Args;
use crate::background::LOWEST_PRIORITY;
use crate::build::{Programs, test_tool};
use crate::one_build::cargo;
use crate::planted::{HUNT, PatchedBuild};
use crate::process::{run as run_process, run_lines};
use crate::released::{RELEASES, build_node};
use crate::report::Report;
use crate::workspace::root;
use crate::{
    Failure, chaos, compat, consumers, demo, deny, dist, features, manual, platforms, semver,
};

/// The parts of one lane run one after another, and the lanes run at the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lane {
    /// Clusters under a light load.
    Endurance,
    /// Real processes, which wait much and must not be starved.
    Processes,
    /// The same for the parts that need Kafka's jars.
    Kafka,
    /// Compilers, and checks that only compute.
    Builds,
    /// Builds from nothing, for which two cores lack the time. The seed chooses the first part, and
    /// those that the end of the budget cuts off are reported as skipped.
    Packaging,
    /// Runs with the CPU time that the other lanes leave, until the budget ends.
    Seeds,
}

impl Lane {
    pub(super) const fn niceness(self) -> u8 {
        match self {
            Self::Endurance | Self::Processes | Self::Kafka => 0,
            Self::Builds => 3,
            Self::Packaging => 12,
            Self::Seeds => LOWEST_PRIORITY,
        }
    }
}

pub(super) struct Part {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    pub(super) lane: Lane,
    /// Its share of a run of 90 minutes.
    pub(super) minutes: u64,
    pub(super) run: fn(Options) -> Result<Report, Failure>,
}

/// In each lane, the parts that cannot be shortened come first.
pub(super) const PARTS: [Part; 29] = [
    Part {
        name: "endurance",
        about: "45 minutes of ordinary operation on real processes; fails on loss and on leaks",
        lane: Lane::Endurance,
        minutes: 45,
        run: endurance,
    },
    Part {
        name: "everything",
        about: "2 hours on real processes with every feature on, from an upgrade to a failover and a restore",
        lane: Lane::Endurance,
        minutes: 20,
        run: everything,
    },
    Part {
        name: "end-to-end",
        about: "the slow tests that the gate leaves out, among them the Helm chart on a real API server",
        lane: Lane::Processes,
        minutes: 25,
        run: tests_of_crates::end_to_end,
    },
    Part {
        name: "clients",
        about: "the slow tests with real clients",
        lane: Lane::Processes,
        minutes: 15,
        run: tests_of_crates::clients,
    },
    Part {
        name: "compat",
        about: "Kafka's clients, tools and frameworks, compared with a running Apache Kafka",
        lane: Lane::Kafka,
        minutes: 60,
        run: |_| compat::run(&Args::of("--reuse")),
    },
    Part {
        name: "manual",
        about: "every command block of the manual, the long ones included",
        lane: Lane::Kafka,
        minutes: 15,
        run: |_| manual::run(&Args::of("--long")),
    },
    Part {
        name: "upgrade",
        about: "builds each released commit and upgrades a cluster from it under load",
        lane: Lane::Processes,
        minutes: 10,
        run: tests_of_crates::upgrade,
    },
    Part {
        name: "shards",
        about: "the example sharded_store on real processes, with kills, moves, a lost host, a full disk and flipped bits",
        lane: Lane::Processes,
        minutes: 5,
        run: |_| shards(),
    },
    Part {
        name: "chaos",
        about: "2 minutes of faults on real processes under load",
        lane: Lane::Processes,
        minutes: 3,
        run: chaos,
    },
    Part {
        name: "demo",
        about: "20 runs of the demo",
        lane: Lane::Processes,
        minutes: 2,
        run: demo,
    },
    Part {
        name: "advisories",
        about: "cargo-deny, including yanked versions and the age of the advisory database",
        lane: Lane::Builds,
        minutes: 1,
        run: |_| deny::check(deny::Scope::All),
    },
    Part {
        name: "planted",
        about: "patches each known bug into a copy of the tree; the simulator or a test must find it",
        lane: Lane::Builds,
        minutes: 45,
        run: planted,
    },
    Part {
        name: "features",
        about: "every crate with each feature, none and all",
        lane: Lane::Builds,
        minutes: 3,
        run: features,
    },
    Part {
        name: "coverage",
        about: "70 fixed seeds, which must reach every mark; 6 with reassignments, 20 with compaction, 20 with transactions, 30 with drawn features",
        lane: Lane::Builds,
        minutes: 6,
        run: seeds::coverage,
    },
    Part {
        name: "histories",
        about: "20,000 histories of the replication core, the metadata, the segment log and SWIM; more for groups, mirroring and Raft",
        lane: Lane::Builds,
        minutes: 4,
        run: tests_of_crates::histories,
    },
    Part {
        name: "properties",
        about: "the unit tests, with a fresh seed for the property tests",
        lane: Lane::Builds,
        minutes: 12,
        run: tests_of_crates::properties,
    },
    Part {
        name: "fuzz",
        about: "6 seconds of fresh inputs for each decoder",
        lane: Lane::Builds,
        minutes: 1,
        run: fuzz,
    },
    Part {
        name: "dist",
        about: "builds the archive, the Debian package and the image, and tests each as installed",
        lane: Lane::Packaging,
        minutes: 35,
        run: |_| dist::run(&Args::of("--check")),
    },
    Part {
        name: "platforms",
        about: "aarch64, musl and macOS with the minimum Rust version",
        lane: Lane::Packaging,
        minutes: 15,
        run: |_| platforms::run(&Args::default()),
    },
    Part {
        name: "semver",
        about: "cargo-semver-checks against each released commit",
        lane: Lane::Packaging,
        minutes: 20,
        run: |_| semver::run(&Args::default()),
    },
    Part {
        name: "consumers",
        about: "the examples and the node, built outside the checkout from packages and from git",
        lane: Lane::Packaging,
        minutes: 15,
        run: |_| consumers::run(&Args::default()),
    },
    Part {
        name: "mixes",
        about: "500 fresh seeds of the simulated cluster, each with features of its own",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::mixed,
    },
    Part {
        name: "seeds",
        about: "500 fresh seeds of the simulated cluster, and 500 with a compacted topic",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::fresh,
    },
    Part {
        name: "transactions",
        about: "300 fresh seeds of the simulated cluster with transactions and a share group, and a power loss at 30 syncs",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::transactions,
    },
    Part {
        name: "restores",
        about: "200 fresh seeds of the simulated cluster with backups and restores",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::restores,
    },
    Part {
        name: "healing",
        about: "200 fresh seeds of the simulated cluster that repairs and balances itself",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::healing,
    },
    Part {
        name: "mirrors",
        about: "200 fresh seeds of the simulated cluster that mirrors a faulty source",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::mirrors,
    },
    Part {
        name: "buckets",
        about: "200 fresh seeds of the simulated cluster with tiering, backups and restores",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::buckets,
    },
    Part {
        name: "boundaries",
        about: "a power loss at each of a node's first 500 syncs",
        lane: Lane::Seeds,
        minutes: 0,
        run: seeds::boundaries,
    },
];

fn planted(options: Options) -> Result<Report, Failure> {
    // The builds and the tests take most of the share.
    let limit = (options.minutes).map(|minutes| format!("--minutes {}", minutes.div_ceil(5)));
    let arguments = format!(
        "{HUNT} --first-bug {} {}",
        options.seed,
        limit.unwrap_or_default()
    );
    let mut report = Report::new("soak");
    PatchedBuild::new()?.find_all(&arguments, &mut report)?;
    Ok(report)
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

fn shards() -> Result<Report, Failure> {
    let mut build = cargo(&root()?);
    build.env("RIVVEN_LINK_BENCHES", "1");
    build.args(["build", "--workspace", "--profile", "test"]);
    let programs = Programs::build(build.args(["--bench", "raft", "--bench", "sharded-store"]))?;
    let mut test = Process::new(programs.path("raft")?);
    test.arg("--sharded-store")
        .arg(programs.path("sharded-store")?);
    let mut report = Report::new("soak");
    report.check("sharded_store under faults", run_process(&mut test)?);
    Ok(report)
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

fn everything(options: Options) -> Result<Report, Failure> {
    let [.., latest] = RELEASES;
    let node = std::env::var_os("RIVVEN_NODE")
        .map_or_else(|| test_tool("rivven-node"), |path| Ok(path.into()))?;
    let release = std::env::var_os("RIVVEN_RELEASED_NODE")
        .map_or_else(|| build_node(latest), |path| Ok(path.into()))?;
    let mut run = compat::python_module("endurance")?;
    run.arg("--node").arg(node).arg("--release").arg(release);
    run.arg(format!("--seed={}", options.seed));
    run.args(
        options
            .minutes
            .map(|minutes| format!("--minutes={minutes}")),
    );
    let mut report = Report::new("soak");
    let ok = run_lines(&mut run, |line| {
        report
            .skipped
            .extend(line.strip_prefix("SKIPPED ").map(str::to_owned))
    })?;
    report.check("every feature on", ok);
    Ok(report)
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
    Budget::start(options.minutes).each(options.rotated(features::checks()?), features::run_check)
}
