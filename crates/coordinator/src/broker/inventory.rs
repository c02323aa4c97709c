//! The logs on disk when the process starts, and which of them have lost records.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{
    BrokerId, Durability, Offset, PartitionId, PartitionState, SharedIoExecutor,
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
    /// The partitions whose logs are gone or end below their checkpointed high watermark.
    short: BTreeSet<PartitionId>,
    /// Those of `short` for which the checkpoint inside the log directory is behind too. If such a
    /// log was rolled back, the whole directory may have been.
    short_in_checkpoint: BTreeSet<PartitionId>,
    /// Those of `short_in_checkpoint` for which that checkpoint is behind its own copy, which a power
    /// loss does not explain.
    behind_copy: BTreeSet<PartitionId>,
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

    fn is_missing(&self, id: &PartitionId) -> bool {
        !self.partitions.contains(id) && self.remembered.as_ref().is_none_or(|r| r.contains(id))
    }

    /// The partitions whose logs lack committed records that no crash explains: they were deleted,
    /// or replaced by an older copy. Such a log may lack whole epochs.
    ///
    /// Returns first those that the controller must know of. The others are not electable anyway, and
    /// cast no doubt on other logs.
    pub(crate) fn rolled_back(
        &self,
        broker: BrokerId,
        state: &ClusterState,
    ) -> [Vec<PartitionId>; 2] {
        let (mut reported, mut harmless) = (Vec::new(), Vec::new());
        for p in state
            .partitions_of(broker)
            .filter(|p| self.is_rolled_back(broker, p))
        {
            match holds(broker, p) || self.short_in_checkpoint.contains(&p.id) {
                true => reported.push(p.id),
                false => harmless.push(p.id),
            }
        }
        [reported, harmless]
    }

    fn is_rolled_back(&self, broker: BrokerId, p: &PartitionState) -> bool {
        if !self.short.contains(&p.id) {
            return false;
        }
        if !self.partitions.contains(&p.id) {
            return self.is_missing(&p.id);
        }
        let is_unclean = self.unclean.binary_search(&p.id).is_ok();
        let crash_explains = match holds(broker, p) {
            true => is_unclean && p.durability == Durability::Replicated,
            // The high watermark of a replica that is catching up can be ahead of its last sync.
            false => is_unclean || self.is_after_power_loss,
        };
        !crash_explains || self.behind_copy.contains(&p.id)
    }

    /// The partitions whose logs may have gone back together with those of `rolled_back`. No
    /// checkpoint shows that for a log that lacks only its latest records. A partition's only
    /// replica is left out, because no other could supply them.
    pub(crate) fn suspect(
        &self,
        rolled_back: &[PartitionId],
        broker: BrokerId,
        state: &ClusterState,
    ) -> Vec<PartitionId> {
        let mut rolled_back = rolled_back.iter();
        if !rolled_back.any(|id| self.short_in_checkpoint.contains(id)) {
            return Vec::new();
        }
        let replicated = held(broker, state).filter(|p| p.replicas.len() > 1);
        replicated.map(|p| p.id).collect()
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
        let partitions: BTreeSet<PartitionId> = logs.store().list()?.into_iter().collect();
        // The checkpoint is not replaced before the broker has registered.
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
                // The log has lost nothing, and the next start can open it.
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
        let checkpoint = BTreeMap::from_iter(logs.store().load_checkpoint()?);
        let is_behind = |id: &PartitionId, offset: &Offset| {
            short.contains_key(id) && checkpoint.get(id).unwrap_or(&Offset::ZERO) < offset
        };
        let behind = |offsets: &BTreeMap<PartitionId, Offset>| -> BTreeSet<PartitionId> {
            let behind = offsets.iter().filter(|(id, offset)| is_behind(id, offset));
            behind.map(|(id, _)| *id).collect()
        };
        let short_in_checkpoint = behind(&short);
        let behind_copy = behind(&BTreeMap::from_iter(logs.checkpoint_copy()?));
        let is_after_power_loss = logs.may_have_lost_writes();
        let remembered = logs.store().remembered()?;
        // Each log has now recorded on disk whether it lost records, so the store can be marked as
        // running. From here on, a crash counts as an unclean shutdown.
        logs.store().mark_running()?;
        Ok::<_, CoordinatorError>(DiskInventory {
            partitions,
            unclean,
            short: short.into_keys().collect(),
            short_in_checkpoint,
            behind_copy,
            is_after_power_loss,
            remembered,
        })
    });
    inventory.await
}
