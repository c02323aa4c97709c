//! The partition statuses that the shards publish, readable without a request to a shard.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock};

use rivven_core_types::{NodeEpoch, Offset, PartitionId, PartitionMap, ReplicaLog};

use crate::core::transactions::Unstable;
use crate::core::{CompactStatus, LogConflict, PartitionReplica};

/// The published statuses, by partition.
pub(crate) type StatusTable = Arc<RwLock<Published>>;

/// The status of every partition. Listing the failed logs and checking for changed high watermarks
/// are frequent, so neither scans the partitions.
#[derive(Debug, Default)]
pub(crate) struct Published {
    statuses: PartitionMap<CompactStatus>,
    /// The size of all logs.
    pub(crate) bytes: u64,
    /// The failed logs, each with whether corruption is the cause.
    failed: BTreeMap<PartitionId, bool>,
    /// The latest node epoch in which an open log was found corrupt.
    pub(crate) corrupt_in: Option<NodeEpoch>,
    conflicts: BTreeMap<PartitionId, LogConflict>,
    /// The partitions that have a transaction without a committed marker.
    unstable: BTreeMap<PartitionId, Unstable>,
    /// Whether a high watermark was changed or removed since the last checkpoint.
    has_changed: AtomicBool,
}

impl Published {
    /// Sets the status of an open replica. Mostly only its offsets have changed.
    pub(crate) fn update(
        &mut self,
        partition: PartitionId,
        core: &PartitionReplica,
        log: &dyn ReplicaLog,
    ) {
        if let Some(status) = self.statuses.get_mut(&partition) {
            let high_watermark = status.high_watermark();
            let bytes = status.size_bytes();
            if core.refresh_status(status, log) {
                self.bytes = self.bytes - bytes + status.size_bytes();
                *self.has_changed.get_mut() |= status.high_watermark() != high_watermark;
                return;
            }
        }
        self.set(partition, Some(core.compact_status(log)));
    }

    /// Sets a partition's status, or removes it with `None`.
    pub(crate) fn set(&mut self, partition: PartitionId, status: Option<CompactStatus>) {
        let _before = match status.as_ref().and_then(CompactStatus::failure) {
            Some(is_corrupt) => self.failed.insert(partition, is_corrupt),
            None => self.failed.remove(&partition),
        };
        let high_watermark = status.as_ref().map(CompactStatus::high_watermark);
        self.bytes += status.as_ref().map_or(0, CompactStatus::size_bytes);
        let before = match status {
            Some(status) => self.statuses.insert(partition, status),
            None => self.statuses.remove(&partition),
        };
        self.bytes -= before.as_ref().map_or(0, CompactStatus::size_bytes);
        *self.has_changed.get_mut() |=
            before.as_ref().map(CompactStatus::high_watermark) != high_watermark;
    }

    pub(crate) fn set_conflict(&mut self, partition: PartitionId, conflict: Option<&LogConflict>) {
        let _before = match conflict {
            Some(conflict) => self.conflicts.insert(partition, conflict.clone()),
            None => self.conflicts.remove(&partition),
        };
    }

    pub(crate) fn set_unstable(&mut self, partition: PartitionId, unstable: Option<Unstable>) {
        let _before = match unstable {
            Some(unstable) => self.unstable.insert(partition, unstable),
            None => self.unstable.remove(&partition),
        };
    }

    pub(crate) const fn unstable(&self) -> &BTreeMap<PartitionId, Unstable> {
        &self.unstable
    }

    pub(crate) fn conflicts(&self) -> Vec<LogConflict> {
        self.conflicts.values().cloned().collect()
    }

    pub(crate) const fn statuses(&self) -> &PartitionMap<CompactStatus> {
        &self.statuses
    }

    pub(crate) fn failed(&self) -> Vec<(PartitionId, bool)> {
        self.failed.clone().into_iter().collect()
    }

    pub(crate) fn is_unsaved(&self) -> bool {
        self.has_changed.load(Ordering::Relaxed)
    }

    /// Lets [`Self::take_high_watermarks`] return them again.
    pub(crate) fn mark_unsaved(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }

    /// The high watermarks above 0; `None` if none has changed since the last call.
    pub(crate) fn take_high_watermarks(&self) -> Option<Vec<(PartitionId, Offset)>> {
        self.has_changed.swap(false, Ordering::Relaxed).then(|| {
            let all = self.statuses.iter().map(|(id, s)| (id, s.high_watermark()));
            all.filter(|(_, known)| *known > Offset::ZERO).collect()
        })
    }
}
