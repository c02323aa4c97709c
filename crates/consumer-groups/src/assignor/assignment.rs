//! The output of an assignor.

use std::iter::zip;

use rivven_core_types::PartitionId;

use super::claims::Claims;
use super::spec::{GroupSpec, NO_MEMBER};

/// The number of partitions whose old and new owners are compared as one slice. Most slices are
/// equal, and are skipped.
const STRIDE: usize = 256;

/// The owner of each partition. Per-member lists are built only on request.
#[derive(Debug, Clone)]
pub struct Assignment<'a> {
    spec: &'a GroupSpec,
    before: Claims,
    owners: Vec<u32>,
}

impl<'a> Assignment<'a> {
    pub(super) const fn new(spec: &'a GroupSpec, before: Claims, owners: Vec<u32>) -> Self {
        Self {
            spec,
            before,
            owners,
        }
    }

    /// Returns a sorted list of partitions for each of [`GroupSpec::members`].
    pub fn lists(&self) -> Vec<Vec<PartitionId>> {
        let lists = self.lists_of(|_, _| true).into_iter();
        lists.map(|(_, list)| list).collect()
    }

    /// Returns the members whose partitions change. Each entry has the member's position in
    /// [`GroupSpec::members`] and its complete new list, sorted.
    pub fn changes(&self) -> Vec<(usize, Vec<PartitionId>)> {
        // Also include members that listed a partition as owned which does not count as theirs: it
        // no longer exists, the member does not subscribe to it, or another member claims it too.
        let mut lists = self.lists_of(|member, has_moves| {
            let valid = self.before.counts[member] as usize;
            has_moves || self.spec.members[member].owned.len() != valid
        });
        // A member whose claim to a partition was rejected may have been assigned it anyway.
        lists.retain(|(member, list)| self.spec.members[*member].owned.as_slice() != list);
        lists
    }

    /// Returns each member's new partition count, and whether it gains or loses any partition.
    fn shares(&self) -> Vec<(u32, bool)> {
        let counts = self.before.counts.iter();
        let mut shares: Vec<_> = counts.map(|count| (*count, false)).collect();
        let strides = zip(
            self.before.owners.chunks(STRIDE),
            self.owners.chunks(STRIDE),
        );
        for (before, after) in strides.filter(|(before, after)| before != after) {
            for (from, to) in zip(before, after).filter(|(from, to)| from != to) {
                if let Some(share) = shares.get_mut(*from as usize) {
                    *share = (share.0 - 1, true);
                }
                if let Some(share) = shares.get_mut(*to as usize) {
                    *share = (share.0 + 1, true);
                }
            }
        }
        shares
    }

    /// Builds the partition lists of the members that `chooses` selects. `chooses` gets a member's
    /// index and whether it gains or loses partitions.
    fn lists_of(&self, chooses: impl Fn(usize, bool) -> bool) -> Vec<(usize, Vec<PartitionId>)> {
        let mut lists = Vec::new();
        let mut places = vec![usize::MAX; self.spec.members.len()];
        for (member, (count, has_moves)) in self.shares().into_iter().enumerate() {
            if chooses(member, has_moves) {
                places[member] = lists.len();
                lists.push((member, Vec::with_capacity(count as usize)));
            }
        }
        for (position, topic) in self.spec.topics.iter().enumerate() {
            for (index, owner) in zip(
                0..topic.partitions,
                &self.owners[self.spec.numbers(position)],
            ) {
                let place = places.get(*owner as usize);
                if let Some((_, list)) = place.and_then(|place| lists.get_mut(*place)) {
                    list.push(PartitionId::new(topic.id, index));
                }
            }
        }
        lists
    }

    /// Unassigns each partition that another member still owns.
    pub(super) fn withhold(&mut self) {
        for (before, owner) in self.before.owners.iter().zip(&mut self.owners) {
            if *before != NO_MEMBER && before != owner {
                *owner = NO_MEMBER;
            }
        }
    }
}
