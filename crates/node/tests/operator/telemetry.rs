//! Metrics, logs and SIGHUP.

#[path = "telemetry/catalogue.rs"]
mod catalogue;
#[path = "telemetry/hangup.rs"]
mod hangup;
#[path = "telemetry/scrapes.rs"]
mod scrapes;

use std::time::Duration;

use rivven_harness::Failure;
use rivven_harness::process::ProcessCluster;

const LIMIT: Duration = Duration::from_secs(90);

#[track_caller]
fn pass<T>(cluster: &ProcessCluster, outcome: Result<T, Failure>) -> T {
    outcome.unwrap_or_else(|failure| panic!("{}", cluster.explain(failure)))
}

/// The values of the series that start with `prefix`.
fn values(scrape: &str, prefix: &str) -> impl Iterator<Item = f64> {
    let lines = scrape.lines().filter(move |line| line.starts_with(prefix));
    lines.map(|line| line.rsplit_once(' ').unwrap().1.parse().unwrap())
}
