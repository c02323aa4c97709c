//! Reports this node's `replication.min_isr` to the metadata, so that topics can follow it.

use std::time::Duration;

use super::ClusterCoordinator;
use crate::jobs::PROPOSAL_BACKOFF;

/// Timeout of one proposal.
const COMMAND_DEADLINE: Duration = Duration::from_secs(5);
/// Pause after a proposal that has changed nothing.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
pub(crate) const JOB: &str = "the report of replication.min_isr";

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
    let propose = || async {
        if let Some(command) = due() {
            node.proposer().commit(&command, COMMAND_DEADLINE).await?;
        }
        Ok(())
    };
    let mut states = node.watch_cluster_state();
    loop {
        let jobs = &node.context().jobs;
        jobs.retry(JOB, PROPOSAL_BACKOFF, &mut || Box::pin(propose()))
            .await;
        if due().is_some() {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if states.changed().await.is_err() {
            return;
        }
    }
}
