//! How a node uses its bucket.

use std::sync::Arc;
use std::time::Duration;

use crate::BlobStore;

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
    /// How long the objects of a deleted topic stay. Default 1 hour.
    pub deleted_topic_grace: Duration,
    /// The share of the stored records that is downloaded and checked each day, in percent. Default 1.
    pub check_percent_per_day: u64,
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
            deleted_topic_grace: Duration::from_secs(3_600),
            check_percent_per_day: 1,
        }
    }
}
