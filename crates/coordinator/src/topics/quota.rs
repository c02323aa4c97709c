//! The limit on the number of partitions. Every node holds all of them in memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rivven_metadata::ClusterState;
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::error::CoordinatorError;

/// Applies the partition limit to the metadata plus the partitions that this node is still creating.
#[derive(Debug)]
pub(crate) struct PartitionQuota {
    max: usize,
    creating: AtomicUsize,
    placing: Arc<Mutex<()>>,
}

/// Counts partitions as being created, until it is dropped.
#[derive(Debug)]
pub(crate) struct Reserved<'a> {
    quota: &'a PartitionQuota,
    count: usize,
}

impl PartitionQuota {
    pub(crate) fn new(max: usize) -> Self {
        let creating = AtomicUsize::new(0);
        let placing = Arc::default();
        Self {
            max,
            creating,
            placing,
        }
    }

    pub(crate) const fn max(&self) -> usize {
        self.max
    }

    /// Takes the lock under which the replicas of a topic with many partitions are chosen. This
    /// node places only one such topic at a time.
    pub(crate) async fn placement_turn(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.placing).lock_owned().await
    }

    pub(crate) fn reserve(
        &self,
        state: &ClusterState,
        count: usize,
    ) -> Result<Reserved<'_>, CoordinatorError> {
        let existing = state.partition_count();
        let fits = |creating: usize| {
            let creating = creating.checked_add(count)?;
            (existing.saturating_add(creating) <= self.max).then_some(creating)
        };
        match self
            .creating
            .try_update(Ordering::Relaxed, Ordering::Relaxed, fits)
        {
            Ok(_) => Ok(Reserved { quota: self, count }),
            Err(creating) => Err(CoordinatorError::TooManyPartitions {
                requested: count,
                existing: existing + creating,
                max: self.max,
            }),
        }
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.quota.creating.fetch_sub(self.count, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_creations_share_the_limit() {
        let (quota, state) = (PartitionQuota::new(10), ClusterState::default());
        let first = quota.reserve(&state, 6).unwrap();
        let refused = quota.reserve(&state, 5).unwrap_err().to_string();
        assert!(
            refused.contains("has 6 partitions") && refused.contains("limit of 10"),
            "{refused}"
        );
        drop(first);
        quota.reserve(&state, 10).unwrap();
    }
}
