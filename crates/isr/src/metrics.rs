//! The metrics that this crate emits.

use rivven_core_types::metrics::{Counter, Family, Label, declare_metrics};

const SIDE: Label = Label::of("side", "leader follower");

declare_metrics! {
    DISK_FREE_BYTES: Gauge = "rivven_disk_free_bytes", [],
        "Free space on the disk of the partition logs";
    DISK_LOW: Gauge = "rivven_disk_low", [],
        "1 if low disk space stops produces, 2 if it also stops replication";
    DISK_STALLED: Gauge = "rivven_disk_stalled", [], "1 while the disk of the partition logs hangs";
    LAGGING_FOLLOWERS: Gauge = "rivven_isr_lagging_followers", [Label::open("shard")],
        "Followers more than replica_lag_max_messages behind";
    TRUNCATIONS: Counter = "rivven_isr_truncations_total",
        [Label::of("reason", "diverged behind_log_start recovery missed_tombstones")],
        "Truncations of local logs";
    COMMITTED_TRUNCATIONS: Counter = "rivven_isr_committed_truncations_total", [],
        "Truncations that removed committed records";
    OFFLINE_REPLICAS: Counter = "rivven_isr_offline_replicas_total",
        [Label::of("reason", "corrupt io_error")],
        "Local logs that failed";
    HEALED_REPLICAS: Counter = "rivven_isr_healed_replicas_total", [],
        "Corrupt replicas that were removed to be fetched again";
    SCRUBBED_BYTES: Counter = "rivven_isr_scrubbed_bytes_total", [],
        "Stored bytes whose checksums were verified in the background";
    SCRUB_FAILURES: Counter = "rivven_isr_scrub_failures_total", [],
        "Logs that the scrubber has found corrupt or unreadable";
    CLEANINGS: Counter = "rivven_isr_cleanings_total",
        [Label::of("result", "done key_map_full outdated failed")],
        "Cleanings of compacted logs; the result is outdated if the log changed meanwhile";
    CLEANER_BACKLOG: Gauge = "rivven_isr_cleaner_backlog", [],
        "Compacted logs that are due and wait for the cleaner";
    CLEANER_DELAY_SECONDS: Gauge = "rivven_isr_cleaner_delay_seconds", [],
        "How long the log that has waited longest for the cleaner has been due";
    CLEANER_FAILING_LOGS: Gauge = "rivven_isr_cleaner_failing_logs", [],
        "Compacted logs whose latest cleaning has failed";
    CLEANER_IO_BYTES: Counter = "rivven_isr_cleaner_io_bytes_total", [],
        "Bytes that the cleaner has read and written";
    CLEANER_FREED_BYTES: Counter = "rivven_isr_cleaner_freed_bytes_total", [],
        "Bytes by which cleanings have shrunk logs";
    SYNC_SECONDS: Histogram = "rivven_isr_sync_seconds", [],
        "Time until appended records are synced, for a sample of the syncs that durability requires";
    GROUP_COMMITS: Counter = "rivven_isr_group_commits_total", [],
        "Syncs of the journal that the logs share";
    FETCH_FAILURES: Counter = "rivven_isr_fetch_failures_total", [], "Follower fetches that failed";
    FETCHER_SPLITS: Counter = "rivven_isr_fetcher_splits_total", [],
        "Times that the load from a leader was divided among several fetchers";
    PIPELINED_FETCHES: Counter = "rivven_isr_pipelined_fetches_total", [],
        "Follower fetches that did not wait for the one before, under a heavy load over a long link";
    READS_AHEAD: Counter = "rivven_isr_reads_ahead_total", [],
        "Reads of uncached records on a background thread";
    FOLLOWER_READ_BYTES: Counter = "rivven_isr_follower_read_bytes_total", [],
        "Bytes served to consumers as a follower";
    PACED_WRITES: Counter = "rivven_isr_paced_writes_total", [],
        "Writes that waited for followers or the disk to catch up";
    DISK_PACED_APPENDS: Counter = "rivven_isr_disk_paced_appends_total", [],
        "Appends after which their log had to wait, because the disk is behind";
    MARKERS: Counter = "rivven_isr_transaction_markers_total",
        [Label::of("outcome", "commit abort")],
        "Transaction markers that this node has appended as the leader";
    ORPHANS_ABORTED: Counter = "rivven_isr_orphans_aborted_total", [],
        "Open transactions that the coordinator did not know, and that the leader has aborted";
    OPEN_TRANSACTION_PARTITIONS: Gauge = "rivven_isr_partitions_with_open_transactions",
        [Label::open("shard")],
        "Led partitions that have an open transaction";
    OLDEST_TRANSACTION_SECONDS: Gauge = "rivven_isr_oldest_open_transaction_seconds",
        [Label::open("shard")],
        "How long the oldest transaction in a led partition has been open, counted at most from this \
         node's start";
    THROTTLED_BYTES: Counter = "rivven_isr_throttled_bytes_total", [SIDE],
        "Bytes counted against the replication throttle";
    THROTTLE_WAITS: Counter = "rivven_isr_throttle_waits_total", [SIDE],
        "Reads delayed by the replication throttle; if they keep growing and a reassignment never \
         ends, raise the throttle above the partitions' write rate";
}

/// `rivven_isr_truncations_total`, for a node that counts what log recovery has truncated.
pub const TRUNCATIONS_METRIC: Family<Counter, 1> = TRUNCATIONS;
