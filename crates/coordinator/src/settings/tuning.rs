//! Checks the sections with numeric settings and fills in their defaults.

use std::time::Duration;

use rivven_consumer_groups::GroupConfig;
use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_isr::ReplicationConfig;
use rivven_placement::{
    Limits, MAX_VIRTUAL_NODES, PlacementConfig, PlacementError, PlacementStrategy,
};
use rivven_raft_store::RaftNodeConfig;
use rivven_swim::SwimConfig;

use super::origin::Origin;
use super::{
    ClientSettings, ConfigError, GroupSettings, PlacementSettings, RaftConfig, ReplicationSettings,
    SessionSettings, SwimSettings, TopicSettings,
};
use crate::config::{ClusterMode, RaftTiming, SessionConfig, TopicDefaults};

/// Partitions are served by one task per core, up to this number.
const MAX_SHARDS: usize = 64;

pub(super) fn raft(origin: &Origin, raft: &RaftConfig) -> Result<RaftTiming, ConfigError> {
    let default = RaftTiming::default();
    let max_at = raft.election_timeout_max_ms;
    let timing = RaftTiming {
        heartbeat_interval_ms: origin.in_range(
            raft.heartbeat_interval_ms,
            "cluster.raft.heartbeat_interval_ms",
            10..=10_000,
            default.heartbeat_interval_ms,
        )?,
        election_timeout_min_ms: origin.in_range(
            raft.election_timeout_min_ms,
            "cluster.raft.election_timeout_min_ms",
            20..=60_000,
            default.election_timeout_min_ms,
        )?,
        election_timeout_max_ms: origin.in_range(
            raft.election_timeout_max_ms,
            "cluster.raft.election_timeout_max_ms",
            30..=60_000,
            default.election_timeout_max_ms,
        )?,
        snapshot_threshold: origin.in_range(
            raft.snapshot_threshold,
            "cluster.raft.snapshot_threshold",
            100..=1_000_000_000,
            default.snapshot_threshold,
        )?,
        voters: voters(origin, raft.voters)?,
        limits: default.limits,
    };
    let check = RaftNodeConfig {
        heartbeat_interval_ms: timing.heartbeat_interval_ms,
        election_timeout_min_ms: timing.election_timeout_min_ms,
        election_timeout_max_ms: timing.election_timeout_max_ms,
        snapshot_threshold: timing.snapshot_threshold,
        ..RaftNodeConfig::default()
    };
    match (check.validate(), max_at) {
        (Ok(()), _) => Ok(timing),
        (Err(e), Some(at)) => Err(origin.invalid(at, "cluster.raft.election_timeout_max_ms", e)),
        (Err(e), None) => Err(origin.missing("cluster.raft.election_timeout_max_ms", e)),
    }
}

/// Only odd numbers are allowed: an even number has a larger quorum than the odd number below it, but
/// tolerates no more failures.
fn voters(origin: &Origin, found: Option<u64>) -> Result<usize, ConfigError> {
    let Some(found) = found else {
        return Ok(RaftTiming::default().voters);
    };
    match found {
        1 => Ok(1),
        3 => Ok(3),
        5 => Ok(5),
        7 => Ok(7),
        _ => Err(origin.invalid(found, "cluster.raft.voters", "must be 1, 3, 5 or 7")),
    }
}

pub(super) fn swim(origin: &Origin, swim: &SwimSettings) -> Result<SwimConfig, ConfigError> {
    let default = SwimConfig::default();
    let millis = |d: Duration| u64::try_from(d.as_millis()).unwrap_or(u64::MAX);
    let timeout_at = swim.ping_timeout_ms;
    let interval = origin.in_range(
        swim.ping_interval_ms,
        "cluster.swim.ping_interval_ms",
        10..=60_000,
        millis(default.ping_interval),
    )?;
    let timeout = origin.in_range(
        swim.ping_timeout_ms,
        "cluster.swim.ping_timeout_ms",
        1..=60_000,
        millis(default.ping_timeout),
    )?;
    if timeout >= interval {
        let key = "cluster.swim.ping_timeout_ms";
        let reason = format!("{timeout} must be below ping_interval_ms, {interval}");
        return Err(timeout_at.map_or_else(
            || origin.missing(key, &reason),
            |at| origin.invalid(at, key, &reason),
        ));
    }
    let indirect = origin.in_range(
        swim.indirect_probes,
        "cluster.swim.indirect_probes",
        0..=16,
        3,
    )?;
    Ok(SwimConfig {
        ping_interval: Duration::from_millis(interval),
        ping_timeout: Duration::from_millis(timeout),
        indirect_probes: usize::try_from(indirect).unwrap_or(usize::MAX),
        suspicion_multiplier: origin.in_range(
            swim.suspicion_multiplier,
            "cluster.swim.suspicion_multiplier",
            1..=100,
            default.suspicion_multiplier,
        )?,
        ..default
    })
}

pub(super) fn open_files(
    origin: &Origin,
    limit: Option<u32>,
) -> Result<Option<usize>, ConfigError> {
    if limit.is_none() {
        return Ok(None);
    }
    let key = "cluster.replication.max_open_log_files";
    let limit = origin.in_range(limit, key, 16..=1_000_000, 0)?;
    Ok(Some(usize::try_from(limit).unwrap_or(usize::MAX)))
}

pub(super) fn check_clients(origin: &Origin, clients: &ClientSettings) -> Result<(), ConfigError> {
    for (limit, key) in [
        (clients.max_connections, "cluster.clients.max_connections"),
        (
            clients.max_connections_per_address,
            "cluster.clients.max_connections_per_address",
        ),
    ] {
        origin.in_range(limit, key, 1..=10_000_000, 1)?;
    }
    Ok(())
}

pub(super) fn replication(
    origin: &Origin,
    replication: &ReplicationSettings,
) -> Result<ReplicationConfig, ConfigError> {
    let default = ReplicationConfig::default();
    let lag = origin.in_range(
        replication.replica_lag_max_time_secs,
        "cluster.replication.replica_lag_max_time_secs",
        1..=3_600,
        default.replica_lag_max_time.as_secs(),
    )?;
    let interval = origin.in_range(
        replication.fetch_interval_ms,
        "cluster.replication.fetch_interval_ms",
        1..=60_000,
        u64::try_from(default.fetch_interval.as_millis()).unwrap_or(u64::MAX),
    )?;
    let throttled = |rate: Option<u64>, key| match rate {
        Some(rate) => {
            let rate = origin.in_range(Some(rate), key, 1_024..=u64::MAX, 0)?;
            Ok(Some(rate))
        }
        None => Ok(None),
    };
    Ok(ReplicationConfig {
        leader_throttled_bytes_per_second: throttled(
            replication.leader_throttled_bytes_per_second,
            "cluster.replication.leader_throttled_bytes_per_second",
        )?,
        follower_throttled_bytes_per_second: throttled(
            replication.follower_throttled_bytes_per_second,
            "cluster.replication.follower_throttled_bytes_per_second",
        )?,
        min_isr: origin.in_range(
            replication.min_isr,
            "cluster.replication.min_isr",
            1..=15,
            default.min_isr,
        )?,
        replica_lag_max_messages: origin.in_range(
            replication.replica_lag_max_messages,
            "cluster.replication.replica_lag_max_messages",
            1..=u64::MAX,
            default.replica_lag_max_messages,
        )?,
        disk_stall_timeout: Duration::from_secs(origin.in_range(
            replication.disk_stall_timeout_secs,
            "cluster.replication.disk_stall_timeout_secs",
            1..=3_600,
            default.disk_stall_timeout.as_secs(),
        )?),
        disk_reserve_bytes: origin.in_range(
            replication.disk_reserve_bytes,
            "cluster.replication.disk_reserve_bytes",
            0..=u64::MAX,
            default.disk_reserve_bytes,
        )?,
        shards: std::thread::available_parallelism().map_or(default.shards, |cores| {
            cores.get().clamp(default.shards, MAX_SHARDS)
        }),
        replica_lag_max_time: Duration::from_secs(lag),
        fetch_interval: Duration::from_millis(interval),
        follower_reads: replication.follower_reads.unwrap_or(default.follower_reads),
        ..default
    })
}

pub(super) fn session(
    origin: &Origin,
    session: &SessionSettings,
    election_timeout: u64,
) -> Result<SessionConfig, ConfigError> {
    let default = SessionConfig::default();
    let heartbeat = origin.in_range(
        session.heartbeat_interval_ms,
        "cluster.session.heartbeat_interval_ms",
        10..=60_000,
        u64::try_from(default.heartbeat_interval.as_millis()).unwrap_or(u64::MAX),
    )?;
    // A partitioned controller must notice that it has lost the quorum before sessions expire.
    let shortest = heartbeat
        .saturating_mul(3)
        .max(election_timeout.saturating_mul(2));
    let timeout = origin.in_range(
        session.timeout_ms,
        "cluster.session.timeout_ms",
        shortest..=600_000,
        u64::try_from(default.timeout.as_millis())
            .unwrap_or(u64::MAX)
            .max(shortest),
    )?;
    Ok(SessionConfig {
        timeout: Duration::from_millis(timeout),
        heartbeat_interval: Duration::from_millis(heartbeat),
    })
}

pub(super) fn groups(origin: &Origin, groups: &GroupSettings) -> Result<GroupConfig, ConfigError> {
    let default = GroupConfig::default();
    let millis = |value, key, range, default: Duration| {
        let default = u64::try_from(default.as_millis()).unwrap_or(u64::MAX);
        let found = origin.in_range(value, key, range, default)?;
        Ok(Duration::from_millis(found))
    };
    let retention = origin.in_range(
        groups.offsets_retention_minutes,
        "cluster.groups.offsets_retention_minutes",
        1..=5_256_000,
        default.offsets_retention.as_secs() / 60,
    )?;
    let min = millis(
        groups.min_session_timeout_ms,
        "cluster.groups.min_session_timeout_ms",
        1..=86_400_000,
        default.min_session_timeout,
    )?;
    let initial = millis(
        groups.initial_rebalance_delay_ms,
        "cluster.groups.initial_rebalance_delay_ms",
        0..=60_000,
        default.initial_rebalance_delay,
    )?;
    Ok(GroupConfig {
        offsets_retention: Duration::from_secs(retention * 60),
        // The minimum is 30 seconds because, at peak load, members send a heartbeat only every ten
        // seconds.
        consumer_session_timeout: millis(
            groups.consumer_session_timeout_ms,
            "cluster.groups.consumer_session_timeout_ms",
            30_000..=1_800_000,
            default.consumer_session_timeout,
        )?,
        min_session_timeout: min,
        max_session_timeout: millis(
            groups.max_session_timeout_ms,
            "cluster.groups.max_session_timeout_ms",
            u64::try_from(min.as_millis()).unwrap_or(u64::MAX)..=86_400_000,
            default.max_session_timeout.max(min),
        )?,
        initial_rebalance_delay: initial,
        max_initial_rebalance_delay: default.max_initial_rebalance_delay.max(initial),
        ..default
    })
}

pub(super) fn topic_defaults(
    origin: &Origin,
    topics: &TopicSettings,
    mode: ClusterMode,
) -> Result<TopicDefaults, ConfigError> {
    let default = TopicDefaults::default();
    Ok(TopicDefaults {
        partitions: origin.in_range(
            topics.partitions,
            "cluster.topic_defaults.partitions",
            1..=MAX_PARTITIONS_PER_TOPIC,
            default.partitions,
        )?,
        replication_factor: origin.in_range(
            topics.replication_factor,
            "cluster.topic_defaults.replication_factor",
            1..=15,
            match mode {
                ClusterMode::Cluster => default.replication_factor,
                ClusterMode::Standalone => 1,
            },
        )?,
        auto_create: topics.auto_create.unwrap_or(default.auto_create),
    })
}

pub(super) fn placement(
    origin: &Origin,
    given: &PlacementSettings,
) -> Result<PlacementConfig, ConfigError> {
    let default = PlacementConfig::default();
    let virtual_nodes = origin.in_range(
        given.virtual_nodes,
        "cluster.placement.virtual_nodes",
        1..=MAX_VIRTUAL_NODES,
        default.virtual_nodes,
    )?;
    let mut config = PlacementConfig {
        virtual_nodes,
        rack_aware: given.rack_aware.unwrap_or(default.rack_aware),
        max_partitions_per_node: given
            .max_partitions_per_node
            .unwrap_or(default.max_partitions_per_node),
        ..default
    };
    if let Some(strategy) = &given.strategy {
        let invalid =
            |error: PlacementError| origin.invalid(strategy, "cluster.placement.strategy", error);
        config.strategy = strategy.parse::<PlacementStrategy>().map_err(invalid)?;
        // The other fields are already checked, so any error concerns the strategy's parameter.
        config.validate().map_err(invalid)?;
    }
    Ok(config)
}

/// The upper bound of the settings for concurrent moves.
const MAX_MOVES: usize = 10_000;

pub(super) fn move_limits(
    origin: &Origin,
    given: &PlacementSettings,
) -> Result<Limits, ConfigError> {
    let default = Limits::default();
    let count = |value, key, default| origin.in_range(value, key, 1..=MAX_MOVES, default);
    Ok(Limits {
        max_concurrent: count(
            given.max_moves,
            "cluster.placement.max_moves",
            default.max_concurrent,
        )?,
        max_moves_per_node: count(
            given.max_moves_per_node,
            "cluster.placement.max_moves_per_node",
            default.max_moves_per_node,
        )?,
        max_bytes_in_flight: given.max_bytes_in_flight.unwrap_or(0),
        max_bytes_in_per_node: given.max_bytes_in_per_node.unwrap_or(0),
        max_bytes_out_per_node: given.max_bytes_out_per_node.unwrap_or(0),
        ..default
    })
}
