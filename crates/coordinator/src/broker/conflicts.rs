//! Asks the controller to replace the local leaders that have resigned, because they lack committed
//! records that a follower has.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use rivven_core_types::BrokerId;
use rivven_isr::{LogConflict, ReplicationManager};
use rivven_metadata::Command;

use super::partition_events::Topic;
use crate::raft::proposals::MetadataProposer;
use crate::raft::state_watch::StateWatch;

/// Timeout of one proposal. It is repeated until the leader epoch has ended.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum number of concurrent proposals.
const MAX_PROPOSALS: usize = 64;

/// Never returns.
pub(super) async fn run(
    me: BrokerId,
    state: &StateWatch,
    replication: &ReplicationManager,
    proposer: &MetadataProposer,
    poll_interval: Duration,
) {
    let resign = |conflict| async move {
        let LogConflict::Resigned {
            partition: id,
            leader_epoch,
            holder,
            lacking,
            is_committed,
            ..
        } = conflict
        else {
            return;
        };
        let state = state.current();
        if state.partition(&id).map(|p| p.leader_epoch) != Some(leader_epoch) {
            return;
        }
        let command = Command::ResignLeader {
            broker: me,
            partition: id,
            leader_epoch,
            holder,
            lacking,
            holder_leads: !is_committed,
        };
        let committed = proposer.commit(&command, PROPOSE_DEADLINE).await;
        let (topic, partition) = (Topic(&state, &id), id.index.get());
        let follower = state.broker(holder.broker).map(|b| b.info.name.as_str());
        match committed {
            Ok(_) if !is_committed => tracing::info!(
                %topic, partition, follower,
                "a restarted leader resigned in favor of a follower with a longer log"
            ),
            Ok(_) => tracing::error!(
                %topic, partition, follower,
                "a leader resigned, because it lacks committed records that a follower has; its log was probably rolled back"
            ),
            Err(error) => tracing::warn!(%topic, partition, %error, "a leader cannot resign yet"),
        }
    };
    loop {
        let conflicts = stream::iter(replication.log_conflicts());
        conflicts.for_each_concurrent(MAX_PROPOSALS, resign).await;
        tokio::time::sleep(poll_interval).await;
    }
}
