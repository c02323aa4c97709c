//! Log sizes and low disk space, which brokers report to the controller with their heartbeats. The
//! controller uses them to limit the bytes that reassignments copy at a time, and to move
//! leaderships away from full disks.
//!
//! Sizes change with every record and only pace the moves, so they are not part of the replicated
//! metadata. A new controller learns them within one reporting interval.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{BrokerId, MonoTime, PartitionId, PartitionMap, RpcError};
use rivven_metadata::ClusterState;
use rivven_placement::Limits;
use serde::{Deserialize, Serialize};

use crate::controller::layout::Sizes;
use crate::peers;
use crate::sync::lock;

/// How often a partition leader reports the sizes of its logs.
const INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of sizes per heartbeat, so that the report does not delay it. The following
/// heartbeats carry the rest.
const MAX_PER_REPORT: usize = 1_000;

/// The body of a `BROKER_HEARTBEAT`. It is usually empty.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct SizeReport {
    /// The partitions that the sender leads, with their log sizes in bytes.
    pub(crate) sizes: Vec<(PartitionId, u64)>,
    /// Whether the sender's disk is so full that its leaders refuse records.
    pub(crate) is_disk_low: bool,
}

impl SizeReport {
    /// Encodes the report. An empty report takes no bytes.
    pub(crate) fn encode(&self) -> Result<Bytes, RpcError> {
        if *self == Self::default() {
            return Ok(Bytes::new());
        }
        peers::encode(self)
    }

    pub(crate) fn decode(body: &[u8]) -> Result<Self, RpcError> {
        if body.is_empty() {
            return Ok(Self::default());
        }
        peers::decode(body)
    }
}

/// The broker's side: the sizes that remain to be reported.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    /// When the sizes were last collected.
    taken: Option<MonoTime>,
    left: Vec<(PartitionId, u64)>,
}

impl Reporter {
    /// The report for the heartbeat at `now`. `sizes` collects the log sizes of all partitions that
    /// this broker leads.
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

/// The controller's side: the reported sizes.
#[derive(Debug, Default)]
pub(crate) struct LogSizes(Mutex<ReportedSizes>);

/// The latest reports of all brokers.
#[derive(Debug, Default)]
struct ReportedSizes {
    sizes: PartitionMap<u64>,
    low_disks: BTreeSet<BrokerId>,
}

impl LogSizes {
    fn lock(&self) -> MutexGuard<'_, ReportedSizes> {
        lock(&self.0)
    }

    /// Records a broker's disk state and the sizes of the partitions that it leads.
    pub(crate) fn record(&self, broker: BrokerId, report: &SizeReport, state: &ClusterState) {
        let mut reported = self.lock();
        let _changed = if report.is_disk_low {
            reported.low_disks.insert(broker)
        } else {
            reported.low_disks.remove(&broker)
        };
        let known = &mut reported.sizes;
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

    /// Discards all reports. Called when this node is not the controller.
    pub(crate) fn clear(&self) {
        *self.lock() = ReportedSizes::default();
    }

    /// A copy for planning. Logs without a report count as `unknown` bytes.
    pub(crate) fn snapshot(&self, state: &ClusterState, unknown: u64) -> Sizes {
        let low_disks = self.low_disks(state);
        let known = self.lock().sizes.iter().map(|(id, n)| (id, *n)).collect();
        Sizes {
            known,
            unknown,
            low_disks,
        }
    }

    /// The active brokers whose disks are too full for records. Inactive brokers are left out,
    /// because their reports are stale.
    pub(crate) fn low_disks(&self, state: &ClusterState) -> BTreeSet<BrokerId> {
        let reported = self.lock();
        let low = reported.low_disks.iter().copied();
        low.filter(|b| state.is_active(*b)).collect()
    }
}

/// The size assumed for a log whose size has not been reported. It equals the largest of the limits
/// on bytes being moved, so that such a log is copied alone if any of them is set.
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
    fn sizes_are_reported_in_parts_and_again_after_the_interval() {
        let mut reporter = Reporter::default();
        let mut reported = Vec::new();
        for heartbeat in 0..4 {
            let report = reporter.due(at(0), false, || sizes(2_500));
            assert!(report.sizes.len() <= MAX_PER_REPORT, "{heartbeat}");
            assert!(report.encode().unwrap().len() < 32 * 1024);
            reported.extend(report.sizes);
            if reported.len() == 2_500 {
                break;
            }
        }
        reported.sort_unstable();
        assert_eq!(reported, sizes(2_500));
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
