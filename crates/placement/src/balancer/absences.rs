//! Measures how long each replica has been out of sync, and decides which ones count as lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{BrokerId, Gather as _, MoveReason, PartitionId};

use super::model::{Freedom, Model};
use super::timers::{Timers, patience};
use super::{Absence, Condition, Hold};

/// An absence is stored after the repair delay divided by this, so that a quick restart stores nothing.
const STORE_DIVISOR: u32 = 15;

/// A balancer watches a replica for at least the repair delay divided by this, whatever is stored. The
/// whole cluster may have been stopped, or the stored time may be from a wrong clock.
const WATCH_DIVISOR: u32 = 15;

type Replica = (PartitionId, BrokerId);

#[derive(Debug, Clone, Copy)]
struct Timer {
    /// When this balancer first saw the replica out of sync.
    seen_at: Duration,
    /// How long it had been so by then.
    inherited: Duration,
    /// It is not repaired before this time.
    spared_until: Duration,
    is_stored: bool,
}

impl Timer {
    const fn time(&self, now: Duration) -> Duration {
        self.inherited
            .saturating_add(now.saturating_sub(self.seen_at))
    }
}

/// A replica that is out of sync, and that no copy replaces yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lack {
    partition: usize,
    node: usize,
    /// The time until it counts as lost.
    left: Duration,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Absences(BTreeMap<Replica, Timer>);

impl Absences {
    /// Updates the timers, and proposes those that are worth storing.
    pub(super) fn observe(&mut self, model: &mut Model<'_>, timers: &Timers) -> Vec<Lack> {
        let cluster = model.cluster;
        let delay = model.settings.repair_delay;
        let stored = cluster
            .absences
            .iter()
            .map(|a| ((a.partition, a.node), a.time));
        let stored: BTreeMap<Replica, Duration> = stored.gather();
        let copied: BTreeSet<Replica> = cluster
            .transfers
            .iter()
            .map(|t| (t.partition, t.to))
            .gather();
        let before = std::mem::take(&mut self.0);
        // If a copy is cancelled, the replica that it was to replace must not wait anew.
        for replica in cluster
            .transfers
            .iter()
            .filter_map(|t| Some((t.partition, t.from?)))
        {
            if let Some(timer) = before.get(&replica) {
                self.0.insert(replica, *timer);
            }
        }
        let mut lacks = Vec::new();
        for (partition, known) in cluster.partitions.iter().enumerate() {
            if model.freedom[partition] == Freedom::Free {
                continue;
            }
            for node in model.replicas[partition].clone() {
                let id = model.nodes[node].node.id;
                let replica = (known.id, id);
                if known.in_sync.contains(&id) || copied.contains(&replica) {
                    continue;
                }
                let mut timer = resume(model, before.get(&replica), stored.get(&replica).copied());
                let time = timer.time(model.now);
                if !timer.is_stored && time >= delay / STORE_DIVISOR {
                    model
                        .proposal
                        .absences
                        .push(Absence::new(known.id, id, time));
                }
                let holder = model.nodes[node].node;
                if time >= delay && holder.condition == Condition::Down && !holder.is_in_maintenance
                {
                    model.nodes[node].is_awaited = false;
                }
                if let Some(left) = time_left(model, timers, partition, node, &mut timer) {
                    lacks.push(Lack {
                        partition,
                        node,
                        left,
                    });
                }
                self.0.insert(replica, timer);
            }
        }
        lacks
    }
}

fn resume(model: &Model<'_>, known: Option<&Timer>, stored: Option<Duration>) -> Timer {
    let is_stored = stored.is_some();
    match known {
        Some(timer) if is_stored || !timer.is_stored => Timer {
            is_stored,
            ..*timer
        },
        // If a stored absence is gone, the replica has been in sync between two plans.
        _ => Timer {
            seen_at: model.now,
            inherited: stored.unwrap_or_default(),
            spared_until: model.now + model.settings.repair_delay / WATCH_DIVISOR,
            is_stored,
        },
    }
}

/// The time until a replica counts as lost, or `None` if no repair is in sight.
fn time_left(
    model: &mut Model<'_>,
    timers: &Timers,
    partition: usize,
    node: usize,
    timer: &mut Timer,
) -> Option<Duration> {
    let known = &model.cluster.partitions[partition];
    let holder = model.nodes[node].node;
    let now = model.now;
    let delay = model.settings.repair_delay;
    let patience = patience(model.settings);
    let is_kept_out = holder.is_demoted
        && holder.condition != Condition::Down
        && !timers
            .unsteady
            .has_passed(holder.id, now, delay.saturating_add(patience));
    if known.in_sync.is_empty() {
        model.hold(MoveReason::Repair, node, Hold::NoSource(known.id));
    }
    if known.in_sync.is_empty() || is_kept_out || holder.is_in_maintenance {
        // It cannot join now, so it gets some time for that afterwards.
        timer.spared_until = now + patience;
        return None;
    }
    if holder.condition == Condition::Draining {
        return None;
    }
    // A node that has just returned may catch up. One in a crash loop is repaired while it is down.
    let returning = timers.up.left(holder.id, now, patience).unwrap_or_default();
    let spared = timer.spared_until.saturating_sub(now);
    Some(
        delay
            .saturating_sub(timer.time(now))
            .max(returning)
            .max(spared),
    )
}

/// The lost replicas, as partitions and nodes. The proposal says how long the others wait, which is at
/// least `grace`.
pub(super) fn overdue(
    model: &mut Model<'_>,
    lacks: &[Lack],
    grace: Duration,
) -> Vec<(usize, usize)> {
    let mut lost = Vec::new();
    let mut waiting: BTreeMap<usize, Duration> = BTreeMap::new();
    for lack in lacks {
        let left = lack.left.max(grace);
        let known = &model.cluster.partitions[lack.partition];
        if !left.is_zero() {
            let soonest = waiting.entry(lack.node).or_insert(left);
            *soonest = left.min(*soonest);
        } else if known.bytes.is_none() {
            model.hold(MoveReason::Repair, lack.node, Hold::UnknownSize(known.id));
        } else {
            model.nodes[lack.node].is_doubtful = true;
            lost.push((lack.partition, lack.node));
        }
    }
    for (node, left) in waiting {
        model.delay(MoveReason::Repair, node, left);
    }
    lost
}
