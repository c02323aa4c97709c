//! Lets a new replica of a reassignment fetch only while it fits on this node's disk, and throttles
//! the copies of automatic moves.
//!
//! The node that receives the replica decides, because it alone knows its free space exactly. The rule
//! therefore holds for every reassignment, whoever has started it and at every metadata level.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{Arrange as _, BrokerId, MoveReason, PartitionId, RpcError};
use rivven_isr::ReplicationManager;
use rivven_metadata::ClusterState;
use rivven_placement::balancer::Disk;

use super::Request;
use super::{call, reporter};
use crate::environment::blocking;
use crate::load::admission::{Candidate, additions};
use crate::load::messages::{MAX_COPIES, Sizes, Usage};
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// How often running copies are checked, and how soon a new one is.
const INTERVAL: Duration = Duration::from_millis(500);
const MIN_PAUSE: Duration = Duration::from_millis(20);

const DEADLINE: Duration = Duration::from_secs(2);

/// The partitions that `own` is to copy, with the use of its disk up to which each may start.
fn incoming(state: &ClusterState, own: BrokerId) -> impl Iterator<Item = (PartitionId, u64)> {
    let limit = move |id: PartitionId, from: Option<BrokerId>| {
        let is_repair = state.move_reason(&id) == Some(MoveReason::Repair);
        if is_repair || from.is_some_and(|from| !state.is_active(from)) {
            Disk::HARD_LIMIT_PERCENT
        } else {
            state.balancer_options().disk_limit_percent
        }
    };
    let mine = additions(state).filter(move |(_, _, to)| *to == own);
    mine.map(move |(id, from, _)| (id, limit(id, from)))
}

/// Runs until the node stops.
pub(crate) async fn run(node: ClusterCoordinator, replication: ReplicationManager) {
    let (copies, own) = (&node.inner.balancer.copies, replication.node_id());
    let mut states = node.watch_cluster_state();
    loop {
        let state = Arc::clone(&states.borrow_and_update());
        let mut wanted: Vec<(PartitionId, u64)> = incoming(&state, own).collect();
        if wanted.is_empty() {
            match states.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        // Running copies keep their place, and lost replicas come before the others.
        let admitted = lock(&copies.0).admitted.clone();
        wanted
            .arrange_by_key(|(id, percent)| (!admitted.contains(id), std::cmp::Reverse(*percent)));
        wanted.truncate(MAX_COPIES);
        let is_known = decide(&node, &replication, &state, &wanted).await;
        copies.enforce(&node.context().state, &replication);
        tokio::time::sleep(MIN_PAUSE).await;
        // A leader may open a new partition only a moment after this node has asked.
        let pause = if is_known { INTERVAL } else { INTERVAL / 5 };
        let _is_unchanged = tokio::time::timeout(pause, states.changed()).await;
    }
}

/// Returns whether the sizes of all `wanted` partitions are known.
async fn decide(
    node: &ClusterCoordinator,
    replication: &ReplicationManager,
    state: &ClusterState,
    wanted: &[(PartitionId, u64)],
) -> bool {
    let mut by_leader: BTreeMap<BrokerId, Vec<PartitionId>> = BTreeMap::new();
    for (id, _) in wanted {
        if let Some(leader) = state.partition(id).and_then(|partition| partition.leader) {
            by_leader.entry(leader).or_default().push(*id);
        }
    }
    let replies = join_all(
        by_leader
            .iter()
            .map(|(leader, ids)| ask(node, state, *leader, ids)),
    )
    .await;

    // The free space is read after the logs' sizes, so that no copied byte is missing from both.
    let candidate = |&(id, percent): &(PartitionId, u64)| Candidate {
        id,
        percent,
        copied: replication.status(id).map_or(0, |status| status.size_bytes),
    };
    let candidates: Vec<Candidate> = wanted.iter().map(candidate).collect();
    let (vfs, dir) = (
        Arc::clone(&node.ports().vfs),
        node.config().data_dir.join("logs"),
    );
    let room = blocking::run(&node.ports().io, "rivven-room", move || vfs.room(&dir)).await;
    let room = room
        .ok()
        .and_then(Result::ok)
        .flatten()
        .or_else(|| replication.disk_room());
    let reserve = replication.config().disk_reserve_bytes;
    let disk = room.map(|room| reporter::usable(room, replication.log_bytes(), reserve));

    let mut decided = lock(&node.inner.balancer.copies.0);
    let lags = replies.iter().flatten().any(|sizes| sizes.followers_lag);
    decided.backoff.adjust(node.now(), lags);
    for (ids, sizes) in by_leader.values().zip(replies) {
        let usages = ids
            .iter()
            .zip(sizes.into_iter().flat_map(|sizes| sizes.usages));
        decided
            .usages
            .extend(usages.filter_map(|(id, usage)| Some((*id, usage?))));
    }
    decided.admit(node.now(), &candidates, disk);
    by_leader
        .values()
        .flatten()
        .all(|id| decided.usages.contains_key(id))
}

async fn ask(
    node: &ClusterCoordinator,
    state: &ClusterState,
    leader: BrokerId,
    ids: &[PartitionId],
) -> Option<Sizes> {
    let name = &state.broker(leader)?.info.name;
    let request = |returns| Request::Sizes(ids.to_vec(), returns);
    match call(node, name, request, DEADLINE).await {
        // An older leader tells no size. Such a copy starts below the limit, and stops at `STOP_PERCENT`.
        Err(RpcError::UnknownKind { .. }) => Some(Sizes {
            usages: vec![Some(Usage::default()); ids.len()],
            followers_lag: false,
        }),
        sizes => sizes.ok(),
    }
}

/// The leader's response to [`Request::Sizes`].
pub(super) fn sizes(node: &ClusterCoordinator, ids: &[PartitionId]) -> Sizes {
    let slow = crate::load::settings(node.config(), &node.cluster_state()).slow_round_trip;
    let measured = lock(&node.inner.balancer.measurements);
    let usage = |id: &PartitionId| {
        Some(Usage {
            bytes: node.replicas().manager()?.status(*id)?.size_bytes,
            rate_in: measured.rates_in.get(id).copied().unwrap_or(0),
            rate_out: 0,
        })
    };
    Sizes {
        usages: ids.iter().take(MAX_COPIES).map(usage).collect(),
        followers_lag: measured.followers_lag(slow),
    }
}
