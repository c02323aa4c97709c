//! Runs many seeds in parallel, one simulated cluster per thread.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use rivven_core_types::Unpoisoned;
use rivven_tests::sim::SwarmReport;

use crate::arguments::Arguments;
use crate::stopwatch::Stopwatch;

/// A run that takes longer than this is stuck in a task that never yields.
const STUCK: Duration = Duration::from_secs(600);
/// The interval between checks for stuck runs.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the seeds that the arguments select, and passes each report to `take` as it arrives.
pub(crate) fn each_seed(
    arguments: &Arguments,
    mut take: impl FnMut(SwarmReport, Duration),
) -> Result<(), String> {
    let next = AtomicU64::new(arguments.first);
    let until = arguments
        .minutes
        .map(|m| Instant::now() + Duration::from_secs(m * 60));
    let more = |seed: u64| {
        seed - arguments.first < arguments.count
            || until.is_some_and(|until| Instant::now() < until)
    };
    let running: Mutex<BTreeMap<u64, Stopwatch>> = Mutex::default();
    let (sender, results) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..arguments.jobs {
            let sender = sender.clone();
            let (next, running, more) = (&next, &running, &more);
            scope.spawn(move || {
                let running = || running.lock().unpoisoned();
                loop {
                    let seed = next.fetch_add(arguments.every, Ordering::Relaxed);
                    if !more(seed) {
                        return;
                    }
                    let started = Instant::now();
                    running().insert(seed, Stopwatch::start());
                    let report = arguments.run(seed, &arguments.options);
                    running().remove(&seed);
                    if sender.send(report.map(|r| (r, started.elapsed()))).is_err() {
                        return;
                    }
                }
            });
        }
        drop(sender);
        loop {
            match results.recv_timeout(CHECK_INTERVAL) {
                Ok(Ok((report, wall))) => take(report, wall),
                Ok(Err(error)) => return Err(format!("the runtime cannot be built: {error}")),
                Err(mpsc::RecvTimeoutError::Disconnected) => return Ok(()),
                Err(mpsc::RecvTimeoutError::Timeout) => {
                    let running = running.lock().unpoisoned();
                    if let Some((seed, _)) = running.iter().find(|(_, at)| at.elapsed() > STUCK) {
                        eprintln!("seed {seed} is stuck: its simulated clock does not advance");
                        // Its thread cannot be stopped.
                        std::process::exit(1);
                    }
                }
            }
        }
    })
}
