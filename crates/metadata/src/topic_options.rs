//! Topic configs of metadata level 3 and later. They are stored beside the [`crate::TopicRecord`].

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

/// All options of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct TopicOptions {
    /// `message.timestamp.before.max.ms`: how far a record's timestamp may lie before the broker's clock.
    /// `None`, the default, is no limit.
    pub timestamp_before_max_ms: Option<u64>,
    /// `message.timestamp.after.max.ms`: how far a record's timestamp may lie after the broker's clock.
    /// `None`, the default, is no limit.
    pub timestamp_after_max_ms: Option<u64>,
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

    /// The options that differ from their defaults. This list is what is stored and hashed, so a new option
    /// changes neither the snapshot nor the hash of a topic that does not use it.
    pub fn overrides(&self) -> Vec<TopicOption> {
        let (before, after) = (self.timestamp_before_max_ms, self.timestamp_after_max_ms);
        let before = before.map(|ms| TopicOption::TimestampBeforeMaxMs(Some(ms)));
        let after = after.map(|ms| TopicOption::TimestampAfterMaxMs(Some(ms)));
        before.into_iter().chain(after).collect()
    }
}
