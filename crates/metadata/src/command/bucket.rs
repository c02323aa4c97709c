//! The commands of tiered topics, backups and restores.

use rivven_core_types::remote::{Chain, LateMarker, ObjectId, RemoteLog};
use rivven_core_types::{Bytes, LeaderEpoch, LogIndex, Offset, PartitionId, TopicId};
use serde::{Deserialize, Serialize};

use crate::{Configs, MetadataLevel, TopicSpec};

/// The argument of [`crate::Command::Bucket`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum BucketCommand {
    /// Replaces [`crate::BucketState::ledger`], unless that was replaced after `as_of`.
    Save {
        /// The index that the proposer had applied.
        as_of: LogIndex,
        /// The new ledger, of at most 32 KiB.
        ledger: Bytes,
        /// The new [`crate::BucketState::holds_logs`].
        holds_logs: bool,
    },
    /// Leaders change their partitions. A change is skipped if the partition has another leader epoch.
    Change(Vec<(PartitionId, LeaderEpoch, RemoteChange)>),
    /// Creates a topic whose records come from a backup.
    CreateTopic {
        /// The topic.
        topic: TopicSpec,
        /// Its overrides.
        configs: Configs,
        /// Its first leader epoch. No record of the backup has a later one.
        leader_epoch: LeaderEpoch,
        /// Its partitions, by index.
        partitions: Vec<BucketPartition>,
    },
    /// The bucket has no objects of these deleted topics any more.
    Swept(Vec<TopicId>),
}

/// A leader's change of a [`BucketPartition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RemoteChange {
    /// See [`rivven_core_types::remote::RemoteLog::extend`].
    Extend(ObjectId, Chain),
    /// See [`rivven_core_types::remote::RemoteLog::trim`]. From level 14 on, it becomes a
    /// [`crate::BucketState::pending_deletion`] if a backup runs or the topic is not tiered.
    Trim(Offset, u64),
    /// All records of the backup are committed. The partition serves clients from its next leader epoch.
    Downloaded,
    /// Shortens the remote log to these chains, if it still ends with this object. The leader has found
    /// damage, and uploads the rest again.
    Rewind(ObjectId, Vec<Chain>),
    /// Like [`Self::Extend`], with the new [`crate::BucketState::late_markers`].
    ExtendWithMarkers(ObjectId, Chain, Vec<LateMarker>),
    /// Completes a [`crate::BucketState::pending_deletion`] up to this offset, unless a backup runs. The replicas of
    /// an untiered partition must have deleted the records.
    Deleted(Offset),
    /// Gives up the tiered records from the first offset up to the second, which cannot be read.
    Skip(Offset, Offset),
}

impl BucketCommand {
    pub(crate) fn level(&self) -> MetadataLevel {
        let is_later = |change: &RemoteChange| {
            matches!(
                change,
                RemoteChange::ExtendWithMarkers(..)
                    | RemoteChange::Deleted(_)
                    | RemoteChange::Skip(..)
            )
        };
        match self {
            Self::Change(changes) if changes.iter().any(|(.., change)| is_later(change)) => {
                MetadataLevel::FOURTEENTH
            }
            _ => MetadataLevel::THIRTEENTH,
        }
    }
}

/// A partition that is tiered, or was restored from a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BucketPartition {
    /// Its tiered records.
    pub remote: RemoteLog,
    /// What its leader must download before it serves clients.
    pub download: Option<Download>,
    /// The first leader epoch after that download.
    pub restored_in: Option<LeaderEpoch>,
    /// The chains from before a [`RemoteChange::Rewind`], until the remote log has passed them. A later leader
    /// may need them, because its log may start later.
    pub superseded: Vec<Chain>,
}

/// The records of a backup that go into a partition's local log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Download {
    /// Identifies the restore that has created the partition.
    pub restore: u64,
    /// The records. They end at `end`.
    pub chains: Vec<Chain>,
    /// The log end offset afterwards.
    pub end: Offset,
}

impl BucketPartition {
    /// All chains that the partition reads.
    pub fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.remote
            .chains
            .iter()
            .chain(self.download.iter().flat_map(|download| &download.chains))
            .chain(&self.superseded)
    }
}
