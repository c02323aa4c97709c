//! The logs that this node leads, numbered by their latest change.

use std::collections::BTreeMap;

use rivven_core_types::PartitionId;

use super::LogReport;

/// A log that seems unchanged is still read once in this many scans, because its start offset and
/// leader epoch can change while its size does not.
const FULL_SCAN_PERIOD: u64 = 16;

#[derive(Debug)]
struct Entry {
    report: LogReport,
    change: u64,
    /// The latest scan that found the log.
    scan: u64,
}

/// The reports of the led logs. A caller gets only those that changed since it last asked.
#[derive(Debug, Default)]
pub(super) struct LedLogs {
    entries: BTreeMap<PartitionId, Entry>,
    by_change: BTreeMap<u64, PartitionId>,
    last_change: u64,
    scans: u64,
}

impl LedLogs {
    /// Updates the reports. `sizes` lists all led logs. `read` is called for those that may have
    /// changed.
    pub(super) fn scan(
        &mut self,
        sizes: &[(PartitionId, u64)],
        mut read: impl FnMut(PartitionId) -> Option<LogReport>,
    ) {
        self.scans += 1;
        let scan = self.scans;
        for (position, (id, size)) in (0u64..).zip(sizes) {
            let mut known = None;
            if let Some(entry) = self.entries.get_mut(id) {
                entry.scan = scan;
                let report = entry.report;
                let is_idle = report.size_bytes == *size && report.high_watermark == report.log_end;
                if is_idle && !(position + scan).is_multiple_of(FULL_SCAN_PERIOD) {
                    continue;
                }
                known = Some(report);
            }
            if let Some(report) = read(*id).filter(|report| Some(*report) != known) {
                self.record(*id, report);
            }
        }
        self.entries.retain(|_, entry| {
            if entry.scan != scan {
                self.by_change.remove(&entry.change);
            }
            entry.scan == scan
        });
    }

    fn record(&mut self, id: PartitionId, report: LogReport) {
        self.last_change += 1;
        let entry = Entry {
            report,
            change: self.last_change,
            scan: self.scans,
        };
        if let Some(before) = self.entries.insert(id, entry) {
            self.by_change.remove(&before.change);
        }
        self.by_change.insert(self.last_change, id);
    }

    /// The first `max` logs that changed after the change `seen`, and the number of the last one.
    pub(super) fn since(&self, seen: u64, max: usize) -> (Vec<(PartitionId, LogReport)>, u64) {
        let (mut logs, mut last) = (Vec::new(), seen);
        for (change, id) in self.by_change.range(seen.saturating_add(1)..).take(max) {
            logs.extend(self.entries.get(id).map(|entry| (*id, entry.report)));
            last = *change;
        }
        (logs, last)
    }
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{LeaderEpoch, Offset, TopicId};

    use super::*;

    fn id(index: u32) -> PartitionId {
        PartitionId::new(TopicId::from_bytes([1; 16]), index)
    }

    fn report(log_start: i64, size_bytes: u64) -> LogReport {
        LogReport {
            leader_epoch: LeaderEpoch::new(0),
            log_start: Offset::new(log_start).unwrap(),
            high_watermark: Offset::new(9).unwrap(),
            log_end: Offset::new(9).unwrap(),
            size_bytes,
            trailing_markers: 0,
        }
    }

    #[test]
    fn idle_logs_are_rarely_read_and_never_sent_again() {
        let mut sizes: Vec<_> = (0..1_600).map(|index| (id(index), 5)).collect();
        let mut logs = LedLogs::default();
        logs.scan(&sizes, |_| Some(report(0, 5)));
        let (first, seen) = logs.since(0, 1_000);
        let (rest, seen) = logs.since(seen, 1_000);
        assert_eq!((first.len(), rest.len()), (1_000, 600));

        sizes[7].1 = 6;
        let mut reads = 0;
        logs.scan(&sizes, |partition| {
            reads += 1;
            Some(report(0, if partition == id(7) { 6 } else { 5 }))
        });
        assert_eq!(reads, 101);
        assert_eq!(logs.since(seen, 1_000).0, [(id(7), report(0, 6))]);
    }

    #[test]
    fn a_change_that_keeps_the_size_is_found_and_a_lost_leadership_is_forgotten() {
        let sizes = [(id(0), 5), (id(1), 5)];
        let mut logs = LedLogs::default();
        logs.scan(&sizes, |_| Some(report(0, 5)));
        for _ in 0..FULL_SCAN_PERIOD {
            logs.scan(&sizes[..1], |_| Some(report(3, 5)));
        }
        assert_eq!(logs.since(0, 10).0, [(id(0), report(3, 5))]);
    }
}
