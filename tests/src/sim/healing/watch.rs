//! Records the moves and demotions, and checks the invariants that hold in every scenario.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{BrokerId, MoveReason, PartitionId, PartitionState};
use rivven_metadata::ClusterState;

use super::run::{Run, SPARE};

const INTERVAL: Duration = Duration::from_millis(50);

/// A node stops taking records at this use of its disk, in percent.
const FULL_PERCENT: u64 = 95;

#[derive(Debug, Clone, Copy)]
pub(super) struct NewReplica {
    pub(super) partition: PartitionId,
    pub(super) to: BrokerId,
    /// `None` if the copy ended between two looks.
    pub(super) reason: Option<MoveReason>,
}

/// What the balancer has done.
#[derive(Debug, Clone, Default)]
pub(super) struct Seen {
    pub(super) copies: Vec<NewReplica>,
    /// The changes of a preferred leader that were not part of a copy.
    pub(super) leaders: Vec<PartitionId>,
    pub(super) demotions: Vec<BrokerId>,
    /// When a move was last seen, in simulated milliseconds.
    pub(super) moved_at: u64,
    /// Once the cluster has come to rest: the milliseconds that it took to become whole.
    pub(super) rested: Option<u64>,
}

pub(super) async fn watch(run: Arc<Run>) {
    let mut before: Option<Arc<ClusterState>> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        check_machines(&run);
        let Some(now) = run.state() else {
            continue;
        };
        if now.reassignments().next().is_some() {
            run.seen().moved_at = run.ctx.millis();
        }
        match &before {
            Some(before) if before.applied() >= now.applied() => continue,
            Some(before) => compare(&run, before, &now),
            None => {}
        }
        before = Some(now);
    }
}

fn check_machines(run: &Run) {
    for node in run.ctx.running() {
        let failure = node.coordinator.watch_failure().borrow().clone();
        let detail = || format!("node {}: {failure:?}", node.number + 1);
        run.require("no node fails", failure.is_none(), detail);
    }
    for (n, room) in (0..=SPARE).filter_map(|n| Some((n, run.room(n)?))) {
        let is_full = (room.total - room.free) * 100 >= room.total * FULL_PERCENT;
        run.require("no disk fills", !is_full, || {
            format!("node {}: {room:?}", n + 1)
        });
    }
}

fn compare(run: &Run, before: &ClusterState, now: &ClusterState) {
    let demoted = now.slow_brokers().filter(|(id, _)| !before.is_slow(*id));
    for (broker, ailment) in demoted {
        run.ctx
            .log(format!("broker {broker} is demoted: {ailment:?}"));
        run.ctx.count("demotions");
        run.seen().demotions.push(broker);
    }
    for new in now.partitions() {
        if let Some(old) = before.partition(&new.id) {
            note_moves(run, (before, old), (now, new));
            let counts = [before.settled_replicas(old), now.settled_replicas(new)].map(<[_]>::len);
            let detail = || format!("{old:?} has become {new:?}");
            run.require(
                "the replication factor stays",
                counts[0] == counts[1],
                detail,
            );
        }
    }
}

type Of<'a> = (&'a ClusterState, &'a PartitionState);

fn note_moves(run: &Run, (before, old): Of<'_>, (now, new): Of<'_>) {
    let (partition, label) = (new.id, run.ctx.label(new.id));
    for to in new
        .replicas
        .iter()
        .copied()
        .filter(|id| !old.is_replica(*id))
    {
        let reason = now.move_reason(&partition);
        run.ctx
            .log(format!("{label} is copied to broker {to}: {reason:?}"));
        run.ctx.count("copies");
        let mut seen = run.seen();
        seen.copies.push(NewReplica {
            partition,
            to,
            reason,
        });
        seen.moved_at = run.ctx.millis();
    }
    let is_copying = [before, now]
        .iter()
        .any(|s| s.reassignment(&partition).is_some());
    if !is_copying && new.replicas[0] != old.replicas[0] && old.is_replica(new.replicas[0]) {
        run.ctx
            .log(format!("{label} prefers broker {}", new.replicas[0]));
        run.ctx.count("leader moves");
        let mut seen = run.seen();
        seen.leaders.push(partition);
        seen.moved_at = run.ctx.millis();
    }
}

/// Requires that the balancer has moved nothing so far. In any mode, the controller also evens out the
/// numbers of leaders of the topics that it has placed, so only the leaders of other topics count.
pub(super) fn nothing_has_moved(run: &Run, invariant: &'static str) -> Option<()> {
    let seen = run.seen().clone();
    let state = run.state()?;
    let is_placed = |id: &PartitionId| {
        (state.topic_by_id(&id.topic)).is_some_and(|topic| topic.placement.is_some())
    };
    let is_still = seen.copies.is_empty() && seen.leaders.iter().all(is_placed);
    run.require(invariant, is_still, || format!("{seen:?}"))
}

/// Whether every partition has all its replicas in sync, and no node is demoted.
pub(super) fn is_whole(run: &Run) -> bool {
    run.state().is_some_and(|state| {
        let is_in_sync = |p: &PartitionState| {
            p.isr.len() == p.replicas.len() && p.isr.iter().all(|id| state.is_active(*id))
        };
        let is_slow = state.slow_brokers().any(|(id, _)| state.is_active(id));
        !is_slow && state.reassignments().next().is_none() && state.partitions().all(is_in_sync)
    })
}
