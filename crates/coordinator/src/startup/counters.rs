//! The safety net for metadata that has gone back in time unannounced, as with volume snapshots. A
//! log then holds producer ids and leader epochs that the metadata has yet to issue.

use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{BrokerId, Gather as _, LeaderEpoch, PartitionId, ProducerId, TopicId};
use rivven_isr::ReplicationManager;
use rivven_metadata::{ClusterState, Counters, MetadataLevel};

use crate::error::CoordinatorError;
use crate::jobs::{Job, JobError, PROPOSAL_BACKOFF};
use crate::node::ClusterCoordinator;
use crate::node::jobs::Runner;

const DEADLINE: Duration = Duration::from_secs(10);
const JOB: &str = "the move of the producer ids and leader epochs";

/// The highest counters in this broker's logs.
#[derive(Clone)]
struct Found {
    producer: Option<ProducerId>,
    epochs: Vec<(PartitionId, LeaderEpoch)>,
}

impl Found {
    /// Where the counters of `state` must move, if it has not issued all of these.
    fn due(&self, state: &ClusterState) -> Option<Counters> {
        let is_unissued = |(id, epoch): &&(PartitionId, LeaderEpoch)| {
            state.partition(id).is_some_and(|p| p.leader_epoch < *epoch)
        };
        let epoch = self
            .epochs
            .iter()
            .filter(is_unissued)
            .map(|(_, e)| *e)
            .max();
        let producer = self.producer.filter(|id| *id >= state.next_producer_id());
        // If the metadata has lost a leader epoch, it may have lost producer ids too, so move both
        // counters.
        let highest = producer.or_else(|| epoch.map(|_| state.next_producer_id()))?;
        Some(Counters::beyond(highest, epoch))
    }
}

/// Moves the counters past those in the logs of `broker`. It must return before the broker's first
/// heartbeat, after which the broker can lead. Below metadata level 10 it leaves that to a task.
pub(super) async fn check(node: &ClusterCoordinator, broker: BrokerId, logs: &ReplicationManager) {
    let state = node.cluster_state();
    let topics: BTreeSet<TopicId> = state.partitions_of(broker).map(|p| p.id.topic).gather();
    for topic in topics {
        (node.inner.replicas)
            .wait_until_opened(topic, state.applied())
            .await;
    }
    let last_epoch = |id| Some((id, logs.status(id)?.last_epoch?));
    let own = state.partitions_of(broker).map(|partition| partition.id);
    let producer = logs.highest_producer_id(Counters::MAX_PRODUCER_ID).await;
    let found = Found {
        producer: producer.unwrap_or_default(),
        epochs: own.filter_map(last_epoch).collect(),
    };
    let state = node.cluster_state();
    if found.due(&state).is_none() {
        return;
    }
    if state.level() >= MetadataLevel::TENTH {
        raise(node.clone(), found).await;
    } else {
        Runner::control(node).start(Job::new(JOB), move |node| raise(node, found.clone()));
    }
}

async fn raise(node: ClusterCoordinator, found: Found) {
    let context = node.context();
    let mut states = context.state.subscribe();
    while states.borrow_and_update().level() < MetadataLevel::TENTH {
        if states.changed().await.is_err() {
            return;
        }
    }
    let mut attempt = || Box::pin(commit(&node, &found)) as _;
    context
        .jobs
        .retry(JOB, PROPOSAL_BACKOFF, &mut attempt)
        .await;
}

async fn commit(node: &ClusterCoordinator, found: &Found) -> Result<(), JobError> {
    // Wait for current metadata, because a follower may have fetched a new producer's batches
    // before it has applied the allocation of its id.
    let current = node.context().rafts.metadata().read_barrier(DEADLINE).await;
    current.map_err(CoordinatorError::from)?;
    if let Some(counters) = found.due(&node.cluster_state()) {
        node.proposer().commit(&counters.into(), DEADLINE).await?;
        tracing::warn!(
            ?counters,
            "logs hold producer ids or leader epochs that the metadata had not issued; moved its counters past them"
        );
    }
    Ok(())
}
