//! What this node has repaired by itself: a transaction that the coordinator did not know, a
//! corrupt or rolled-back replica, or a partition without a complete log.

use rivven_cluster::coordinator::reports::FaultReport;
use rivven_cluster::coordinator::{Incident, IncidentRecord};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::PartitionId;

use super::age::{Age, time_ms};
use super::{cut, fault};
use crate::model::{Cause, Severity};

/// The latest repair of one kind, and how many repairs of that kind there have been.
#[derive(Debug, Clone)]
pub(crate) struct Repairs {
    cause: Cause,
    pub(super) what: &'static str,
    /// By the wall clock.
    pub(super) at_ms: u64,
    partition: PartitionId,
    detail: String,
    pub(super) count: u64,
}

impl Repairs {
    /// One repair, which has happened just now.
    fn new(cause: Cause, what: &'static str, partition: PartitionId, detail: &str) -> Self {
        Self {
            cause,
            what,
            at_ms: crate::now_ms(),
            partition,
            detail: cut(detail),
            count: 1,
        }
    }

    pub(crate) fn orphan_aborted(partition: PartitionId, detail: &str) -> Self {
        let what = "a leader has aborted a transaction that the coordinator does not know";
        Self::new(Cause::OrphanAborted, what, partition, detail)
    }

    pub(crate) fn corruption_repaired(partition: PartitionId) -> Self {
        let what = "a replica was corrupt";
        let detail = "its log was taken away, to be fetched again";
        Self::new(Cause::CorruptionFound, what, partition, detail)
    }

    pub(crate) fn unclean_recovery(partition: PartitionId, leader: &str) -> Self {
        let what = "the controller has run an unclean recovery";
        let detail = format!("the longest log left, on {leader}, may lack committed records");
        Self::new(Cause::UncleanRecovery, what, partition, &detail)
    }

    pub(crate) fn logs_rolled_back(first: PartitionId) -> Self {
        let what = "logs were deleted or replaced by an older copy";
        let detail = "found at the start; other partitions may be affected too";
        Self::new(Cause::LogsRolledBack, what, first, detail)
    }

    /// `None` if the incident is no repair.
    pub(super) fn of(record: &IncidentRecord) -> Option<Self> {
        let repairs = match &record.incident {
            Incident::OrphanAborted {
                partition,
                producer,
                first_offset,
                ..
            } => {
                let detail = format!("{producer}, from offset {first_offset}");
                Self::orphan_aborted(*partition, &detail)
            }
            Incident::CorruptionRepaired { partition, .. } => Self::corruption_repaired(*partition),
            Incident::UncleanRecovery {
                partition, leader, ..
            } => Self::unclean_recovery(*partition, leader.as_str()),
            Incident::LogsRolledBack { partition, .. } => Self::logs_rolled_back(*partition),
            _ => return None,
        };
        Some(Self {
            at_ms: time_ms(record),
            count: record.count,
            ..repairs
        })
    }

    pub(super) fn fault(&self, state: &ClusterState, now_ms: u64) -> Option<FaultReport> {
        let (age, id) = (Age::of(self.at_ms, now_ms)?, self.partition);
        let topic = state.topic_by_id(&id.topic);
        let name = topic.map_or_else(
            || "a deleted topic".to_owned(),
            |t| format!("{}-{}", t.name, id.index),
        );
        // One start can report the same logs twice, as short and as missing.
        let detail = if self.count == 1 || self.cause == Cause::LogsRolledBack {
            format!("in {name} ({})", self.detail)
        } else {
            let count = self.count;
            format!("the latest of {count} was in {name} ({})", self.detail)
        };
        // An unclean recovery is the usual way to start after a power loss on all nodes. A rollback
        // is logged as an error, which is a finding already.
        let is_only_notice = matches!(self.cause, Cause::UncleanRecovery | Cause::LogsRolledBack);
        let is_finding = age == Age::Finding && !is_only_notice;
        let severity = is_finding.then_some(Severity::Warning);
        Some(fault(self.cause, severity, self.what, &detail))
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::types::TopicId;

    use super::super::Incidents;
    use super::super::age::{FINDING_MS, NOTICE_MS};
    use super::*;

    const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), 3);

    #[test]
    fn an_aborted_orphan_is_a_finding_and_then_a_notice_for_a_day() {
        let orphans = Repairs::orphan_aborted(ID, "from offset 5");
        let state = ClusterState::default();
        let at = |now_ms: u64| Some(orphans.fault(&state, now_ms)?.severity);
        assert_eq!(at(orphans.at_ms).unwrap(), "warning");
        assert_eq!(at(orphans.at_ms + FINDING_MS).unwrap(), "notice");
        assert_eq!(at(orphans.at_ms + NOTICE_MS), None);
        let set_back = at(orphans.at_ms - FINDING_MS);
        assert_eq!(set_back.unwrap(), "notice", "the clock was set back");
    }

    #[test]
    #[expect(deprecated, reason = "the released calls must keep working")]
    fn the_repairs_that_a_program_reports_itself_are_shown() {
        let incidents = Incidents::default();
        for _ in 0..2 {
            incidents.corruption_repaired(ID);
            incidents.logs_rolled_back(ID);
        }
        let faults = incidents.recorded_faults(&[], &ClusterState::default(), crate::now_ms());
        let [corrupt, rolled_back] = &faults[..] else {
            panic!("{faults:?}");
        };
        assert!(corrupt.detail.starts_with("the latest of 2 was in"));
        assert!(rolled_back.detail.starts_with("in a deleted topic (found"));
    }
}
