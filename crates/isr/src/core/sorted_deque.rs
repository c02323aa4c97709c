//! An ordered map for keys that are mostly added at one end and removed at the other.
//!
//! Most partitions have only a few producers, and a `BTreeMap` allocates space for eleven entries
//! at once. A change in the middle moves up to half of the entries.

use std::collections::VecDeque;

#[derive(Debug, Clone)]
pub(crate) struct SortedDeque<K, V>(VecDeque<(K, V)>);

impl<K: Ord, V> SortedDeque<K, V> {
    pub(crate) const fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &(K, V)> {
        self.0.iter()
    }

    fn search(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(other, _)| other.cmp(key))
    }

    pub(crate) fn get(&self, key: &K) -> Option<&V> {
        self.search(key).ok().map(|at| &self.0[at].1)
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.search(key).ok().map(|at| &mut self.0[at].1)
    }

    pub(crate) fn values_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    pub(crate) fn get_or_insert_with(&mut self, key: K, value: impl FnOnce() -> V) -> &mut V {
        let at = self.search(&key).unwrap_or_else(|at| {
            if self.0.len() == self.0.capacity() {
                self.0.reserve_exact(self.0.len().max(1));
            }
            self.0.insert(at, (key, value()));
            at
        });
        &mut self.0[at].1
    }

    /// Adds a key that is not in the map yet.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        self.get_or_insert_with(key, || value);
    }

    pub(crate) fn remove(&mut self, key: &K) -> Option<(K, V)> {
        self.take(self.search(key).ok()?)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        self.take(0)
    }

    fn take(&mut self, at: usize) -> Option<(K, V)> {
        let taken = self.0.remove(at);
        if self.0.len() < self.0.capacity() / 4 {
            self.0.shrink_to_fit();
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_behaves_like_a_tree_in_little_memory(
            steps in proptest::collection::vec((0..4_u8, 0..24_u8, any::<u8>()), 0..200),
        ) {
            let (mut map, mut model) = (SortedDeque::new(), BTreeMap::new());
            for (step, key, value) in steps {
                assert_eq!(map.get(&key), model.get(&key));
                match step {
                    0 => assert_eq!(map.pop_first(), model.pop_first()),
                    1 => assert_eq!(map.remove(&key), model.remove_entry(&key)),
                    _ => assert_eq!(map.get_or_insert_with(key, || value), model.entry(key).or_insert(value)),
                }
                assert!(map.iter().copied().eq(model.clone()));
                assert!(map.0.capacity() / 4 <= map.len());
            }
        }
    }
}
