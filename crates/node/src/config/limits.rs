//! The `limits` section, and the memory budgets that follow from it.

use rivven_cluster::coordinator::StateLimits;
use rivven_cluster::metadata::MAX_PARTITIONS;
use rivven_cluster::transport::TransportLimits;

use super::error::ConfigError;
use super::model;
use super::validate::{NodeOptions, Place};

const MIB: usize = 1024 * 1024;
/// The least memory that the budgets are computed for.
const MIN_MEMORY_BYTES: usize = 512 * MIB;
/// Memory per partition that the default partition limit allows for.
const BYTES_PER_PARTITION: usize = 32 * 1024;
/// Memory per client connection that the default connection limit allows for.
const BYTES_PER_CONNECTION: usize = 256 * 1024;

/// The limits of a node that [`NodeOptions`] does not hold.
#[derive(Debug, Clone)]
pub(crate) struct NodeLimits {
    /// The memory that the budgets are computed for.
    pub(crate) memory_bytes: usize,
    pub(crate) state: StateLimits,
    pub(crate) transport: TransportLimits,
}

/// Reads the section. Where the node has too little memory for a default budget, it lowers that budget, also
/// in `options`. `detected` is the memory that the system grants the process.
pub(super) fn limits(
    place: &Place<'_>,
    (given, clients): (model::Limits, &model::Clients),
    detected: Option<u64>,
    options: &mut NodeOptions,
) -> Result<NodeLimits, ConfigError> {
    let detected = detected.and_then(|bytes| usize::try_from(bytes).ok());
    let memory = place.in_range(
        given.memory_bytes,
        "cluster.limits.memory_bytes",
        MIN_MEMORY_BYTES..=usize::MAX,
        detected.map_or(usize::MAX, |bytes| bytes.max(MIN_MEMORY_BYTES)),
    )?;
    let lower = |budget: &mut usize, divisor: usize| *budget = (*budget).min(memory / divisor);
    let (mut state, mut transport) = (StateLimits::default(), TransportLimits::default());
    lower(&mut state.max_partitions, BYTES_PER_PARTITION);
    lower(&mut state.max_group_state_bytes, 16);
    lower(&mut transport.max_node_bytes, 8);
    // Responses get four times this budget.
    lower(&mut options.kafka.request_memory_bytes, 32);
    if clients.max_connections.is_none() {
        lower(&mut options.kafka.max_connections, BYTES_PER_CONNECTION);
    }
    // Each of the two Raft groups has such a cache.
    lower(&mut options.coordinator.raft.limits.tail_cache_bytes, 64);
    state.max_partitions = place.in_range(
        given.max_partitions,
        "cluster.limits.max_partitions",
        1..=MAX_PARTITIONS as usize,
        state.max_partitions,
    )?;
    state.max_group_state_bytes = place.in_range(
        given.max_group_state_bytes,
        "cluster.limits.max_group_state_bytes",
        MIB..=usize::MAX,
        state.max_group_state_bytes,
    )?;
    Ok(NodeLimits {
        memory_bytes: memory,
        state,
        transport,
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::super::parse_with_limits;
    use super::*;

    fn parse(sections: &str, detected: usize) -> Result<(NodeOptions, NodeLimits), ConfigError> {
        let text = format!("cluster: {{ node_id: a, mode: standalone, {sections} }}");
        parse_with_limits(&text, Path::new("node.yaml"), Some(detected as u64))
    }

    #[test]
    fn budgets_follow_the_memory_limit_and_stay_valid() {
        let (options, limits) = parse("", 64 * 1024 * MIB).unwrap();
        assert_eq!(options.kafka, rivven_kafka::KafkaConfig::default());
        assert_eq!(limits.state, StateLimits::default());
        let configured = format!("limits: {{ memory_bytes: {} }}", 512 * MIB);
        for (section, detected) in [("", 512 * MIB), ("", MIB), (&configured, usize::MAX)] {
            let (options, limits) = parse(section, detected).unwrap();
            options.kafka.validate().unwrap();
            limits.transport.validate().unwrap();
            assert_eq!(options.kafka.request_memory_bytes, 16 * MIB);
            assert_eq!(options.kafka.max_connections, 2_048);
            assert_eq!(limits.state.max_partitions, 16_384);
            assert_eq!(limits.state.max_group_state_bytes, 32 * MIB);
        }
    }

    #[test]
    fn configured_limits_override_the_budgets_and_are_checked() {
        let sections = "clients: { max_connections: 9000 }, \
            limits: { max_partitions: 50000, max_group_state_bytes: 99000000 }";
        let (options, limits) = parse(sections, 512 * MIB).unwrap();
        assert_eq!(options.kafka.max_connections, 9_000);
        assert_eq!(limits.state.max_partitions, 50_000);
        assert_eq!(limits.state.max_group_state_bytes, 99_000_000);
        for key in ["memory_bytes", "max_partitions", "max_group_state_bytes"] {
            let error = parse(&format!("limits: {{ {key}: 0 }}"), MIB).unwrap_err();
            assert!(error.to_string().contains(key), "{error}");
        }
    }
}
