//! Records in object storage: the interface of a bucket, and the pointers into it that metadata holds.

mod export;
mod partition;

use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::export::{ExportRequest, Exported};
pub use self::partition::{BucketPartition, Download, RemoteChange};
use crate::transaction::Marker;
use crate::{BoxFuture, ClusterId, Entropy, LeaderEpoch, Offset, PartitionId, TopicId};

/// Why a bucket has not delivered. None of these says anything about a local log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BlobError {
    /// The object with this name does not exist.
    #[error("the object {0} is missing")]
    NotFound(String),
    /// The object with this name is not what was written.
    #[error("the object {0} is damaged")]
    Damaged(String),
    /// The request has failed for this reason. A change may still take effect later. Retriable.
    #[error("{0}")]
    Unavailable(String),
}

/// A bucket of immutable objects. Names are paths with `/`. Reads and listings show every change whose
/// call has succeeded. Each future must end, and may be dropped.
pub trait BlobStore: Debug + Send + Sync + 'static {
    /// Durably creates an object from `parts`. An object that exists stays as it is, which is no error.
    fn create<'a>(
        &'a self,
        name: &'a str,
        parts: Vec<Bytes>,
    ) -> BoxFuture<'a, Result<(), BlobError>>;

    /// Reads an object, or a range of its bytes. The result is shorter if the object ends earlier.
    fn read<'a>(
        &'a self,
        name: &'a str,
        range: Option<Range<u64>>,
    ) -> BoxFuture<'a, Result<Bytes, BlobError>>;

    /// Visits the objects below a folder, in any order. `visit` gets each name relative to that folder.
    fn list<'a>(
        &'a self,
        folder: &'a str,
        visit: &'a mut (dyn FnMut(&str) + Send),
    ) -> BoxFuture<'a, Result<(), BlobError>>;

    /// The topmost folders. With them, a cluster's backups are found although the object that names it is lost.
    /// The default finds none.
    fn folders(&self) -> BoxFuture<'_, Result<Vec<String>, BlobError>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Deletes an object, if it exists.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), BlobError>>;
}

/// Identifies an object within its [`Chain`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ObjectId {
    /// The base offset of its first batch.
    pub start: Offset,
    /// The offset after its last batch.
    pub end: Offset,
    /// A random number, so that no two uploads have the same name.
    pub nonce: u64,
}

/// A range of a log, stored as objects of which each indexes the ones before it. This value has the
/// same size however many there are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Chain {
    /// The cluster that wrote the objects.
    pub cluster: ClusterId,
    /// The partition whose leaders wrote them. A restored partition has another id.
    pub partition: PartitionId,
    /// A random number that all its objects have in their names.
    pub id: u64,
    /// The first offset. It may lie inside an object, and inside a batch.
    pub start: Offset,
    /// The offset after the last batch. It may lie inside an object.
    pub end: Offset,
    /// The last object. It is the default while there is none.
    pub head: ObjectId,
    /// The size of that object's header.
    pub head_header_bytes: u32,
    /// The leader epoch of that object's last batch.
    pub last_epoch: LeaderEpoch,
    /// No record has a greater timestamp.
    pub max_timestamp: i64,
    /// The bytes of all batches that were ever added.
    pub written_bytes: u64,
    /// How many of those are in objects that are known to end at or below `start`.
    pub expired_bytes: u64,
}

impl Chain {
    /// A chain without objects.
    pub fn new(cluster: ClusterId, partition: PartitionId, id: u64, start: Offset) -> Self {
        Self {
            cluster,
            partition,
            id,
            start,
            end: start,
            head: ObjectId::default(),
            head_header_bytes: 0,
            last_epoch: LeaderEpoch::default(),
            max_timestamp: -1,
            written_bytes: 0,
            expired_bytes: 0,
        }
    }

    /// The size of its batches.
    pub const fn bytes(&self) -> u64 {
        self.written_bytes.saturating_sub(self.expired_bytes)
    }

    /// Whether it only stands for offsets whose records were given up. It then has no objects.
    pub fn is_hollow(&self) -> bool {
        self.head == ObjectId::default()
    }

    /// Its part from `start` on, unless that is empty.
    pub fn from(self, start: Offset) -> Option<Self> {
        let start = self.start.max(start);
        (start < self.end).then_some(Self { start, ..self })
    }
}

/// The part of a partition that is in a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RemoteLog {
    /// The records below this offset are deleted, wherever a copy may remain.
    pub start: Offset,
    /// Each begins where the one before it ends. A restore or a damaged head begins a further one.
    pub chains: Vec<Chain>,
}

impl RemoteLog {
    /// The offset below which every record is either in the bucket or deleted.
    pub fn end(&self) -> Offset {
        self.chains.last().map_or(self.start, |last| last.end)
    }

    /// The size of its batches.
    pub fn bytes(&self) -> u64 {
        self.chains
            .iter()
            .map(Chain::bytes)
            .fold(0, u64::saturating_add)
    }

    /// Takes `chain`, which an upload has continued from the head `after`. Returns `false`, and changes
    /// nothing, if another upload or a deletion has overtaken it.
    pub fn extend(&mut self, after: ObjectId, chain: Chain) -> bool {
        let Some(chain) = chain.from(self.start).filter(|new| new.end > self.end()) else {
            return false;
        };
        match self.chains.last_mut() {
            Some(last) if last.id == chain.id && last.head == after => {
                *last = Chain {
                    expired_bytes: last.expired_bytes,
                    ..chain
                };
            }
            Some(last) if last.id == chain.id || last.end != chain.start => return false,
            Some(_) => self.chains.push(chain),
            None => (self.start, self.chains) = (chain.start, vec![chain]),
        }
        true
    }

    /// Deletes the records below `start`. `expired_bytes` is for the chain that then comes first, and
    /// may be too low.
    pub fn trim(&mut self, start: Offset, expired_bytes: u64) {
        if start < self.start {
            return;
        }
        self.start = start;
        self.chains = self
            .chains
            .iter()
            .filter_map(|chain| chain.from(start))
            .collect();
        if let Some(first) = self.chains.first_mut() {
            first.expired_bytes = first.expired_bytes.max(expired_bytes);
        }
    }
}

/// The marker of a transaction that has records in a remote log, and ends behind it. If an unclean election
/// loses the marker, the new leader writes it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LateMarker {
    /// The marker.
    pub marker: Marker,
    /// Its offset.
    pub offset: Offset,
    /// The leader epoch of its batch.
    pub leader_epoch: LeaderEpoch,
}

impl LateMarker {
    /// A value with these fields.
    pub const fn new(marker: Marker, offset: Offset, leader_epoch: LeaderEpoch) -> Self {
        Self {
            marker,
            offset,
            leader_epoch,
        }
    }
}

/// A restored topic keeps the bytes of its original's id from this index on.
const INHERITED_FROM: usize = 8;

/// A new id for a topic that is restored with its whole cluster. Other restored records may name the `original`,
/// as dead letters do.
pub fn restored_topic_id(original: TopicId, entropy: &dyn Entropy) -> TopicId {
    let mut bytes = *TopicId::random(entropy).as_bytes();
    bytes[INHERITED_FROM..].copy_from_slice(&original.as_bytes()[INHERITED_FROM..]);
    TopicId::from_bytes(bytes)
}

/// Whether two ids are equal, or linked by any number of calls of [`restored_topic_id`].
pub fn is_same_lineage(a: TopicId, b: TopicId) -> bool {
    a.as_bytes()[INHERITED_FROM..] == b.as_bytes()[INHERITED_FROM..]
}
