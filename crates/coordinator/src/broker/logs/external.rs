//! The application's log store, with what a node needs beyond it.
//!
//! The high-watermark checkpoint is kept in the node's data directory. A `SimpleLogStore` has no
//! place for one, and there it reveals a store that was emptied or replaced by an older copy.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use rivven_core_types::{
    DiskRoom, JournalJob, LogError, LogStore, NewLog, Offset, OpenedLog, PartitionId, RemovalJob,
    UnixMillis,
};
use rivven_segment_log::SegmentLogStore;

use super::ApplicationStore;
use crate::sync::lock;

/// Maximum bytes that are read at once from a log that is set aside.
const COPY_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(super) struct ExternalLogs {
    store: Arc<dyn LogStore>,
    may_block: bool,
    /// Holds the checkpoint and the kept records, and no log.
    segments: SegmentLogStore,
    /// The logs of unknown topics that have been reported.
    unknown: Mutex<BTreeSet<PartitionId>>,
}

impl ExternalLogs {
    pub(super) fn new(application: ApplicationStore, segments: SegmentLogStore) -> Self {
        Self {
            store: application.store,
            may_block: application.may_block,
            segments,
            unknown: Mutex::default(),
        }
    }

    pub(super) const fn may_block(&self) -> bool {
        self.may_block
    }

    /// Moves a log's records into the data directory, so that a later replica of the partition
    /// starts empty. Without `since` the log may be needed again, and stays where it is.
    pub(super) fn set_aside(
        &self,
        partition: PartitionId,
        since: Option<UnixMillis>,
    ) -> Result<Option<PathBuf>, LogError> {
        let Some(time) = since else {
            if lock(&self.unknown).insert(partition) {
                tracing::warn!(%partition, "the log store has a log of an unknown topic; leaving it there");
            }
            return Ok(None);
        };
        let kept = self.segments.kept();
        let copy = || {
            let mut copies = kept.list()?.into_iter();
            Ok::<_, LogError>(copies.find(|log| (log.partition, log.since) == (partition, since)))
        };
        if let Err(error) = self.copy_out(partition, time) {
            // Delete the partial copy. The next attempt makes a new one.
            copy()?.map_or(Ok(()), |partial| kept.delete(&partial))?;
            return Err(error);
        }
        self.remove(partition)?;
        Ok(copy()?.map(|log| log.path))
    }

    fn copy_out(&self, partition: PartitionId, time: UnixMillis) -> Result<(), LogError> {
        let log = self.store.open(partition)?.log;
        let (mut from, end) = (log.log_start(), log.log_end());
        while from < end {
            let slice = log.read(from, end, COPY_BYTES)?;
            if slice.next <= from {
                let what = "a read returned no batch before the log end".to_owned();
                return Err(LogError::Corrupt { at: from, what });
            }
            self.segments
                .keep_truncated(partition, time, from, &slice.bytes)?;
            from = slice.next;
        }
        Ok(())
    }
}

#[deny(clippy::missing_trait_methods)]
impl LogStore for ExternalLogs {
    fn load_checkpoint(&self) -> Result<Vec<(PartitionId, Offset)>, LogError> {
        self.segments.load_checkpoint()
    }

    fn save_checkpoint(&self, high_watermarks: &[(PartitionId, Offset)]) -> Result<(), LogError> {
        self.segments.save_checkpoint(high_watermarks)
    }

    fn record_catch_up(&self, partition: PartitionId, high_watermark: Offset, log_end: Offset) {
        self.segments
            .record_catch_up(partition, high_watermark, log_end);
    }

    fn sync_catch_ups(&self) {
        self.segments.sync_catch_ups();
    }

    fn keep_truncated(
        &self,
        partition: PartitionId,
        time: UnixMillis,
        base: Offset,
        batches: &[u8],
    ) -> Result<bool, LogError> {
        let keep_in = |store: &dyn LogStore| store.keep_truncated(partition, time, base, batches);
        Ok(keep_in(&*self.store)? || keep_in(&self.segments)?)
    }

    fn open(&self, partition: PartitionId) -> Result<OpenedLog, LogError> {
        self.store.open(partition)
    }

    fn prepare(&self, logs: &[NewLog]) {
        self.store.prepare(logs);
    }

    fn acknowledge_cut(&self, partition: PartitionId) -> Result<(), LogError> {
        self.store.acknowledge_cut(partition)
    }

    fn mark_running(&self) -> Result<(), LogError> {
        self.store.mark_running()
    }

    fn mark_stopped(&self) -> Result<(), LogError> {
        self.store.mark_stopped()
    }

    fn commit_journal(&self) -> bool {
        self.store.commit_journal()
    }

    fn journal_job(&self, early: bool) -> Option<JournalJob> {
        self.store.journal_job(early)
    }

    fn failed_logs(&self) -> Vec<PartitionId> {
        self.store.failed_logs()
    }

    fn write_back(&self) {
        self.store.write_back();
    }

    fn room(&self) -> Result<Option<DiskRoom>, LogError> {
        self.store.room()
    }

    fn remove(&self, partition: PartitionId) -> Result<(), LogError> {
        self.store.remove(partition)?;
        self.record_catch_up(partition, Offset::ZERO, Offset::ZERO);
        Ok(())
    }

    fn removal_job(&self) -> Option<RemovalJob> {
        self.store.removal_job()
    }

    fn recover(&self, partition: PartitionId) -> Result<u64, LogError> {
        self.store.recover(partition)
    }

    fn list(&self) -> Result<Vec<PartitionId>, LogError> {
        self.store.list()
    }

    fn remembered(&self) -> Result<Option<BTreeSet<PartitionId>>, LogError> {
        let Some(mut remembered) = self.store.remembered()? else {
            return Ok(None);
        };
        // Add the partitions in the node's own checkpoint. If the store is an older copy, its list
        // of logs is outdated too.
        remembered.extend(self.segments.committed_offsets()?.into_keys());
        Ok(Some(remembered))
    }

    fn remember_stored(&self) -> Result<(), LogError> {
        self.segments.remember_stored()?;
        self.store.remember_stored()
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::test_util::MemVfs;
    use rivven_core_types::{BatchBuilder, LeaderEpoch, TopicId, Vfs as _};
    use rivven_isr::MemLogStore;

    use super::*;

    #[test]
    fn a_checkpointed_log_is_missed_although_an_older_store_does_not_remember_it() {
        let open = |dir: &str| {
            SegmentLogStore::open(dir, Arc::new(MemVfs::new()), Default::default()).unwrap()
        };
        let (store, may_block) = (Arc::new(open("/own/logs")), false);
        let logs = ExternalLogs::new(ApplicationStore { store, may_block }, open("/data/x"));
        logs.remember_stored().unwrap();
        let id = PartitionId::new(TopicId::from_bytes([1; 16]), 0);
        logs.save_checkpoint(&[(id, Offset::MAX)]).unwrap();
        assert_eq!(logs.remembered().unwrap(), Some([id].into()));
    }

    #[test]
    fn a_log_that_is_set_aside_leaves_the_store_only_after_it_has_been_copied() {
        let (vfs, store) = (Arc::new(MemVfs::new()), MemLogStore::default());
        let segments = SegmentLogStore::open("/data/x", vfs.clone(), Default::default());
        let application = ApplicationStore {
            store: Arc::new(store.clone()),
            may_block: false,
        };
        let logs = ExternalLogs::new(application, segments.unwrap());
        let (id, epoch) = (
            PartitionId::new(TopicId::from_bytes([1; 16]), 0),
            LeaderEpoch::new(0),
        );
        let mut log = logs.open(id).unwrap().log;
        log.assign_epoch(epoch, Offset::ZERO).unwrap();
        let batch = BatchBuilder::new(0).record(0, None, Some(b"job")).build();
        log.append_as_leader(epoch, &batch.unwrap()).unwrap();
        let records = log.read(Offset::ZERO, log.log_end(), 1 << 20).unwrap();

        assert_eq!(logs.set_aside(id, None).unwrap(), None);
        assert_eq!(store.list().unwrap(), [id]);
        let path = logs.set_aside(id, Some(UnixMillis(7))).unwrap().unwrap();
        assert_eq!(store.list().unwrap(), []);
        let files = vfs.read_dir(&path).unwrap();
        assert_eq!(vfs.read_file(&files[0], 1 << 20).unwrap(), records.bytes);
    }
}
