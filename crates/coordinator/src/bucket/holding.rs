//! Tells the service when a backup must not hold up retention any longer. Nothing here needs a bucket.

use std::time::Duration;

use super::ports::Ports;
use super::shared::{Result, memory, wait_until};
use crate::ClusterCoordinator;
use crate::pending_deletions;

const INTERVAL: Duration = Duration::from_secs(1);
/// A node gets its bucket right after its start.
const START_TIME: Duration = Duration::from_secs(10);

/// Runs on every node until it stops.
pub(crate) async fn run(node: ClusterCoordinator) {
    let began = node.now();
    wait_until(&node, |state| state.bucket().ledger().is_some()).await;
    loop {
        if let Err(error) = check(&node, node.now().since(began)).await {
            tracing::debug!(%error, "cannot end a backup yet");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn check(node: &ClusterCoordinator, uptime: Duration) -> Result<()> {
    let ports = Ports::of(node);
    if let Some(logs) = node.replicas().manager()
        && !logs.takes_records()
        && !pending_deletions::led(&node.cluster_state(), logs).is_empty()
    {
        ports.service().release_logs().await?;
    }
    let lacks_bucket = memory(node).options().is_none() && uptime > START_TIME;
    if lacks_bucket && node.groups().is_coordinator() {
        ports.service().direct_without_bucket().await?;
    }
    Ok(())
}
