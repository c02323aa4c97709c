//! Plants known bugs one at a time, and checks that the simulator finds them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rivven_core_types::test_util::median;
use rivven_core_types::{PLANTED_BUGS, PlantedBug, plant};
use rivven_tests::sim::{run_healing, run_swarm};

use crate::arguments::Arguments;
use crate::suites::suite_of;

/// A seed of the SWIM-only simulation takes milliseconds, so more of them are run.
const SWIM_SEEDS: u64 = 300;

/// The bugs that take effect only in compacted topics.
const COMPACTION_BUGS: [&str; 1] = ["isr.absent-replica-keeps-its-log"];

/// The healing seeds take turns among their scenarios. The search for each of these bugs skips so
/// many seeds, and thus begins with a scenario in which the bug takes effect.
const SKIPPED_HEALING_SEEDS: [(&str, u64); 6] = [
    ("balancer.blames-the-accusers", 9),
    ("balancer.demotes-below-min-isr", 8),
    ("balancer.ignores-free-space", 1),
    ("balancer.leaders-oscillate", 7),
    ("balancer.racks-undo-relief", 5),
    ("balancer.repairs-in-an-outage", 3),
];

fn is_swim(bug: PlantedBug) -> bool {
    bug.name.starts_with("swim.")
}

struct Found {
    bug: PlantedBug,
    /// How many seeds were run. `invariant` is what the last one broke, if anything.
    seeds: u64,
    invariant: Option<String>,
    hits: u64,
    wall_millis: u128,
}

/// Searches for every bug, or for the named one. Returns whether all were found.
pub(crate) fn hunt(arguments: &Arguments) -> Result<bool, String> {
    let named = arguments.bug.as_deref();
    let bugs: Vec<PlantedBug> = PLANTED_BUGS
        .iter()
        .copied()
        .filter(|bug| named.is_none_or(|name| bug.name == name))
        .collect();
    if bugs.is_empty() {
        return Err("no bug of this name is listed".to_owned());
    }
    let (elsewhere, mut bugs): (Vec<_>, Vec<_>) = bugs
        .into_iter()
        .partition(|bug| named.is_none() && suite_of(bug.name).is_some());
    let first = arguments.first_bug % bugs.len().max(1);
    bugs.rotate_left(first);
    for bug in &elsewhere {
        let suite = suite_of(bug.name).unwrap_or_default();
        println!("planted {}: left to the tests of {suite}", bug.name);
    }
    let next = AtomicUsize::new(0);
    let started = Instant::now();
    let budget = arguments.minutes.map(|m| Duration::from_secs(m * 60));
    let in_time = || budget.is_none_or(|budget| started.elapsed() < budget);
    let (sender, results) = mpsc::channel();
    let mut found = Vec::new();
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            let (sender, next, bugs) = (sender.clone(), &next, &bugs);
            scope.spawn(move || {
                while in_time()
                    && let Some(bug) = bugs.get(next.fetch_add(1, Ordering::Relaxed))
                {
                    if sender.send(seek(*bug, arguments)).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        for result in results {
            let result = result?;
            let verdict = match &result.invariant {
                Some(invariant) => format!("found after {} seeds: {invariant}", result.seeds),
                None => format!("NOT FOUND in {} seeds", result.seeds),
            };
            println!(
                "planted {}: {verdict} (triggered {} times, {} ms)",
                result.bug.name, result.hits, result.wall_millis
            );
            found.push(result);
        }
        Ok::<_, String>(())
    })?;
    let mut counts: Vec<u64> = found
        .iter()
        .filter(|f| f.invariant.is_some())
        .map(|f| f.seeds)
        .collect();
    let median = median(&mut counts);
    println!(
        "sim: {} of {} planted bugs found, median {} seeds, most {}; {} more are left to the tests of their crates",
        counts.len(),
        found.len(),
        median.unwrap_or(0),
        counts.iter().max().copied().unwrap_or(0),
        elsewhere.len()
    );
    for bug in bugs.iter().skip(found.len()) {
        println!("SKIPPED {}: the time is up", bug.name);
    }
    let all = counts.len() == found.len();
    if arguments.json {
        let cases: Vec<_> = found
            .iter()
            .map(|f| {
                format!(
                    "{{\"bug\":{:?},\"found\":{},\"seeds\":{},\"invariant\":{:?},\"hits\":{}}}",
                    f.bug.name,
                    f.invariant.is_some(),
                    f.seeds,
                    f.invariant.as_deref().unwrap_or(""),
                    f.hits
                )
            })
            .collect();
        println!(
            "{{\"command\":\"sim --planted\",\"ok\":{all},\"bugs\":{},\"found\":{},\
             \"median_seeds\":{},\"cases\":[{}]}}",
            found.len(),
            counts.len(),
            median.unwrap_or(0),
            cases.join(",")
        );
    }
    Ok(all)
}

fn seek(bug: PlantedBug, arguments: &Arguments) -> Result<Found, String> {
    let started = Instant::now();
    let planted = plant(bug.name).map_err(|e| e.to_string())?;
    let mut found = Found {
        bug,
        seeds: 0,
        invariant: None,
        hits: 0,
        wall_millis: 0,
    };
    let count = if is_swim(bug) {
        arguments.count.max(SWIM_SEEDS)
    } else {
        arguments.count
    };
    let skipped = SKIPPED_HEALING_SEEDS.iter().find(|row| row.0 == bug.name);
    let first = (arguments.first).saturating_add(skipped.map_or(0, |row| row.1));
    for seed in first..first.saturating_add(count) {
        found.seeds += 1;
        if let Some(invariant) = play(bug, seed, arguments)? {
            found.invariant = Some(invariant);
            break;
        }
    }
    found.hits = planted.hits();
    found.wall_millis = started.elapsed().as_millis();
    Ok(found)
}

/// The rule that the bug breaks in this seed, if it does.
fn play(bug: PlantedBug, seed: u64, arguments: &Arguments) -> Result<Option<String>, String> {
    // A three-node cluster masks most mistakes of its failure detector, so SWIM bugs are searched
    // for in a simulation of detectors only.
    if is_swim(bug) {
        return Ok(rivven_swim::sim::swarm(seed).broken);
    }
    if bug.name.starts_with("balancer.") {
        let report = run_healing(seed, false).map_err(|e| e.to_string())?;
        return Ok(report.violation.map(|v| v.invariant.to_owned()));
    }
    let mut options = arguments.options.clone();
    options.mirrors = bug.name.starts_with("mirror.");
    options.buckets = bug.name.starts_with("tiered-log.");
    options.queues = options.buckets || bug.name.starts_with("share-groups.");
    if options.queues || bug.name.starts_with("transactions.") {
        (options.transactions, options.compaction) = (true, false);
    } else if COMPACTION_BUGS.contains(&bug.name) {
        (options.transactions, options.compaction) = (false, true);
    }
    let report = run_swarm(seed, &options).map_err(|e| e.to_string())?;
    Ok(report.violation.map(|v| v.invariant.to_owned()))
}
