//! The replicated state of all share groups.

mod apply;
mod machine;
mod snapshot;

use std::sync::Arc;

use rivven_core_types::{LogIndex, PartitionId, TopicId, wire};
use rpds::RedBlackTreeMapSync;

use crate::counts::Tally;
use crate::group::{Member, PartitionRecord, RECORD_BYTES, SUBSCRIPTION_BYTES, ShareGroup};
pub use machine::{ShareStateMachine, ShareWatch};

/// All share groups. Cloning it takes constant time.
///
/// [`ShareStateMachine`] replicates it alone. To share a Raft log with other state, call
/// [`ShareState::apply`] from a state machine that holds both.
#[derive(Debug, Clone, Default)]
pub struct ShareState {
    groups: RedBlackTreeMapSync<Arc<str>, ShareGroup>,
    applied: LogIndex,
    /// The last claim that was granted.
    claims: u64,
    totals: Totals,
}

/// The sums of the hashes and sizes of all groups, members and partitions.
#[derive(Debug, Clone, Copy, Default)]
struct Totals {
    hash: u64,
    bytes: usize,
}

impl Totals {
    fn replace<T>(&mut self, old: Option<T>, new: Option<T>, digest: impl Fn(T) -> (u64, usize)) {
        let [old, new] = [old, new].map(|record| record.map(&digest).unwrap_or_default());
        self.hash = self.hash.wrapping_sub(old.0).wrapping_add(new.0);
        self.bytes = self.bytes - old.1 + new.1;
    }
}

impl ShareState {
    /// Looks up a group.
    pub fn group(&self, id: &str) -> Option<&ShareGroup> {
        self.groups.get(id)
    }

    /// All groups, ordered by id.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&str, &ShareGroup)> {
        self.groups.iter().map(|(id, group)| (&**id, group))
    }

    /// The index of the last entry that was applied.
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// A hash of the state. It is 0 for a state that has never held anything.
    pub const fn hash(&self) -> u64 {
        self.totals.hash.wrapping_add(self.claims)
    }

    /// The estimated memory of the state, in bytes.
    pub const fn size_bytes(&self) -> usize {
        self.totals.bytes
    }

    pub(crate) fn record(&self, group: &str, partition: PartitionId) -> Option<&PartitionRecord> {
        self.group(group)?.partitions.get(&partition)
    }

    /// Creates a group or changes its epoch. `None` removes a group that holds nothing.
    fn set_epoch(&mut self, id: &str, epoch: Option<i32>) {
        let old = self.groups.get(id);
        // Count the id twice, because the consumer groups keep a copy of it as a reservation.
        let digest = |epoch| (wire::hash(0, &(id, epoch)), RECORD_BYTES + 2 * id.len());
        self.totals
            .replace(old.map(ShareGroup::epoch), epoch, digest);
        let group = old.cloned().unwrap_or_default();
        match epoch {
            Some(epoch) => self
                .groups
                .insert_mut(id.into(), ShareGroup { epoch, ..group }),
            None => drop(self.groups.remove_mut(id)),
        }
    }

    fn set_member(&mut self, id: &str, member: &str, new: Option<Member>) {
        let Some(ShareGroup { members, .. }) = self.groups.get_mut(id) else {
            return;
        };
        let digest = |member: &Member| (wire::hash(1, &(id, member)), member.bytes());
        self.totals
            .replace(members.get(member), new.as_ref(), digest);
        match new {
            Some(new) => members.insert_mut(member.to_owned(), new),
            None => drop(members.remove_mut(member)),
        }
    }

    fn set_topic(&mut self, id: &str, topic: TopicId, new: Option<u32>) {
        let Some(ShareGroup { topics, .. }) = self.groups.get_mut(id) else {
            return;
        };
        let digest = |count| (wire::hash(4, &(id, topic, count)), SUBSCRIPTION_BYTES);
        self.totals
            .replace(topics.get(&topic).copied(), new, digest);
        match new {
            Some(new) => topics.insert_mut(topic, new),
            None => drop(topics.remove_mut(&topic)),
        }
    }

    fn set_record(&mut self, id: &str, partition: PartitionId, new: Option<PartitionRecord>) {
        let Some(ShareGroup { partitions, .. }) = self.groups.get_mut(id) else {
            return;
        };
        let digest = |r: &PartitionRecord| {
            // Without counts, the hash is that of earlier releases.
            let counts = (r.tally != Tally::default()).then(|| wire::hash(3, &(id, r.tally)));
            let hash = wire::hash(2, &(id, partition, r)).wrapping_add(counts.unwrap_or(0));
            (hash, r.bytes())
        };
        self.totals
            .replace(partitions.get(&partition), new.as_ref(), digest);
        match new {
            Some(new) => partitions.insert_mut(partition, new),
            None => drop(partitions.remove_mut(&partition)),
        }
    }
}
