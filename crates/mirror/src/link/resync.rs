//! Lets a copy that has stopped follow the source again.

use std::collections::BTreeMap;

use rivven_core_types::{Offset, PartitionId, TopicName};

use super::{kept_offsets, thinning};
use crate::notice::Notice;
use crate::partition::checkpoint::{Checkpoint, Halt};
use crate::ports::values::{Group, GroupKind, Topic};
use crate::ports::{MirrorError, Ports, answer};

/// Lets a topic keep its configs while it has records to set aside, which the source's configs might delete.
/// Returns what each such topic waits for.
pub(super) async fn hold_configs(
    ports: &Ports,
    puts: &mut [Topic],
    mirrors: &[Topic],
) -> Vec<(TopicName, Notice)> {
    let mut waiting = Vec::new();
    for wanted in puts {
        let Some(own) = mirrors
            .iter()
            .find(|it| it.id == wanted.id && it.configs != wanted.configs)
        else {
            continue;
        };
        if let Some(notice) = unsettled(ports, own).await {
            wanted.configs = sparing(own, wanted);
            waiting.push((own.name.clone(), notice));
        }
    }
    waiting
}

/// The topic's own configs, changed so that they delete nothing which either side keeps.
fn sparing(own: &Topic, source: &Topic) -> BTreeMap<String, String> {
    let mut configs = own.configs.clone();
    let ends_compaction = own.is_compacted() && !source.is_compacted();
    if ends_compaction {
        configs.insert("cleanup.policy".to_owned(), "delete".to_owned());
    }
    for key in ["retention.ms", "retention.bytes"] {
        if own.is_compacted() != source.is_compacted()
            || own.configs.get(key) != source.configs.get(key)
        {
            configs.insert(key.to_owned(), "-1".to_owned());
        }
    }
    configs
}

/// Names a partition that may have records which its source lacks.
pub(super) async fn unsettled(ports: &Ports, topic: &Topic) -> Option<Notice> {
    let mut logs = ports.sink.logs(topic.partition_ids().collect()).await;
    topic.partition_ids().find_map(|id| {
        let log = match answer(&mut logs, id) {
            Ok(log) => log,
            Err(error) => {
                return Some(Notice::failed(format!(
                    "change the configs of {}",
                    topic.name
                ))(error));
            }
        };
        let topic = topic.name.clone();
        let partition = id.index.get();
        match Checkpoint::of(&log).ok()?.halt? {
            Halt::Reversed(_) | Halt::Stray(_) => Some(Notice::Reversing { topic, partition }),
            Halt::Diverged(_) => Some(Notice::Diverged { topic, partition }),
            _ => None,
        }
    })
}

/// The halt is cleared last, so an attempt that is interrupted can be repeated.
pub(super) async fn resync(
    ports: &Ports,
    topic: &str,
    partition: u32,
) -> Result<Option<Offset>, MirrorError> {
    let (sink, name) = (&ports.sink, topic);
    let topics = sink.mirrors().await?.topics;
    let topic = topics
        .iter()
        .find(|topic| topic.name.as_str() == name && partition < topic.partitions);
    let topic = topic
        .ok_or_else(|| MirrorError::new(format!("the link has no partition {name}-{partition}")))?;
    let id = PartitionId::new(topic.id, partition);
    let log = answer(&mut sink.logs(vec![id]).await, id)?;
    // The same records come back below this offset, so a group that has moved need not go further back.
    let stored = Checkpoint::of(&log).unwrap_or_default();
    let same_below = match stored.halt {
        Some(Halt::Stale | Halt::LacksStart) => Offset::MAX,
        Some(Halt::Diverged(agreed)) => agreed,
        // A reversal keeps its cut-over there, also if it could not compare the records below it.
        Some(Halt::Stray(agreed)) => stored.fresh.map_or(agreed, |fresh| fresh.end.max(agreed)),
        _ => Offset::ZERO,
    };
    let (end, mut checkpoint) = match Checkpoint::of(&log) {
        Ok(Checkpoint {
            halt: None | Some(Halt::Reversed(_)),
            ..
        }) => return Ok(None),
        // In a compacted log, the removed records may have displaced older ones.
        Ok(
            ref old @ Checkpoint {
                halt: Some(Halt::Diverged(agreed) | Halt::Stray(agreed)),
                ..
            },
        ) if !topic.is_compacted() && log.start.max(old.floor) < agreed.min(log.end) => {
            // An earlier attempt may have removed more.
            (agreed.min(log.end), old.clone().truncated(agreed))
        }
        Ok(_) | Err(_) => (Offset::ZERO, Checkpoint::default()),
    };
    checkpoint.is_resyncing = true;
    let mut rewound = Vec::new();
    let mut queues = Vec::new();
    let mut highest = end;
    for group in sink.groups().await? {
        // A share group may have finished records beyond its offset. A commit forgets those.
        let offset = group.offsets.get(&id);
        let reached = group.finished_to.get(&id).or(offset);
        if let Some(&reached) = reached.filter(|reached| end < **reached) {
            if group.has_members {
                let reason = format!(
                    "the group {} reads this partition in the target cluster; stop it",
                    group.name
                );
                return Err(MirrorError::new(reason));
            }
            let is_own = group.has_moved && !group.left_over.contains(&id);
            let limit = if is_own { same_below.max(end) } else { end };
            let kept = group.offsets[&id].min(limit);
            highest = highest.max(kept);
            if group.kind == GroupKind::Share && end < limit {
                queues.push(Group::new(&group.name, group.kind, [(id, kept)].into()));
            }
            if limit < reached {
                rewound.push(kept_offsets::lowered(group, id, kept));
            }
        }
    }
    if end < highest {
        kept_offsets::note(ports, id, highest, &stored).await?;
    }
    if !rewound.is_empty() {
        sink.commit(rewound).await?;
    }
    if end == Offset::ZERO {
        thinning::check_again(ports, id.topic).await?;
    }
    sink.truncate(id, end).await?;
    // A share group notices that its records were removed, and would go back to the new end.
    if !queues.is_empty() {
        sink.commit(queues).await?;
    }
    answer(
        &mut sink.save([(id, checkpoint.encode()?)].into()).await,
        id,
    )?;
    Ok(Some(end))
}
