//! Removes the records that were deleted for clients while a backup still needed them. Each leader does that for
//! its partitions, whether or not it has a bucket.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::{LeaderEpoch, Offset, PartitionId};
use rivven_isr::{ReplicationError, ReplicationManager};
use rivven_metadata::{BucketCommand, ClusterState, Command, RemoteChange, TieringMode};

use crate::jobs::{JobError, Jobs};
use crate::node::ClusterCoordinator;

pub(crate) const JOB: &str = "the deletion of records after a backup";
const DEADLINE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(500);
const CONCURRENT_PARTITIONS: usize = 16;
const PARTITIONS_PER_COMMAND: usize = 5_000;

type Deletion = (PartitionId, LeaderEpoch, Offset);

/// The pending deletions of the partitions that this node leads.
pub(crate) fn led(state: &ClusterState, logs: &ReplicationManager) -> Vec<Deletion> {
    let own = |(id, start)| {
        let partition = state.partition(&id)?;
        (partition.leader == Some(logs.node_id())).then_some((id, partition.leader_epoch, start))
    };
    state.bucket().pending_deletions().filter_map(own).collect()
}

/// Runs until the node stops.
pub(crate) async fn run(node: ClusterCoordinator, logs: ReplicationManager) {
    let mut states = node.watch_cluster_state();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let mut due = Vec::new();
        if !state.bucket().holds_logs() {
            due = led(&state, &logs);
        }
        if due.is_empty() {
            drop(state);
            Jobs::of(&node).report(JOB, None);
            if states.changed().await.is_err() {
                return;
            }
            continue;
        }
        let outcome = round(&node, &logs, &state, due).await;
        Jobs::of(&node).report(JOB, outcome.err());
        tokio::time::sleep(PAUSE).await;
    }
}

async fn round(
    node: &ClusterCoordinator,
    logs: &ReplicationManager,
    state: &ClusterState,
    due: Vec<Deletion>,
) -> Result<(), JobError> {
    let mut outcome = Ok(());
    let mut ended = stream::iter(due)
        .map(|deletion| async move { (deletion, delete(logs, state, deletion).await) })
        .buffer_unordered(CONCURRENT_PARTITIONS)
        .chunks(PARTITIONS_PER_COMMAND);
    while let Some(results) = ended.next().await {
        let mut changes = Vec::new();
        for ((id, epoch, start), result) in results {
            match result {
                Ok(true) => changes.push((id, epoch, RemoteChange::Deleted(start))),
                Ok(false) => {}
                Err(error) => outcome = Err(JobError::Attempt(format!("{id}: {error}"))),
            }
        }
        if !changes.is_empty() {
            let ids = Vec::from_iter(changes.iter().map(|(id, ..)| *id));
            let command = Command::Bucket(BucketCommand::Change(changes));
            node.proposer().commit(&command, DEADLINE).await?;
            ids.into_iter().for_each(|id| logs.check_retention(id));
        }
    }
    outcome
}

/// Returns whether the metadata may forget the deletion. It may not if a new backup has deferred it again.
async fn delete(
    logs: &ReplicationManager,
    state: &ClusterState,
    (id, epoch, start): Deletion,
) -> Result<bool, ReplicationError> {
    if state.configs().tiering(id.topic) != TieringMode::Off {
        // The remote log keeps the start, and retention follows it.
        return Ok(true);
    }
    let record = state.bucket().partition(id);
    if state.mirrors().is_read_only(id.topic) || record.is_some_and(|it| it.download.is_some()) {
        logs.trim_mirror(id, epoch, start, DEADLINE).await?;
    } else {
        logs.delete_records(id, Some(start), DEADLINE).await?;
    }
    Ok(logs.status(id).is_some_and(|log| log.log_start >= start))
}
