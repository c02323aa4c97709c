//! The gauges that describe the node and its cluster.

use std::time::Duration;

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::metrics::PrometheusHandle;
use rivven_kafka::Traffic;

use crate::metrics::*;

/// How often the gauges are refreshed.
const INTERVAL: Duration = Duration::from_secs(1);

/// Updates the gauges that describe the cluster as this node sees it, and drops old samples and
/// the counters of deleted topics. Runs until aborted.
pub(crate) async fn feed(
    coordinator: ClusterCoordinator,
    recorder: PrometheusHandle,
    traffic: Traffic,
) {
    let build = BUILD_INFO.with([env!("CARGO_PKG_VERSION")]);
    build.set(1.0);
    loop {
        let health = coordinator.health();
        let count = |n: usize| f64::from(u32::try_from(n).unwrap_or(u32::MAX));
        let level = coordinator.cluster_state().level().get();
        for (gauge, value) in [
            (CLUSTER_NODE_COUNT, health.node_count),
            (CLUSTER_ACTIVE_NODE_COUNT, health.healthy_nodes),
            (CLUSTER_TOPIC_COUNT, health.topic_count),
            (CLUSTER_PARTITION_COUNT, health.partition_count),
            (CLUSTER_OFFLINE_PARTITIONS, health.offline_partitions),
            (
                CLUSTER_UNDER_REPLICATED_PARTITIONS,
                health.under_replicated_partitions,
            ),
            (
                CLUSTER_UNDER_MIN_ISR_PARTITIONS,
                health.under_min_isr_partitions,
            ),
            (CLUSTER_METADATA_LEVEL, level.into()),
            (BROKER_FAILED_LOGS, health.failed_local_logs),
            (BROKER_FENCED, (!health.is_active).into()),
            (RAFT_HAS_LEADER, health.has_controller.into()),
        ] {
            gauge.get().set(count(value));
        }
        let group_state = coordinator.groups().applied_state().size_bytes();
        GROUPS_STATE_BYTES.get().set(group_state as f64);
        traffic.retain(|topic| coordinator.cluster_state().topic_by_id(topic).is_some());
        recorder.run_upkeep();
        tokio::time::sleep(INTERVAL).await;
    }
}
