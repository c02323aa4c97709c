//! What a link reports of the topics that it cannot copy: its source is gone, or they are promoted.

use rivven_core_types::PartitionId;

use super::view::View;
use crate::completeness::defect;
use crate::notice::Notice;
use crate::partition::checkpoint::{Checkpoint, Halt};
use crate::ports::cut::{Cut, CutState};
use crate::ports::values::Topic;
use crate::ports::{Offsets, Ports, answer};
use crate::survey::survey;

/// What the sink alone knows to be wrong, for an operator who must decide on a failover.
pub(super) async fn recall_defects(ports: &Ports, topics: &[Topic]) -> Vec<Notice> {
    let partitions: Vec<PartitionId> = topics.iter().flat_map(Topic::partition_ids).collect();
    let mut logs = ports.sink.logs(partitions).await;
    let cut = match ports.sink.cut().await {
        Ok(CutState::Stored(cut)) => cut,
        _ => Cut::default(),
    };
    let mut notices = Vec::new();
    for topic in topics {
        for id in topic.partition_ids() {
            let partition = id.index.get();
            let stored = answer(&mut logs, id).and_then(|log| {
                let mut stored = Checkpoint::of(&log)?;
                // The cut shows where the source's log began, and no deletion of the link passes it.
                if cut
                    .logs
                    .get(&id)
                    .is_some_and(|point| point.start.max(stored.floor) < log.start)
                {
                    stored.halt.get_or_insert(Halt::LacksStart);
                }
                Ok((stored, log.gap))
            });
            notices.extend(match stored {
                Ok((stored, gap)) => {
                    defect(topic.name.clone(), partition, &stored, stored.halt, gap)
                }
                Err(error) => Some(Notice::failed(format!("read {}-{partition}", topic.name))(
                    error,
                )),
            });
        }
    }
    notices
}

/// Reports the records that the source has in promoted topics, and the sink lacks.
pub(super) async fn left_behind(
    ports: &Ports,
    topics: &[Topic],
    cut_over: &Offsets,
) -> Vec<Notice> {
    let partitions: Vec<PartitionId> = topics.iter().flat_map(Topic::partition_ids).collect();
    if partitions.is_empty() {
        return Vec::new();
    }
    let copied = partitions.iter().filter(|id| cut_over.contains_key(id));
    let copies = View::new(
        topics,
        survey(ports, copied.copied().collect(), cut_over).await,
    );
    let mut notices = Vec::from_iter(copies.defects().map(|(_, notice)| notice));
    let mut bounds = ports.source.bounds(partitions).await;
    for topic in topics {
        for id in topic.partition_ids() {
            let partition = id.index.get();
            let topic = topic.name.clone();
            let copied = cut_over.get(&id).copied().unwrap_or_default();
            let notice = match answer(&mut bounds, id).map(|source| source.end.since(copied)) {
                Ok(0) => continue,
                Ok(offsets) => Notice::LeftBehind {
                    topic,
                    partition,
                    offsets,
                },
                Err(error) => Notice::failed(format!("watch {topic}-{partition}"))(error),
            };
            notices.push(notice);
        }
    }
    notices
}
