//! Determines each partition's owner before an assignment.

use super::spec::{GroupSpec, NO_MEMBER};

/// The current owner of each partition, derived from the partitions that members report as owned.
///
/// If several members claim a partition, the one with the highest generation owns it. On a tie, it
/// has no owner (KIP-792).
#[derive(Debug, Clone)]
pub(crate) struct Claims {
    /// The index of each partition's owner, or `NO_MEMBER`. The partitions of all topics are
    /// numbered consecutively.
    pub(crate) owners: Vec<u32>,
    /// The number of partitions that each member owns.
    pub(super) counts: Vec<u32>,
}

impl GroupSpec {
    pub(crate) fn claims(&self) -> Claims {
        let mut owners = vec![NO_MEMBER; self.total as usize];
        let mut counts = Vec::with_capacity(self.members.len());
        let mut contested = Vec::new();
        for (member, spec) in (0u32..).zip(&self.members) {
            let is_known = |topic: &u32| (*topic as usize) < self.topics.len();
            let wants_all =
                spec.topics.len() == self.topics.len() && spec.topics.last().is_some_and(is_known);
            let mut count = 0;
            for run in spec.owned.as_slice().chunk_by(|a, b| a.topic == b.topic) {
                let Some(position) = run.first().and_then(|p| self.position(p.topic)) else {
                    continue;
                };
                let wanted = u32::try_from(position).unwrap_or(NO_MEMBER);
                if !wants_all && spec.topics.binary_search(&wanted).is_err() {
                    continue;
                }
                let numbers = self.numbers(position);
                let (first, of_topic) = (numbers.start, &mut owners[numbers]);
                for index in run.iter().map(|p| p.index.get() as usize) {
                    match of_topic.get_mut(index) {
                        Some(owner @ &mut NO_MEMBER) => {
                            *owner = member;
                            count += 1;
                        }
                        Some(_) => contested.push((first + index, member)),
                        None => {}
                    }
                }
            }
            counts.push(count);
        }
        let mut claims = Claims { owners, counts };
        self.settle(&mut claims, contested);
        claims
    }

    /// Resolves the partitions that several members claim. `contested` holds a (partition, member)
    /// pair for every claimant but the first.
    fn settle(&self, claims: &mut Claims, mut contested: Vec<(usize, u32)>) {
        contested.sort_unstable();
        for rivals in contested.chunk_by(|a, b| a.0 == b.0) {
            let owner = &mut claims.owners[rivals[0].0];
            let all = rivals.iter().map(|(_, member)| *member).chain([*owner]);
            let generation = |member: u32| self.members[member as usize].generation;
            let newest = all.clone().map(generation).max();
            let mut best = all.filter(|member| Some(generation(*member)) == newest);
            claims.counts[*owner as usize] -= 1;
            *owner = NO_MEMBER;
            if let (Some(alone), None) = (best.next(), best.next()) {
                *owner = alone;
                claims.counts[alone as usize] += 1;
            }
        }
    }
}
