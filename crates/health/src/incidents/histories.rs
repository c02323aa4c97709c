//! The members that have stopped because their Raft history differs from that of their group.

use rivven_cluster::coordinator::reports::FaultReport;
use rivven_cluster::coordinator::{Incident, IncidentRecord};
use rivven_cluster::types::RaftGroupId;

use super::age::{Age, time_ms};
use super::fault;
use crate::model::{Cause, Severity};

/// Maximum number of these faults in a report, which must have room for others.
const MAX_FAULTS: usize = 6;

/// One fault for each member and Raft group, the latest first. Its detail is the member's name.
pub(super) fn faults(records: &[IncidentRecord], now_ms: u64) -> Vec<FaultReport> {
    let mut faults: Vec<FaultReport> = Vec::new();
    for record in records.iter().rev() {
        if faults.len() < MAX_FAULTS
            && let Incident::HistoryDiffers { node, group, .. } = &record.incident
            && let Some(age) = Age::of(time_ms(record), now_ms)
        {
            let (what, name) = (describe(*group), node.as_str());
            if !faults.iter().any(|f| f.what == what && f.detail == name) {
                let severity = (age == Age::Finding).then_some(Severity::Warning);
                faults.push(fault(Cause::HistoryDiffers, severity, &what, name));
            }
        }
    }
    faults
}

fn describe(group: RaftGroupId) -> String {
    let content = match group {
        RaftGroupId::METADATA => " (the metadata)",
        RaftGroupId::GROUPS => " (groups and transactions)",
        _ => "",
    };
    format!("a member's history differs from that of Raft group {group}{content}")
}
