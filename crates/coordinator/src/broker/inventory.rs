//! The logs on disk when the process starts, and which of them have lost records.

use std::collections::BTreeSet;

use rivven_core_types::{
    BrokerId, Durability, Gather as _, Offset, PartitionId, PartitionState, SharedIoExecutor,
};
use rivven_metadata::ClusterState;

use super::logs::NodeLogs;
use crate::environment::blocking;
use crate::error::CoordinatorError;

/// The logs found on disk when the process started.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskInventory {
    /// Every partition that has a log on this node.
    partitions: BTreeSet<PartitionId>,
    /// The partitions whose logs have lost bytes or cannot be read.
    pub(crate) unclean: Vec<PartitionId>,
    /// The partitions whose logs are gone, or do not reach the position that was saved for them.
    short: BTreeSet<PartitionId>,
    /// Whether the whole log directory is an older copy.
    is_older_copy: bool,
    /// Whether the page cache may have been lost since the previous process.
    is_after_power_loss: bool,
    /// The log store's durable list of the partitions that should have a log on this node; `None`
    /// if it has no such list.
    remembered: Option<BTreeSet<PartitionId>>,
}

/// Whether the metadata says that `broker` has, or last had, the committed records.
fn holds(broker: BrokerId, p: &PartitionState) -> bool {
    let lists = [&p.isr, &p.elr, &p.last_known_isr];
    lists.iter().any(|list| list.contains(&broker))
}

fn held(broker: BrokerId, state: &ClusterState) -> impl Iterator<Item = &PartitionState> {
    state
        .partitions_of(broker)
        .filter(move |p| holds(broker, p))
}

impl DiskInventory {
    /// The partitions whose log directory was deleted while the node was down: the metadata says
    /// that `broker` holds their records, and `remembered` says that they were written. A deleted
    /// log shows no truncation, so only the metadata reveals the loss. A log that was never written
    /// has lost nothing, and its replica may lead immediately.
    pub(crate) fn missing(&self, broker: BrokerId, state: &ClusterState) -> Vec<PartitionId> {
        let held = held(broker, state).map(|p| p.id);
        held.filter(|id| self.is_missing(id)).collect()
    }

    /// Whether the disk has never had a log, as is the case after a node was replaced.
    pub(crate) fn is_new(&self) -> bool {
        self.remembered.is_none() && self.partitions.is_empty() && self.short.is_empty()
    }

    /// Whether the directory's own files say that it had more of this log than it has now.
    pub(crate) fn is_damaged(&self, id: &PartitionId) -> bool {
        self.short.contains(id) || self.remembered.is_some() && self.is_missing(id)
    }

    /// The partitions of `broker` whose logs are part of an older copy of the whole log directory.
    pub(crate) fn in_older_copy(&self, broker: BrokerId, state: &ClusterState) -> Vec<PartitionId> {
        if !self.is_older_copy {
            return Vec::new();
        }
        let own = state.partitions_of(broker).map(|p| p.id);
        own.filter(|id| self.partitions.contains(id)).collect()
    }

    fn is_missing(&self, id: &PartitionId) -> bool {
        !self.partitions.contains(id) && self.remembered.as_ref().is_none_or(|r| r.contains(id))
    }

    /// The partitions whose logs were deleted, or may have been replaced by an older copy. Such a log
    /// may lack whole epochs.
    ///
    /// If the whole log directory is an older copy, any log may lack its latest records, so all are
    /// listed. The exception is a partition's only replica, because no other replica could supply
    /// the records. It is listed only if its log is short.
    pub(crate) fn rolled_back(&self, broker: BrokerId, state: &ClusterState) -> Vec<PartitionId> {
        let is_rolled_back = |p: &&PartitionState| {
            if self.is_older_copy && p.replicas.len() > 1 {
                true
            } else if self.partitions.contains(&p.id) {
                self.short.contains(&p.id) && !self.may_have_lost_unsynced(broker, p)
            } else {
                self.short.contains(&p.id) && self.is_missing(&p.id)
            }
        };
        let own = state.partitions_of(broker);
        own.filter(is_rolled_back).map(|p| p.id).collect()
    }

    /// Whether a crash explains a short log. Only an electable replica with `durability=fsync` syncs
    /// its records before it counts them as committed.
    fn may_have_lost_unsynced(&self, broker: BrokerId, p: &PartitionState) -> bool {
        // The torn tail of an older copy says nothing about the last shutdown.
        if self.is_older_copy {
            return false;
        }
        let is_unclean = self.unclean.binary_search(&p.id).is_ok();
        match holds(broker, p) {
            true => is_unclean && p.durability == Durability::Replicated,
            false => is_unclean || self.is_after_power_loss,
        }
    }
}

/// Opens every log once, so that log recovery has finished before the broker tells the controller
/// which logs have lost records.
pub(crate) async fn take(
    io: &SharedIoExecutor,
    logs: &NodeLogs,
) -> Result<DiskInventory, CoordinatorError> {
    let logs = logs.clone();
    let inventory = blocking::outlast_shortage(io, "rivven-recovery", move || {
        let partitions: BTreeSet<PartitionId> = logs.store().list()?.into_iter().gather();
        // Read the high-watermark checkpoint of the previous process. It is not replaced before the
        // broker has registered.
        let mut short = logs.committed_offsets()?;
        let mut unclean = Vec::new();
        for partition in &partitions {
            if logs.is_stopping() {
                return Err(CoordinatorError::Shutdown);
            }
            let end = match logs.recover_log(*partition) {
                Ok((end, 0)) => end,
                Ok((end, bytes)) => {
                    tracing::warn!(%partition, bytes, "cut a torn tail off a log");
                    unclean.push(*partition);
                    end
                }
                // A shortage fails the start. The log has lost nothing, and the next start can open
                // it.
                Err(error) if error.is_shortage() => return Err(error.into()),
                Err(error) => {
                    tracing::error!(%partition, %error, "a log cannot be opened: reporting its records as lost");
                    unclean.push(*partition);
                    Offset::MAX
                }
            };
            if short
                .get(partition)
                .is_some_and(|committed| *committed <= end)
            {
                short.remove(partition);
            }
        }
        let is_after_power_loss = logs.may_have_lost_writes();
        let remembered = logs.store().remembered()?;
        // Each log has now recorded on disk whether it lost records, so the store can be marked as
        // running. From here on, a crash counts as an unclean shutdown.
        logs.store().mark_running()?;
        Ok::<_, CoordinatorError>(DiskInventory {
            partitions,
            unclean,
            short: short.into_keys().gather(),
            is_older_copy: logs.is_older_copy(),
            is_after_power_loss,
            remembered,
        })
    });
    inventory.await
}
