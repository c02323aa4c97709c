//! Joins the metadata and the nodes' reports into the input of the policy.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{
    BrokerId, FencedState, Gather as _, MonoTime, PartitionId, PartitionState,
};
use rivven_metadata::{BrokerRecord, ClusterState, MetadataLevel};
use rivven_placement::balancer::{Cluster, Condition, Disk, Node, Partition, Transfer};

use crate::controller::layout::{Sizes, still_draining};
use crate::load::admission::additions;
use crate::load::reports::Loads;

/// `sizes` has what the heartbeats carry, which is all that an older broker reports.
pub(super) fn cluster(
    state: &ClusterState,
    loads: &Loads,
    sizes: &Sizes,
    now: MonoTime,
) -> Cluster {
    let size = |id: &PartitionId| {
        let reported = loads.of_partition(id).map(|usage| usage.bytes);
        reported.or_else(|| sizes.known.get(id).copied())
    };
    // What each broker must have on its disk by now. Its last report may be from before a copy ended.
    let mut stored: BTreeMap<BrokerId, u64> = BTreeMap::new();
    let describe = |record: &PartitionState| {
        let (id, usage) = (
            record.id,
            loads.of_partition(&record.id).unwrap_or_default(),
        );
        let mut partition = Partition::new(id, state.settled_replicas(record), 0);
        partition.in_sync.clone_from(&record.isr);
        partition.min_in_sync = record.effective_min_isr();
        (partition.bytes, partition.rate_in, partition.rate_out) =
            (size(&id), usage.rate_in, usage.rate_out);
        let is_operators = state.reassignment(&id).is_some() && state.move_reason(&id).is_none();
        partition.is_pinned = is_operators || state.is_pinned(id.topic);
        for broker in &record.isr {
            *stored.entry(*broker).or_default() += partition.bytes.unwrap_or(0);
        }
        partition
    };
    let mut cluster = Cluster::new([], state.partitions().map(describe));
    for (id, from, to) in additions(state) {
        let (copied, missing) = loads.of_copy(&id, to);
        *stored.entry(to).or_default() += copied;
        // An operator's copy that waits for space must not keep smaller ones from starting.
        let is_held = missing > 0 && state.move_reason(&id).is_none();
        let left = size(&id)
            .filter(|_| !is_held)
            .map_or(0, |size| size.saturating_sub(copied));
        (cluster.transfers).push(Transfer::new(id, from, to, state.move_reason(&id), left));
    }
    let is_listed =
        |b: &&BrokerRecord| b.state != FencedState::Removed || state.replica_count(b.id) > 0;
    for broker in state.brokers().filter(is_listed) {
        let stored = stored.get(&broker.id).copied().unwrap_or(0);
        let mut node = node(state, loads, now, broker, stored);
        if node.condition == Condition::Up
            && sizes.low_disks.contains(&broker.id)
            && node.disk.is_none()
        {
            node.condition = Condition::Unfit;
        }
        cluster.nodes.push(node);
    }
    let reports = state
        .brokers()
        .filter_map(|broker| loads.of_node(now, broker));
    cluster.is_upgrading = reports
        .map(|report| &report.version)
        .gather::<BTreeSet<_>>()
        .len()
        > 1;
    // A drain that has only partitions without a leader left may never end.
    let can_drain = |broker| state.partitions_of(broker).any(|p| p.leader.is_some());
    cluster.is_operator_at_work =
        state.is_rebalancing() || still_draining(state).into_iter().any(can_drain);
    cluster.is_paused = state.balancer_options().is_paused;
    cluster
}

fn node(
    state: &ClusterState,
    loads: &Loads,
    now: MonoTime,
    broker: &BrokerRecord,
    stored: u64,
) -> Node {
    let (mut node, report) = (Node::new(broker.id), loads.of_node(now, broker));
    (node.rack, node.weight) = (broker.info.rack.clone(), broker.info.weight);
    let reports = state.levels_of(broker.id).max >= MetadataLevel::ELEVENTH;
    node.condition = if state.is_draining(broker.id) {
        Condition::Draining
    } else if !broker.is_active() {
        Condition::Down
    } else if !state.may_lead(broker.id) || reports && report.is_none() {
        Condition::Unfit
    } else {
        Condition::Up
    };
    node.is_demoted = state.is_slow(broker.id);
    node.is_in_maintenance = state.is_in_maintenance(broker.id);
    node.disk = report.and_then(|report| {
        let (used, capacity) = report.disk?;
        let unreported = stored.saturating_sub(report.log_bytes);
        Some(Disk::new(used.saturating_add(unreported), capacity))
    });
    node
}
