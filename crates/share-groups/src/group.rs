//! The replicated state of one share group, and its assignment.

use std::collections::BTreeMap;
use std::ops::Range;

use rivven_core_types::{LeaderEpoch, PartitionId, TopicId};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::counts::{RecordCounts, Tally};
use crate::ports::ShareCatalog;
use crate::progress::Progress;

/// The partitions from which a member should fetch: a range of indexes for each topic.
pub type Assignment = Vec<(TopicId, Range<u32>)>;

/// The memory of a group, a member or a partition without its texts and runs. Commands are refused
/// by these estimates, so they are part of the format.
pub(crate) const RECORD_BYTES: usize = 256;
const TOPIC_BYTES: usize = 32;
/// The memory of a topic's number of partitions.
pub(crate) const SUBSCRIPTION_BYTES: usize = 96;

/// A member of a share group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The id that the member has chosen.
    pub id: String,
    /// The client's id, for display.
    pub client_id: String,
    /// The client's host, for display.
    pub client_host: String,
    /// The client's rack, for display.
    pub rack: Option<String>,
    /// The subscribed topics, sorted.
    pub topics: Vec<String>,
}

impl Member {
    pub(crate) fn bytes(&self) -> usize {
        let texts = [&self.id, &self.id, &self.client_id, &self.client_host];
        let texts = texts.into_iter().chain(&self.rack).chain(&self.topics);
        RECORD_BYTES + TOPIC_BYTES * self.topics.len() + texts.map(String::len).sum::<usize>()
    }
}

/// A group's progress in one partition, and who may change it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionRecord {
    /// The generation and the epoch of the last leader that has claimed it, or of a later reset.
    pub(crate) leader: Option<(u64, LeaderEpoch)>,
    /// The only claim whose writes are accepted. Claims are never reused.
    pub(crate) claim: Option<u64>,
    /// The number of that claim's last write.
    pub(crate) sequence: u64,
    /// `None` until the first leader has chosen the start offset.
    pub(crate) progress: Option<Progress>,
    /// The partition's record counts. A snapshot stores them in a separate kind of entry.
    #[serde(skip)]
    pub(crate) tally: Tally,
}

impl PartitionRecord {
    pub(crate) fn bytes(&self) -> usize {
        RECORD_BYTES + self.progress.as_ref().map_or(0, Progress::bytes)
    }
}

/// A share group. Cloning it takes constant time.
#[derive(Debug, Clone, Default)]
pub struct ShareGroup {
    pub(crate) epoch: i32,
    pub(crate) members: RedBlackTreeMapSync<String, Member>,
    pub(crate) partitions: RedBlackTreeMapSync<PartitionId, PartitionRecord>,
    /// How many partitions each topic had when the group subscribed to it.
    pub(crate) topics: RedBlackTreeMapSync<TopicId, u32>,
}

impl ShareGroup {
    /// The group epoch. It rises with each change of the members or their subscriptions.
    pub const fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Kafka's name of the group's state: `Stable` or `Empty`.
    pub fn state_name(&self) -> &'static str {
        if self.members.is_empty() {
            "Empty"
        } else {
            "Stable"
        }
    }

    /// The members, ordered by id.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> {
        self.members.values()
    }

    /// The partitions that have a start offset, in order.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, &Progress)> {
        (self.partitions.iter()).filter_map(|(id, record)| Some((*id, record.progress.as_ref()?)))
    }

    /// The progress in one partition, and the leader epoch in which it was last served or reset.
    pub fn partition(&self, id: PartitionId) -> Option<(&Progress, Option<LeaderEpoch>)> {
        let record = self.partitions.get(&id)?;
        Some((
            record.progress.as_ref()?,
            record.leader.map(|(_, epoch)| epoch),
        ))
    }

    /// Where the group goes on, in each partition in which that is settled. Use it to copy a group.
    ///
    /// Unlike [`Self::partitions`], it includes those that were created after the group had subscribed
    /// to their topic, which it will read from offset 0. `count` returns the present number of a
    /// topic's partitions.
    pub fn positions(&self, count: impl Fn(TopicId) -> u32) -> BTreeMap<PartitionId, &Progress> {
        static BEGINNING: Progress = Progress {
            start: 0,
            runs: Vec::new(),
            epochs: Vec::new(),
        };
        let mut positions = BTreeMap::new();
        for (&topic, &first) in &self.topics {
            for index in first..count(topic) {
                positions.insert(PartitionId::new(topic, index), &BEGINNING);
            }
        }
        positions.extend(self.partitions());
        positions
    }

    /// Whether the leader of `epoch` has yet to compare the stored progress with its log, which may
    /// have lost its tail. [Resuming](crate::ShareLeader::resume) the partition there does that.
    /// Progress without a leader epoch awaits one too, because it could not notice a later loss.
    #[cfg(feature = "tokio")]
    pub fn awaits_check(&self, id: PartitionId, epoch: LeaderEpoch) -> bool {
        let Some(record) = self.partitions.get(&id) else {
            return false;
        };
        let last_read = record.progress.as_ref().map(Progress::last_epoch);
        let is_claimed = record.leader.is_some_and(|(_, claimed)| claimed == epoch);
        // A leader makes the comparison between its claim and its first write.
        let is_compared = is_claimed && record.sequence > 0;
        last_read.is_some_and(|last| last != Some(epoch)) && !is_compared
    }

    /// How many records were delivered again or given up, in all partitions.
    pub fn counts(&self) -> RecordCounts {
        let counts = self.partitions.values().map(|record| record.tally.total());
        counts.fold(RecordCounts::default(), RecordCounts::plus)
    }

    /// Whether the partition was created after the group had subscribed to its topic.
    #[cfg(feature = "tokio")]
    pub(crate) fn predates(&self, partition: PartitionId) -> bool {
        let count = self.topics.get(&partition.topic);
        count.is_some_and(|count| partition.index.get() >= *count)
    }

    /// Returns those of `topics` for which the group has not recorded a partition count at
    /// subscription, each with the count to record. The count is 0 for a topic that was created
    /// while a member already subscribed to its name.
    #[cfg(feature = "tokio")]
    pub(crate) fn new_topics(
        &self,
        topics: &[String],
        catalog: &dyn ShareCatalog,
    ) -> Vec<(TopicId, u32)> {
        let new = |name: &String| {
            let (id, count) = catalog.topic(name)?;
            (!self.topics.contains_key(&id)).then_some(())?;
            let has_appeared = self.members().any(|m| m.topics.binary_search(name).is_ok())
                && self.partitions.keys().all(|p| p.topic != id);
            Some((id, if has_appeared { 0 } else { count }))
        };
        topics.iter().filter_map(new).collect()
    }

    /// The partitions of a member. A topic's subscribers divide it into equal shares, and each gets
    /// the partitions that its share touches. An assignment only spreads load, so none is stored.
    pub fn assignment(&self, member: &Member, catalog: &dyn ShareCatalog) -> Assignment {
        let of_topic = |name: &String| {
            let (topic, partitions) = catalog.topic(name)?;
            let (mut rank, mut count) = (0, 1);
            for other in self.members().filter(|other| other.id != member.id) {
                if other.topics.binary_search(name).is_ok() {
                    (rank, count) = (rank + u64::from(other.id < member.id), count + 1);
                }
            }
            let first = u64::from(partitions) * rank / count;
            let end = (u64::from(partitions) * (rank + 1)).div_ceil(count);
            Some((topic, u32::try_from(first).ok()?..u32::try_from(end).ok()?))
        };
        member.topics.iter().filter_map(of_topic).collect()
    }
}
