//! Polls the running nodes and checks invariants on their state.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::RaftState;
use rivven_core_types::{BrokerId, Offset, PartitionId};
use rivven_isr::ReplicaRole;
use tokio::task::JoinSet;

use super::durability::look_at_copies;
use super::groups::look_at_groups;
use crate::sim::state::context::{Node, Stage};
use crate::sim::state::marks::Mark;
use crate::sim::world::trace::Event;

/// The polling interval.
pub(crate) const OBSERVE: Duration = Duration::from_millis(20);

/// Checks the state that each node reports against what all nodes have reported before.
pub(crate) async fn observe(stage: Arc<Stage>) {
    let mut last = BTreeMap::new();
    let mut ends = BTreeMap::new();
    let mut controller = None;
    loop {
        for node in stage.living() {
            look_at_metadata(&stage, &node, &mut last);
            look_at_raft(&stage, &node);
            look_at_groups(&stage, &node);
            look_at_replicas(&stage, &node, &mut ends);
        }
        look_at_copies(&stage);
        {
            let cluster = stage.cluster();
            let disks = cluster.nodes.iter().map(|node| node.disk.digest());
            stage.trace().note(Event::Disk, &disks.collect::<Vec<_>>());
        }
        stage.trace().mark();
        let now = stage.cluster().controller();
        if now != controller && now.is_some() {
            let name = now.map_or(0, |n| n + 1);
            stage.tell(format!("node {name} is the controller"));
            if controller.is_some() {
                stage.mark(Mark::ControllerReplaced);
            }
            controller = now;
        }
        tokio::time::sleep(OBSERVE).await;
    }
}

/// Checks the replicas as soon as a node learns that an ISR has grown. Polling could miss a member
/// that lacks records, because it may catch up a moment later.
pub(crate) async fn watch_in_sync_sets(stage: Arc<Stage>) {
    let mut watched = BTreeMap::new();
    let mut watchers = JoinSet::new();
    loop {
        for node in stage.living() {
            if watched.insert(node.number, node.life) != Some(node.life) {
                watchers.spawn(watch_one(Arc::clone(&stage), node));
            }
        }
        while watchers.try_join_next().is_some() {}
        tokio::time::sleep(OBSERVE).await;
    }
}

async fn watch_one(stage: Arc<Stage>, node: Node) {
    let mut states = node.coordinator.watch_cluster_state();
    let mut before = node.coordinator.cluster_state();
    drop(node.coordinator);
    while states.changed().await.is_ok() {
        let now = Arc::clone(&states.borrow_and_update());
        let grows = |id| {
            let (old, new) = (before.partition(&id), now.partition(&id));
            old.zip(new)
                .is_some_and(|(old, new)| new.isr.len() > old.isr.len())
        };
        if now.changed_since(&before).into_iter().any(grows) {
            look_at_copies(&stage);
        }
        before = now;
    }
}

/// The last observed process instance and applied index of each node.
type LastApplied = BTreeMap<usize, (u64, u64)>;

fn look_at_metadata(stage: &Stage, node: &Node, last: &mut LastApplied) {
    let state = node.coordinator.cluster_state();
    let applied = state.applied().get();
    let before = last.insert(node.number, (node.life, applied));
    if before == Some((node.life, applied)) {
        return;
    }
    if before.is_some_and(|(life, before)| life == node.life && applied < before) {
        let detail = format!("node {} at {applied}, after {before:?}", node.number + 1);
        stage.violate("what is applied stays applied", detail);
    }
    let words = [node.life, applied, state.hash()];
    stage.trace().note(Event::State, &words);
    let checked = stage.history().on_hash(applied, state.hash());
    if let Err(detail) = checked {
        stage.violate("equal index, equal metadata", detail);
    }
    for record in state.partitions() {
        let checked = stage.history().on_record(record);
        match checked {
            Ok(Some(marks)) => {
                marks.into_iter().for_each(|mark| stage.mark(mark));
                stage.tell(format!(
                    "{} epoch {}.{} leader {:?} isr {:?} elr {:?}",
                    stage.label(record.id),
                    record.leader_epoch,
                    record.partition_epoch,
                    record.leader.map(BrokerId::get),
                    numbers(&record.isr),
                    numbers(&record.elr),
                ));
            }
            Ok(None) => {}
            Err(detail) => stage.violate("one record per partition epoch", detail),
        }
    }
}

fn look_at_raft(stage: &Stage, node: &Node) {
    let status = node.coordinator.raft_status();
    if status.state == RaftState::Leader {
        let checked = stage
            .history()
            .on_raft_leader(status.term.get(), node.number);
        if let Err(detail) = checked {
            stage.violate("one Raft leader per term", detail);
        }
    }
}

/// The last observed process instance and log end of each replica.
type LastEnds = BTreeMap<(usize, PartitionId), (u64, Offset)>;

fn look_at_replicas(stage: &Stage, node: &Node, ends: &mut LastEnds) {
    let (Some(replication), Some(local)) = (
        node.coordinator.replication(),
        node.coordinator.session().local,
    ) else {
        return;
    };
    for status in replication.statuses() {
        let checked = stage.history().on_status(local.id, &status);
        if let Err((invariant, detail)) = checked {
            stage.violate(invariant, detail);
        }
        if status.role == ReplicaRole::Offline {
            stage.mark(Mark::LogOffline);
        }
        let key = (node.number, status.partition);
        let before = ends.insert(key, (node.life, status.log_end));
        if before.is_some_and(|(life, end)| life == node.life && status.log_end < end) {
            stage.mark(Mark::LogCut);
        }
    }
}

fn numbers(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|broker| broker.get()).collect()
}
