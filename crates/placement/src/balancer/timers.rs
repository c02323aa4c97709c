//! What the balancer remembers between two plans: since when something has been so.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{BrokerId, Gather as _, MoveReason, PartitionId};

use super::model::Model;
use super::{Condition, Settings, Transfer};

/// How long a node counts as restarting after it has come up, unless the fill delay is shorter.
const RESTART_TIME: Duration = Duration::from_secs(60);

/// How long a node gets to return or to catch up, unless the repair delay is shorter.
const PATIENCE: Duration = Duration::from_secs(60);

/// How long the target of a stalled copy is the last choice.
const DOUBT_TIME: Duration = Duration::from_secs(60 * 60);

pub(super) fn restart_time(settings: &Settings) -> Duration {
    RESTART_TIME.min(settings.fill_delay)
}

pub(super) fn patience(settings: &Settings) -> Duration {
    PATIENCE.min(settings.repair_delay)
}

/// A running copy at the last look.
#[derive(Debug, Clone, Copy)]
struct Progress {
    bytes_left: u64,
    gained_at: Duration,
}

/// The time since which a condition has held for each node.
#[derive(Debug, Clone, Default)]
pub(super) struct Since(BTreeMap<BrokerId, Duration>);

impl Since {
    /// Keeps the timers of `nodes`, and starts the missing ones.
    pub(super) fn update(&mut self, now: Duration, nodes: impl Iterator<Item = BrokerId>) {
        let timer = |node| (node, self.0.get(&node).copied().unwrap_or(now));
        self.0 = nodes.map(timer).gather();
    }

    /// The rest of `delay`, or `None` if the condition does not hold.
    pub(super) fn left(&self, node: BrokerId, now: Duration, delay: Duration) -> Option<Duration> {
        let since = self.0.get(&node)?;
        Some(delay.saturating_sub(now.saturating_sub(*since)))
    }

    pub(super) fn has_passed(&self, node: BrokerId, now: Duration, delay: Duration) -> bool {
        self.left(node, now, delay) == Some(Duration::ZERO)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Timers {
    pub(super) down: Since,
    pub(super) up: Since,
    /// The nodes that have gone down, and have not stayed up since.
    pub(super) unsteady: Since,
    /// The automatic copies, by partition and target.
    copies: BTreeMap<(PartitionId, BrokerId), Progress>,
    /// When a copy to each node last stalled.
    stalls: BTreeMap<BrokerId, Duration>,
    /// The nodes that lack much of their share.
    pub(super) short: Since,
    pub(super) hot: Since,
    /// When an outage was last seen.
    pub(super) outage: Option<Duration>,
    /// When each node was last seen to give a replica away.
    pub(super) gave: BTreeMap<BrokerId, Duration>,
    /// When each resting partition was last seen to move.
    rests: BTreeMap<PartitionId, Duration>,
}

impl Timers {
    pub(super) fn observe(&mut self, model: &Model<'_>) {
        let (now, nodes) = (model.now, &model.cluster.nodes);
        let having = |is_down| {
            let matching = nodes
                .iter()
                .filter(move |n| (n.condition == Condition::Down) == is_down);
            matching.map(|node| node.id)
        };
        self.down.update(now, having(true));
        self.up.update(now, having(false));
        for running in &model.cluster.transfers {
            self.moved(now, running.partition, running.from, running.reason);
        }
        self.gave.retain(|node, _| model.index_of(*node).is_some());
        (self.rests).retain(|_, at| now.saturating_sub(*at) < model.settings.rest);
    }

    pub(super) fn moved(
        &mut self,
        now: Duration,
        partition: PartitionId,
        from: Option<BrokerId>,
        reason: Option<MoveReason>,
    ) {
        self.gave.extend(from.map(|from| (from, now)));
        // These two leave no choice, so they say nothing about where the partition belongs.
        if !matches!(reason, Some(MoveReason::Repair | MoveReason::Drain)) {
            self.rests.insert(partition, now);
        }
    }

    pub(super) const fn resting(&self) -> &BTreeMap<PartitionId, Duration> {
        &self.rests
    }

    /// Follows the nodes that keep going down and the copies that stand still, and marks their nodes.
    pub(super) fn judge(&mut self, model: &mut Model<'_>) {
        self.follow_copies(model);
        let mut unsteady = Vec::new();
        for load in &mut model.nodes {
            let id = load.node.id;
            load.is_settled = self
                .up
                .has_passed(id, model.now, restart_time(model.settings));
            load.is_doubtful = self.stalls.contains_key(&id);
            load.is_awaited = load.node.weight > 0
                && !load.held.is_empty()
                && matches!(load.node.condition, Condition::Down | Condition::Unfit);
            let is_back = self.up.has_passed(id, model.now, patience(model.settings));
            if load.node.condition == Condition::Down
                || self.unsteady.0.contains_key(&id) && !is_back
            {
                load.is_unsteady =
                    self.unsteady
                        .has_passed(id, model.now, patience(model.settings));
                unsteady.push(id);
            }
        }
        self.unsteady.update(model.now, unsteady.into_iter());
    }

    fn follow_copies(&mut self, model: &Model<'_>) {
        let before = std::mem::take(&mut self.copies);
        let now = model.now;
        self.stalls
            .retain(|_, at| now.saturating_sub(*at) < DOUBT_TIME);
        if model.cluster.is_paused || model.cluster.transfers.is_empty() {
            return;
        }
        let without_source = model
            .cluster
            .partitions
            .iter()
            .filter(|p| p.in_sync.is_empty());
        let idle: BTreeSet<PartitionId> = without_source.map(|p| p.id).gather();
        for running in &model.cluster.transfers {
            if !running.reason.is_some_and(MoveReason::is_automatic)
                || idle.contains(&running.partition)
            {
                continue;
            }
            let key = (running.partition, running.to);
            let gained_at = match before.get(&key) {
                Some(last) if running.bytes_left >= last.bytes_left => last.gained_at,
                _ => now,
            };
            self.copies.insert(
                key,
                Progress {
                    bytes_left: running.bytes_left,
                    gained_at,
                },
            );
            if self.is_stalled(model, running) {
                self.stalls.insert(running.to, now);
            }
        }
    }

    pub(super) fn is_stalled(&self, model: &Model<'_>, running: &Transfer) -> bool {
        let limit = model.settings.repair_delay.max(PATIENCE);
        let progress = self.copies.get(&(running.partition, running.to));
        progress.is_some_and(|last| model.now.saturating_sub(last.gained_at) >= limit)
    }
}
