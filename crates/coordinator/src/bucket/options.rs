//! The arguments and the error of the calls for a bucket.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BatchError, RpcError, TopicName, wire::WireError};
use rivven_isr::ReplicationError;
use rivven_metadata::Configs;
use rivven_tiered_log::{BlobError, BlobStore};
use serde::{Deserialize, Serialize};

use crate::CoordinatorError;

/// Encrypts the users' credentials in backups. Its calls may block.
pub trait BackupKey: std::fmt::Debug + Send + Sync + 'static {
    /// Encrypts and authenticates `plain`.
    fn seal(&self, plain: Vec<u8>) -> Option<Vec<u8>>;

    /// Reverses [`Self::seal`], unless that was done with another key.
    fn open(&self, sealed: Vec<u8>) -> Option<Vec<u8>>;
}

/// How a node uses its bucket.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct BucketOptions {
    /// The bucket. It must be the same on all nodes.
    pub store: Arc<dyn BlobStore>,
    /// Without a key, a cluster that has users is neither backed up nor restored.
    pub key: Option<Arc<dyn BackupKey>>,
    /// The memory for records on their way, half of it for each direction. Default 128 MiB.
    pub memory_bytes: usize,
    /// The most that this node uploads for a backup. Default 100 MiB.
    pub backup_bytes_per_second: u64,
    /// How long a producer's last batches stay local, so that new replicas recognize its retries. Default 5 minutes.
    pub retry_window: Duration,
    /// The pause between two searches for objects to delete. The other checks take multiples of it. Default 5 s.
    pub interval: Duration,
}

impl BucketOptions {
    /// The defaults.
    pub fn new(store: Arc<dyn BlobStore>) -> Self {
        Self {
            store,
            key: None,
            memory_bytes: 128 << 20,
            backup_bytes_per_second: 100 << 20,
            retry_window: Duration::from_secs(300),
            interval: Duration::from_secs(5),
        }
    }
}

/// When the cluster takes backups by itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupSchedule {
    /// The time between two backups.
    pub every_seconds: u32,
    /// How many of the newest backups stay.
    pub keep: u32,
}

impl BackupSchedule {
    /// A schedule with these fields.
    pub const fn new(every_seconds: u32, keep: u32) -> Self {
        Self {
            every_seconds,
            keep,
        }
    }
}

/// What to restore. The default is the whole cluster from the newest backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The backup's id. Without one, only one cluster may have backups, or for a topic this one must.
    pub backup: Option<u64>,
    /// Only this topic, from the newest backup that has it.
    pub topic: Option<TopicName>,
    /// That topic's new name.
    pub new_name: Option<TopicName>,
    /// Whether the groups get their positions in that topic. They must have no members meanwhile.
    pub has_offsets: bool,
    /// Topic configs that replace those of the backup.
    pub configs: Configs,
    /// Whether to change nothing.
    pub is_dry_run: bool,
}

/// Why a call for a bucket has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum BucketError {
    /// Nothing changed, and the same call would fail again.
    #[error("{0}")]
    Refused(String),
    /// The bucket or the cluster has failed. Retriable.
    #[error("{0}")]
    Failed(String),
}

macro_rules! failures {
    ($($source:ty),*) => {$(
        impl From<$source> for BucketError {
            fn from(error: $source) -> Self {
                Self::Failed(error.to_string())
            }
        }
    )*};
}

failures!(
    BatchError,
    BlobError,
    CoordinatorError,
    ReplicationError,
    RpcError,
    WireError
);
