//! The metrics that this crate emits, and the catalogue of all that a node exports.

use rivven_cluster::metrics::PrometheusHandle;
use rivven_core_types::metrics::{Label, Metric, declare_metrics};

declare_metrics! {
    BUILD_INFO: Gauge = "rivven_build_info", [Label::open("version")],
        "Always 1; the label is the version of the binary";
    HEALTH_FINDING: Gauge = "rivven_health_finding",
        [Label::open("cause"), Label::open("severity"), Label::open("node"), Label::open("topic"),
            Label::open("partition"), Label::open("group"), Label::open("transaction"),
            Label::open("link")],
        "1 for each problem that this node's diagnosis finds, with the labels of its place; at most \
         500 series";
    HEALTH_NOTICE: Gauge = "rivven_health_notice",
        [Label::open("cause"), Label::open("severity"), Label::open("node"), Label::open("link")],
        "1 for each notice of this node's diagnosis";
    OAUTH_KEYS: Gauge = "rivven_oauth_keys", [], "Known keys of the identity provider";
    OAUTH_KEY_READS: Counter = "rivven_oauth_key_reads_total", [Label::of("outcome", "ok failed")],
        "Reads of the identity provider's keys; the old ones stay after a failure";
    CLUSTER_NODE_COUNT: Gauge = "rivven_cluster_node_count", [], "Registered brokers";
    CLUSTER_ACTIVE_NODE_COUNT: Gauge = "rivven_cluster_active_node_count", [],
        "Brokers that may lead partitions";
    CLUSTER_TOPIC_COUNT: Gauge = "rivven_cluster_topic_count", [], "Topics in the cluster";
    CLUSTER_PARTITION_COUNT: Gauge = "rivven_cluster_partition_count", [],
        "Partitions in the cluster";
    CLUSTER_OFFLINE_PARTITIONS: Gauge = "rivven_cluster_offline_partitions", [],
        "Partitions without a leader";
    CLUSTER_UNDER_REPLICATED_PARTITIONS: Gauge = "rivven_cluster_under_replicated_partitions", [],
        "Partitions with a replica outside the ISR";
    CLUSTER_UNDER_MIN_ISR_PARTITIONS: Gauge = "rivven_cluster_under_min_isr_partitions", [],
        "Partitions whose ISR is too small for acks=all";
    CLUSTER_METADATA_LEVEL: Gauge = "rivven_cluster_metadata_level", [],
        "The active metadata level";
    BROKER_FENCED: Gauge = "rivven_broker_fenced", [],
        "1 while this broker is fenced or has lost the controller";
    BROKER_FAILED_LOGS: Gauge = "rivven_broker_failed_logs", [],
        "Local logs with a disk error or corruption";
    TOPIC_PRODUCED_BYTES: Counter = "rivven_topic_produced_bytes_total", [Label::open("topic")],
        "Bytes of record batches that Kafka clients wrote through this broker; a retried batch counts \
         again";
    TOPIC_PRODUCED_RECORDS: Counter = "rivven_topic_produced_records_total", [Label::open("topic")],
        "Records that Kafka clients wrote through this broker; a retried batch counts again";
    TOPIC_FETCHED_BYTES: Counter = "rivven_topic_fetched_bytes_total", [Label::open("topic")],
        "Bytes of record batches that Kafka clients read from this broker, without replication";
    TOPIC_SIZE_BYTES: Gauge = "rivven_topic_size_bytes", [Label::open("topic")],
        "Size of the leaders' logs, to be multiplied by the replication factor for the disk space; \
         only on the controller";
    BUCKET_TIERED_BYTES: Gauge = "rivven_bucket_tiered_bytes", [],
        "Size of the tiered records in the bucket; only on the controller";
    BUCKET_PENDING_BYTES: Gauge = "rivven_bucket_pending_bytes", [],
        "Estimate of what tiered topics have yet to upload; only on the controller";
    BUCKET_BACKUP_AGE_SECONDS: Gauge = "rivven_bucket_backup_age_seconds", [],
        "Age of the newest backup, if there is one; only on the controller";
    BUCKET_REQUESTS: Counter = "rivven_bucket_requests_total", [Label::of("method", "get head put list delete")],
        "This node's requests to the bucket, without the retries of its HTTP client";
    BUCKET_BYTES: Counter = "rivven_bucket_bytes_total", [Label::of("direction", "up down")],
        "Bytes of objects that this node has uploaded and downloaded";
    MIRROR_LAG_RECORDS: Gauge = "rivven_mirror_lag_records", [Label::open("link")],
        "Offsets that a link lacked when its source last answered; only on the controller";
    MIRROR_LAG_SECONDS: Gauge = "rivven_mirror_lag_seconds", [Label::open("link")],
        "A failover can lose the records of this last period; absent until each partition has caught \
         up under its leader; only on the controller";
    MIRROR_OFFSETS_AGE_SECONDS: Gauge = "rivven_mirror_offsets_age_seconds", [Label::open("link")],
        "Age of the group offsets that a link has copied; only on the controller";
    MIRROR_BYTES_PER_SECOND: Gauge = "rivven_mirror_bytes_per_second", [Label::open("link")],
        "Rate of a link that has not ended, over 15 s; only on the controller";
    CONSUMER_LAG_RECORDS: Gauge = "rivven_consumer_lag_records",
        [Label::open("group"), Label::open("topic")],
        "Records between a group's committed offsets and the high watermarks, in the partitions that \
         have a commit; only on the controller";
    SHARE_GROUP_RECORDS: Counter = "rivven_share_group_records_total",
        [Label::open("group"), Label::of("outcome", "redelivered rejected exhausted dead_lettered")],
        "Records of a share group that were delivered again or archived since its offsets were last \
         reset; only on the controller";
    METRICS_FOLDED_SERIES: Gauge = "rivven_metrics_folded_series", [Label::of("kind", "topic lag finding")],
        "Series that exceed their bound; the kind lag covers group-topic pairs and share groups";
    TLS_REFUSED_FILES: Gauge = "rivven_tls_refused_files", [],
        "Sets of new certificate files that the node refuses; the old ones stay in use";
    AUDIT_EVENTS_LOST: Counter = "rivven_audit_events_lost_total", [],
        "Audit events that did not fit into the queue or could not be written";
    LOG_SUPPRESSED_LINES: Counter = "rivven_log_suppressed_lines_total", [],
        "Repeated log lines that were left out";
    RAFT_HAS_LEADER: Gauge = "rivven_raft_has_leader", [],
        "1 if a controller has responded within the session timeout";
    GROUPS_STATE_BYTES: Gauge = "rivven_groups_state_bytes", [],
        "Estimated size of all groups and offsets; counts against limits.max_group_state_bytes";
    #[cfg(target_os = "linux")]
    PROCESS_CPU_SECONDS: Counter = "process_cpu_seconds_total", [], "User and system CPU time";
    #[cfg(target_os = "linux")]
    PROCESS_RESIDENT_MEMORY_BYTES: Gauge = "process_resident_memory_bytes", [], "Resident memory";
    #[cfg(target_os = "linux")]
    PROCESS_VIRTUAL_MEMORY_BYTES: Gauge = "process_virtual_memory_bytes", [], "Virtual memory";
    #[cfg(target_os = "linux")]
    PROCESS_OPEN_FDS: Gauge = "process_open_fds", [], "Open file descriptors";
    #[cfg(target_os = "linux")]
    PROCESS_MAX_FDS: Gauge = "process_max_fds", [], "Limit on open file descriptors";
    #[cfg(target_os = "linux")]
    PROCESS_THREADS: Gauge = "process_threads", [], "Threads of the process";
    #[cfg(target_os = "linux")]
    PROCESS_START_TIME_SECONDS: Gauge = "process_start_time_seconds", [],
        "When the process started, in Unix time";
}

/// Counts a read of the identity provider's keys, after which the node has `keys`.
pub(crate) fn keys_read(succeeded: bool, keys: usize) {
    let outcome = if succeeded { "ok" } else { "failed" };
    OAUTH_KEY_READS.with([outcome]).increment(1);
    OAUTH_KEYS.get().set(keys as f64);
}

/// Every metric that a node exports.
pub fn catalogue() -> impl Iterator<Item = &'static Metric> {
    let libraries = rivven_cluster::metrics::catalogue();
    libraries.chain(rivven_kafka::METRICS).chain(METRICS)
}

/// Installs the process-wide recorder, and registers the catalogue with it.
pub(crate) fn install() -> Result<PrometheusHandle, String> {
    let handle = rivven_cluster::metrics::install()?;
    // The process metrics are computed for each scrape, without the recorder.
    let own = METRICS
        .iter()
        .filter(|metric| metric.name().starts_with("rivven_"));
    own.chain(rivven_kafka::METRICS).for_each(Metric::register);
    Ok(handle)
}
