//! What to upload and what to delete. Nothing here does I/O or reads a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use rivven_core_types::LogConfig;

use crate::backup::{Cut, SavedLog};
pub use crate::sizes::estimate;
use crate::{Chain, ObjectId, Offset, PartitionId, StoredObject};

/// An object is finished once it has this size.
pub const OBJECT_BYTES: usize = 8 << 20;
/// Records wait at most this long for an object to fill.
const MAX_WAIT: Duration = Duration::from_secs(15 * 60);

/// The size of a topic's objects. They expire as a whole, so they are no larger than its segments.
pub fn object_bytes(local: &LogConfig) -> usize {
    usize::try_from(local.segment_bytes).map_or(OBJECT_BYTES, |bytes| bytes.min(OBJECT_BYTES))
}

/// How long a topic's records wait for an object to fill. `local` has the local retention.
pub fn patience(local: &LogConfig) -> Duration {
    Duration::from_millis(local.segment_ms.min(local.retention_ms.unwrap_or(u64::MAX)))
        .min(MAX_WAIT)
}

/// The offsets of a chain that no object of a sorted listing has.
pub(crate) fn missing(chain: &Chain, objects: &[StoredObject]) -> Vec<Range<Offset>> {
    if chain.is_hollow() {
        return Vec::new();
    }
    let first = StoredObject::of(chain, ObjectId::default());
    let own = objects[objects.partition_point(|object| *object < first)..]
        .iter()
        .take_while(|object| **object == StoredObject::of(chain, object.id));
    let mut holes = Vec::new();
    let mut reached = chain.start;
    // No reader takes a rival in the place of the head.
    let usable = own.filter(|it| it.id == chain.head || it.id.end <= chain.head.start);
    for offsets in usable.filter_map(|object| object.offsets_in(chain)) {
        holes.push(reached..offsets.start);
        reached = reached.max(offsets.end);
    }
    holes.push(reached..chain.end);
    holes.retain(|hole| !hole.is_empty());
    holes
}

/// The copy of an earlier backup that the one with `cut` may continue from `from` on. The leader must still
/// check its last epoch, and [`misses_tombstones`].
///
/// A copy keeps what compaction removes, so that of a compacted log starts anew at twice the log's size.
pub fn reusable_copy(
    earlier: &SavedLog,
    cut: &Cut,
    from: Offset,
    is_compacted: bool,
) -> Option<Chain> {
    let copy = earlier
        .copy
        .filter(|copy| copy.start <= from && from < copy.end && copy.end <= cut.end)?;
    (!is_compacted || copy.bytes() / 2 <= cut.local_bytes).then_some(copy)
}

/// Whether a copy that ends at `end`, and was made under the tombstone horizon `known`, may hold a value
/// whose tombstone a log with the horizon `current` has dropped.
pub fn misses_tombstones(end: Offset, known: Offset, current: Offset) -> bool {
    known != current && end < known.max(current)
}

/// All that keeps objects from being deleted.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Pins {
    chains: BTreeMap<(PartitionId, u64), BTreeSet<Chain>>,
    uploading: BTreeMap<PartitionId, Offset>,
    /// For each damaged manifest, the cuts of the nearest intact ones before and after it.
    unknown: Vec<[Cuts; 2]>,
}

pub(crate) type Cuts = BTreeMap<PartitionId, Cut>;

/// What to do with an object.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// It is needed, or an upload may still commit it.
    Keep,
    /// Nothing can need it any more.
    Delete,
    /// Another upload has the same offsets. Delete it unless [`crate::Reader::locate`] finds it in one of
    /// these chains.
    Contested(Vec<Chain>),
}

impl Pins {
    /// Keeps the objects of a partition, of a backup or of a restored cluster.
    pub fn keep(&mut self, chain: Chain) {
        self.chains
            .entry((chain.partition, chain.id))
            .or_default()
            .insert(chain);
    }

    /// Keeps the objects of a partition that end above its committed remote end.
    pub fn keep_uploads(&mut self, partition: PartitionId, remote_end: Offset) {
        self.uploading.insert(partition, remote_end);
    }

    /// Keeps all that a backup between two others may need. That includes offsets below their starts, because a
    /// restored topic may have read those.
    pub(crate) fn keep_between(&mut self, earlier: Cuts, later: Cuts) {
        self.unknown.push([earlier, later]);
    }

    /// Judges each object of a sorted listing. The listing must be older than the pins.
    pub fn judge(&self, objects: &[StoredObject]) -> Vec<Verdict> {
        let mut verdicts = Vec::with_capacity(objects.len());
        for same_chain in objects.chunk_by(|a, b| (a.partition, a.chain) == (b.partition, b.chain))
        {
            let mut reached = Offset::ZERO;
            for (index, object) in same_chain.iter().enumerate() {
                let has_rival = object.id.start < reached
                    || same_chain
                        .get(index + 1)
                        .is_some_and(|next| next.id.start < object.id.end);
                reached = reached.max(object.id.end);
                verdicts.push(self.verdict(object, has_rival));
            }
        }
        verdicts
    }

    fn verdict(&self, object: &StoredObject, has_rival: bool) -> Verdict {
        if self
            .uploading
            .get(&object.partition)
            .is_some_and(|end| object.id.end > *end)
        {
            return Verdict::Keep;
        }
        let lies_between = |[earlier, later]: &[Cuts; 2]| {
            let id = &object.partition;
            let reaches = |cut: &Cut| object.id.start < cut.end;
            earlier.get(id).is_some_and(reaches) || later.get(id).is_none_or(reaches)
        };
        if self.unknown.iter().any(lies_between) {
            return Verdict::Keep;
        }
        let chains = self
            .chains
            .get(&(object.partition, object.chain))
            .into_iter()
            .flatten();
        let mut users = chains.filter(|chain| object.is_within(chain)).peekable();
        match users.peek() {
            None => Verdict::Delete,
            Some(_) if has_rival => Verdict::Contested(users.copied().collect()),
            Some(_) => Verdict::Keep,
        }
    }
}
