#![doc = include_str!("../README.md")]
#![deny(clippy::print_stdout)]

pub use metrics_exporter_prometheus::PrometheusHandle;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
pub use rivven_core_types::metrics::{Metric, MetricKind};

/// Bucket bounds of every `_seconds` histogram, in seconds: 100 us to 10 s.
const SECONDS_BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// Installs the process-wide recorder, calls [`register`], and returns a handle that renders the
/// metrics. The caller serves them over HTTP and calls `run_upkeep` periodically.
///
/// # Errors
/// A recorder is already installed. It stays in place.
pub fn install() -> Result<PrometheusHandle, String> {
    let handle = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS_BUCKETS)
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|e| e.to_string())?;
    register();
    Ok(handle)
}

/// Gives the current recorder the help text of every metric, and creates the counters at 0.
/// Prometheus sees no increase in a counter that first appears at 1. Call this if you install a
/// recorder of your own.
pub fn register() {
    catalogue().for_each(Metric::register);
}

/// Every metric of the library crates that the features select. `rivven-kafka` registers its own
/// when a server starts.
pub fn catalogue() -> impl Iterator<Item = &'static Metric> {
    let crates = [
        #[cfg(feature = "coordinator")]
        rivven_coordinator::METRICS,
        #[cfg(feature = "raft")]
        rivven_raft_store::METRICS,
        rivven_isr::METRICS,
        rivven_consumer_groups::METRICS,
        #[cfg(feature = "transactions")]
        rivven_transactions::METRICS,
        #[cfg(feature = "share-groups")]
        rivven_share_groups::METRICS,
        #[cfg(feature = "swim")]
        rivven_swim::METRICS,
        rivven_transport::METRICS,
    ];
    crates.into_iter().flatten()
}
