//! What the controller knows beyond the metadata: the nodes' reports, and its latest conclusions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rivven_core_types::{
    Ailment, BrokerId, MonoTime, MoveReason, NodeName, PartitionId, PartitionMap,
};
use rivven_metadata::{BrokerRecord, ClusterState};
use rivven_placement::balancer::Obstacle;

use super::messages::{Report, Usage};

/// A report is fresh for this long. It is several intervals even where heartbeats are rare.
const FRESH: Duration = Duration::from_secs(12);

/// The time over which rates are smoothed is the hot delay divided by this. Even a large burst has
/// faded before that delay ends.
const SMOOTHING_DIVISOR: u32 = 20;

/// A move that has not started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Planned {
    pub(crate) partition: PartitionId,
    pub(crate) from: Option<BrokerId>,
    pub(crate) to: BrokerId,
    pub(crate) reason: MoveReason,
    /// `None` for a leadership.
    pub(crate) bytes: Option<u64>,
}

/// The rest of a plan, and what it waits for.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outlook {
    pub(crate) planned: Vec<Planned>,
    pub(crate) obstacles: Vec<Obstacle>,
}

#[derive(Debug, Default)]
pub(crate) struct Loads {
    nodes: BTreeMap<BrokerId, (MonoTime, Report)>,
    partitions: PartitionMap<(MonoTime, Usage)>,
    /// Of the balancer's own goals.
    pub(crate) automatic: Outlook,
    /// Of an operator's drain or rebalance.
    pub(crate) requested: Outlook,
    /// The slow nodes, whether or not they are demoted.
    pub(crate) slow: BTreeMap<BrokerId, Ailment>,
    /// The leaders that have asked to give way since the last triage.
    pub(crate) starving: BTreeSet<BrokerId>,
}

/// Moves `old` towards `new`, by the share that `elapsed` has of `elapsed` and `period` together.
fn smoothed(old: u64, new: u64, elapsed: Duration, period: Duration) -> u64 {
    let (elapsed, period) = (elapsed.as_millis(), period.as_millis().max(1));
    let mixed = (u128::from(old) * period + u128::from(new) * elapsed) / (period + elapsed);
    u64::try_from(mixed).unwrap_or(u64::MAX)
}

impl Loads {
    pub(crate) fn record(
        &mut self,
        now: MonoTime,
        sender: &NodeName,
        mut report: Report,
        state: &ClusterState,
    ) {
        let broker = state.broker(report.broker);
        if !broker.is_some_and(|b| b.info.name == *sender && b.node_epoch == report.node_epoch) {
            return;
        }
        let period = state.balancer_options().hot_delay / SMOOTHING_DIVISOR;
        for (id, mut usage) in std::mem::take(&mut report.led) {
            if state
                .partition(&id)
                .is_none_or(|p| p.leader != Some(report.broker))
            {
                continue;
            }
            if let Some((at, old)) = self.partitions.get(&id) {
                usage.rate_in = smoothed(old.rate_in, usage.rate_in, now.since(*at), period);
                usage.rate_out = smoothed(old.rate_out, usage.rate_out, now.since(*at), period);
            }
            self.partitions.insert(id, (now, usage));
        }
        if self.partitions.len() > state.partition_count() {
            let gone: Vec<_> = (self.partitions.keys())
                .filter(|id| state.partition(id).is_none())
                .collect();
            for id in gone {
                self.partitions.remove(&id);
            }
        }
        self.nodes.insert(report.broker, (now, report));
    }

    /// The latest report of the broker's current process, if it is fresh.
    pub(crate) fn of_node(&self, now: MonoTime, broker: &BrokerRecord) -> Option<&Report> {
        let (at, report) = self.nodes.get(&broker.id)?;
        (report.node_epoch == broker.node_epoch && now.since(*at) <= FRESH).then_some(report)
    }

    pub(crate) fn of_partition(&self, id: &PartitionId) -> Option<Usage> {
        self.partitions.get(id).map(|(_, usage)| *usage)
    }

    /// The bytes that `to` has copied of a new replica, and those that its disk lacks for it.
    pub(crate) fn of_copy(&self, id: &PartitionId, to: BrokerId) -> (u64, u64) {
        let copies = self
            .nodes
            .get(&to)
            .into_iter()
            .flat_map(|(_, report)| &report.copies);
        let found = copies.into_iter().find(|copy| copy.partition == *id);
        found.map_or((0, 0), |copy| (copy.copied, copy.missing))
    }

    /// A copy of the reports, so that planning does not hold up new ones.
    pub(crate) fn reports(&self) -> Self {
        Self {
            nodes: self.nodes.clone(),
            partitions: self.partitions.clone(),
            ..Self::default()
        }
    }
}
