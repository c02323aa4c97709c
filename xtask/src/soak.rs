//! `cargo xtask soak`: the long run. It holds the checks that are too slow or too random for the gate.

mod budget;
mod lanes;
mod parts;
mod results;
mod seeds;
mod tests_of_crates;

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use crate::args::{Args, parser, remaining};
use crate::one_build::compile_whole_crates;
use crate::report::Report;
use crate::summary::Summary;
use crate::workspace::root;
use crate::{Command, Failure, files};
use parts::{PARTS, Part};
use results::Results;

pub(crate) const COMMAND: Command = Command {
    name: "soak",
    about: "runs the long checks: fresh seeds, planted bugs, chaos, fuzzing, upgrades and more",
    help: "Usage: cargo xtask soak [PART...] [--minutes N] [--seed N] [--resume] [--status] [--list] [--json]\n\n\
        Runs all parts within 90 minutes, several at a time. Simulator seeds fill the time that the others\n\
        leave. A failed part does not stop the others, and the logs are in target/soak.\n\
        Named parts run their standard amounts without a time limit, unless --minutes gives one.\n\n  \
        --minutes N  The budget of the whole run, builds included. Each part gets its share, and reports\n               \
        the steps that it had to skip. A part that has not ended with the budget fails,\n               \
        except that dist, platforms, semver and consumers are then skipped.\n               \
        A part that is named alone gets all N minutes after its build, and finishes its last step\n  \
        --seed N     First seed of the random parts (default: drawn and printed)\n  \
        --resume     Runs only the parts that have not passed on the present files, and only the seeds that they lack\n  \
        --status     Prints each part's result on the present files, and fails unless all have passed\n  \
        --list       Describes the parts\n\n\
        A simulator seed that fails is added to tests/regression-seeds.txt, and a fuzzer input to\n\
        tests/fuzz-corpus. The gate runs both. Each result goes into tests/soak-results.txt; commit that file\n\
        to resume the run in another clone.",
    passes_on: false,
    run,
};

/// The budget of a run of all parts.
const STANDARD_MINUTES: u64 = 90;
/// The longest budget: one week.
const MAX_MINUTES: u64 = 7 * 24 * 60;
/// The highest first seed, so that counting upwards cannot overflow.
const MAX_SEED: u64 = u64::MAX / 2;

/// The options that every part receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Options {
    minutes: Option<u64>,
    seed: u64,
}

impl Options {
    /// The steps, beginning with one that the seed chooses. Runs that lack the time for all steps
    /// then leave out different ones.
    fn rotated<T>(self, steps: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut steps: Vec<T> = steps.into_iter().collect();
        let first = usize::try_from(self.seed).unwrap_or(0) % steps.len().max(1);
        steps.rotate_left(first);
        steps
    }
}

fn run(args: &Args) -> Result<Report, Failure> {
    if args.has("--list") {
        for part in &PARTS {
            println!("{:<12} {}", part.name, part.about);
        }
        return Ok(Report::new("soak"));
    }
    let drawn = RandomState::new().hash_one("soak") >> 24;
    let (mut parts, options) = parse(&args.rest, drawn)?;
    let root = root()?;
    if args.has("--resume") || args.has("--status") {
        let results = Results::of(&root)?;
        let report = results.print(&parts);
        if args.has("--status") || report.is_ok() {
            return Ok(report);
        }
        parts.retain(|part| !results.has_passed(part));
    }
    println!("soak: `--seed {}` repeats this run", options.seed);
    let budget = options
        .minutes
        .map(|minutes| Duration::from_secs(minutes * 60));
    let deadline = budget.map(|budget| Instant::now() + budget);
    compile_whole_crates();
    if let [part] = parts[..] {
        let mut summary = Summary::default();
        let work = || (part.run)(options);
        // A node from elsewhere says nothing about this checkout.
        if std::env::var_os("RIVVEN_NODE").is_some() {
            summary.run(part.name, work);
        } else {
            summary.run(part.name, || results::run(&root, part, options, work));
        }
        return Ok(summary.finish("soak"));
    }
    // The parts share this build. It must not run at the priority of the seeds.
    tests_of_crates::build()?;
    // Cargo may replace this program's file while the parts start.
    let xtask = root.join("target/soak-xtask");
    let this = std::env::current_exe().map_err(files::failure(&xtask))?;
    files::copy(&this, &xtask)?;
    let run = lanes::Run {
        xtask,
        logs: root.join("target/soak"),
        options,
        deadline,
    };
    run.all(&parts)
}

fn parse(words: &[String], seed: u64) -> Result<(Vec<&'static Part>, Options), Failure> {
    let mut parser = parser(words);
    let resumes = parser.contains("--resume");
    let _handled_by_run = parser.contains("--status");
    // The last value of a repeated option holds.
    let mut number = |flag: &'static str, min: u64, max: u64| {
        let numbers = parser.values_from_str(flag).ok();
        numbers
            .filter(|numbers| numbers.iter().all(|number| (min..=max).contains(number)))
            .map(|mut numbers: Vec<u64>| numbers.pop())
            .ok_or_else(|| Failure::new(format!("{flag} takes a number from {min} to {max}")))
    };
    let mut options = Options {
        minutes: number("--minutes", 1, MAX_MINUTES)?,
        seed: number("--seed", 0, MAX_SEED)?.unwrap_or(seed),
    };
    let names = remaining(parser);
    let parts = names.iter().map(|name| part(name));
    let mut parts = parts.collect::<Result<Vec<_>, _>>()?;
    if parts.is_empty() {
        parts.extend(&PARTS);
        if !resumes {
            options.minutes.get_or_insert(STANDARD_MINUTES);
        }
    }
    Ok((parts, options))
}

fn part(name: &str) -> Result<&'static Part, Failure> {
    PARTS.iter().find(|part| part.name == name).ok_or_else(|| {
        let names: Vec<&str> = PARTS.iter().map(|part| part.name).collect();
        let names = names.join(", ");
        Failure::new(format!("unknown argument {name:?}; the parts are {names}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<(Vec<&'static str>, Options), String> {
        let (parts, options) = parse(&Args::of(line).rest, 9).map_err(|e| e.to_string())?;
        Ok((parts.iter().map(|part| part.name).collect(), options))
    }

    #[test]
    fn parts_budget_and_seed_are_parsed() {
        let (parts, options) = parsed("").unwrap();
        assert_eq!(parts.len(), PARTS.len());
        assert_eq!((options.minutes, options.seed), (Some(90), 9));
        assert_eq!(parsed("chaos").unwrap().1.minutes, None);
        assert_eq!(parsed("--resume").unwrap().1.minutes, None);
        let (parts, options) = parsed("fuzz --minutes 3 chaos --seed 0").unwrap();
        assert_eq!(parts, ["fuzz", "chaos"]);
        assert_eq!((options.minutes, options.seed), (Some(3), 0));
    }

    #[test]
    fn wrong_arguments_are_named() {
        for (line, hint) in [
            ("fuz", "the parts are endurance,"),
            ("--minutes", "--minutes takes a number"),
            ("--minutes 0", "from 1 to"),
            ("--seed x", "--seed takes a number"),
        ] {
            let error = parsed(line).unwrap_err();
            assert!(error.contains(hint), "{line}: {error}");
        }
    }
}
