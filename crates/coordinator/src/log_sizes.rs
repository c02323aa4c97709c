//! How long the partitions' logs are, and whether there is room for more: what brokers tell the controller beside
//! their heartbeats, so that it can bound the bytes that are copied at a time, and have others lead what a full
//! disk can take no records for.
//!
//! Sizes change with every record and decide nothing but the pace of moves, so that they are no part of
//! the replicated metadata. A controller that has just been elected learns them within one interval.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{BrokerId, MonoTime, PartitionId, PartitionMap, RpcError};
use rivven_metadata::ClusterState;
use rivven_placement::Limits;
use serde::{Deserialize, Serialize};

use crate::layout::Sizes;
use crate::messages;

/// How often a leader tells the sizes of its logs.
const INTERVAL: Duration = Duration::from_secs(5);
/// Most sizes beside one heartbeat: they must not hold it up. The next one has the next of them.
const MAX_PER_REPORT: usize = 1_000;

/// The body of a `BROKER_HEARTBEAT`; most have none.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct SizeReport {
    /// Partitions that the sender leads, and the bytes of their logs.
    pub(crate) sizes: Vec<(PartitionId, u64)>,
    /// The sender's disk is too full for records: its leaders refuse them.
    pub(crate) is_disk_low: bool,
}

impl SizeReport {
    /// Nothing at all if there is nothing to tell.
    pub(crate) fn encode(&self) -> Result<Bytes, RpcError> {
        if *self == Self::default() {
            return Ok(Bytes::new());
        }
        messages::encode(self)
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, RpcError> {
        if body.is_empty() {
            return Ok(Self::default());
        }
        messages::decode(body)
    }
}

/// The leader's side: what to tell next.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    /// When all sizes were taken last.
    taken: Option<MonoTime>,
    left: Vec<(PartitionId, u64)>,
}

impl Reporter {
    /// What goes beside the heartbeat of `now`; `sizes` takes them all.
    pub(crate) fn due(
        &mut self,
        now: MonoTime,
        is_disk_low: bool,
        sizes: impl FnOnce() -> Vec<(PartitionId, u64)>,
    ) -> SizeReport {
        if self.left.is_empty() && self.taken.is_none_or(|at| now.since(at) >= INTERVAL) {
            self.taken = Some(now);
            self.left = sizes();
        }
        let keep = self.left.len().saturating_sub(MAX_PER_REPORT);
        SizeReport {
            sizes: self.left.split_off(keep),
            is_disk_low,
        }
    }
}

/// The controller's side.
#[derive(Debug, Default)]
pub(crate) struct LogSizes(Mutex<Told>);

/// What each broker told last.
#[derive(Debug, Default)]
struct Told {
    sizes: PartitionMap<u64>,
    low_disks: BTreeSet<BrokerId>,
}

impl LogSizes {
    fn lock(&self) -> MutexGuard<'_, Told> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes note of what `broker` tells of itself and of the partitions that it leads.
    pub(crate) fn record(&self, broker: BrokerId, report: &SizeReport, state: &ClusterState) {
        let mut told = self.lock();
        let _changed = if report.is_disk_low {
            told.low_disks.insert(broker)
        } else {
            told.low_disks.remove(&broker)
        };
        let known = &mut told.sizes;
        for (id, bytes) in &report.sizes {
            let partition = state.partition(id);
            if partition.is_some_and(|p| p.leader == Some(broker)) {
                known.insert(*id, *bytes);
            }
        }
        if known.len() > state.partition_count() {
            let gone = known.keys().filter(|id| state.partition(id).is_none());
            let gone: Vec<_> = gone.collect();
            for id in gone {
                known.remove(&id);
            }
        }
    }

    /// Forgets everything: another node is the controller.
    pub(crate) fn clear(&self) {
        *self.lock() = Told::default();
    }

    /// A copy to plan with; `unknown` counts for logs that nobody has told of.
    pub(crate) fn snapshot(&self, state: &ClusterState, unknown: u64) -> Sizes {
        let low_disks = self.low_disks(state);
        let known = self.lock().sizes.iter().map(|(id, n)| (id, *n)).collect();
        Sizes {
            known,
            unknown,
            low_disks,
        }
    }

    /// The active brokers whose disks are too full for records. One that is away tells nothing new of its disk.
    pub(crate) fn low_disks(&self, state: &ClusterState) -> BTreeSet<BrokerId> {
        let told = self.lock();
        let low = told.low_disks.iter().copied();
        low.filter(|b| state.is_active(*b)).collect()
    }
}

/// What counts as the size of a log of which nobody has told: as much as may be copied at a time, so that
/// it is copied alone where bytes are limited.
pub(crate) fn unknown_size(limits: &Limits) -> u64 {
    let bounds = [
        limits.max_bytes_in_flight,
        limits.max_bytes_in_per_node,
        limits.max_bytes_out_per_node,
    ];
    bounds.into_iter().max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rivven_core_types::TopicId;

    fn at(seconds: u64) -> MonoTime {
        MonoTime::from_origin(Duration::from_secs(seconds))
    }

    fn sizes(count: u32) -> Vec<(PartitionId, u64)> {
        let id = |index| PartitionId::new(TopicId::from_bytes([1; 16]), index);
        (0..count).map(|n| (id(n), u64::from(n))).collect()
    }

    #[test]
    fn all_sizes_are_told_in_parts_and_again_after_the_interval() {
        let mut reporter = Reporter::default();
        let mut told = Vec::new();
        for beat in 0..4 {
            let report = reporter.due(at(0), false, || sizes(2_500));
            assert!(report.sizes.len() <= MAX_PER_REPORT, "{beat}");
            assert!(report.encode().unwrap().len() < 32 * 1024);
            told.extend(report.sizes);
            if told.len() == 2_500 {
                break;
            }
        }
        told.sort_unstable();
        assert_eq!(told, sizes(2_500));
        assert!(reporter.due(at(4), false, || sizes(1)).sizes.is_empty());
        assert_eq!(reporter.due(at(5), false, || sizes(1)).sizes, sizes(1));
    }

    #[test]
    fn a_report_survives_the_wire_and_no_report_has_no_bytes() {
        let report = SizeReport {
            sizes: sizes(3),
            is_disk_low: true,
        };
        let body = report.encode().unwrap();
        assert_eq!(SizeReport::decode(&body).unwrap(), report);
        let none = SizeReport::default();
        assert!(none.encode().unwrap().is_empty());
        assert_eq!(SizeReport::decode(&[]).unwrap(), none);
        assert!(SizeReport::decode(&body[..body.len() - 1]).is_err());
    }

    #[test]
    fn an_unknown_size_fills_any_limit() {
        assert_eq!(unknown_size(&Limits::default()), 0);
        let limits = Limits {
            max_bytes_in_flight: 50,
            max_bytes_out_per_node: 70,
            ..Limits::default()
        };
        assert_eq!(unknown_size(&limits), 70);
    }
}
