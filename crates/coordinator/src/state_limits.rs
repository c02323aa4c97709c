//! Limits on the replicated state, which every node holds in memory.

use std::sync::atomic::{AtomicUsize, Ordering};

use rivven_consumer_groups::DEFAULT_MAX_STATE_BYTES;
use rivven_metadata::ClusterState;

use crate::error::CoordinatorError;

/// Limits on the size of the replicated state. See
/// [`crate::ClusterCoordinator::start_with_limits`].
///
/// The node that receives a request checks it against its own limits, so all nodes should have the
/// same limits. State that already exceeds a limit stays usable but cannot grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateLimits {
    /// The maximum number of partitions of all topics together. Default: 100,000.
    pub max_partitions: usize,
    /// The maximum size of all consumer groups, with their members and offsets, in bytes. Default:
    /// 256 MiB.
    pub max_group_state_bytes: usize,
}

impl Default for StateLimits {
    fn default() -> Self {
        Self {
            max_partitions: 100_000,
            max_group_state_bytes: DEFAULT_MAX_STATE_BYTES,
        }
    }
}

/// Applies the partition limit to the metadata plus the partitions that this node is still creating.
#[derive(Debug)]
pub(crate) struct PartitionQuota {
    max: usize,
    creating: AtomicUsize,
}

/// Counts partitions as being created, until it is dropped.
#[derive(Debug)]
pub(crate) struct Reserved<'a> {
    quota: &'a PartitionQuota,
    count: usize,
}

impl PartitionQuota {
    pub(crate) const fn new(max: usize) -> Self {
        let creating = AtomicUsize::new(0);
        Self { max, creating }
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
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, fits)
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
