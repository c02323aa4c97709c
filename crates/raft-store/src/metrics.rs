//! The metrics that this crate emits.

use rivven_core_types::metrics::{Label, declare_metrics};

const RAFT_GROUP: Label = Label::of("group", "0 1");

declare_metrics! {
    TERM: Gauge = "rivven_raft_term", [RAFT_GROUP], "The current Raft term";
    IS_LEADER: Gauge = "rivven_raft_is_leader", [RAFT_GROUP], "1 on the Raft leader";
    LAST_LOG_INDEX: Gauge = "rivven_raft_last_log_index", [RAFT_GROUP],
        "Index of the last entry in the Raft log";
    COMMIT_INDEX: Gauge = "rivven_raft_commit_index", [RAFT_GROUP],
        "Index of the last committed Raft entry";
    APPLIED_INDEX: Gauge = "rivven_raft_applied_index", [RAFT_GROUP],
        "Index of the last applied Raft entry";
    LEADER_CHANGES: Counter = "rivven_raft_leader_changes_total", [RAFT_GROUP],
        "Changes of the Raft leader that this node saw";
    PROPOSALS: Counter = "rivven_raft_proposals_total",
        [RAFT_GROUP, Label::of("outcome", "ok not_leader not_initialized too_large not_understood \
            overloaded unknown unavailable")],
        "Raft proposals";
    LOG_OLDEST_WRITE_SECONDS: Gauge = "rivven_raft_log_oldest_write_seconds", [RAFT_GROUP],
        "Age of the oldest pending write to the Raft log";
    LOG_FSYNC_SECONDS: Histogram = "rivven_raft_log_fsync_seconds", [RAFT_GROUP],
        "Time of a sync of the Raft log";
    DISK_STALLED: Gauge = "rivven_raft_disk_stalled", [RAFT_GROUP],
        "1 while a Raft write has waited over 1 s for the disk; a Raft leader then transfers its \
         leadership";
    RESTARTS: Counter = "rivven_raft_restarts_total", [RAFT_GROUP],
        "Restarts of the Raft instance after a panic";
    SNAPSHOT_FAILURES: Counter = "rivven_raft_snapshot_failures_total", [RAFT_GROUP],
        "Raft snapshots that could not be written or read back";
    SNAPSHOT_FALLBACKS: Counter = "rivven_raft_snapshot_fallbacks_total", [RAFT_GROUP],
        "Starts that found the newest Raft snapshot corrupt";
}
