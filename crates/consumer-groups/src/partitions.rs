//! A sorted set of partitions that is cheap to clone.

use std::sync::Arc;

use rivven_core_types::{PartitionId, TopicId};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A sorted set of partitions. Clones share their memory. The encoding groups partitions by topic,
/// so each topic id is written once.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Partitions(Option<Arc<[PartitionId]>>);

impl Partitions {
    /// Sorts `items` and removes duplicates.
    pub fn new(mut items: Vec<PartitionId>) -> Self {
        items.sort_unstable();
        items.dedup();
        Self::from_sorted(items)
    }

    /// Like [`Partitions::new`], for items that are already sorted and distinct.
    pub(crate) fn from_sorted(items: Vec<PartitionId>) -> Self {
        debug_assert!(items.is_sorted());
        Self((!items.is_empty()).then(|| items.into()))
    }

    /// Returns the partitions as a sorted slice.
    pub fn as_slice(&self) -> &[PartitionId] {
        self.0.as_deref().unwrap_or_default()
    }

    /// Iterates over the partitions in order.
    pub fn iter(&self) -> impl Iterator<Item = &PartitionId> {
        self.as_slice().iter()
    }

    /// Returns the number of partitions.
    pub fn len(&self) -> usize {
        self.as_slice().len()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether the set contains `partition`.
    pub fn contains(&self, partition: &PartitionId) -> bool {
        self.as_slice().binary_search(partition).is_ok()
    }

    /// Returns each topic with its partition indexes, in order.
    pub fn by_topic(&self) -> Vec<(TopicId, Vec<u32>)> {
        let mut topics: Vec<(TopicId, Vec<u32>)> = Vec::new();
        for partition in self.iter() {
            match topics.last_mut() {
                Some((topic, indexes)) if *topic == partition.topic => {
                    indexes.push(partition.index.get());
                }
                _ => topics.push((partition.topic, vec![partition.index.get()])),
            }
        }
        topics
    }
}

impl FromIterator<PartitionId> for Partitions {
    fn from_iter<I: IntoIterator<Item = PartitionId>>(items: I) -> Self {
        Self::new(items.into_iter().collect())
    }
}

impl Serialize for Partitions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_topic().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Partitions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let topics: Vec<(TopicId, Vec<u32>)> = Vec::deserialize(deserializer)?;
        let items = topics.into_iter().flat_map(|(topic, indexes)| {
            indexes.into_iter().map(move |i| PartitionId::new(topic, i))
        });
        Ok(items.collect())
    }
}
