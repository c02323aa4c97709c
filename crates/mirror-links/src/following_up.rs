//! What a leader owes the metadata: it truncates its log after a resync, follows the starts of its link's cut,
//! and reports its cut-over offset after a promotion.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{LeaderEpoch, LogIndex, PartitionId, Unpoisoned as _, limits};
use rivven_isr::ReplicationManager;
use rivven_metadata::{ClusterState, CutLog, LinkAction};

use crate::cuts;
use crate::host::Node;
use crate::rewinding::rewind;
use crate::shared::{DEADLINE, Shared, act, leads};
use crate::sink::logs::CONCURRENT_CALLS;

/// The pause after a look at the metadata. It doubles while something is left to do.
const MIN_PAUSE: Duration = Duration::from_millis(20);
const MAX_PAUSE: Duration = Duration::from_secs(1);
const CONCURRENT_REWINDS: usize = 16;

/// The leader epoch in which this node has last made sure of each partition's cut-over.
type Reported = BTreeMap<PartitionId, LeaderEpoch>;

/// Runs until the node stops.
pub(crate) async fn run(node: Node) {
    let mut states = node.watch_cluster_state();
    let mut pause = MIN_PAUSE;
    let mut reported = Reported::new();
    loop {
        let state = std::sync::Arc::clone(&states.borrow_and_update());
        reported.retain(|id, epoch| {
            state
                .partition(id)
                .is_some_and(|p| p.leader_epoch == *epoch)
        });
        Shared::of(&node)
            .rewinds
            .lock()
            .unpoisoned()
            .retain(|id, _| {
                let record = state.mirrors().partition(*id);
                record.is_some_and(|record| record.rewind_to.is_some()) && leads(&node, &state, *id)
            });
        let mut is_done = true;
        for link in Vec::from_iter(state.mirrors().links().map(|link| link.id)) {
            is_done &= match node.logs() {
                Some(logs) => follow_up(&node, logs, &state, link, &mut reported).await,
                None => false,
            };
        }
        drop(state);
        if is_done {
            pause = MIN_PAUSE;
        }
        tokio::time::sleep(pause).await;
        pause = MAX_PAUSE.min(pause * 2);
        if is_done && states.changed().await.is_err() {
            return;
        }
    }
}

/// Returns whether nothing is left to do.
async fn follow_up(
    node: &Node,
    logs: &ReplicationManager,
    state: &ClusterState,
    link: LogIndex,
    reported: &mut Reported,
) -> bool {
    let (mirrors, mut rewinds, mut promoted) = (state.mirrors(), Vec::new(), Vec::new());
    for (id, record) in mirrors
        .topics_of(link)
        .flat_map(|(topic, _)| mirrors.partitions_of(topic))
    {
        if record.rewind_to.is_some() && leads(node, state, id) {
            rewinds.push(id);
        } else if record.promoted_in.is_some()
            && !reported.contains_key(&id)
            && leads(node, state, id)
        {
            promoted.push(id);
        }
    }
    let mut is_done = true;
    for part in promoted.chunks(limits::MAX_PARTITIONS_PER_REQUEST) {
        is_done &= report(node, logs, state, link, part, reported).await;
    }
    let rewound = stream::iter(rewinds).map(|id| rewind(node, logs, state, link, id));
    let rewound = rewound
        .buffer_unordered(CONCURRENT_REWINDS)
        .collect::<Vec<_>>()
        .await;
    is_done &= rewound.iter().all(Option::is_some);
    trim(node, logs, state, link).await && is_done
}

/// Returns whether the metadata has the cut-over of each of these partitions.
async fn report(
    node: &Node,
    logs: &ReplicationManager,
    state: &ClusterState,
    link: LogIndex,
    partitions: &[PartitionId],
    reported: &mut Reported,
) -> bool {
    let describe = |id| async move { (id, logs.mirror_log(id).await) };
    let mut described = stream::iter(partitions.to_vec())
        .map(describe)
        .buffer_unordered(CONCURRENT_CALLS);
    let (mut ends, mut epochs) = (Vec::new(), Reported::new());
    while let Some((id, log)) = described.next().await {
        if let Ok(log) = log
            && let Some(end) = log.cut_over
            && state
                .partition(&id)
                .is_some_and(|p| p.leader_epoch == log.leader_epoch)
        {
            let stored = state.mirrors().partition(id).and_then(|p| p.cut_over);
            // A log whose copied records are deleted gives its start instead of their end.
            let is_news = stored.is_none_or(|stored| stored.max(log.start) < end);
            ends.extend(is_news.then_some((id, end)));
            epochs.insert(id, log.leader_epoch);
        }
    }
    if !ends.is_empty() && act(node, link, LinkAction::CutOver(ends)).await.is_err() {
        return false;
    }
    reported.extend(&epochs);
    epochs.len() == partitions.len()
}

/// Makes the deletions that an earlier cut has held back. Returns whether none is left.
async fn trim(
    node: &Node,
    logs: &ReplicationManager,
    state: &ClusterState,
    link: LogIndex,
) -> bool {
    let is_due = |(id, cut): &(PartitionId, CutLog)| {
        let start = || {
            logs.status(*id)
                .map(|log| logs.log_start_with_remote(*id, log.log_start))
        };
        leads(node, state, *id) && start().is_some_and(|start| start < cut.start)
    };
    let due = Vec::from_iter(cuts::logs_of(state, link).filter(is_due));
    let trim = |(id, cut): (PartitionId, CutLog)| async move {
        let epoch = state.partition(&id)?.leader_epoch;
        logs.trim_mirror(id, epoch, cut.start, DEADLINE).await.ok()
    };
    let trimmed = stream::iter(due)
        .map(trim)
        .buffer_unordered(CONCURRENT_CALLS);
    trimmed
        .collect::<Vec<_>>()
        .await
        .iter()
        .all(Option::is_some)
}
