//! The commands of tiered topics, backups and restores.

pub use rivven_core_types::remote::{BucketPartition, Download, RemoteChange};
use rivven_core_types::{Bytes, LeaderEpoch, LogIndex, PartitionId, TopicId};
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
