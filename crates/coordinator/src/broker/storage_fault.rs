//! The storage faults for which a broker asks the controller to fence it, and their log lines.

use rivven_core_types::PartitionId;
use rivven_isr::ReplicationManager;
use rivven_metadata::ClusterState;

/// Maximum number of corrupt logs with which the disk still counts as healthy.
const MAX_CORRUPT_LOGS: usize = 16;

/// Why a broker cannot rely on its storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StorageFault {
    #[error("the Raft store has failed")]
    RaftFailed,
    #[error("a partition log has failed with an I/O error")]
    LogFailed(PartitionId),
    #[error("more than {MAX_CORRUPT_LOGS} partition logs are corrupt")]
    TooManyCorrupt,
    #[error("the disk of the partition logs makes no progress")]
    DiskStalled,
}

impl StorageFault {
    /// Returns the fault, if any. `failed_logs` comes from [`ReplicationManager::failed_logs`].
    pub(crate) fn find(
        failed_logs: &[(PartitionId, bool)],
        is_disk_stalled: bool,
        is_raft_failed: bool,
    ) -> Option<Self> {
        if is_raft_failed {
            Some(Self::RaftFailed)
        } else if let Some((partition, _)) = failed_logs.iter().find(|(_, corrupt)| !corrupt) {
            Some(Self::LogFailed(*partition))
        } else if failed_logs.len() > MAX_CORRUPT_LOGS {
            Some(Self::TooManyCorrupt)
        } else {
            is_disk_stalled.then_some(Self::DiskStalled)
        }
    }
}

/// Logs a fault when it begins, changes its kind or ends.
#[derive(Debug, Default)]
pub(crate) struct FaultLog(Option<std::mem::Discriminant<StorageFault>>);

impl FaultLog {
    pub(crate) fn update(
        &mut self,
        fault: Option<StorageFault>,
        state: &ClusterState,
        replication: &ReplicationManager,
    ) {
        let kind = fault.as_ref().map(std::mem::discriminant);
        if std::mem::replace(&mut self.0, kind) == kind {
            return;
        }
        match fault {
            None => tracing::info!("storage works again; this broker no longer asks to be fenced"),
            Some(reason @ StorageFault::LogFailed(id)) => {
                let topic = state.topic_by_id(&id.topic).map(|t| t.name.as_str());
                let error = replication.status(id).and_then(|s| s.offline_reason);
                let partition = id.index.get();
                tracing::error!(%reason, topic, partition, error, "this broker asks to be fenced");
            }
            Some(reason) => tracing::error!(%reason, "this broker asks to be fenced"),
        }
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::TopicId;

    use super::*;

    #[test]
    fn every_cause_of_self_fencing_has_a_reason_and_a_few_corrupt_logs_are_none() {
        let id = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
        let (few, many) = ([(id, true); 16], [(id, true); 17]);
        let find = StorageFault::find;
        assert_eq!(find(&few, false, false), None);
        assert_eq!(
            find(&many, false, false),
            Some(StorageFault::TooManyCorrupt)
        );
        assert_eq!(
            find(&[(id, false)], false, false),
            Some(StorageFault::LogFailed(id))
        );
        assert_eq!(find(&few, true, false), Some(StorageFault::DiskStalled));
        assert_eq!(find(&few, false, true), Some(StorageFault::RaftFailed));
    }
}
