//! What the balancer remembers between two plans: since when something has been so.

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{BrokerId, Gather as _, MoveReason, PartitionId};

use super::model::Model;
use super::{Condition, Obstacle};

/// How long a node counts as restarting after it has come up, unless the fill delay is shorter.
const RESTART_TIME: Duration = Duration::from_secs(60);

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

    /// Why only repairs may run now, if that is so.
    pub(super) fn hindrance(&self, model: &Model<'_>) -> Option<Obstacle> {
        let (cluster, settings, now) = (model.cluster, model.settings, model.now);
        if let Some(weak) = (cluster.partitions.iter()).find(|p| p.in_sync.len() < p.min_in_sync) {
            return Some(Obstacle::UnderMinIsr { example: weak.id });
        }
        let is_outage = |obstacle: &Obstacle| matches!(obstacle, Obstacle::Outage { .. });
        let has_outage = model.proposal.obstacles.iter().any(is_outage);
        let restart_time = RESTART_TIME.min(settings.fill_delay);
        let restarting = model.nodes.iter().find(|load| match load.node.condition {
            Condition::Down if load.held.is_empty() => false,
            Condition::Down => {
                has_outage
                    || !self
                        .down
                        .has_passed(load.node.id, now, settings.repair_delay)
            }
            _ => !self.up.has_passed(load.node.id, now, restart_time),
        });
        let restarting = restarting.map(|load| Obstacle::Restarting { node: load.node.id });
        restarting.or_else(|| cluster.is_upgrading.then_some(Obstacle::Upgrading))
    }
}
