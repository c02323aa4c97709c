//! Findings about the bucket.

use rivven_cluster::coordinator::bucket::{BucketProblem, ProblemKind};

use super::finding;
use crate::model::{BucketStatus, Cause, Finding, Severity};

/// An election or a few failed requests last less than so many seconds.
const LASTING_SECONDS: u64 = 15;
/// A disk that fills within so many seconds makes a failure of uploads critical.
const URGENT_SECONDS: u64 = 3_600;

/// The cause, the start of the message, and the action.
const fn wording(kind: ProblemKind) -> (Cause, &'static str, &'static str) {
    match kind {
        ProblemKind::Twin => (
            Cause::BucketShared,
            "The bucket is shared",
            "If no such copy runs, pass its name to `rivven-node bucket forget`.",
        ),
        ProblemKind::Damage => (
            Cause::BucketDamaged,
            "Records cannot be read from the bucket",
            "Put the object back, or give up its records with `rivven-node bucket skip TOPIC -p PARTITION --offset OFFSET`. If the topic is a mirror, copy the records again instead, as the status of its link says.",
        ),
        ProblemKind::BackupDamaged => (
            Cause::BucketDamaged,
            "A backup cannot be restored whole",
            "Put the object back. Or take a new backup, and prune the damaged one once that is intact.",
        ),
        ProblemKind::Key => (
            Cause::SettingsDiffer,
            "The nodes have different keys for backups",
            "Copy one key file to all nodes, and restart those that had another.",
        ),
        ProblemKind::Unreadable => (
            Cause::BucketFailing,
            "The bucket does not serve an object",
            "Give the nodes the right to read it, or bring it back from the store's archive.",
        ),
        ProblemKind::BackupFailed => (
            Cause::BackupFailed,
            "The last backup has failed",
            "Mend the cause, and run `rivven-node backup create`.",
        ),
        ProblemKind::BackupOverdue => (
            Cause::BackupTooOld,
            "The backups are behind their schedule",
            "Run `rivven-node bucket status`.",
        ),
        ProblemKind::Restore | ProblemKind::Download => (
            Cause::RestoreStalled,
            "A restore makes no progress",
            "Mend the cause, or run `rivven-node backup cancel-restore`.",
        ),
        _ => (
            Cause::BucketFailing,
            "The bucket fails",
            "Run `rivven-node bucket status`. The nodes catch up once the cause is gone.",
        ),
    }
}

/// One finding for each cause.
pub(super) fn findings(status: &BucketStatus) -> Vec<Finding> {
    let mut lasting = Vec::from_iter(status.problems.iter().filter(|problem| {
        problem
            .seconds
            .is_none_or(|seconds| seconds >= LASTING_SECONDS)
    }));
    // The first kind of each cause words its finding.
    let first_kind = |problem: &&BucketProblem| {
        let cause = wording(problem.kind).0;
        let kinds = status.problems.iter().map(|other| other.kind);
        kinds.filter(|kind| wording(*kind).0 == cause).min()
    };
    lasting.sort_by_cached_key(|problem| (first_kind(problem), problem.kind));
    let describe = |problems: &[&BucketProblem]| {
        let (cause, what, action) = wording(problems[0].kind);
        let mut message = format!("{what}: {}.", problems[0].message);
        let left = status
            .seconds_until_full
            .filter(|_| cause == Cause::BucketFailing);
        message.extend(left.map(|seconds| match seconds.div_ceil(60) {
            0 => " A disk is full.".to_owned(),
            minutes @ ..=180 => {
                format!(" At the recent rate, the first disk is full in {minutes} min.")
            }
            minutes => format!(
                " At the recent rate, the first disk is full in {} hours.",
                minutes / 60
            ),
        }));
        let is_critical = problems[0].kind == ProblemKind::Damage
            || left.is_some_and(|seconds| seconds < URGENT_SECONDS);
        let nodes = Vec::from_iter(std::collections::BTreeSet::from_iter(
            problems.iter().map(|problem| problem.node.as_str()),
        ));
        finding(
            cause,
            if is_critical {
                Severity::Critical
            } else {
                Severity::Warning
            },
            &nodes,
            message,
            action.to_owned(),
        )
    };
    lasting
        .chunk_by(|a, b| wording(a.kind).0 == wording(b.kind).0)
        .map(describe)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_failure_is_one_finding_and_is_critical_an_hour_before_a_disk_is_full() {
        let found = |seconds, left| {
            let problem = |(kind, node)| {
                serde_json::from_value(serde_json::json!({"kind": kind, "node": node, "message": "refused", "seconds": seconds})).unwrap()
            };
            let mut status = BucketStatus::default();
            (status.problems, status.seconds_until_full) = (
                [("unreachable", "b"), ("upload", "a")].map(problem).into(),
                Some(left),
            );
            Vec::from_iter(
                findings(&status)
                    .into_iter()
                    .map(|finding| (finding.severity, finding.message)),
            )
        };
        let message = |time| {
            format!(
                "The bucket fails: refused. At the recent rate, the first disk is full in {time}."
            )
        };
        assert_eq!(found(14, 60), []);
        assert_eq!(found(15, 18_000), [(Severity::Warning, message("5 hours"))]);
        assert_eq!(found(15, 3_000), [(Severity::Critical, message("50 min"))]);
    }
}
