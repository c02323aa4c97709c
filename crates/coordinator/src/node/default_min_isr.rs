//! Reports this node's `replication.min_isr` to the metadata, so that topics can follow it.

use std::time::Duration;

use super::ClusterCoordinator;

/// Timeout of one proposal.
const COMMAND_DEADLINE: Duration = Duration::from_secs(5);
/// Pause after a failed proposal.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Runs until the node stops. It proposes nothing while the metadata has the value, or is below
/// level 7.
pub(crate) async fn report(node: ClusterCoordinator) {
    // After the registration this node's metadata is recent, and a delayed report of an earlier
    // process is rejected for its node epoch.
    let mut session = node.watch_session();
    while node.session().local.is_none() && session.changed().await.is_ok() {}
    let min_isr = node.config().replication.min_isr;
    let due = || {
        let state = node.cluster_state();
        state.min_isr_report_due(state.broker_by_name(node.context().name())?, min_isr)
    };
    let (mut states, mut failures) = (node.watch_cluster_state(), 0u32);
    loop {
        let Some(command) = due() else {
            match states.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        };
        if let Err(error) = node.proposer().commit(&command, COMMAND_DEADLINE).await {
            failures = failures.saturating_add(1);
            if failures.is_power_of_two() {
                tracing::warn!(%error, min_isr, "cannot report replication.min_isr yet");
            }
        }
        if due().is_some() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}
