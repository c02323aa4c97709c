//! A topic catalog with a fixed list of topics.

use std::collections::BTreeMap;

use rivven_core_types::limits::MAX_PARTITIONS_PER_TOPIC;
use rivven_core_types::{RackId, TopicId, TopicName};

use crate::coordinator::{TopicCatalog, TopicShape};

/// A [`TopicCatalog`] with a fixed list of topics and no rack information.
///
/// A topic's id is derived from its name, so committed offsets stay valid across restarts and on
/// every node. Give all nodes the same list: the coordinator treats a missing topic as deleted, and
/// eventually removes its offsets.
#[derive(Debug, Clone, Default)]
pub struct StaticCatalog {
    topics: BTreeMap<TopicId, TopicShape>,
    /// Describes the first invalid entry.
    error: Option<String>,
}

impl StaticCatalog {
    /// Creates a catalog from topic names and partition counts.
    ///
    /// If a name is invalid or repeated, or a count is not between 1 and 100,000, then
    /// [`TopicCatalog::validate`] and every member's join fail with an error that names the entry.
    pub fn new(topics: impl IntoIterator<Item = (impl AsRef<str>, u32)>) -> Self {
        let mut catalog = Self::default();
        for (name, partitions) in topics {
            if let Err(error) = catalog.add(name.as_ref(), partitions) {
                let error = format!("the topic catalog is invalid: {error}");
                catalog.error.get_or_insert(error);
            }
        }
        catalog
    }

    fn add(&mut self, name: &str, partitions: u32) -> Result<(), String> {
        let name = TopicName::new(name).map_err(|error| error.to_string())?;
        if !(1..=MAX_PARTITIONS_PER_TOPIC).contains(&partitions) {
            return Err(format!(
                "topic {name} has {partitions} partitions; allowed are 1 to {MAX_PARTITIONS_PER_TOPIC}"
            ));
        }
        let id = id_of(&name);
        if self.topics.contains_key(&id) {
            return Err(format!("topic {name} is listed twice"));
        }
        let topic = TopicShape {
            id,
            name,
            partitions,
        };
        self.topics.insert(id, topic);
        Ok(())
    }
}

/// The 128-bit FNV-1a hash of the name. Offsets are stored under this id, so it must never change.
fn id_of(name: &TopicName) -> TopicId {
    const OFFSET_BASIS: u128 = 0x6c62_272e_07bb_0142_62b8_2175_6295_c58d;
    const PRIME: u128 = 0x0000_0000_0100_0000_0000_0000_0000_013b;
    let step = |hash: u128, byte| (hash ^ u128::from(byte)).wrapping_mul(PRIME);
    TopicId::from_bytes(name.as_str().bytes().fold(OFFSET_BASIS, step).to_be_bytes())
}

impl TopicCatalog for StaticCatalog {
    fn version(&self) -> u64 {
        1
    }

    fn by_name(&self, name: &TopicName) -> Option<TopicShape> {
        self.by_id(id_of(name)).filter(|topic| topic.name == *name)
    }

    fn by_id(&self, id: TopicId) -> Option<TopicShape> {
        self.topics.get(&id).cloned()
    }

    fn all(&self) -> Vec<TopicShape> {
        let mut topics: Vec<TopicShape> = self.topics.values().cloned().collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        topics
    }

    fn racks_version(&self) -> u64 {
        0
    }

    fn racks(&self, _: TopicId) -> Vec<Vec<RackId>> {
        Vec::new()
    }

    fn validate(&self) -> Result<(), String> {
        self.error.clone().map_or(Ok(()), Err)
    }
}
