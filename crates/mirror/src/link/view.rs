//! What one round has seen of all partitions, and what follows from it.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Arrange as _, Gather as _, PartitionId, TopicId, TopicName};

use crate::completeness::{defect, lag};
use crate::notice::Notice;
use crate::partition::checkpoint::Halt;
use crate::ports::values::{Group, Topic};
use crate::ports::{Answers, Offsets};
use crate::survey::Standing;

#[derive(Debug, Default)]
pub(super) struct View {
    pub(super) names: BTreeMap<TopicId, TopicName>,
    pub(super) partitions: Answers<Standing>,
    /// Those of the failed ones that the source does not serve.
    pub(super) offline: BTreeSet<PartitionId>,
    /// The selected topics that have no copy, such as those whose names are taken.
    pub(super) uncopied: BTreeSet<TopicId>,
}

impl View {
    pub(super) fn new(topics: &[Topic], partitions: Answers<Standing>) -> Self {
        let names = topics.iter().map(|t| (t.id, t.name.clone())).gather();
        Self {
            names,
            partitions,
            ..Self::default()
        }
    }

    pub(super) fn name(&self, id: PartitionId) -> Option<(TopicName, u32)> {
        Some((self.names.get(&id.topic)?.clone(), id.index.get()))
    }

    /// The partitions for which all calls have succeeded.
    pub(super) fn known(&self) -> impl Iterator<Item = (PartitionId, &Standing)> {
        let all = self.partitions.iter();
        all.filter_map(|(id, standing)| Some((*id, standing.as_ref().ok()?)))
    }

    /// A partition that is known, and has not stopped.
    pub(super) fn sound(&self, id: PartitionId) -> Option<&Standing> {
        let standing = self.partitions.get(&id)?.as_ref().ok()?;
        standing.halt().is_none().then_some(standing)
    }

    /// The source's high watermarks, as far as they are known.
    pub(super) fn ends(&self) -> Offsets {
        self.known()
            .map(|(id, standing)| (id, standing.source.end))
            .gather()
    }

    /// Leaves only what concerns the copied partitions, and no offset beyond the end of its log.
    pub(super) fn confine(&self, groups: &mut Vec<Group>, notices: &mut Vec<Notice>) {
        groups.retain_mut(|group| {
            group.subscribed.retain(|id| self.names.contains_key(id));
            group.retain(|id| self.partitions.contains_key(&id));
            for (id, offset) in &mut group.offsets {
                if let Some(Ok(standing)) = self.partitions.get(id)
                    && standing.source.end < *offset
                    && let Some((topic, partition)) = self.name(*id)
                {
                    *offset = standing.source.end;
                    notices.push(Notice::OffsetBeyondEnd {
                        group: group.name.clone(),
                        topic,
                        partition,
                    });
                }
            }
            group.reads(|_| true)
        });
        groups.arrange_by(|a, b| a.name.cmp(&b.name));
    }

    /// The partitions that are resynced without an operator. The copier must have stored their halt, and so
    /// have stopped.
    pub(super) fn to_resync(&self) -> Vec<(TopicName, u32)> {
        let is_due = |standing: &Standing| {
            matches!(
                standing.checkpoint.halt,
                Some(Halt::Stray(_) | Halt::LacksStart)
            )
        };
        let due = self.known().filter(|(_, standing)| is_due(standing));
        due.filter_map(|(id, _)| self.name(id)).collect()
    }

    /// What is wrong with the partitions, each with its topic.
    pub(super) fn defects(&self) -> impl Iterator<Item = (TopicName, Notice)> {
        self.partitions.iter().filter_map(|(id, standing)| {
            let (topic, partition) = self.name(*id)?;
            let notice = match standing {
                Ok(standing) => defect(
                    topic.clone(),
                    partition,
                    &standing.checkpoint,
                    standing.halt(),
                    standing.log.gap,
                )?,
                Err(error) => Notice::failed(format!("compare {topic}-{partition}"))(error.clone()),
            };
            Some((topic, notice))
        })
    }

    /// What is normal for a running link, but prevents its promotion.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = Notice> {
        self.known().filter_map(|(id, standing)| {
            let (topic, partition) = self.name(id)?;
            lag(topic, partition, &standing.log, &standing.source)
        })
    }
}
