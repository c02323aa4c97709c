//! A backup between its cut and its manifest.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Cut, Manifest, SavedLog, SavedTopic, Step};
use crate::{Bytes, Chain, PartitionId, TopicId, TopicName, UnixMillis};

/// About what a partition adds to a saved draft.
const BYTES_PER_PARTITION: u64 = 250;
/// A draft is saved again once so many times its size was uploaded.
const SAVE_FACTOR: u64 = 32;

/// The uploads that a backup continues.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Base(BTreeMap<PartitionId, SavedLog>);

impl Base {
    /// The uploads of the last backup, and those of a later one that has failed.
    pub(crate) fn new(last: Option<&Manifest>, failed: Option<Draft>) -> Self {
        let mut logs = BTreeMap::new();
        for (id, log) in last.into_iter().flat_map(Manifest::logs) {
            logs.insert(id, log.clone());
        }
        for (id, step) in failed.into_iter().flat_map(|draft| draft.steps) {
            logs.insert(id, step.log);
        }
        Self(logs)
    }

    /// The chains of the uploads.
    pub(crate) fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.0.values().flat_map(|log| &log.copy)
    }

    /// Gives up the uploads that are damaged, so that their records are uploaded again.
    pub(crate) fn forget(&mut self, is_damaged: impl Fn(&Chain) -> bool) {
        self.0
            .retain(|_, log| !log.copy.as_ref().is_some_and(&is_damaged));
    }
}

/// A backup's cut, and how far each partition has come. Another coordinator can go on from a saved one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Draft {
    time: UnixMillis,
    added_bytes: u64,
    state: Bytes,
    names: BTreeMap<TopicId, TopicName>,
    steps: BTreeMap<PartitionId, Step>,
    #[serde(skip)]
    unsaved_bytes: u64,
}

impl Draft {
    /// A draft without partitions. The arguments are those of the [`Manifest`].
    pub const fn new(time: UnixMillis, state: Bytes) -> Self {
        Self {
            time,
            added_bytes: 0,
            state,
            names: BTreeMap::new(),
            steps: BTreeMap::new(),
            unsaved_bytes: 0,
        }
    }

    /// Adds a partition whose records up to `cut` have to get into the bucket. Add all partitions of its topic.
    pub fn add(&mut self, name: &TopicName, id: PartitionId, cut: Cut, base: &mut Base) {
        let mut log = base.0.remove(&id).unwrap_or_default();
        log.cut = cut;
        log.history.clear();
        log.unstable.clear();
        let is_empty = cut.start == cut.end;
        if is_empty {
            log.copy = None;
        }
        self.insert(name, id, log, is_empty);
    }

    /// Adds a partition whose records are in the bucket already, because it is being restored.
    pub fn add_stored(&mut self, name: &TopicName, id: PartitionId, log: SavedLog) {
        self.insert(name, id, log, true);
    }

    fn insert(&mut self, name: &TopicName, id: PartitionId, log: SavedLog, is_done: bool) {
        self.names.entry(id.topic).or_insert_with(|| name.clone());
        let step = Step {
            id,
            log,
            is_inherited: true,
            added_bytes: 0,
            is_done,
        };
        self.steps.insert(id, step);
    }

    /// The steps of the partitions that are not complete, each with the name of its partition.
    pub(crate) fn pending(&self) -> Vec<(String, Step)> {
        let named = |step: &Step| {
            let name = &self.names[&step.id.topic];
            (format!("{name}-{}", step.id.index), step.clone())
        };
        let pending = self.steps.values().filter(|step| !step.is_done);
        pending.map(named).collect()
    }

    /// Takes what a leader has returned, and the bytes that it has added from there.
    pub(crate) fn record(&mut self, step: &mut Step) {
        let bytes = std::mem::take(&mut step.added_bytes);
        self.added_bytes += bytes;
        self.unsaved_bytes += bytes;
        self.steps.insert(step.id, step.clone());
    }

    /// The number of partitions.
    pub(crate) fn partitions(&self) -> usize {
        self.steps.len()
    }

    /// The bytes that the backup has uploaded.
    pub(crate) const fn added_bytes(&self) -> u64 {
        self.added_bytes
    }

    /// A copy to save, if enough was uploaded since the last one to be worth that.
    pub(crate) fn checkpoint(&mut self) -> Option<Self> {
        let size = self.state.len() as u64 + self.steps.len() as u64 * BYTES_PER_PARTITION;
        if self.unsaved_bytes <= size * SAVE_FACTOR {
            return None;
        }
        self.unsaved_bytes = 0;
        Some(self.clone())
    }

    pub(crate) fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.steps.values().flat_map(|step| step.log.chains())
    }

    /// The manifest, or `None` unless each partition's chains have exactly the offsets of its cut.
    pub(crate) fn manifest(&self) -> Option<Manifest> {
        let mut topics: Vec<SavedTopic> = Vec::new();
        for (id, step) in &self.steps {
            if !step.is_done || !step.log.is_whole() {
                return None;
            }
            if topics.last().is_none_or(|last| last.id != id.topic) {
                let name = self.names.get(&id.topic)?.clone();
                topics.push(SavedTopic::new(id.topic, name, Vec::new()));
            }
            topics.last_mut()?.logs.push(step.log.clone());
        }
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Some(Manifest {
            time: self.time,
            added_bytes: self.added_bytes,
            topics,
            state: self.state.clone(),
        })
    }
}

impl SavedLog {
    fn is_whole(&self) -> bool {
        let follow = |end, chain: &Chain| (chain.start == end).then_some(chain.end);
        self.chains().try_fold(self.cut.start, follow) == Some(self.cut.end)
    }
}
