//! The defaults of the components' options, and the rules that involve more than a key's own range.

use std::time::Duration;

use rivven_consumer_groups::GroupConfig;
use rivven_core_types::{Address, NodeInfo, NodeName, RackId};
use rivven_isr::ReplicationConfig;
use rivven_placement::{Limits, PlacementConfig, PlacementStrategy};
use rivven_swim::SwimConfig;

use super::checker::Checker;
use super::declare::{Declared as _, millis};
use super::sections::MAX_DATA_THREADS;
use super::{ClusterConfig, GroupSettings, RaftConfig, Resolved};
use crate::config::{
    ClusterMode, CoordinatorConfig, RaftTiming, SessionConfig, StateLimits, TopicDefaults,
};

const DEFAULT_DATA_DIR: &str = "/var/lib/rivven";
/// The smallest memory size from which the default limits on buffers, caches and replicated state
/// are derived.
const MIN_MEMORY_BYTES: usize = 512 * 1024 * 1024;
/// The memory per partition that the default partition limit assumes.
const BYTES_PER_PARTITION: usize = 32 * 1024;
/// Partitions are served by one task per core, up to this number.
const MAX_SHARDS: usize = 64;

/// The part of [`Resolved`] that needs no addresses, members or secrets. The fields have the same names.
pub(super) struct Tuning {
    pub(super) coordinator: CoordinatorConfig,
    pub(super) memory_bytes: usize,
    pub(super) data_threads: usize,
    pub(super) state_limits: StateLimits,
}

impl ClusterConfig {
    /// Checks the numbers and fills in their defaults. `memory` is the limit of the process.
    pub(super) fn tuning(
        &self,
        check: &Checker<'_>,
        name: Option<NodeName>,
        memory: Option<u64>,
    ) -> Option<Tuning> {
        // An invalid name is reported already, and must not hide the other problems.
        let name = name.or_else(|| NodeName::new("unnamed").ok())?;
        let mut tuning = self.defaults(check, name, memory);
        self.apply(check, &mut tuning);
        let options = &mut tuning.coordinator;
        raft(check, &self.raft, &mut options.raft);
        swim(check, self, &options.swim);
        session(check, self.session.timeout_ms, options);
        groups(check, &self.groups, &mut options.groups);
        if let Some(name) = &self.placement.strategy {
            strategy(check, name, &mut options.placement);
        }
        let shards = &mut options.replication.shards;
        *shards = (tuning.data_threads + 1).clamp(*shards, MAX_SHARDS);
        let buffer = &mut tuning.state_limits.cleaner_dedupe_buffer_bytes;
        *buffer = check
            .within(
                self.replication.cleaner_dedupe_buffer_bytes,
                "cluster.replication.cleaner_dedupe_buffer_bytes",
                1_024..=tuning.memory_bytes,
            )
            .unwrap_or(*buffer);
        Some(tuning)
    }

    fn defaults(&self, check: &Checker<'_>, name: NodeName, detected: Option<u64>) -> Tuning {
        let unset = Address::from(std::net::SocketAddr::from(([0; 4], 0)));
        let mut node = NodeInfo::new(name, unset.clone(), unset);
        node.rack = self.rack.as_ref().and_then(|rack| {
            let id = RackId::new(rack);
            check.keep(id.map_err(|e| self.origin.invalid(rack, "cluster.rack", e)))
        });
        let mut topic_defaults = TopicDefaults::default();
        if self.mode == ClusterMode::Standalone {
            topic_defaults.replication_factor = 1;
        }
        let (preset, data_dir) = (self.preset.unwrap_or_default(), self.data_dir.clone());
        let coordinator = CoordinatorConfig {
            node,
            mode: self.mode,
            data_dir: data_dir.unwrap_or_else(|| DEFAULT_DATA_DIR.into()),
            members: Vec::new(),
            raft: RaftTiming::default(),
            swim: SwimConfig::default(),
            replication: ReplicationConfig::default(),
            max_open_log_files: None,
            log_journal_bytes: None,
            session: SessionConfig::default(),
            groups: GroupConfig::default(),
            topic_defaults,
            placement: PlacementConfig::default(),
            move_limits: Limits::default(),
        };
        let (key, range) = ("cluster.limits.memory_bytes", MIN_MEMORY_BYTES..=usize::MAX);
        let detected = detected.and_then(|bytes| usize::try_from(bytes).ok());
        let memory = check
            .within(self.limits.memory_bytes, key, range)
            .or(detected);
        let memory = memory.map_or(usize::MAX, |bytes| bytes.max(MIN_MEMORY_BYTES));
        let limits = StateLimits::default();
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Tuning {
            coordinator: preset.defaults(coordinator),
            memory_bytes: memory,
            // One core is left to the control runtime.
            data_threads: (cores - 1).clamp(1, MAX_DATA_THREADS),
            state_limits: StateLimits {
                max_partitions: limits.max_partitions.min(memory / BYTES_PER_PARTITION),
                max_group_state_bytes: limits.max_group_state_bytes.min(memory / 16),
                cleaner_dedupe_buffer_bytes: limits.cleaner_dedupe_buffer_bytes.min(memory / 8),
                ..limits
            },
        }
    }
}

impl Resolved {
    /// Returns `given` with the effective value of each option of the node's components. Addresses,
    /// and the keys that only `rivven-node` reads, stay as they are.
    pub fn with_defaults(&self, mut given: ClusterConfig) -> ClusterConfig {
        given.show(self);
        given.placement.strategy = Some(self.coordinator.placement.strategy.to_string());
        given.limits.memory_bytes = Some(self.memory_bytes).filter(|bytes| *bytes < usize::MAX);
        given
    }
}

fn raft(check: &Checker<'_>, given: &RaftConfig, timing: &mut RaftTiming) {
    // An even number has a larger quorum than the odd number below it, but tolerates no more failures.
    match given.voters.map(u8::try_from) {
        None => {}
        Some(Ok(voters @ (1 | 3 | 5 | 7))) => timing.voters = voters.into(),
        Some(_) => check.conflict(given.voters, "cluster.raft.voters", "must be 1, 3, 5 or 7"),
    }
    if check.has_refused("cluster.raft.") {
        return;
    }
    let heartbeat = timing.heartbeat_interval_ms;
    let (min, max) = (
        timing.election_timeout_min_ms,
        timing.election_timeout_max_ms,
    );
    let min_key = (
        given.election_timeout_min_ms,
        "cluster.raft.election_timeout_min_ms",
    );
    if min < heartbeat * 2 {
        let other = (
            given.heartbeat_interval_ms,
            "cluster.raft.heartbeat_interval_ms",
        );
        let rule = format!(
            "election_timeout_min_ms, {min}, must be at least twice heartbeat_interval_ms, {heartbeat}"
        );
        conflict(check, min_key, other, &rule);
    }
    if max <= min {
        let max_key = (
            given.election_timeout_max_ms,
            "cluster.raft.election_timeout_max_ms",
        );
        let rule =
            format!("election_timeout_max_ms, {max}, must be above election_timeout_min_ms, {min}");
        conflict(check, max_key, min_key, &rule);
    }
}

fn swim(check: &Checker<'_>, given: &ClusterConfig, swim: &SwimConfig) {
    let (interval, timeout) = (millis(swim.ping_interval), millis(swim.ping_timeout));
    if timeout >= interval && !check.has_refused("cluster.swim.ping_") {
        conflict(
            check,
            (given.swim.ping_timeout_ms, "cluster.swim.ping_timeout_ms"),
            (given.swim.ping_interval_ms, "cluster.swim.ping_interval_ms"),
            &format!("ping_timeout_ms, {timeout}, must be below ping_interval_ms, {interval}"),
        );
    }
}

/// A key's value if it is set, and its name.
type Given = (Option<u64>, &'static str);

/// Reports a broken rule between two keys at one that is set.
fn conflict(check: &Checker<'_>, first: Given, second: Given, rule: &str) {
    match (first, second) {
        (set, (None, unset)) | ((None, unset), set) => {
            let reason = format!("{rule}; {unset} has the preset's value, so set both or neither");
            check.conflict(set.0, set.1, reason);
        }
        ((value, key), _) => check.conflict(value, key, rule),
    }
}

fn session(check: &Checker<'_>, given_timeout: Option<u64>, options: &mut CoordinatorConfig) {
    let session = &mut options.session;
    // A partitioned controller must notice that it has lost the quorum before sessions expire.
    let election = options.raft.election_timeout_max_ms;
    let shortest = (millis(session.heartbeat_interval) * 3).max(election * 2);
    let given = check.within(
        given_timeout,
        "cluster.session.timeout_ms",
        shortest..=600_000,
    );
    let default = millis(session.timeout).max(shortest);
    session.timeout = Duration::from_millis(given.unwrap_or(default));
}

fn groups(check: &Checker<'_>, given: &GroupSettings, groups: &mut GroupConfig) {
    let (key, min) = (
        "cluster.groups.max_session_timeout_ms",
        groups.min_session_timeout,
    );
    let max = check.within(given.max_session_timeout_ms, key, millis(min)..=86_400_000);
    let default = groups.max_session_timeout.max(min);
    groups.max_session_timeout = max.map_or(default, Duration::from_millis);
    let longest = &mut groups.max_initial_rebalance_delay;
    *longest = groups.initial_rebalance_delay.max(*longest);
}

fn strategy(check: &Checker<'_>, name: &str, placement: &mut PlacementConfig) {
    let parsed = name.to_ascii_lowercase().parse::<PlacementStrategy>();
    // The other fields are already checked, so any error concerns the strategy's parameter.
    let checked = parsed.and_then(|strategy| {
        placement.strategy = strategy;
        placement.validate()
    });
    if let Err(error) = checked {
        check.invalid(name, "cluster.placement.strategy", error);
    }
}
