//! Topic configs of metadata level 3 and later. They are stored beside the [`crate::TopicRecord`].

use rivven_core_types::CleanupConfig;
use serde::{Deserialize, Serialize};

use crate::levels::MetadataLevel;

/// The new value of one option; `None` restores its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicOption {
    /// Sets [`TopicOptions::timestamp_before_max_ms`].
    TimestampBeforeMaxMs(Option<u64>),
    /// Sets [`TopicOptions::timestamp_after_max_ms`].
    TimestampAfterMaxMs(Option<u64>),
}

impl TopicOption {
    /// Returns the metadata level that introduced the option.
    pub const fn level(self) -> MetadataLevel {
        match self {
            Self::TimestampBeforeMaxMs(_) | Self::TimestampAfterMaxMs(_) => MetadataLevel::THIRD,
        }
    }
}

/// `compression.type`: the codec of a topic's stored batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum TopicCompression {
    /// Each batch keeps the codec that its producer chose.
    #[default]
    Producer,
    /// No compression.
    Uncompressed,
    /// gzip, at [`TopicOptions::gzip_level`].
    Gzip,
    /// Snappy.
    Snappy,
    /// LZ4, at [`TopicOptions::lz4_level`].
    Lz4,
    /// Zstandard, at [`TopicOptions::zstd_level`].
    Zstd,
}

impl TopicCompression {
    pub(crate) fn named(name: &str) -> Self {
        match name {
            "uncompressed" => Self::Uncompressed,
            "gzip" => Self::Gzip,
            "snappy" => Self::Snappy,
            "lz4" => Self::Lz4,
            "zstd" => Self::Zstd,
            _ => Self::Producer,
        }
    }
}

/// All options of a topic. Only the timestamp limits can be set below metadata level 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicOptions {
    /// `message.timestamp.before.max.ms`: how far a record's timestamp may lie before the broker's clock.
    /// `None`, the default, is no limit.
    pub timestamp_before_max_ms: Option<u64>,
    /// `message.timestamp.after.max.ms`: how far a record's timestamp may lie after the broker's clock.
    /// `None`, the default, is no limit.
    pub timestamp_after_max_ms: Option<u64>,
    /// Whether `message.timestamp.type` is `LogAppendTime`.
    pub log_append_time: bool,
    /// `max.message.bytes`: the size of the largest batch that a producer may write; up to 64 MiB.
    pub max_message_bytes: u32,
    /// `compression.type`.
    pub compression: TopicCompression,
    /// `compression.gzip.level`: 1 to 9, or -1 for the codec's default.
    pub gzip_level: i32,
    /// `compression.lz4.level`: 1 to 17.
    pub lz4_level: i32,
    /// `compression.zstd.level`: up to 22.
    pub zstd_level: i32,
    /// `unclean.leader.election.enable`.
    pub unclean_leader_election: bool,
    /// `cleanup.policy` and the settings of compaction.
    pub cleanup: CleanupConfig,
}

impl Default for TopicOptions {
    fn default() -> Self {
        Self {
            timestamp_before_max_ms: None,
            timestamp_after_max_ms: None,
            log_append_time: false,
            // 1 MiB of records and a batch header.
            max_message_bytes: 1_048_637,
            compression: TopicCompression::Producer,
            gzip_level: -1,
            lz4_level: 9,
            zstd_level: 3,
            unclean_leader_election: false,
            cleanup: CleanupConfig::default(),
        }
    }
}

impl TopicOptions {
    /// Returns these options with `changes` applied in order.
    #[must_use]
    pub fn with(mut self, changes: &[TopicOption]) -> Self {
        for change in changes {
            match *change {
                TopicOption::TimestampBeforeMaxMs(ms) => self.timestamp_before_max_ms = ms,
                TopicOption::TimestampAfterMaxMs(ms) => self.timestamp_after_max_ms = ms,
            }
        }
        self
    }

    /// The timestamp limits that are set. This list is what is stored and hashed. The other options
    /// follow from [`crate::ClusterState::configs`].
    pub fn overrides(&self) -> Vec<TopicOption> {
        let (before, after) = (self.timestamp_before_max_ms, self.timestamp_after_max_ms);
        let before = before.map(|ms| TopicOption::TimestampBeforeMaxMs(Some(ms)));
        let after = after.map(|ms| TopicOption::TimestampAfterMaxMs(Some(ms)));
        before.into_iter().chain(after).collect()
    }
}
