//! What one round has seen of all partitions, and what follows from it.

use std::collections::BTreeMap;

use rivven_core_types::{Arrange as _, Gather as _, PartitionId, TopicId, TopicName};

use crate::notice::Notice;
use crate::partition::checkpoint::{Checkpoint, Halt};
use crate::ports::values::{Group, Topic};
use crate::ports::{Answers, Offsets};
use crate::survey::Standing;

#[derive(Debug, Default)]
pub(super) struct View {
    names: BTreeMap<TopicId, TopicName>,
    partitions: Answers<Standing>,
}

impl View {
    pub(super) fn new(topics: &[Topic], partitions: Answers<Standing>) -> Self {
        let names = topics.iter().map(|t| (t.id, t.name.clone())).gather();
        Self { names, partitions }
    }

    fn name(&self, id: PartitionId) -> Option<(TopicName, u32)> {
        Some((self.names.get(&id.topic)?.clone(), id.index.get()))
    }

    /// The source's high watermarks, or a partition for which a call has failed.
    pub(super) fn ends(&self) -> Result<Offsets, PartitionId> {
        let all = self.partitions.iter();
        all.map(|(id, standing)| Ok((*id, standing.as_ref().map_err(|_| *id)?.source.end)))
            .collect()
    }

    /// A partition whose copy lacks a record or a marker for the offsets below `ends`.
    pub(super) fn first_short_of(&self, ends: &Offsets) -> Option<PartitionId> {
        ends.iter().find_map(|(id, end)| {
            let has_reached = self.partitions.get(id)?.as_ref().is_ok_and(|standing| {
                standing.halt().is_none() && standing.log.stable >= standing.source.end.min(*end)
            });
            (!has_reached).then_some(*id)
        })
    }

    /// Leaves only what concerns the copied partitions, and no offset beyond the end of its log.
    pub(super) fn confine(&self, groups: &mut Vec<Group>, notices: &mut Vec<Notice>) {
        groups.retain_mut(|group| {
            group.subscribed.retain(|id| self.names.contains_key(id));
            group
                .offsets
                .retain(|id, _| self.partitions.contains_key(id));
            group
                .metadata
                .retain(|id, _| group.offsets.contains_key(id));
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
            !group.offsets.is_empty() || !group.subscribed.is_empty()
        });
        groups.arrange_by(|a, b| a.name.cmp(&b.name));
    }

    /// The partitions of a reversed link whose stray records are to be set aside.
    pub(super) fn strays(&self) -> Vec<(TopicName, u32)> {
        let is_stray = |standing: &Standing| matches!(standing.halt(), Some(Halt::Stray(_)));
        let all = self.partitions.iter();
        all.filter(|(_, standing)| standing.as_ref().is_ok_and(is_stray))
            .filter_map(|(id, _)| self.name(*id))
            .collect()
    }

    /// What is wrong with the partitions.
    pub(super) fn notices(&self) -> impl Iterator<Item = Notice> {
        self.partitions.iter().filter_map(|(id, standing)| {
            let (topic, partition) = self.name(*id)?;
            match standing {
                Ok(standing) => defect(topic, partition, &standing.checkpoint, standing.halt()),
                Err(error) => Some(Notice::failed(format!("compare {topic}-{partition}"))(
                    error.clone(),
                )),
            }
        })
    }

    /// What is normal for a running link, but prevents its promotion.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = Notice> {
        self.partitions.iter().filter_map(|(id, standing)| {
            let ((topic, partition), Standing { log, source, .. }) =
                (self.name(*id)?, standing.as_ref().ok()?);
            if source.stable < source.end {
                return Some(Notice::OpenTransaction { topic, partition });
            }
            let is_behind = log.stable < source.end || log.start < source.start;
            is_behind.then(|| Notice::Behind {
                topic,
                partition,
                offsets: source.end.since(log.stable.max(source.start)),
            })
        })
    }
}

/// The worst that is wrong with a copy.
pub(super) fn defect(
    topic: TopicName,
    partition: u32,
    checkpoint: &Checkpoint,
    halt: Option<Halt>,
) -> Option<Notice> {
    Some(match halt {
        Some(Halt::Diverged(_)) => Notice::Diverged { topic, partition },
        Some(Halt::Stale) => Notice::Stale { topic, partition },
        Some(Halt::Reversed(_) | Halt::Stray(_)) => Notice::Reversing { topic, partition },
        None if checkpoint.is_resyncing => Notice::Resyncing { topic, partition },
        None => Notice::Overtaken {
            topic,
            partition,
            offsets: checkpoint.overtaken.clone()?,
        },
    })
}
