//! Replication settings.

use std::time::Duration;

use rivven_core_types::limits::{
    MAX_BULK_FRAME_BYTES, MAX_PARTITIONS_PER_REQUEST, MAX_RECORD_BATCH_BYTES,
};

use crate::error::ReplicationError;

/// The settings of a replication manager. [`ReplicationConfig::validate`] checks their ranges.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// `min.insync.replicas` for the partitions of a standalone leader
    /// ([`crate::ReplicationManager::get_or_create`]). A partition that a controller assigns has
    /// its own value.
    pub min_isr: u32,
    /// How many records a replica may be behind before the lag metric counts it. This does not
    /// affect the ISR, because a record count makes the ISR flap under bursts (KIP-16).
    pub replica_lag_max_messages: u64,
    /// How long a replica may stay behind the leader's log end before it leaves the ISR.
    pub replica_lag_max_time: Duration,
    /// A follower's backoff after a failed fetch. Fetches are long polls, so this is not a polling
    /// interval.
    pub fetch_interval: Duration,
    /// How long a leader holds a follower's fetch when there are no new records.
    pub fetch_max_wait: Duration,
    /// Maximum record bytes that a follower requests in one fetch.
    pub fetch_max_bytes: usize,
    /// Maximum record bytes per partition in one fetch. A follower requests more than 1 MiB only while
    /// the round trips of its link limit it.
    pub fetch_partition_max_bytes: usize,
    /// Maximum partitions in one follower fetch. Further partitions go into later fetches.
    pub fetch_max_partitions: usize,
    /// Whether a leader redirects a consumer to an in-sync follower in the consumer's rack
    /// (KIP-392).
    pub follower_reads: bool,
    /// Number of shards. Each shard is one loop that owns a subset of the partitions.
    pub shards: usize,
    /// Maximum commands queued per shard.
    pub shard_queue: usize,
    /// Maximum record bytes queued per shard.
    pub shard_queue_bytes: usize,
    /// Maximum writes per partition that wait for their acknowledgement.
    pub max_pending_acks: usize,
    /// The number of long polls on one partition from which a new one first removes those that have
    /// ended. It is no limit: a commit wakes every long poll.
    pub max_waiting_fetches: usize,
    /// Maximum idempotent producers tracked per partition. Beyond it, the least recently active
    /// producer is evicted. Producers with an open transaction are never evicted; as many of them
    /// again are allowed.
    pub max_producers: usize,
    /// Bytes appended to a log between two recovery checkpoints. Each new segment also gets a
    /// checkpoint. Crash recovery and truncation read only what follows the checkpoint. A
    /// checkpoint costs two small writes and no sync.
    pub log_checkpoint_bytes: u64,
    /// How often the high-watermark checkpoint is saved.
    pub checkpoint_interval: Duration,
    /// How often leaders apply the retention settings.
    pub retention_interval: Duration,
    /// How often the logs of topics with `durability=replicated` are flushed in the background.
    pub lazy_flush_interval: Duration,
    /// Bytes per second that the scrubber, a background task, reads to check the logs for
    /// corruption.
    pub scrub_bytes_per_second: u64,
    /// Free disk space below which leaders refuse writes. Followers stop fetching records below
    /// half of it. This reserve is for metadata, and for the small writes that deleting records
    /// needs. It is capped at a twentieth of the disk.
    pub disk_reserve_bytes: u64,
    /// How long the disk may make no progress before it counts as stalled
    /// ([`crate::ReplicationManager::is_disk_stalled`]).
    pub disk_stall_timeout: Duration,
    /// Backoff before a leader sends a proposed ISR change (AlterPartition) to the controller
    /// again.
    pub alter_retry: Duration,
    /// `leader.replication.throttled.rate` (KIP-73): maximum record bytes per second that this node
    /// sends to followers that are catching up. `None` means unlimited. ISR members, and followers
    /// that the high watermark waits for, are never throttled. A follower never catches up if this
    /// rate is below the write rate of its partitions.
    pub leader_throttled_bytes_per_second: Option<u64>,
    /// `follower.replication.throttled.rate`: maximum record bytes per second that this node
    /// fetches for replicas outside the ISR. `None` means unlimited.
    pub follower_throttled_bytes_per_second: Option<u64>,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        Self {
            min_isr: 2,
            replica_lag_max_messages: 1000,
            replica_lag_max_time: Duration::from_secs(10),
            fetch_interval: Duration::from_millis(50),
            fetch_max_wait: Duration::from_millis(500),
            fetch_max_bytes: 8 * 1024 * 1024,
            fetch_partition_max_bytes: 8 * 1024 * 1024,
            fetch_max_partitions: MAX_PARTITIONS_PER_REQUEST,
            follower_reads: true,
            shards: 2,
            shard_queue: 16_384,
            shard_queue_bytes: 64 * 1024 * 1024,
            max_pending_acks: 16_384,
            max_waiting_fetches: 1024,
            max_producers: 10_000,
            log_checkpoint_bytes: 16 * 1024 * 1024,
            checkpoint_interval: Duration::from_secs(5),
            retention_interval: Duration::from_secs(30),
            lazy_flush_interval: Duration::from_secs(1),
            scrub_bytes_per_second: 8 * 1024 * 1024,
            disk_reserve_bytes: 4 * 1024 * 1024 * 1024,
            disk_stall_timeout: Duration::from_secs(20),
            alter_retry: Duration::from_millis(100),
            leader_throttled_bytes_per_second: None,
            follower_throttled_bytes_per_second: None,
        }
    }
}

impl ReplicationConfig {
    /// Sets the `wan` preset, for replicas up to 300 ms of round trip apart: a follower may lag for
    /// 30 s.
    #[must_use]
    pub fn wan(mut self) -> Self {
        self.replica_lag_max_time = Duration::from_secs(30);

        self
    }

    /// Checks that every field is in range.
    ///
    /// # Errors
    /// [`ReplicationError::InvalidConfig`] names the first field that is out of range.
    pub fn validate(&self) -> Result<(), ReplicationError> {
        let is_valid_rate = |rate: Option<u64>| rate.is_none_or(|rate| rate >= 1024);
        let checks: [(&'static str, bool, &'static str); 22] = [
            ("min_isr", self.min_isr >= 1, "must be at least 1"),
            (
                "replica_lag_max_time",
                self.replica_lag_max_time >= Duration::from_millis(100),
                "must be at least 100 ms",
            ),
            (
                "fetch_interval",
                !self.fetch_interval.is_zero(),
                "must not be zero",
            ),
            (
                "fetch_max_wait",
                !self.fetch_max_wait.is_zero() && self.fetch_max_wait < self.replica_lag_max_time,
                "must not be zero and must be shorter than replica_lag_max_time",
            ),
            (
                // A response may exceed this limit by one batch, plus the response header.
                "fetch_max_bytes",
                (1..=MAX_BULK_FRAME_BYTES - 4 * MAX_RECORD_BATCH_BYTES)
                    .contains(&self.fetch_max_bytes),
                "must be between 1 byte and 4 batches less than a bulk frame",
            ),
            (
                "fetch_partition_max_bytes",
                self.fetch_partition_max_bytes >= 1,
                "must not be zero",
            ),
            (
                "fetch_max_partitions",
                (1..=MAX_PARTITIONS_PER_REQUEST).contains(&self.fetch_max_partitions),
                "must be between 1 and 10000",
            ),
            (
                "shards",
                (1..=256).contains(&self.shards),
                "must be between 1 and 256",
            ),
            (
                "shard_queue",
                (1..=1_000_000).contains(&self.shard_queue),
                "must be between 1 and 1000000",
            ),
            (
                "shard_queue_bytes",
                self.shard_queue_bytes >= MAX_RECORD_BATCH_BYTES,
                "must hold at least one record batch",
            ),
            (
                "max_pending_acks",
                self.max_pending_acks >= 1,
                "must not be zero",
            ),
            (
                "max_waiting_fetches",
                self.max_waiting_fetches >= 1,
                "must not be zero",
            ),
            ("max_producers", self.max_producers >= 1, "must not be zero"),
            (
                "log_checkpoint_bytes",
                self.log_checkpoint_bytes >= 1,
                "must not be zero",
            ),
            (
                "checkpoint_interval",
                !self.checkpoint_interval.is_zero(),
                "must not be zero",
            ),
            (
                "retention_interval",
                !self.retention_interval.is_zero(),
                "must not be zero",
            ),
            (
                "lazy_flush_interval",
                !self.lazy_flush_interval.is_zero(),
                "must not be zero",
            ),
            (
                "scrub_bytes_per_second",
                self.scrub_bytes_per_second >= 1024,
                "must be at least 1024",
            ),
            (
                "disk_stall_timeout",
                self.disk_stall_timeout >= Duration::from_secs(1),
                "must be at least 1 s",
            ),
            (
                "alter_retry",
                !self.alter_retry.is_zero(),
                "must not be zero",
            ),
            (
                "leader_throttled_bytes_per_second",
                is_valid_rate(self.leader_throttled_bytes_per_second),
                "must be at least 1024",
            ),
            (
                "follower_throttled_bytes_per_second",
                is_valid_rate(self.follower_throttled_bytes_per_second),
                "must be at least 1024",
            ),
        ];
        match checks.iter().find(|(_, holds, _)| !holds) {
            Some((field, _, problem)) => Err(ReplicationError::InvalidConfig { field, problem }),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_the_documented_ones_and_valid() {
        let config = ReplicationConfig::default();
        assert_eq!(config.validate(), Ok(()));
        assert_eq!(config.clone().wan().validate(), Ok(()));
        assert_eq!(config.min_isr, 2);
        assert_eq!(config.replica_lag_max_messages, 1000);
        assert_eq!(config.replica_lag_max_time, Duration::from_secs(10));
        assert_eq!(config.fetch_max_bytes, 8 << 20);
        assert_eq!(config.fetch_partition_max_bytes, 8 << 20);
        assert_eq!(config.shard_queue_bytes, 64 << 20);
        assert_eq!(config.log_checkpoint_bytes, 16 << 20);
        assert_eq!(config.scrub_bytes_per_second, 8 << 20);
        assert_eq!(config.disk_reserve_bytes, 4 << 30);
    }

    #[test]
    fn a_value_out_of_range_is_named() {
        let config = ReplicationConfig {
            min_isr: 0,
            ..ReplicationConfig::default()
        };
        assert!(matches!(
            config.validate(),
            Err(ReplicationError::InvalidConfig {
                field: "min_isr",
                ..
            })
        ));
    }

    #[test]
    fn a_range_takes_its_last_value_and_not_the_next() {
        let ms = Duration::from_millis;
        let base = ReplicationConfig {
            fetch_max_wait: ms(1),
            ..ReplicationConfig::default()
        };
        macro_rules! edge {
            ($field:ident, $inside:expr, $outside:expr) => {
                let mut config = base.clone();
                config.$field = $inside;
                assert_eq!(config.validate(), Ok(()));
                config.$field = $outside;
                assert_eq!(refused_field(&config), Some(stringify!($field)));
            };
        }
        let batch = MAX_RECORD_BATCH_BYTES;
        let most = MAX_BULK_FRAME_BYTES - 4 * batch;
        edge!(min_isr, 1, 0);
        edge!(replica_lag_max_time, ms(100), ms(99));
        edge!(fetch_max_wait, ms(1), ms(0));
        edge!(fetch_max_wait, ms(9_999), ms(10_000));
        edge!(fetch_max_bytes, most, most + 1);
        edge!(fetch_partition_max_bytes, 1, 0);
        edge!(shard_queue_bytes, batch, batch - 1);
        edge!(max_pending_acks, 1, 0);
        edge!(max_waiting_fetches, 1, 0);
        edge!(max_producers, 1, 0);
        edge!(log_checkpoint_bytes, 1, 0);
        edge!(disk_stall_timeout, ms(1_000), ms(999));
        edge!(scrub_bytes_per_second, 1024, 1023);
        edge!(leader_throttled_bytes_per_second, Some(1024), Some(1023));
        edge!(follower_throttled_bytes_per_second, Some(1024), Some(1023));
    }

    fn refused_field(config: &ReplicationConfig) -> Option<&'static str> {
        let Err(ReplicationError::InvalidConfig { field, .. }) = config.validate() else {
            return None;
        };
        Some(field)
    }
}
