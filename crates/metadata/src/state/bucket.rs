//! What the metadata knows of the bucket. It has one record for each partition, and none for an object.

use rivven_core_types::remote::LateMarker;
use rivven_core_types::{Bytes, LogIndex, Offset, PartitionId, TopicId};
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use serde::{Deserialize, Serialize};

use super::ClusterState;
use super::digest::Kind;
use crate::{BucketPartition, TopicRecord};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) saved_at: LogIndex,
    pub(crate) bytes: Bytes,
    pub(crate) holds_logs: bool,
}

/// One fact, as it is hashed and stored in a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BucketRecord {
    Ledger(Ledger),
    Partition(PartitionId, BucketPartition),
    DeletedTopic(TopicId),
    PendingDeletion(PartitionId, Offset),
    LateMarkers(PartitionId, Vec<LateMarker>),
}

/// A cluster's use of its bucket. Cloning is O(1).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketState {
    pub(crate) ledger: Option<Ledger>,
    partitions: RedBlackTreeMapSync<PartitionId, BucketPartition>,
    deleted: RedBlackTreeSetSync<TopicId>,
    pending_deletions: RedBlackTreeMapSync<PartitionId, Offset>,
    late_markers: RedBlackTreeMapSync<PartitionId, Vec<LateMarker>>,
}

impl BucketState {
    /// The nodes' notes on backups and restores, which the metadata does not read. `None` if the cluster
    /// has never had a bucket.
    pub fn ledger(&self) -> Option<&Bytes> {
        self.ledger.as_ref().map(|ledger| &ledger.bytes)
    }

    /// Whether retention and compaction wait for a backup.
    pub fn holds_logs(&self) -> bool {
        self.ledger.as_ref().is_some_and(|ledger| ledger.holds_logs)
    }

    /// Looks up a partition. A tiered one has no record before its first upload.
    pub fn partition(&self, id: PartitionId) -> Option<&BucketPartition> {
        self.partitions.get(&id)
    }

    /// Iterates over the partitions that have a record.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &BucketPartition)> {
        self.partitions.iter().map(|(id, record)| (*id, record))
    }

    /// Iterates over the deleted topics that may still have objects.
    pub fn deleted_topics(&self) -> impl Iterator<Item = TopicId> {
        self.deleted.iter().copied()
    }

    /// The log start offset that clients see, while the records below it are still stored for a backup.
    pub fn pending_deletion(&self, id: PartitionId) -> Option<Offset> {
        self.pending_deletions.get(&id).copied()
    }

    /// Iterates over the partitions that have a [`Self::pending_deletion`].
    pub fn pending_deletions(&self) -> impl Iterator<Item = (PartitionId, Offset)> {
        self.pending_deletions
            .iter()
            .map(|(id, start)| (*id, *start))
    }

    /// The markers of the transactions that span the end of a partition's remote log.
    pub fn late_markers(&self, id: PartitionId) -> &[LateMarker] {
        self.late_markers.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Whether a partition's remote log has records from `end` on, or depends on a marker from there on.
    pub fn tiers_beyond(&self, id: PartitionId, end: Offset) -> bool {
        let has_records = self
            .partition(id)
            .is_some_and(|record| record.remote.end() > end);
        has_records || self.late_markers(id).iter().any(|late| late.offset >= end)
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = BucketRecord> {
        let partitions = self
            .partitions()
            .map(|(id, record)| BucketRecord::Partition(id, record.clone()));
        let deletions = self
            .pending_deletions()
            .map(|(id, start)| BucketRecord::PendingDeletion(id, start));
        let markers = self
            .late_markers
            .iter()
            .map(|(id, markers)| BucketRecord::LateMarkers(*id, markers.clone()));
        (self.ledger.clone().map(BucketRecord::Ledger).into_iter())
            .chain(partitions)
            .chain(self.deleted_topics().map(BucketRecord::DeletedTopic))
            .chain(deletions)
            .chain(markers)
    }
}

impl ClusterState {
    /// Returns the cluster's use of its bucket.
    pub const fn bucket(&self) -> &BucketState {
        &self.bucket
    }

    pub(crate) fn set_ledger(&mut self, new: Ledger) {
        let old = self
            .bucket
            .ledger
            .replace(new.clone())
            .map(BucketRecord::Ledger);
        self.rehash(Kind::Bucket, old.as_ref(), Some(&BucketRecord::Ledger(new)));
    }

    pub(crate) fn set_bucket_partition(&mut self, id: PartitionId, new: BucketPartition) {
        let new = Some(new).filter(|new| *new != BucketPartition::default());
        let [before, after] = [self.bucket.partition(id), new.as_ref()]
            .map(|record| Some(BucketRecord::Partition(id, record?.clone())));
        self.rehash(Kind::Bucket, before.as_ref(), after.as_ref());
        match new {
            Some(new) => self.bucket.partitions.insert_mut(id, new),
            None => drop(self.bucket.partitions.remove_mut(&id)),
        }
    }

    pub(crate) fn set_pending_deletion(&mut self, id: PartitionId, new: Option<Offset>) {
        let record = |start| BucketRecord::PendingDeletion(id, start);
        let before = self.bucket.pending_deletion(id).map(record);
        self.rehash(Kind::Bucket, before.as_ref(), new.map(record).as_ref());
        match new {
            Some(start) => self.bucket.pending_deletions.insert_mut(id, start),
            None => drop(self.bucket.pending_deletions.remove_mut(&id)),
        }
    }

    pub(crate) fn set_late_markers(&mut self, id: PartitionId, new: Vec<LateMarker>) {
        let record = |markers: &[LateMarker]| {
            (!markers.is_empty()).then(|| BucketRecord::LateMarkers(id, markers.to_vec()))
        };
        let before = record(self.bucket.late_markers(id));
        self.rehash(Kind::Bucket, before.as_ref(), record(&new).as_ref());
        if new.is_empty() {
            self.bucket.late_markers.remove_mut(&id);
        } else {
            self.bucket.late_markers.insert_mut(id, new);
        }
    }

    pub(crate) fn set_awaits_sweep(&mut self, id: TopicId, awaits: bool) {
        let (record, awaited) = (
            BucketRecord::DeletedTopic(id),
            self.bucket.deleted.remove_mut(&id),
        );
        self.rehash(
            Kind::Bucket,
            awaited.then_some(&record),
            awaits.then_some(&record),
        );
        if awaits {
            self.bucket.deleted.insert_mut(id);
        }
    }

    pub(super) fn forget_bucket_topic(&mut self, topic: &TopicRecord) {
        if self.bucket.ledger.is_some() {
            for id in topic.partition_ids() {
                self.set_bucket_partition(id, BucketPartition::default());
                self.set_pending_deletion(id, None);
                self.set_late_markers(id, Vec::new());
            }
            self.set_awaits_sweep(topic.id, true);
        }
    }

    /// Adds a record of a snapshot. Returns `false` if it refers to nothing.
    pub(crate) fn restore_bucket(&mut self, record: BucketRecord) -> bool {
        match record {
            BucketRecord::Ledger(ledger) => self.set_ledger(ledger),
            BucketRecord::Partition(id, _)
            | BucketRecord::PendingDeletion(id, _)
            | BucketRecord::LateMarkers(id, _)
                if self.partition(&id).is_none() =>
            {
                return false;
            }
            BucketRecord::PendingDeletion(id, start) => self.set_pending_deletion(id, Some(start)),
            BucketRecord::LateMarkers(id, markers) => self.set_late_markers(id, markers),
            BucketRecord::Partition(id, record) => self.set_bucket_partition(id, record),
            BucketRecord::DeletedTopic(id) => self.set_awaits_sweep(id, true),
        }
        true
    }
}
