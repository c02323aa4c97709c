//! Finds out why a drain or a reassignment makes no progress.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::coordinator::reports::FaultReport;
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::placement::{Goals, Limiting, Shortage};
use rivven_cluster::types::{BrokerId, FencedState, Gather as _, LogIndex, PartitionId};

use crate::incidents::fault;
use crate::lasting::Lasting;
use crate::model::{Cause, Severity};
use crate::snapshot::Sources;

/// How long a drain may start no move, or a move wait for a node. The controller plans every second.
const IDLE_TIME: Duration = Duration::from_secs(4);
/// How long the new replicas of a node may fail to gain on their leaders.
const COPY_TIME: Duration = Duration::from_secs(30);

/// Work that cannot go on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Stuck {
    /// No move runs, although these draining nodes have replicas.
    Drain { nodes: Vec<String>, why: String },
    /// `count` partitions, among them `example`, wait to be copied to a node that is not active.
    Target {
        node: String,
        is_removed: bool,
        example: String,
        count: usize,
    },
}

/// What is remembered between rounds.
#[derive(Debug, Default)]
pub(super) struct Progress {
    idle_drains: Lasting<BrokerId>,
    /// The replicas of the idle drains.
    replicas_left: usize,
    absent_targets: Lasting<BrokerId>,
    /// Why the drains are idle, as of this metadata.
    why: Option<(LogIndex, String)>,
    copying: Copying,
}

fn name(state: &ClusterState, id: BrokerId) -> String {
    state
        .broker(id)
        .map(|b| b.info.name.to_string())
        .unwrap_or_default()
}

fn partition_name(state: &ClusterState, id: &PartitionId) -> String {
    let topic = state
        .topic_by_id(&id.topic)
        .map(|topic| topic.name.as_str());
    format!("{}-{}", topic.unwrap_or_default(), id.index)
}

/// The replicas that reassignments wait for.
fn awaited(state: &ClusterState) -> impl Iterator<Item = (&PartitionId, BrokerId)> {
    state.reassignments().flat_map(move |(id, change)| {
        let is_in_sync = move |b: &BrokerId| state.partition(id).is_none_or(|p| p.isr.contains(b));
        let awaited = change.target.iter().filter(move |b| !is_in_sync(b));
        awaited.map(move |broker| (id, *broker))
    })
}

impl Progress {
    pub(super) fn stuck(
        &mut self,
        now: Duration,
        node: &ClusterCoordinator,
        state: &ClusterState,
    ) -> Vec<Stuck> {
        let (mut absent, mut is_copying) = (BTreeMap::new(), false);
        for (id, broker) in awaited(state) {
            match state.is_active(broker) {
                true => is_copying = true,
                false => absent.entry(broker).or_insert((id, 0)).1 += 1,
            }
        }
        let lasting = self
            .absent_targets
            .update(now, IDLE_TIME, absent.keys().copied());
        let target = |broker| Stuck::Target {
            node: name(state, broker),
            is_removed: state
                .broker(broker)
                .is_some_and(|b| b.state == FencedState::Removed),
            example: partition_name(state, absent[&broker].0),
            count: absent[&broker].1,
        };
        let mut stuck: Vec<_> = lasting.into_iter().map(target).collect();

        // Each finished move changes the number of replicas.
        let is_idle = !is_copying && absent.is_empty();
        let draining = state
            .draining()
            .filter(|b| is_idle && state.replica_count(**b) > 0);
        let draining: Vec<_> = draining.copied().collect();
        let left = draining.iter().map(|b| state.replica_count(*b)).sum();
        if std::mem::replace(&mut self.replicas_left, left) > left {
            self.idle_drains = Lasting::default();
        }
        let idle = self.idle_drains.update(now, IDLE_TIME, draining);
        if !idle.is_empty() {
            let known = self.why.take().filter(|(at, _)| *at == state.applied());
            let why = known.map_or_else(|| why_idle(node, state), |(_, why)| why);
            self.why = Some((state.applied(), why.clone()));
            let nodes = idle.into_iter().map(|id| name(state, id)).collect();
            stuck.push(Stuck::Drain { nodes, why });
        }
        stuck
    }

    /// Whether the replicas that are being copied to this node fail to catch up.
    pub(super) fn own_fault(
        &mut self,
        now: Duration,
        node: &ClusterCoordinator,
        sources: &Sources,
    ) -> Option<FaultReport> {
        let (state, replication) = (&*sources.state, node.replication()?);
        let own = awaited(state).filter(|(_, broker)| *broker == replication.node_id());
        let is_paused = |id: &PartitionId| {
            state
                .move_reason(id)
                .is_some_and(|reason| reason.is_automatic())
                && state.balancer_options().is_paused
        };
        // Without a leader there is nothing to catch up with. The balancer reports that.
        let own = own.filter(|(id, _)| state.partition(id).is_some_and(|p| p.leader.is_some()));
        let own: BTreeSet<_> = own.map(|(id, _)| *id).filter(|id| !is_paused(id)).gather();
        let behind = own.iter().filter_map(|id| {
            let end = sources.logs.get(id)?.log_end;
            Some(end.since(replication.status(*id)?.log_end))
        });
        let behind = crate::tables::sum(behind);
        let example = own.first().map(|id| partition_name(state, id));
        if !self.copying.is_stuck(now, own, behind) {
            return None;
        }
        let why = match replication.takes_records() {
            true => {
                "the replication throttle, the network or the disk is too slow for their writes"
            }
            false => "the disk is full",
        };
        let detail = format!(
            "{why}; they are {behind} records behind, and one is {}",
            example?
        );
        let what = "the new replicas of a move do not catch up";
        Some(fault(
            Cause::MoveStuck,
            Some(Severity::Warning),
            what,
            &detail,
        ))
    }
}

/// The partitions that are being copied here, the least that they have been behind, and since when.
#[derive(Debug, Default)]
struct Copying(BTreeSet<PartitionId>, u64, Duration);

impl Copying {
    fn is_stuck(&mut self, now: Duration, partitions: BTreeSet<PartitionId>, behind: u64) -> bool {
        if partitions != self.0 || behind < self.1 || partitions.is_empty() {
            *self = Self(partitions, behind, now);
        }
        now >= self.2 + COPY_TIME
    }
}

/// Plans as the controller does. That is slow in a large cluster.
fn why_idle(node: &ClusterCoordinator, state: &ClusterState) -> String {
    let goals = Goals {
        racks: false,
        balance: false,
        leaders: false,
        ..Goals::of(&node.config().placement)
    };
    let plan = node.placement_plan(&goals);
    let describe = |shortage: &Shortage| {
        let (needed, available) = (shortage.needed, shortage.available);
        let example = shortage.example.map(|id| partition_name(state, &id));
        match (shortage.limiting, example) {
            (Limiting::Nodes, Some(example)) => format!(
                "{example} has {needed} replicas, and only {available} nodes may be given replicas"
            ),
            _ => shortage.to_string(),
        }
    };
    let mut drained = state
        .draining()
        .flat_map(|broker| state.partitions_of(*broker));
    match plan.shortages.first() {
        Some(shortage) => describe(shortage),
        None if drained.any(|p| p.is_under_min_isr()) => {
            "a partition keeps its in-sync replicas while it is under min ISR".to_owned()
        }
        None => "the controller starts no move, as when the other nodes' disks are full".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::types::TopicId;

    use super::*;

    #[test]
    fn a_copy_is_stuck_only_while_it_does_not_gain_on_its_leader() {
        let mut copying = Copying::default();
        let mut at = |second, index, behind| {
            let id = PartitionId::new(TopicId::from_bytes([1; 16]), index);
            copying.is_stuck(Duration::from_secs(second), [id].into(), behind)
        };
        assert!(!at(0, 0, 100) && !at(29, 0, 99) && !at(58, 0, 120));
        assert!(at(59, 0, 99));
        assert!(!at(60, 1, 500));
    }
}
