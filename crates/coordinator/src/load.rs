//! What a node knows about disks, traffic and latencies. The tasks in `balancer` keep it current, and
//! the controller plans from it.

pub(crate) mod admission;
mod backoff;
pub(crate) mod measurements;
pub(crate) mod messages;
pub(crate) mod reports;
pub(crate) mod starvation;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_metadata::ClusterState;
use rivven_placement::Goals;
use rivven_placement::balancer::{Rules, Settings};

use self::admission::Copies;
use self::measurements::Measurements;
use self::reports::Loads;
use self::starvation::Starvation;
use crate::config::CoordinatorConfig;

/// What the balancer's tasks on one node share.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) measurements: Mutex<Measurements>,
    pub(crate) copies: Arc<Copies>,
    pub(crate) starvation: Starvation,
    /// Empty unless this node is the controller.
    pub(crate) loads: Mutex<Loads>,
}

/// The policy's settings, from the cluster's configs and the node's.
pub(crate) fn settings(config: &CoordinatorConfig, state: &ClusterState) -> Settings {
    let (options, mut settings) = (state.balancer_options(), Settings::default());
    settings.rules = Rules::Second;
    settings.repair_delay = options.repair_delay;
    settings.fill_delay = options.fill_delay;
    settings.fill_min_bytes = options.fill_min_bytes;
    settings.hot_delay = options.hot_delay;
    settings.hot_min_rate = options.hot_min_rate;
    settings.rest = options.rest;
    settings.disk_limit_percent = options.disk_limit_percent;
    settings.copy_rate = options.throttled_rate;
    settings.rack_mode = Goals::of(&config.placement).rack_mode;
    settings.max_partitions_per_node = config.placement.max_partitions_per_node;
    settings.limits = config.move_limits.clone();
    settings.slow_sync = options.slow_latency;
    // The election timeout tells how far apart the nodes are meant to be.
    let distance = Duration::from_millis(config.raft.election_timeout_min_ms);
    settings.slow_round_trip = distance.max(options.slow_latency / 2);
    settings.slow_recovery = options.slow_recovery;
    settings
}
