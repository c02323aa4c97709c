//! The health of the cluster as this node sees it.

use std::sync::Mutex;

use rivven_core_types::LogIndex;
use rivven_metadata::ClusterState;
use rivven_raft_store::{RaftState, RaftStatus};

use crate::broker::session::SessionStatus;
use crate::sync::lock;

/// The overall health of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HealthState {
    /// There is a controller, every broker is active, and every partition is fully replicated.
    Healthy,
    /// The cluster serves requests, but a broker is not active or a partition is under-replicated.
    Degraded,
    /// This node has no contact with a controller, or a partition has no leader.
    Unhealthy,
}

/// A summary of the cluster's health.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterHealth {
    /// The overall health.
    pub state: HealthState,
    /// Whether this node is the controller.
    pub is_leader: bool,
    /// Whether a controller is known and has responded within the session timeout.
    pub has_controller: bool,
    /// Whether this broker is active, which means that it may lead partitions.
    pub is_active: bool,
    /// The number of registered brokers, excluding removed ones.
    pub node_count: usize,
    /// The number of active brokers.
    pub healthy_nodes: usize,
    /// The number of topics.
    pub topic_count: usize,
    /// The number of partitions.
    pub partition_count: usize,
    /// Partitions without a leader.
    pub offline_partitions: usize,
    /// Partitions with fewer in-sync replicas than replicas.
    pub under_replicated_partitions: usize,
    /// Partitions with fewer in-sync replicas than `min.insync.replicas`.
    pub under_min_isr_partitions: usize,
    /// Partition logs of this node that have failed (disk error or corruption).
    pub failed_local_logs: usize,
}

/// The numbers of under-replicated partitions and of those below their min ISR, at a log index.
#[derive(Default)]
pub(crate) struct ShortIsrs(Mutex<(LogIndex, (usize, usize))>);

impl ShortIsrs {
    /// Visits the partitions only if the metadata has changed.
    fn of(&self, state: &ClusterState) -> (usize, usize) {
        let (counted_at, counts) = *lock(&self.0);
        if counted_at == state.applied() {
            return counts;
        }
        let mut counts = (0, 0);
        for partition in state.partitions() {
            counts.0 += usize::from(partition.isr.len() < partition.replicas.len());
            counts.1 += usize::from(partition.is_under_min_isr());
        }
        *lock(&self.0) = (state.applied(), counts);
        counts
    }
}

impl ClusterHealth {
    pub(crate) fn new(
        state: &ClusterState,
        raft: &RaftStatus,
        session: SessionStatus,
        failed_local_logs: usize,
        short_isrs: &ShortIsrs,
    ) -> Self {
        let removed = rivven_core_types::FencedState::Removed;
        let node_count = state.brokers().filter(|b| b.state != removed).count();
        let healthy_nodes = state.brokers().filter(|b| b.is_active()).count();
        let offline_partitions = state.leaderless().count();
        let (under_replicated_partitions, under_min_isr_partitions) = short_isrs.of(state);
        // A restarted node remembers a leader and active brokers. Only its registration shows that
        // it has reached them.
        let has_controller = raft.leader.is_some() && session.local.is_some() && !session.is_lost;
        let verdict = if !has_controller || offline_partitions > 0 {
            HealthState::Unhealthy
        } else if !session.is_active()
            || healthy_nodes < node_count
            || under_replicated_partitions > 0
        {
            HealthState::Degraded
        } else {
            HealthState::Healthy
        };
        Self {
            state: verdict,
            is_leader: raft.state == RaftState::Leader,
            has_controller,
            is_active: session.is_active(),
            node_count,
            healthy_nodes,
            topic_count: state.topic_count(),
            partition_count: state.partition_count(),
            offline_partitions,
            under_replicated_partitions,
            under_min_isr_partitions,
            failed_local_logs,
        }
    }
}
