//! A compact map from partitions to values, for very many partitions.
//!
//! A tree with one key per partition uses more memory for keys and half-empty nodes than for small
//! values. A topic's partitions are numbered consecutively, so neighbors can share one key, with a
//! bitmap of those that are present (Bagwell, "Ideal Hash Trees", 2001, section 2).

use std::collections::BTreeMap;

use crate::cluster::ids::PartitionId;

/// The number of consecutive partitions of a topic that share one key and one bitmap.
const GROUP: u32 = u32::BITS;

impl PartitionId {
    /// The first partition of the [`PartitionGroup`] that holds this partition's value.
    #[doc(hidden)]
    pub const fn group(self) -> Self {
        Self::new(self.topic, self.index.get() / GROUP * GROUP)
    }

    const fn bit(self) -> u32 {
        1 << (self.index.get() % GROUP)
    }
}

/// The values of up to 32 consecutive partitions of a topic: those with the same
/// [`PartitionId::group`]. That id is not stored here, but as the key of the enclosing map.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct PartitionGroup<V> {
    present: u32,
    /// One value per set bit of `present`, lowest bit first, without spare capacity.
    values: Vec<V>,
}

impl<V> Default for PartitionGroup<V> {
    fn default() -> Self {
        Self {
            present: 0,
            values: Vec::new(),
        }
    }
}

impl<V> PartitionGroup<V> {
    /// Returns the index of the partition's value in `values`, or the index at which it would be
    /// inserted.
    const fn search(&self, id: PartitionId) -> Result<usize, usize> {
        let at = (self.present & (id.bit() - 1)).count_ones() as usize;
        if self.present & id.bit() == 0 {
            Err(at)
        } else {
            Ok(at)
        }
    }

    /// Whether the group has no values.
    pub const fn is_empty(&self) -> bool {
        self.present == 0
    }

    /// The value of a partition of this group.
    pub fn get(&self, id: PartitionId) -> Option<&V> {
        self.values.get(self.search(id).ok()?)
    }

    fn get_mut(&mut self, id: PartitionId) -> Option<&mut V> {
        let at = self.search(id).ok()?;
        self.values.get_mut(at)
    }

    /// Sets the value of a partition of this group, and returns the previous value.
    pub fn insert(&mut self, id: PartitionId, value: V) -> Option<V> {
        match self.search(id) {
            Ok(at) => Some(std::mem::replace(self.values.get_mut(at)?, value)),
            Err(at) => {
                self.present |= id.bit();
                self.values.reserve_exact(1);
                self.values.insert(at, value);
                None
            }
        }
    }

    /// Removes and returns the value of a partition of this group.
    pub fn remove(&mut self, id: PartitionId) -> Option<V> {
        let value = self.values.remove(self.search(id).ok()?);
        self.values.shrink_to_fit();
        self.present &= !id.bit();
        Some(value)
    }

    /// The partitions that have a value, in order. `group` is their common `PartitionId::group`.
    pub fn ids(&self, group: PartitionId) -> impl Iterator<Item = PartitionId> + use<V> {
        let mut left = self.present;
        std::iter::from_fn(move || {
            let lowest = left.trailing_zeros();
            left &= left.checked_sub(1)?;
            Some(PartitionId::new(group.topic, group.index.get() + lowest))
        })
    }

    /// The values, in the order of their partitions.
    pub fn values(&self) -> &[V] {
        &self.values
    }
}

/// A map ordered by partition id that uses little more memory than its values.
#[derive(Debug, Clone)]
#[doc(hidden)]
pub struct PartitionMap<V> {
    /// No group is empty.
    groups: BTreeMap<PartitionId, PartitionGroup<V>>,
    len: usize,
}

impl<V> Default for PartitionMap<V> {
    fn default() -> Self {
        Self {
            groups: BTreeMap::new(),
            len: 0,
        }
    }
}

impl<V> PartitionMap<V> {
    /// How many partitions have a value.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether the map is empty.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the partition has a value.
    pub fn contains_key(&self, id: &PartitionId) -> bool {
        self.get(id).is_some()
    }

    /// The value of a partition.
    pub fn get(&self, id: &PartitionId) -> Option<&V> {
        self.groups.get(&id.group())?.get(*id)
    }

    /// A mutable reference to the value of a partition.
    pub fn get_mut(&mut self, id: &PartitionId) -> Option<&mut V> {
        self.groups.get_mut(&id.group())?.get_mut(*id)
    }

    /// Sets the value of a partition, and returns the previous value.
    pub fn insert(&mut self, id: PartitionId, value: V) -> Option<V> {
        let before = self.groups.entry(id.group()).or_default().insert(id, value);
        self.len += usize::from(before.is_none());
        before
    }

    /// Removes and returns the value of a partition.
    pub fn remove(&mut self, id: &PartitionId) -> Option<V> {
        let group = self.groups.get_mut(&id.group())?;
        let value = group.remove(*id)?;
        if group.is_empty() {
            self.groups.remove(&id.group());
        }
        self.len -= 1;
        Some(value)
    }

    /// The partitions that have a value.
    pub fn keys(&self) -> impl Iterator<Item = PartitionId> {
        self.groups.iter().flat_map(|(key, group)| group.ids(*key))
    }

    /// The values.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.groups.values().flat_map(PartitionGroup::values)
    }

    /// The partitions with their values.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionId, &V)> {
        self.groups
            .iter()
            .flat_map(|(key, group)| group.ids(*key).zip(&group.values))
    }

    /// The partitions with mutable references to their values.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (PartitionId, &mut V)> {
        self.iter_mut_after(None)
    }

    /// Like [`PartitionMap::iter_mut`], but starts after `last`, so that an iteration can be
    /// resumed.
    pub fn iter_mut_after(
        &mut self,
        last: Option<PartitionId>,
    ) -> impl Iterator<Item = (PartitionId, &mut V)> {
        let groups = match last {
            Some(last) => self.groups.range_mut(last.group()..),
            None => self.groups.range_mut(..),
        };
        let all = groups.flat_map(|(key, group)| group.ids(*key).zip(&mut group.values));
        all.skip_while(move |(id, _)| Some(*id) <= last)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::cluster::ids::TopicId;

    fn id() -> impl Strategy<Value = PartitionId> {
        let index = prop_oneof![0..70_u32, u32::MAX - 2..=u32::MAX];
        (0..2_u8, index)
            .prop_map(|(t, index)| PartitionId::new(TopicId::from_bytes([t; 16]), index))
    }

    proptest! {
        #[test]
        fn it_does_what_an_ordered_map_does(
            steps in proptest::collection::vec((id(), any::<Option<u8>>(), id()), 0..200),
        ) {
            let (mut map, mut model) = (PartitionMap::default(), BTreeMap::new());
            for (id, value, other) in steps {
                match value {
                    Some(value) => assert_eq!(map.insert(id, value), model.insert(id, value)),
                    None => assert_eq!(map.remove(&id), model.remove(&id)),
                }
                assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
                assert_eq!(map.get(&other), model.get(&other));
                assert_eq!(map.get_mut(&other), model.get_mut(&other));
                assert!(map.keys().eq(model.keys().copied()));
                assert!(map.values().eq(model.values()));
                let all = model.iter_mut().map(|(id, value)| (*id, value));
                assert!(map.iter_mut_after(Some(other)).eq(all.filter(|(id, _)| *id > other)));
                assert!(!map.groups.values().any(PartitionGroup::is_empty));
            }
        }
    }
}
