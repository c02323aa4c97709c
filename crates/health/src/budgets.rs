//! Warns before a limit on replicated state is reached.

use bytesize::ByteSize;
use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::coordinator::reports::{BudgetKind, BudgetReport, FaultReport};
use rivven_cluster::types::text::quoted;

use crate::incidents::fault;
use crate::model::{Cause, Severity};

/// The use of a limit, in percent, at which a notice begins and at which a finding begins. Idle
/// transactional ids expire early between the two, so they cause a finding only if expiry frees too
/// little.
const NOTICE_PERCENT: usize = 70;
const FINDING_PERCENT: usize = 90;
const MAX_NAME_CHARS: usize = 80;

pub(super) fn faults(node: &ClusterCoordinator) -> Vec<FaultReport> {
    let reports = node.budgets_above(NOTICE_PERCENT);
    reports.iter().map(describe).collect()
}

fn describe(report: &BudgetReport) -> FaultReport {
    const STATE_KEY: Option<&str> = Some("limits.max_group_state_bytes");
    let (things, key) = match report.kind {
        BudgetKind::Groups => ("consumer groups", STATE_KEY),
        BudgetKind::ShareGroups => ("share groups", STATE_KEY),
        BudgetKind::Transactions => ("transactional ids", STATE_KEY),
        BudgetKind::Partitions => ("partitions", Some("limits.max_partitions")),
        BudgetKind::Acls => ("ACLs", None),
        BudgetKind::Users => ("users", None),
        BudgetKind::Quotas => ("quotas", None),
        _ => ("objects", None),
    };
    let [used, limit] = [report.used, report.limit].map(|amount| match key {
        STATE_KEY => ByteSize(amount as u64).to_string(),
        _ => amount.to_string(),
    });
    let mut detail = format!("they take {used}, and new ones are refused at {limit}");
    detail.extend(key.map(|key| format!(" (`{key}`)")));
    if let Some((name, percent)) = &report.largest {
        let name: String = name.chars().take(MAX_NAME_CHARS).collect();
        detail += &format!("; {} has {percent} % of them", quoted(&name));
    }
    if report.kind == BudgetKind::Transactions {
        detail += "; idle ids expire early to make room";
    }
    let is_finding =
        report.used.saturating_mul(100) >= report.limit.saturating_mul(FINDING_PERCENT);
    let severity = is_finding.then_some(Severity::Warning);
    let what = format!("{things} are near their limit");
    fault(Cause::BudgetNearlyFull, severity, &what, &detail)
}
