//! Rack-aware assignment (KIP-881). The priorities are balance first, then rack locality, then
//! stickiness.
//!
//! A partition is remote if its owner's rack holds none of its replicas. A remote partition moves
//! to a member in one of its racks, if that member has fewer partitions than the owner, or can swap
//! a partition that loses no locality. Each step makes one more partition local and preserves the
//! balance, so the search terminates. At the end, no single move or swap improves locality.

use std::collections::BTreeMap;

use rivven_core_types::RackId;

use super::spec::{GroupSpec, NO_MEMBER};

/// Maximum number of members and partitions examined in the search for swaps. Rack locality affects
/// cost, not correctness, so the search may stop early and leave the rest to the next rebalance.
const MAX_SEARCH_STEPS: usize = 4_000_000;

/// Identifies a search for a member to take over a partition, so that an equivalent search can
/// resume where the last one stopped.
///
/// The fields are the topic, the owner's entry in `Search::classes`, the owner's partition count,
/// and the rack to search. If all members have the same subscription, the topic is irrelevant and
/// set to 0.
type Seeker<'a> = (u32, u32, usize, &'a RackId);

fn classes(spec: &GroupSpec) -> Vec<u32> {
    let mut known: BTreeMap<(&[u32], Option<&RackId>), u32> = BTreeMap::new();
    let mut classes = Vec::with_capacity(spec.members.len());
    for member in &spec.members {
        let topics: &[u32] = if spec.homogeneous {
            &[]
        } else {
            &member.topics
        };
        let next = u32::try_from(known.len()).unwrap_or(NO_MEMBER);
        let class = known.entry((topics, member.rack.as_ref()));
        classes.push(*class.or_insert(next));
    }
    classes
}

struct Search<'a> {
    spec: &'a GroupSpec,
    /// The topic of each partition.
    topics: Vec<u32>,
    /// The partitions of each member.
    held: Vec<Vec<u32>>,
    /// Each partition's index in its owner's list in `held`.
    places: Vec<usize>,
    members: BTreeMap<&'a RackId, Vec<u32>>,
    /// The class of each member. Members with the same rack and subscription share a class, so a
    /// search that failed for one of them need not be repeated for another.
    classes: Vec<u32>,
    /// Where each search resumes within its rack: the number of members already tried, and the
    /// number of the next member's partitions already tried for a swap.
    asked: BTreeMap<Seeker<'a>, (usize, usize)>,
    search_steps: usize,
}

/// Improves rack locality. Returns whether any partition moved.
pub(super) fn bring_near(spec: &GroupSpec, owners: &mut [u32]) -> bool {
    if !spec.has_racks() {
        return false;
    }
    let mut search = Search::new(spec, owners);
    let mut moved = false;
    while search.pass(owners) {
        moved = true;
    }
    moved
}

impl<'a> Search<'a> {
    fn new(spec: &'a GroupSpec, owners: &[u32]) -> Self {
        let mut topics = Vec::with_capacity(owners.len());
        for (position, topic) in (0u32..).zip(&spec.topics) {
            topics.extend(std::iter::repeat_n(position, topic.partitions as usize));
        }
        let mut held = vec![Vec::new(); spec.members.len()];
        let mut places = vec![0; owners.len()];
        for ((number, owner), place) in (0u32..).zip(owners).zip(&mut places) {
            if let Some(held) = held.get_mut(*owner as usize) {
                *place = held.len();
                held.push(number);
            }
        }
        let mut members: BTreeMap<&RackId, Vec<u32>> = BTreeMap::new();
        for (member, spec) in (0u32..).zip(&spec.members) {
            if let Some(rack) = &spec.rack {
                members.entry(rack).or_default().push(member);
            }
        }
        Self {
            spec,
            topics,
            held,
            places,
            members,
            classes: classes(spec),
            asked: BTreeMap::new(),
            search_steps: 0,
        }
    }

    fn pass(&mut self, owners: &mut [u32]) -> bool {
        self.asked.clear();
        let mut moved = false;
        for number in 0u32..self.topics.len().try_into().unwrap_or(NO_MEMBER) {
            let owner = owners[number as usize];
            if owner == NO_MEMBER || self.is_near(owner, number) {
                continue;
            }
            let Some((taker, given)) = self.taker(owner, number) else {
                continue;
            };
            match given {
                Some(given) => self.exchange(number, given, owners),
                None => self.hand(number, taker, owners),
            }
            moved = true;
        }
        moved
    }

    /// Finds a member in one of the racks of partition `number` to take it from `owner`. Returns
    /// that member, and the partition that it gives in exchange, if any.
    fn taker(&mut self, owner: u32, number: u32) -> Option<(u32, Option<u32>)> {
        let topic = self.topics[number as usize];
        let count = self.held[owner as usize].len();
        let spec = self.spec;
        for rack in spec.racks_of(topic as usize, self.index(number)) {
            let Some(members) = self.members.get(rack) else {
                continue;
            };
            let of_topic = if spec.homogeneous { 0 } else { topic };
            let seeker = (of_topic, self.classes[owner as usize], count, rack);
            let (asked, mut from) = self.asked.get(&seeker).copied().unwrap_or((0, 0));
            for (at, member) in members.iter().copied().enumerate().skip(asked) {
                self.search_steps += 1;
                if self.search_steps >= MAX_SEARCH_STEPS {
                    return None;
                }
                let start = std::mem::take(&mut from);
                if !self.wants(member, topic) {
                    continue;
                }
                let held = &self.held[member as usize];
                if held.len() < count {
                    self.asked.insert(seeker, (at, start));
                    return Some((member, None));
                }
                let fits = |given: &u32| {
                    self.wants(owner, self.topics[*given as usize])
                        && (self.is_near(owner, *given) || !self.is_near(member, *given))
                };
                let rest = held.get(start..).unwrap_or_default();
                let found = rest.iter().position(fits);
                self.search_steps += found.unwrap_or(rest.len());
                if let Some(found) = found {
                    let given = rest[found];
                    self.asked.insert(seeker, (at, start + found + 1));
                    return Some((member, Some(given)));
                }
            }
            self.asked.insert(seeker, (members.len(), 0));
        }
        None
    }

    /// Swaps the owners of two partitions.
    fn exchange(&mut self, one: u32, other: u32, owners: &mut [u32]) {
        let (one, other) = (one as usize, other as usize);
        owners.swap(one, other);
        self.places.swap(one, other);
        for number in [one, other] {
            let held = &mut self.held[owners[number] as usize];
            held[self.places[number]] = u32::try_from(number).unwrap_or(NO_MEMBER);
        }
    }

    fn hand(&mut self, number: u32, to: u32, owners: &mut [u32]) {
        let from = &mut self.held[owners[number as usize] as usize];
        let place = self.places[number as usize];
        from.swap_remove(place);
        if let Some(moved) = from.get(place) {
            self.places[*moved as usize] = place;
        }
        let held = &mut self.held[to as usize];
        self.places[number as usize] = held.len();
        held.push(number);
        owners[number as usize] = to;
    }

    fn wants(&self, member: u32, topic: u32) -> bool {
        let topics = &self.spec.members[member as usize].topics;
        self.spec.homogeneous || topics.binary_search(&topic).is_ok()
    }

    fn index(&self, number: u32) -> usize {
        let topic = self.topics[number as usize] as usize;
        (number - self.spec.first[topic]) as usize
    }

    /// Returns whether the partition has a replica in the member's rack. Also true if the member's
    /// rack or the partition's racks are unknown.
    fn is_near(&self, member: u32, number: u32) -> bool {
        let Some(rack) = &self.spec.members[member as usize].rack else {
            return true;
        };
        let topic = self.topics[number as usize] as usize;
        let racks = self.spec.racks_of(topic, self.index(number));
        racks.is_empty() || racks.contains(rack)
    }
}
