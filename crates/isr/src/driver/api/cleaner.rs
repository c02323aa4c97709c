//! A node's settings for log compaction.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};
use std::time::Duration;

use rivven_core_types::{
    CleaningRequest, CleanupConfig, PartitionId, RecordCodecs, TopicId, Unpoisoned,
};
use tokio::sync::Notify;

use crate::error::ReplicationError;

/// The settings of a node's log cleaner. See [`crate::ReplicationManager::set_cleaner`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CleanerConfig {
    /// Maximum size of the key map, in bytes. A key takes about 22, and a log with more dirty keys
    /// takes several cleanings. Default 128 MiB.
    pub key_map_bytes: usize,
    /// Maximum bytes that the cleaner reads and writes per second. Default 64 MiB.
    pub bytes_per_second: u64,
    /// The pause between two searches for logs to clean. Default 15 s.
    pub backoff: Duration,
    /// The codecs for compressed batches. The default is `None`. The cleaner then leaves each
    /// compressed batch unchanged, and keeps all tombstones that follow it.
    pub codecs: Option<Arc<dyn RecordCodecs>>,
}

impl Default for CleanerConfig {
    fn default() -> Self {
        Self {
            key_map_bytes: CleaningRequest::DEFAULT_KEY_MAP_BYTES,
            bytes_per_second: 64 << 20,
            backoff: Duration::from_secs(15),
            codecs: None,
        }
    }
}

impl CleanerConfig {
    /// Checks that every field is in range.
    ///
    /// # Errors
    /// [`ReplicationError::InvalidConfig`] names the first field that is out of range.
    pub fn validate(&self) -> Result<(), ReplicationError> {
        let (field, problem) = if self.key_map_bytes < 1024 {
            ("key_map_bytes", "must be at least 1024")
        } else if self.bytes_per_second < 1024 {
            ("bytes_per_second", "must be at least 1024")
        } else if self.backoff.is_zero() {
            ("backoff", "must not be zero")
        } else {
            return Ok(());
        };
        Err(ReplicationError::InvalidConfig { field, problem })
    }
}

/// A partition whose cleaning fails or is overdue, and the description of the fault.
pub(crate) type CleanerFault = (PartitionId, String);

/// The settings that the manager shares with its cleaner and its shards.
#[derive(Debug, Default)]
pub(crate) struct Cleanup {
    /// The topics whose settings are not the defaults.
    topics: RwLock<BTreeMap<TopicId, CleanupConfig>>,
    cleaner: RwLock<CleanerConfig>,
    /// `None` until the application sets it, and after the shutdown.
    pub(crate) tier: RwLock<Option<Arc<dyn crate::RemoteTier>>>,
    is_disk_short: AtomicBool,
    fault: RwLock<Option<CleanerFault>>,
    /// Ends the cleaner's backoff, because its length has changed or the disk has become short.
    pub(crate) changed: Notify,
}

impl Cleanup {
    /// The remote tier, if it is in use.
    pub(crate) fn tier(&self) -> Option<Arc<dyn crate::RemoteTier>> {
        self.tier
            .read()
            .unpoisoned()
            .as_ref()
            .filter(|tier| tier.is_used())
            .cloned()
    }

    /// Whether retention and compaction wait for a backup.
    pub(crate) fn is_held(&self) -> bool {
        !self.is_disk_short() && self.tier().is_some_and(|tier| tier.holds_logs())
    }

    pub(crate) fn of(&self, topic: TopicId) -> CleanupConfig {
        let topics = self.topics.read().unpoisoned();
        topics.get(&topic).copied().unwrap_or_default()
    }

    pub(crate) fn has_compacted_topic(&self) -> bool {
        let topics = self.topics.read().unpoisoned();
        topics.values().any(|config| config.compact)
    }

    pub(crate) fn set(&self, topic: TopicId, config: CleanupConfig) {
        let mut topics = self.topics.write().unpoisoned();
        let _before = if config == CleanupConfig::default() {
            topics.remove(&topic)
        } else {
            topics.insert(topic, config)
        };
    }

    /// Whether the node refuses records for lack of space.
    pub(crate) fn is_disk_short(&self) -> bool {
        self.is_disk_short.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_short(&self, is_short: bool) {
        if !self.is_disk_short.swap(is_short, Ordering::Relaxed) && is_short {
            self.changed.notify_one();
        }
    }

    pub(crate) fn fault(&self) -> Option<CleanerFault> {
        self.fault.read().unpoisoned().clone()
    }

    pub(crate) fn set_fault(&self, fault: Option<CleanerFault>) {
        *self.fault.write().unpoisoned() = fault;
    }

    pub(crate) fn cleaner(&self) -> CleanerConfig {
        let cleaner = self.cleaner.read();
        cleaner.unpoisoned().clone()
    }

    pub(crate) fn set_cleaner(&self, config: CleanerConfig) {
        *self.cleaner.write().unpoisoned() = config;
        self.changed.notify_one();
    }
}
