//! A hash table from a topic's id to its index in the topic list. An assignor looks up each topic
//! once per member, and a binary search over ids would cost a dozen cache misses each time.

use rivven_core_types::TopicId;

use super::spec::{NO_MEMBER, TopicSpec};

/// An open-addressed hash table of indices into the topic list, at most half full.
#[derive(Debug, Clone)]
pub(super) struct TopicIndex {
    slots: Vec<u32>,
}

/// Returns a topic's first slot to probe, mixing all bits of its id with the SplitMix64 finalizer.
/// The cluster chooses topic ids, so clients cannot force collisions.
fn home(topic: TopicId, mask: usize) -> usize {
    let [high, low] = halves(topic);
    let mut mixed = low ^ high.rotate_left(32);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^= mixed >> 31;
    // The mask keeps the slot within the table.
    usize::try_from(mixed & mask as u64).unwrap_or(0)
}

fn halves(topic: TopicId) -> [u64; 2] {
    let [a, b, c, d, e, f, g, h, i, j, k, l, m, n, o, p] = *topic.as_bytes();
    [
        u64::from_be_bytes([a, b, c, d, e, f, g, h]),
        u64::from_be_bytes([i, j, k, l, m, n, o, p]),
    ]
}

impl TopicIndex {
    /// Builds the table. `topics` must be sorted by id and have no duplicates.
    pub(super) fn new(topics: &[TopicSpec]) -> Self {
        let size = (topics.len() * 2).next_power_of_two().max(2);
        let mut slots = vec![NO_MEMBER; size];
        for (position, topic) in (0u32..).zip(topics) {
            let mut at = home(topic.id, size - 1);
            while slots[at] != NO_MEMBER {
                at = (at + 1) & (size - 1);
            }
            slots[at] = position;
        }
        Self { slots }
    }

    pub(super) fn position(&self, topics: &[TopicSpec], topic: TopicId) -> Option<usize> {
        let mask = self.slots.len() - 1;
        let mut at = home(topic, mask);
        // The loop terminates because at least half of the slots are free.
        loop {
            let position = self.slots[at] as usize;
            match topics.get(position) {
                Some(found) if found.id == topic => return Some(position),
                Some(_) => at = (at + 1) & mask,
                None => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_half_of_an_id_is_mixed_as_by_splitmix64() {
        // SplitMix64's first state from seed 0. The reference implementation turns it into
        // 0xe220_a839_7b1d_cdaf.
        let state = 0x9e37_79b9_7f4a_7c15_u64;
        for id in [u128::from(state), u128::from(state.rotate_right(32)) << 64] {
            let id = TopicId::from_bytes(id.to_be_bytes());
            assert_eq!(home(id, 0xffff_ffff), 0x7b1d_cdaf);
        }
    }
}
