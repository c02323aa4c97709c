//! The metrics that this crate emits.

use rivven_core_types::metrics::{Label, declare_metrics};

const ISR_REASON: Label = Label::of(
    "reason",
    "lagging broker_fenced broker_shutdown broker_reregistered broker_removed reassigned \
         unclean_election",
);
const RELOAD: Label = Label::of("outcome", "ok failed");

declare_metrics! {
    CLUSTER_STALE_DATA_DIR: Counter = "rivven_cluster_stale_data_dir_total", [],
        "Starts of this process on an older copy of its data directory";
    CONTROLLER_ELECTIONS: Counter = "rivven_controller_elections_total", [],
        "Times that this node became the controller";
    PARTITIONS_GONE_OFFLINE: Counter = "rivven_partitions_gone_offline_total", [ISR_REASON],
        "Partitions that lost their leader; counted by every broker";
    UNCLEAN_ELECTIONS: Counter = "rivven_unclean_elections_total", [],
        "Unclean elections that this node won";
    PARTITION_RECOVERIES: Counter = "rivven_partition_recoveries_total", [],
        "Elections of the longest log by this controller, for a partition with an empty ISR and ELR; \
         those after backup restore do not count";
    DISK_BALLAST_BYTES: Gauge = "rivven_disk_ballast_bytes", [],
        "Disk space that the node holds back for starting and for freeing space on a full disk";
    PLACEMENT_MOVES_IN_FLIGHT: Gauge = "rivven_placement_moves_in_flight", [],
        "Running replica moves, on the controller";
    PLACEMENT_MOVES_PLANNED: Gauge = "rivven_placement_moves_planned", [],
        "Waiting replica moves, on the controller";
    PLACEMENT_PARTITIONS_CHANGED: Counter = "rivven_placement_partitions_changed_total", [],
        "Partitions changed by the controller's placement commands";
    BALANCER_MOVES: Counter = "rivven_balancer_moves_total",
        [Label::of("reason", "repair relieve rack fill traffic drain rebalance")],
        "Copies of replicas that this node has started as the controller";
    BALANCER_DEMOTIONS: Counter = "rivven_balancer_demotions_total",
        [Label::of("ailment", "disk cpu network link flapping")],
        "Slow nodes that this node has demoted as the controller";
    BALANCER_BYTES_LEFT: Gauge = "rivven_balancer_bytes_left", [],
        "Bytes that the running and the planned moves have yet to copy, on the controller";
    DISK_USED_RATIO: Gauge = "rivven_disk_used_ratio", [],
        "The use of the disk as the balancer counts it, from 0 to 1";
    PEER_ROUND_TRIP_SECONDS: Histogram = "rivven_peer_round_trip_seconds", [Label::open("peer")],
        "Round trips to up to 8 peers over the connection that carries records; a lost ping counts as \
         1 s or more";
    CPU_WAIT_SECONDS: Histogram = "rivven_cpu_wait_seconds", [],
        "How late a timer fires on the threads that serve records";
    RAFT_MEMBERSHIP_CHANGES: Counter = "rivven_raft_membership_changes_total", [],
        "Membership changes that this node made as leader";
    ISR_SHRINKS: Counter = "rivven_isr_shrinks_total", [ISR_REASON],
        "Replicas that left an ISR; counted by the leader";
    ISR_EXPANDS: Counter = "rivven_isr_expands_total", [],
        "Replicas that joined an ISR; counted by the leader";
    GROUPS_COORDINATOR_ELECTIONS: Counter = "rivven_groups_coordinator_elections_total", [],
        "Times that this node became the group coordinator";
    SECRET_RELOADS: Counter = "rivven_secret_reloads_total", [RELOAD],
        "Reloads of the secrets; the old ones stay after a failure";
}
