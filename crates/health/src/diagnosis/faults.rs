//! Findings and notices from the faults that the nodes report about themselves.

use rivven_cluster::coordinator::reports::FaultReport;
use rivven_cluster::types::Arrange as _;

use super::{Facts, finding, grouped, list};
use crate::incidents::{DEAD_LETTERS_FAILING, NOTICE, TOKEN_LOCKOUT, USER_LOCKOUT};
use crate::model::{Cause, Finding, Severity};
use crate::natural_order;

/// Maximum number of notices of one cause. Client errors must not crowd out a notice of lost records.
const MAX_NOTICES: usize = 3;

/// One finding for each fault, however many nodes have it, and whether an outage may explain it.
pub(super) fn findings(facts: &Facts<'_>) -> Vec<(Finding, bool)> {
    merged(facts, false)
}

pub(super) fn notices(facts: &Facts<'_>) -> impl Iterator<Item = Finding> {
    let notices = merged(facts, true).into_iter();
    let by_cause = grouped(notices.map(|(notice, _)| (notice.cause.code(), notice)));
    by_cause
        .into_iter()
        .flat_map(|(_, notices)| notices.into_iter().take(MAX_NOTICES))
}

fn merged(facts: &Facts<'_>, wants_notices: bool) -> Vec<(Finding, bool)> {
    // A member that has stopped for its history is a finding only until it has been replaced.
    let is_notice = |fault: &FaultReport| match Cause::of(&fault.cause) {
        Cause::HistoryDiffers if fault.severity != NOTICE => {
            let mut named = facts.nodes.iter().filter(|node| node.name == fault.detail);
            named.all(|node| node.contact.responds())
        }
        _ => fault.severity == NOTICE,
    };
    let faults = facts.evidence().flat_map(|(node, evidence)| {
        let faults = evidence.faults.iter();
        let wanted = faults.filter(move |fault| is_notice(fault) == wants_notices);
        wanted.map(move |fault| ((&fault.cause, &fault.what), (node.name.as_str(), fault)))
    });
    let merged = grouped(faults).into_iter();
    merged
        .map(|((cause, what), reported)| match Cause::of(cause) {
            Cause::HistoryDiffers => (history_differs(what, &reported), false),
            _ => of(&reported),
        })
        .collect()
}

/// The finding for members whose Raft history differs. Its subjects are those members, which each fault
/// names in its detail, and not the nodes that have reported them.
fn history_differs(what: &str, reported: &[(&str, &FaultReport)]) -> Finding {
    let mut names: Vec<_> = reported.iter().map(|(_, f)| f.detail.as_str()).collect();
    names.arrange_by(|a, b| natural_order(a, b));
    names.dedup();
    let message = format!("{} had to stop: {what}.", list(&names));
    let action = "Unless you have done so since, replace each such node: run `rivven-node node \
                  remove NAME`, and start it with an empty data directory.";
    let (cause, severity) = (Cause::HistoryDiffers, Severity::Warning);
    finding(cause, severity, &names, message, action)
}

fn of(reported: &[(&str, &FaultReport)]) -> (Finding, bool) {
    let names: Vec<_> = reported.iter().map(|(name, _)| *name).collect();
    let (first, fault) = reported[0];
    let is_same = reported
        .iter()
        .all(|(_, other)| other.detail == fault.detail);
    let detail = match fault.detail.trim_end_matches('.') {
        "" => String::new(),
        detail if is_same => format!(": {detail}"),
        detail => format!("; on {first}: {detail}"),
    };
    let message = format!("On {}, {}{detail}.", list(&names), fault.what);
    let is_critical = |(_, f): &(&str, &FaultReport)| f.severity == Severity::Critical.name();
    let severity = match reported.iter().any(is_critical) {
        true => Severity::Critical,
        false => Severity::Warning,
    };
    let cause = Cause::of(&fault.cause);
    let action = match cause {
        Cause::RequestsRefused => {
            "Undo the change that causes it, or raise the limit if it names one. The finding ends \
             at most 30 s after the last refusal or pause."
        }
        Cause::ClientErrors => "Correct the client, or give it what it lacks.",
        Cause::RestartWouldFail => {
            "Correct the files before the node restarts. `rivven-node --check` lists all problems."
        }
        Cause::GossipFailing => {
            "Let UDP through between the cluster addresses, and give all nodes the same gossip \
             secret. Otherwise restart the node that is not seen."
        }
        Cause::MoveStuck => {
            "Raise the replication throttle or free disk space, or cancel the move with \
             `rivven-node topic reassign TOPIC PARTITION --cancel`."
        }
        Cause::OrphanAborted => {
            "Consumers no longer wait for it. After a restore, a lost quorum or an unclean election, \
             it may be committed in other partitions: check the application's output."
        }
        Cause::BudgetNearlyFull => {
            "Delete what is no longer used, or raise the limit on all nodes. `rivven-node group \
             delete` and `rivven-node transaction delete` take --prefix."
        }
        Cause::CorruptionFound => "Check the node's disk, and replace it if this recurs.",
        Cause::UncleanRecovery => {
            "Check the partition against the producers' data. For the others, search that \
             controller's log for `the longest log left`."
        }
        Cause::LogsRolledBack => {
            "Records that no other replica has are lost; the node fetches the rest. \
             Unless you changed its disk, find out what did."
        }
        _ => "Remove the cause. The node's log has more.",
    };
    let mut found = finding(cause, severity, &names, message, action);
    let is_lockout = [TOKEN_LOCKOUT, USER_LOCKOUT].contains(&&*fault.what);
    // Clients can fill each limit. These two refusals come from no limit.
    let is_breakdown = ["(accept)", "UnknownServerError"]
        .iter()
        .any(|end| fault.what.ends_with(end));
    found.blames_clients =
        cause == Cause::RequestsRefused && !fault.is_symptom && !is_lockout && !is_breakdown;
    // If the brokers are at fault, the dead-letter topic has a finding of its own.
    found.blames_clients |= fault.what == DEAD_LETTERS_FAILING;
    (found, fault.is_symptom)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Overview, Verdict};

    #[test]
    fn only_the_trouble_of_applications_is_left_out_of_the_clusters_verdict() {
        use Severity::{Critical, Warning};
        for (cause, severity, what, is_symptom, counts) in [
            (Cause::ConsumerLagGrowing, Warning, "", false, false),
            (Cause::RecordsArchived, Warning, "", false, false),
            (Cause::MirrorStalled, Warning, "", false, false),
            (Cause::TransactionBlocking, Warning, "", false, false),
            (Cause::TransactionBlocking, Critical, "", false, true),
            (Cause::RequestsRefused, Critical, "a quota", false, false),
            (Cause::RequestsRefused, Critical, "a timeout", true, true),
            (Cause::RequestsRefused, Warning, TOKEN_LOCKOUT, false, true),
            (Cause::UnderReplicated, Warning, "", false, true),
            (
                Cause::RequestsRefused,
                Critical,
                "closed (accept)",
                false,
                true,
            ),
            (
                Cause::JobFailing,
                Warning,
                DEAD_LETTERS_FAILING,
                false,
                false,
            ),
            (Cause::JobFailing, Warning, "another job", false, true),
        ] {
            let mut fault = crate::incidents::fault(cause, Some(severity), what, "");
            fault.is_symptom = is_symptom;
            let mut overview = Overview {
                findings: vec![of(&[("a", &fault)]).0],
                ..Overview::default()
            };
            overview.ignore_applications();
            assert_eq!(overview.verdict != Verdict::Healthy, counts, "{fault:?}");
            assert_eq!(overview.notices.is_empty(), counts, "{fault:?}");
        }
    }
}
