//! What this node has repaired by itself: a transaction that the coordinator did not know, a
//! corrupt or rolled-back replica, or a partition without a complete log.

use std::time::{Duration, Instant};

use rivven_cluster::coordinator::reports::FaultReport;
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::PartitionId;

use super::fault;
use crate::model::{Cause, Severity};

/// A repair is a finding for the first time, and a notice for the second. Nothing is left to do,
/// so it must not keep `status --wait` waiting.
const FINDING_TIME: Duration = Duration::from_secs(60);
const NOTICE_TIME: Duration = Duration::from_secs(24 * 3_600);

/// The latest repair of one kind, and the number of all since the node started.
#[derive(Debug)]
pub(super) struct Repairs {
    pub(super) cause: Cause,
    pub(super) what: &'static str,
    pub(super) at: Instant,
    pub(super) partition: PartitionId,
    pub(super) detail: String,
    pub(super) count: u64,
}

impl Repairs {
    pub(super) fn fault(&self, state: &ClusterState, now: Instant) -> Option<FaultReport> {
        let (age, id) = (now.duration_since(self.at), self.partition);
        let topic = state.topic_by_id(&id.topic);
        let name = topic.map_or_else(
            || "a deleted topic".to_owned(),
            |t| format!("{}-{}", t.name, id.index),
        );
        let detail = match self.count {
            1 => format!("in {name} ({})", self.detail),
            count => format!("the latest of {count} was in {name} ({})", self.detail),
        };
        // An unclean recovery is the usual way to start after a power loss on all nodes. A rollback
        // is logged as an error, which is a finding already.
        let is_only_notice = matches!(self.cause, Cause::UncleanRecovery | Cause::LogsRolledBack);
        let is_finding = age < FINDING_TIME && !is_only_notice;
        let severity = is_finding.then_some(Severity::Warning);
        (age < NOTICE_TIME).then(|| fault(self.cause, severity, self.what, &detail))
    }
}

#[cfg(test)]
mod tests {
    use rivven_cluster::types::TopicId;

    use super::*;

    #[test]
    fn an_aborted_orphan_is_a_finding_and_then_a_notice_for_a_day() {
        let orphans = Repairs {
            cause: Cause::OrphanAborted,
            what: "an abort",
            at: Instant::now(),
            partition: PartitionId::new(TopicId::from_bytes([1; 16]), 3),
            detail: "first_offset=5".to_owned(),
            count: 1,
        };
        let after = |time| {
            Some(
                orphans
                    .fault(&ClusterState::default(), orphans.at + time)?
                    .severity,
            )
        };
        assert_eq!(after(Duration::ZERO).unwrap(), "warning");
        assert_eq!(after(FINDING_TIME).unwrap(), "notice");
        assert_eq!(after(NOTICE_TIME), None);
    }
}
