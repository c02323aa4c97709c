//! What the metadata has of a partition with records in a bucket, and how its leader changes that.

use serde::{Deserialize, Serialize};

use super::{Chain, LateMarker, ObjectId, RemoteLog};
use crate::{LeaderEpoch, Offset};

/// A leader's change of a [`BucketPartition`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum RemoteChange {
    /// See [`RemoteLog::extend`].
    Extend(ObjectId, Chain),
    /// See [`RemoteLog::trim`]. From level 14 on, it becomes a
    /// pending deletion if a backup runs or the topic is not tiered.
    Trim(Offset, u64),
    /// All records of the backup are committed. The partition serves clients from its next leader epoch.
    Downloaded,
    /// Shortens the remote log to these chains, if it still ends with this object. The leader has found
    /// damage, and uploads the rest again.
    Rewind(ObjectId, Vec<Chain>),
    /// Like [`Self::Extend`], with the partition's new late markers.
    ExtendWithMarkers(ObjectId, Chain, Vec<LateMarker>),
    /// Completes a pending deletion up to this offset, unless a backup runs. The replicas of
    /// an untiered partition must have deleted the records.
    Deleted(Offset),
    /// Gives up the tiered records from the first offset up to the second, which cannot be read.
    Skip(Offset, Offset),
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
