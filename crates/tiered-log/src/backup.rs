//! The manifest of a backup. It is written last, and keeps the objects of its chains from being deleted. Until
//! then a [`Draft`] has the backup's cut, and the [`Step`] that each partition has reached.

mod draft;
mod step;

use rivven_core_types::remote::{BucketPartition, Download};
use serde::{Deserialize, Serialize};

pub use self::draft::{Base, Draft};
pub use self::step::Step;
pub(crate) use self::step::{LedLog, Next};
use crate::{Bytes, Chain, LeaderEpoch, Offset, PartitionId, TopicId, TopicName, UnixMillis};

/// A cluster at one point in time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Manifest {
    /// That time.
    pub time: UnixMillis,
    /// The bytes of the batches that were uploaded for this backup alone.
    pub added_bytes: u64,
    /// The topics.
    pub topics: Vec<SavedTopic>,
    /// All else, such as configs and offsets. This crate does not read it.
    pub state: Bytes,
}

/// A topic of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SavedTopic {
    /// Its id.
    pub id: TopicId,
    /// Its name.
    pub name: TopicName,
    /// Its partitions, by index.
    pub logs: Vec<SavedLog>,
}

/// A partition's log at the time of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cut {
    /// The log start offset.
    pub start: Offset,
    /// The last stable offset.
    pub stable: Offset,
    /// The high watermark. A restore aborts the transactions that are open there.
    pub end: Offset,
    /// The epoch of its leader.
    pub leader_epoch: LeaderEpoch,
    /// The size of the leader's log.
    pub local_bytes: u64,
}

/// A partition of a backup. Its chains, in the order of the fields, hold the offsets of its cut.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SavedLog {
    /// Its offsets.
    pub cut: Cut,
    /// Tiered records below the last stable offset. A restored partition reads them in place.
    pub history: Vec<Chain>,
    /// Later tiered records. Their objects know outcomes of transactions that the backup does not have.
    pub unstable: Vec<Chain>,
    /// The records that were uploaded for backups.
    pub copy: Option<Chain>,
    /// The log's tombstone horizon when `copy` was last continued.
    pub horizon: Offset,
}

impl SavedTopic {
    /// A topic with these partitions.
    pub const fn new(id: TopicId, name: TopicName, logs: Vec<SavedLog>) -> Self {
        Self { id, name, logs }
    }
}

impl SavedLog {
    /// The partition that the restore with this id creates. A tiered one reads its history in place.
    pub fn restored(&self, restore: u64, is_tiered: bool) -> BucketPartition {
        let mut partition = BucketPartition::default();
        if is_tiered && let Some(first) = self.history.first() {
            partition.remote.start = first.start;
            partition.remote.chains.clone_from(&self.history);
        }
        let in_place = partition.remote.chains.len();
        let mut download = Download::default();
        download.restore = restore;
        download.chains = self.chains().skip(in_place).copied().collect();
        download.end = self.cut.end;
        partition.download = Some(download);
        partition
    }

    /// The reverse of [`Self::restored`], for a backup of a partition that has not finished its download.
    pub fn being_restored(partition: &BucketPartition, leader_epoch: LeaderEpoch) -> Option<Self> {
        let download = partition.download.as_ref()?;
        let mut log = Self {
            history: partition.remote.chains.clone(),
            unstable: download.chains.clone(),
            ..Self::default()
        };
        let start = log.chains().next().map_or(download.end, |it| it.start);
        log.cut = Cut {
            start,
            stable: partition.remote.end().max(start),
            end: download.end,
            leader_epoch,
            local_bytes: 0,
        };
        Some(log)
    }

    /// All its chains, in order.
    pub fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.history.iter().chain(&self.unstable).chain(&self.copy)
    }
}

impl Manifest {
    /// The name of the partition that has this chain.
    pub(crate) fn partition_with(&self, chain: &Chain) -> String {
        let index = chain.partition.index;
        let has_it = |topic: &&SavedTopic| {
            let log = topic.logs.get(index.get() as usize);
            log.is_some_and(|log| log.chains().any(|its| its == chain))
        };
        match self.topics.iter().find(has_it) {
            Some(topic) => format!("{}-{index}", topic.name),
            None => chain.partition.to_string(),
        }
    }

    /// The logs of all partitions.
    pub(crate) fn logs(&self) -> impl Iterator<Item = (PartitionId, &SavedLog)> {
        self.topics.iter().flat_map(|topic| {
            let ids = (0..).map(|index| PartitionId::new(topic.id, index));
            ids.zip(&topic.logs)
        })
    }

    /// The chains of all partitions.
    pub fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.topics
            .iter()
            .flat_map(|topic| &topic.logs)
            .flat_map(SavedLog::chains)
    }
}
