//! Ends the backups that must not hold up retention any longer. Nothing here needs a bucket.

use std::time::Duration;

use rivven_metadata::BucketCommand;

use super::shared::{PARTITIONS_PER_CALL, Result, Shared, commit, current, refused};
use super::{ledger, restore, tiering};
use crate::ClusterCoordinator;
use crate::bucket::pending_deletions;

const INTERVAL: Duration = Duration::from_secs(1);
/// A node gets its bucket right after its start.
const START_TIME: Duration = Duration::from_secs(10);

/// Runs on every node until it stops.
pub(crate) async fn run(node: ClusterCoordinator) {
    let began = node.now();
    let mut states = node.watch_cluster_state();
    while node.cluster_state().bucket().ledger().is_none() && states.changed().await.is_ok() {}
    drop(states);
    loop {
        let lacks_bucket = !Shared::of(&node).is_attached() && node.now().since(began) > START_TIME;
        if let Err(error) = check(&node, lacks_bucket && node.groups().is_coordinator()).await {
            tracing::debug!(%error, "cannot end a backup yet");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn check(node: &ClusterCoordinator, cannot_direct: bool) -> Result<()> {
    let state = node.cluster_state();
    let ledger = ledger::read(&state)?;
    let name = node.context().name();
    let needs_space = |logs: &rivven_isr::ReplicationManager| {
        !logs.takes_records() && !pending_deletions::led(&state, logs).is_empty()
    };
    if let Some(id) = ledger.running()
        && node.replicas().manager().is_some_and(needs_space)
    {
        let reason = format!("the disk of {name} is full, and has deleted records that it needed");
        ledger::apply(node, |ledger, _| ledger.fail_backup(id, &reason)).await?;
    }
    if cannot_direct && ledger.is_backup_pending() {
        let reason = format!("{name} has no bucket, and as the group coordinator had to take it");
        ledger::apply(node, |ledger, _| ledger.abandon_backups(&reason)).await?;
    }
    if cannot_direct && !ledger.is_marked {
        // No bucket has their objects.
        let deleted = Vec::from_iter(state.bucket().deleted_topics().take(PARTITIONS_PER_CALL));
        if !deleted.is_empty() {
            commit(node, BucketCommand::Swept(deleted)).await?;
        }
    }
    Ok(())
}

pub(super) async fn cancel_backup(node: &ClusterCoordinator) -> Result<()> {
    if !ledger::read(&*current(node).await?)?.is_backup_pending() {
        return Err(refused("no backup is running"));
    }
    // The refusal of a repeated change says that the first one has taken effect.
    ledger::apply(node, |ledger, now| drop(ledger.cancel_backup(now))).await?;
    Ok(())
}

pub(super) async fn give_up(node: &ClusterCoordinator) -> Result<()> {
    let state = current(node).await?;
    if Shared::of(node).is_attached() {
        return Err(refused(
            "this node still has a bucket; first take `bucket` out of every node's configuration, and restart them",
        ));
    }
    if let Some(topic) = tiering::topics(&state).next() {
        return Err(refused(format!(
            "the topic {0} is tiered; delete it, or give up its history with `topic alter {0} --set \
             remote.storage.enable=false --set remote.log.delete.on.disable=true`",
            topic.name
        )));
    }
    if restore::unfinished(&state).is_some() {
        return Err(refused(
            "a restore is running; put the bucket back, and let it end or run `bucket cancel-restore`",
        ));
    }
    if state.bucket().ledger().is_some() {
        ledger::apply(node, |ledger, now| ledger.give_up(now)).await?;
    }
    Ok(())
}
