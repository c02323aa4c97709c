//! What the balancer does and why, for an operator.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{Ailment, Arrange as _, BrokerId, MonoTime, MoveReason, PartitionId};
use rivven_metadata::{ClusterState, MetadataLevel};
use serde::{Deserialize, Serialize};

use super::{maintenance, wording};
use crate::controller::names::Names;
use crate::load::admission::additions;
use crate::load::messages::Report;
use crate::load::reports::{Loads, Planned};
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// Maximum number of entries in each list of a status.
const MAX_LISTED: usize = 20;

/// The controller's view of all moves. It serializes to the JSON of `GET /balancer`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BalancerStatus {
    /// `off`, `advise` or `auto`.
    pub mode: String,
    /// Whether the balancer is paused.
    pub is_paused: bool,
    /// The first 20 running copies, including those of operators.
    pub running: Vec<BalancerMove>,
    /// The number of running copies.
    pub running_count: usize,
    /// The first 20 moves that have not started. With the mode `advise`, they are the advice.
    pub planned: Vec<BalancerMove>,
    /// The number of moves that have not started.
    pub planned_count: usize,
    /// The bytes that the running and the planned moves have yet to copy.
    pub bytes_left: u64,
    /// An estimate of the time until they are done. `None` if nothing is to copy, or nothing may.
    pub seconds_left: Option<u64>,
    /// The first 20 nodes that are much slower than the others.
    pub slow: Vec<SlowNode>,
    /// The first 20 reasons for which something does not move.
    pub waits: Vec<BalancerWait>,
}

/// The move of a replica or of a leadership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BalancerMove {
    /// The topic, `-` and the index.
    pub partition: String,
    /// The node that gives, unless the partition gains a replica.
    pub from: Option<String>,
    /// The node that takes.
    pub to: String,
    /// The name of a [`MoveReason`], or `operator` for an explicit reassignment.
    pub reason: String,
    /// Whether only the leadership moves.
    pub is_leadership: bool,
    /// The size of the replica, if it is known.
    pub bytes: Option<u64>,
    /// The bytes that have arrived.
    pub copied_bytes: u64,
}

/// A node that runs, but is much slower than the others.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct SlowNode {
    /// The node's name.
    pub node: String,
    /// The name of an [`Ailment`].
    pub ailment: String,
    /// What was measured, as a clause without a full stop.
    pub symptom: String,
    /// Whether the cluster routes around the node.
    pub is_demoted: bool,
}

/// A reason for which something does not move.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct BalancerWait {
    /// `delay`, `outage`, `no_space`, `no_node`, `pinned`, `hot_partition`, `under_min_isr`,
    /// `restarting`, `upgrading`, `operator`, `no_leader`, `unknown_size`, `busy`, `resting`, `racks`,
    /// `disk_limit`, `maintenance` or `no_move`.
    pub code: String,
    /// The nodes that it is about, if any.
    pub nodes: Vec<String>,
    /// The reason in full sentences.
    pub message: String,
    /// Whether a repair or an operator's move cannot go on until somebody acts.
    pub is_stuck: bool,
    /// With `no_space`: the bytes that the node lacks.
    pub missing_bytes: Option<u64>,
}

impl BalancerWait {
    pub(super) fn new(
        code: &str,
        nodes: Vec<String>,
        message: String,
        is_stuck: bool,
        missing_bytes: Option<u64>,
    ) -> Self {
        let code = code.to_owned();
        Self {
            code,
            nodes,
            message,
            is_stuck,
            missing_bytes,
        }
    }
}

pub(super) fn of(node: &ClusterCoordinator) -> BalancerStatus {
    let (state, now, loads) = (
        node.cluster_state(),
        node.now(),
        lock(&node.inner.balancer.loads),
    );
    let (options, names) = (state.balancer_options(), Names(&state));
    let mut status = BalancerStatus {
        mode: options.mode.name().to_owned(),
        is_paused: options.is_paused,
        ..BalancerStatus::default()
    };
    // The bytes that each node will copy without further action of an operator.
    let mut flowing: BTreeMap<BrokerId, u64> = BTreeMap::new();
    let mut held: BTreeMap<BrokerId, (PartitionId, u64, u64)> = BTreeMap::new();
    let mut leaderless = None;
    let may_flow = |reason: Option<MoveReason>| {
        options.may_act() || !reason.is_some_and(MoveReason::is_automatic)
    };
    for (id, from, to) in additions(&state) {
        let ((copied, missing), reason) = (loads.of_copy(&id, to), state.move_reason(&id));
        let bytes = loads.of_partition(&id).map(|usage| usage.bytes.max(copied));
        let left = bytes.map_or(0, |bytes| bytes - copied);
        (status.running_count, status.bytes_left) =
            (status.running_count + 1, status.bytes_left + left);
        if state.partition(&id).is_some_and(|p| p.leader.is_none()) {
            leaderless.get_or_insert(id);
        } else if missing > 0 {
            held.entry(to).or_insert((id, missing, 0)).2 += 1;
        } else if may_flow(reason) {
            *flowing.entry(to).or_default() += left;
        }
        if status.running.len() < MAX_LISTED {
            let described = describe(names, id, from, to, reason);
            status.running.push(BalancerMove {
                bytes,
                copied_bytes: copied,
                ..described
            });
        }
    }
    let outlooks = [&loads.requested, &loads.automatic];
    for step in outlooks
        .iter()
        .flat_map(|outlook| &outlook.planned)
        .filter(|step| is_pending(&state, step))
    {
        let bytes = step.bytes.unwrap_or(0);
        (status.planned_count, status.bytes_left) =
            (status.planned_count + 1, status.bytes_left + bytes);
        if may_flow(Some(step.reason)) {
            *flowing.entry(step.to).or_default() += bytes;
        }
        if status.planned.len() < MAX_LISTED {
            let described = describe(names, step.partition, step.from, step.to, Some(step.reason));
            let is_leadership = step.bytes.is_none();
            status.planned.push(BalancerMove {
                bytes: step.bytes,
                is_leadership,
                ..described
            });
        }
    }
    crate::metrics::BALANCER_BYTES_LEFT
        .get()
        .set(status.bytes_left as f64);
    let rate = |to: &BrokerId| {
        let report = state
            .broker(*to)
            .and_then(|broker| loads.of_node(now, broker));
        let measured = report
            .map(|report| report.copy_rate)
            .filter(|rate| *rate > 0);
        measured.unwrap_or(options.throttled_rate).max(1)
    };
    let slowest = flowing
        .iter()
        .map(|(to, left)| left.div_ceil(rate(to)))
        .max();
    // The limits on concurrent moves may let only some of the targets copy at a time.
    let at_once = flowing.keys().take(status.running_count.max(1)).map(rate);
    let in_turn = (flowing.values().sum::<u64>()).div_ceil(at_once.fold(1, u64::saturating_add));
    status.seconds_left = slowest.map(|slowest| slowest.max(in_turn));

    let slow = loads
        .slow
        .iter()
        .filter(|(broker, _)| state.is_active(**broker))
        .take(MAX_LISTED)
        .map(|(broker, ailment)| SlowNode {
            node: names.node(*broker),
            ailment: ailment.name().to_owned(),
            symptom: symptom(&state, &loads, now, *broker, *ailment),
            is_demoted: state.is_slow(*broker),
        });
    status.slow = slow.collect();
    let held = (held.into_iter())
        .map(|(to, (id, missing, count))| wording::held(names, to, &id, count, missing));
    let obstacles = outlooks.iter().flat_map(|outlook| &outlook.obstacles);
    let in_maintenance = maintenance::times_left(node, &state)
        .into_iter()
        .map(|(broker, left)| wording::maintenance(names, broker, left));
    status.waits = held
        .chain(in_maintenance)
        .chain(obstacles.map(|obstacle| wording::obstacle(names, obstacle)))
        .collect();
    status
        .waits
        .extend(leaderless.map(|id| wording::no_leader(names, &id)));
    if state.level() < MetadataLevel::ELEVENTH {
        let message = "The balancer is off until all nodes are upgraded.".to_owned();
        (status.waits).push(BalancerWait::new(
            "upgrading",
            Vec::new(),
            message,
            false,
            None,
        ));
    }
    status.waits.arrange_by_key(|wait| !wait.is_stuck);
    status.waits.truncate(MAX_LISTED);
    status
}

/// Whether the move has not started since it was planned.
fn is_pending(state: &ClusterState, step: &Planned) -> bool {
    state
        .partition(&step.partition)
        .is_some_and(|partition| match step.bytes {
            Some(_) => !partition.is_replica(step.to),
            None => partition.replicas.first() != Some(&step.to),
        })
}

fn describe(
    names: Names<'_>,
    id: PartitionId,
    from: Option<BrokerId>,
    to: BrokerId,
    reason: Option<MoveReason>,
) -> BalancerMove {
    BalancerMove {
        partition: names.partition(&id),
        from: from.map(|from| names.node(from)),
        to: names.node(to),
        reason: reason.map_or("operator", MoveReason::name).to_owned(),
        ..BalancerMove::default()
    }
}

/// What is slow about a node, with the latest figure if that still shows it.
pub(super) fn symptom(
    state: &ClusterState,
    loads: &Loads,
    now: MonoTime,
    broker: BrokerId,
    ailment: Ailment,
) -> String {
    let report = state
        .broker(broker)
        .and_then(|broker| loads.of_node(now, broker));
    let longest = |report: &Report, peer: Option<BrokerId>| {
        let trips = report
            .round_trips
            .iter()
            .filter(|(other, _)| peer.is_none_or(|peer| peer == *other));
        trips.map(|(_, time)| *time).max()
    };
    let (what, time): (String, Option<Duration>) = match ailment {
        Ailment::Disk => (
            "its disk is slow to sync".to_owned(),
            report.and_then(|report| report.sync),
        ),
        Ailment::Cpu => (
            "its threads wait for a CPU".to_owned(),
            report.and_then(|report| report.cpu_wait),
        ),
        Ailment::Network => (
            "its links to several nodes are slow or lose messages".to_owned(),
            report.and_then(|report| longest(report, None)),
        ),
        Ailment::Link(peer) => (
            format!(
                "its link to {} is slow or loses messages, and either end may be at fault",
                Names(state).node(peer)
            ),
            report.and_then(|report| longest(report, Some(peer))),
        ),
        Ailment::Replication => (
            "its followers get no records from it, although they are well".to_owned(),
            None,
        ),
        _ => ("it keeps losing its session".to_owned(), None),
    };
    match time.filter(|time| *time >= state.balancer_options().slow_latency / 4) {
        Some(time) => format!("{what} (lately {} ms)", time.as_millis()),
        None => what,
    }
}
