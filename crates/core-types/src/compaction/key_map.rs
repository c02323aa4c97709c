//! The map from each key to its latest offset, in a fixed amount of memory.
//!
//! A key is represented by 128 bits of SipHash under a random secret, so a client cannot construct
//! keys that collide. Among a billion keys, the chance of any collision is below 10^-20.

use std::hash::{BuildHasher, Hasher, RandomState};

/// The hash that represents a key in the map.
pub(super) type KeyHash = [u32; 4];

/// A [`KeyHash`], and the offset's distance from the map's first offset plus 1. That is 0 in
/// a free slot.
type Slot = [u32; 5];

/// Minimum number of slots, so that a cleaning makes progress with any budget.
const MIN_SLOTS: usize = 4;

/// An open-addressing table with linear probing. Nine tenths of its slots can be used.
pub(super) struct KeyMap {
    secret: RandomState,
    slots: Vec<Slot>,
    free: usize,
    first: Option<i64>,
}

impl KeyMap {
    /// Creates a map of at most `max_bytes`, and no larger than `max_keys` keys need.
    pub(super) fn new(max_bytes: usize, max_keys: u64) -> Self {
        let wanted = usize::try_from(max_keys.saturating_mul(2)).unwrap_or(usize::MAX);
        let slots = wanted.min(max_bytes / size_of::<Slot>()).max(MIN_SLOTS);
        Self {
            secret: RandomState::new(),
            slots: vec![[0; 5]; slots],
            free: slots - slots.div_ceil(10),
            first: None,
        }
    }

    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        let mut hasher = self.secret.build_hasher();
        // The length keeps one key's second input from being another key's first.
        hasher.write_usize(key.len());
        hasher.write(key);
        let low = hasher.finish();
        hasher.write_u8(0);
        let high = hasher.finish();
        [low, low >> 32, high, high >> 32].map(|word| (word & 0xffff_ffff) as u32)
    }

    /// The slot at which the search for `hash` starts.
    fn home(&self, hash: KeyHash) -> usize {
        let word = u128::from(hash[1]) << 32 | u128::from(hash[0]);
        usize::try_from((word * self.slots.len() as u128) >> 64).unwrap_or(0)
    }

    /// Loads the slots of several keys into the processor's cache. Nearly every access to the map
    /// is a cache miss, and these independent loads overlap, whereas searches would not.
    pub(super) fn prefetch(&self, hashes: impl Iterator<Item = KeyHash>) {
        let loaded = hashes.fold(0, |sum, hash| sum ^ self.slots[self.home(hash)][4]);
        std::hint::black_box(loaded);
    }

    /// The index of the key's slot, or of the free slot where it belongs.
    fn find(&self, hash: KeyHash) -> usize {
        let mut index = self.home(hash);
        loop {
            let [a, b, c, d, distance] = self.slots[index];
            if distance == 0 || [a, b, c, d] == hash {
                return index;
            }
            index += 1;
            if index == self.slots.len() {
                index = 0;
            }
        }
    }

    /// Records that a key occurs at `offset`. Offsets must increase. Returns `false` if the map is
    /// full, or the offset is too far from the first.
    pub(super) fn insert(&mut self, hash: KeyHash, offset: i64) -> bool {
        let first = *self.first.get_or_insert(offset);
        let Ok(distance) = u32::try_from(offset - first + 1) else {
            return false;
        };
        let ([a, b, c, d], index) = (hash, self.find(hash));
        if self.slots[index][4] == 0 {
            let Some(free) = self.free.checked_sub(1) else {
                return false;
            };
            self.free = free;
        }
        self.slots[index] = [a, b, c, d, distance];
        true
    }

    /// The last offset that was inserted for a key.
    pub(super) fn latest(&self, hash: KeyHash) -> Option<i64> {
        let first = self.first?;
        let distance = self.slots[self.find(hash)][4].checked_sub(1)?;
        Some(first + i64::from(distance))
    }
}
