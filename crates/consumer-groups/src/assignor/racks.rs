//! Partitions near their readers (KIP-881): even shares come first, then racks, then staying where one is.
//!
//! A partition whose owner is in none of its racks goes to a member that is in one of them: to one that has
//! less than the owner, or in exchange for a partition that is none the farther for it. Each step brings one
//! partition more near its reader and leaves the shares as even as they were, so it ends; then no other
//! single move or exchange would bring one more.

use std::collections::BTreeMap;

use rivven_core_types::RackId;

use super::spec::{GroupSpec, NOBODY};

/// Most partitions looked at in search of an exchange. Racks save money and not records: what is not found
/// by then stays far until the next plan.
const MAX_LOOKS: usize = 4_000_000;

/// Who looks for whom: topic, the owner's class and count, and the rack that is wanted. Where all want the same
/// topics any topic is as good as another.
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
        let next = u32::try_from(known.len()).unwrap_or(NOBODY);
        let class = known.entry((topics, member.rack.as_ref()));
        classes.push(*class.or_insert(next));
    }
    classes
}

struct Search<'a> {
    spec: &'a GroupSpec,
    /// The topic of each partition.
    topics: Vec<u32>,
    /// What each member has.
    held: Vec<Vec<u32>>,
    /// Where each partition is in the list of its owner.
    places: Vec<usize>,
    members: BTreeMap<&'a RackId, Vec<u32>>,
    /// Members of one rack that want the same topics are of one class: what one of them sought in vain no other
    /// need seek.
    classes: Vec<u32>,
    /// How many members of the rack have been asked in vain, and for how many of its partitions the next one.
    asked: BTreeMap<Seeker<'a>, (usize, usize)>,
    looks: usize,
}

/// Says whether anything has moved.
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
            looks: 0,
        }
    }

    fn pass(&mut self, owners: &mut [u32]) -> bool {
        self.asked.clear();
        let mut moved = false;
        for number in 0u32..self.topics.len().try_into().unwrap_or(NOBODY) {
            let owner = owners[number as usize];
            if owner == NOBODY || self.is_near(owner, number) {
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

    /// Who takes a partition that is far from its owner, and what that one gives for it.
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
                self.looks += 1;
                if self.looks >= MAX_LOOKS {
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
                self.looks += found.unwrap_or(rest.len());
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

    /// Two partitions exchange their owners.
    fn exchange(&mut self, one: u32, other: u32, owners: &mut [u32]) {
        let (one, other) = (one as usize, other as usize);
        owners.swap(one, other);
        self.places.swap(one, other);
        for number in [one, other] {
            let held = &mut self.held[owners[number] as usize];
            held[self.places[number]] = u32::try_from(number).unwrap_or(NOBODY);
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

    /// Whether the partition has a replica in the member's rack; true when racks do not count for either.
    fn is_near(&self, member: u32, number: u32) -> bool {
        let Some(rack) = &self.spec.members[member as usize].rack else {
            return true;
        };
        let topic = self.topics[number as usize] as usize;
        let racks = self.spec.racks_of(topic, self.index(number));
        racks.is_empty() || racks.contains(rack)
    }
}
