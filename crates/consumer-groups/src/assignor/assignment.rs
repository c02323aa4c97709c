//! What an assignor found.

use std::iter::zip;

use rivven_core_types::PartitionId;

use super::claims::Claims;
use super::spec::{GroupSpec, NOBODY};

/// Partitions that are compared at once: most of them stay where they are.
const STRIDE: usize = 256;

/// Who reads what, by the partitions' numbers; lists are only made of what is asked for.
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

    /// One sorted list for each of [`GroupSpec::members`].
    pub fn lists(&self) -> Vec<Vec<PartitionId>> {
        let lists = self.lists_of(|_, _| true).into_iter();
        lists.map(|(_, list)| list).collect()
    }

    /// The members that are to have something else than they have, by their positions in
    /// [`GroupSpec::members`], each with the sorted list of all that it is to have.
    pub fn changes(&self) -> Vec<(usize, Vec<PartitionId>)> {
        // Also whoever has something that is not there any more, or that it does not want, or that another one
        // has a better claim to.
        let mut lists = self.lists_of(|member, has_moves| {
            let valid = self.before.counts[member] as usize;
            has_moves || self.spec.members[member].owned.len() != valid
        });
        // Who lost a claim may have been given that partition all the same.
        lists.retain(|(member, list)| self.spec.members[*member].owned.as_slice() != list);
        lists
    }

    /// For each member how many partitions it is to have, and whether any come or go.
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

    /// The lists of the members that are chosen, by their position and whether partitions come or go.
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

    /// Takes from members what somebody else has still.
    pub(super) fn withhold(&mut self) {
        for (before, owner) in self.before.owners.iter().zip(&mut self.owners) {
            if *before != NOBODY && before != owner {
                *owner = NOBODY;
            }
        }
    }
}
