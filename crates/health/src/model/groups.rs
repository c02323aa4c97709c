//! The part of the model that describes groups.

use serde::{Deserialize, Serialize};

/// A consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Group {
    pub name: String,
    /// Kafka's name of the state, such as `Stable` or `Empty`.
    pub state: String,
    pub members: usize,
    /// The number of partitions with a committed offset.
    pub partitions: usize,
    /// The sum of the known lags of these partitions, in records.
    pub lag: u64,
    pub is_lag_growing: bool,
    /// The lag of a share group counts the records that are neither acknowledged nor archived.
    #[serde(default)]
    pub is_share_group: bool,
    /// The records between its committed offsets outside the log and the log.
    #[serde(default)]
    pub skipped: u64,
    /// The lag by topic, sorted by topic.
    pub topics: Vec<TopicLag>,
    /// `None` if an older build has reported the group.
    #[serde(default)]
    pub activity: Option<Activity>,
    /// Only a share group has these counts.
    #[serde(default)]
    pub queue: Option<QueueCounts>,
}

/// What a group has done lately.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Activity {
    /// By how many records its offsets have advanced in the last minute; `None` until measured.
    pub records_per_minute: Option<u64>,
    pub last_commit_ms: Option<u64>,
    /// The rebalances of the last ten minutes.
    pub rebalances: u64,
}

/// What has gone wrong with the records of a share group, since its offsets were last reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueCounts {
    /// The records that members hold now.
    pub locked: u64,
    /// Deliveries after a record's first one.
    pub redelivered: u64,
    /// Records that a member has rejected.
    pub rejected: u64,
    /// Records that have reached the delivery limit.
    pub exhausted: u64,
    /// Those of both kinds that have a copy in the dead-letter topic.
    pub dead_lettered: u64,
    /// Whether the group has a dead-letter topic now.
    pub keeps_dead_letters: bool,
    /// When a record was last rejected.
    pub rejected_ms: Option<u64>,
    /// When a record last reached the delivery limit.
    pub exhausted_ms: Option<u64>,
}

impl QueueCounts {
    pub(crate) const fn given_up(&self) -> u64 {
        self.rejected.saturating_add(self.exhausted)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicLag {
    pub topic: String,
    pub lag: u64,
}

/// A group's position in one partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PartitionLag {
    pub topic: String,
    pub partition: u32,
    pub committed: u64,
    #[serde(default)]
    pub log_start: Option<u64>,
    pub high_watermark: Option<u64>,
    pub lag: Option<u64>,
    /// The age of the first batch that is not read. The monitor leaves it to the program.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_lag_ms: Option<u64>,
}
