//! A map from partition to value, stored as a persistent tree of groups of adjacent partitions.

use rivven_core_types::{PartitionGroup, PartitionId, TopicId};
use rpds::RedBlackTreeMapSync;

/// A map from partition to `V`. Cloning is O(1). The first change to a group of adjacent partitions
/// after a clone copies that group.
#[derive(Debug, Clone)]
pub(crate) struct PartitionTable<V> {
    /// Each group of adjacent partitions, under the key from `PartitionId::group`. No group is
    /// empty.
    groups: RedBlackTreeMapSync<PartitionId, PartitionGroup<V>>,
    len: usize,
}

impl<V: Clone> PartitionTable<V> {
    pub(crate) fn new() -> Self {
        Self {
            groups: RedBlackTreeMapSync::new_sync(),
            len: 0,
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, id: &PartitionId) -> Option<&V> {
        self.groups.get(&id.group())?.get(*id)
    }

    pub(crate) fn insert(&mut self, id: PartitionId, value: V) {
        if let Some(group) = self.groups.get_mut(&id.group()) {
            self.len += usize::from(group.insert(id, value).is_none());
        } else {
            self.groups
                .insert_mut(id.group(), PartitionGroup::default());
            self.insert(id, value);
        }
    }

    pub(crate) fn remove(&mut self, id: &PartitionId) -> Option<V> {
        let group = self.groups.get_mut(&id.group())?;
        let value = group.remove(*id)?;
        if group.is_empty() {
            self.groups.remove_mut(&id.group());
        }
        self.len -= 1;
        Some(value)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = PartitionId> {
        self.groups.iter().flat_map(|(key, group)| group.ids(*key))
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.groups.values().flat_map(PartitionGroup::values)
    }

    pub(crate) fn values_of(&self, topic: TopicId) -> impl Iterator<Item = &V> {
        let range = PartitionId::new(topic, 0)..=PartitionId::new(topic, u32::MAX);
        self.groups
            .range(range)
            .flat_map(|(_, group)| group.values())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_version_stays_what_an_ordered_map_was_then(
            steps in proptest::collection::vec((0..3_u8, 28..36_u32, any::<Option<u8>>()), 0..80),
        ) {
            let topic = |n| TopicId::from_bytes([n; 16]);
            let (mut table, mut model) = (PartitionTable::new(), BTreeMap::new());
            let mut versions = Vec::new();
            for (n, index, value) in steps {
                let id = PartitionId::new(topic(n), index);
                assert_eq!(table.get(&id), model.get(&id));
                if let Some(value) = value {
                    table.insert(id, value);
                    model.insert(id, value);
                } else {
                    assert_eq!(table.remove(&id), model.remove(&id));
                }
                versions.push((table.clone(), model.clone()));
            }
            for (table, mut model) in versions {
                assert_eq!(table.len(), model.len());
                assert!(table.keys().zip(table.values().copied()).eq(model.clone()));
                model.retain(|id, _| id.topic == topic(1));
                assert!(table.values_of(topic(1)).eq(model.values()));
            }
        }
    }
}
