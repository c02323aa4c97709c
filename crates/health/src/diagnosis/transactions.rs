//! Findings about transactions that keep `read_committed` consumers waiting.

use rivven_cluster::types::text::quoted;

use super::{finding, is_outage, list, list_of};
use crate::model::{Cause, Finding, Severity, Transaction, TransactionState};

/// Adds the findings. `transactions` has the oldest first, and `findings` the gravest.
pub(super) fn add(transactions: &[Transaction], findings: &mut Vec<Finding>) {
    let stuck = transactions.iter().filter(|t| t.is_stuck);
    let (decided, open): (Vec<_>, Vec<_>) = stuck.partition(|t| {
        matches!(
            t.state,
            TransactionState::PrepareCommit | TransactionState::PrepareAbort
        )
    });
    let (overdue, long): (Vec<_>, Vec<_>) = open.into_iter().partition(|t| t.is_overdue());
    // The cluster should have ended these, so an outage explains them.
    for symptom in [markers(&decided), blocking(&overdue, Severity::Critical)]
        .into_iter()
        .flatten()
    {
        match findings.iter_mut().find(|root| is_outage(root.cause)) {
            Some(root) => root.consequences.push(symptom),
            None => findings.push(symptom),
        }
    }
    findings.extend(blocking(&long, Severity::Warning));
}

fn blocking(stuck: &[&Transaction], severity: Severity) -> Option<Finding> {
    let oldest = stuck.first()?;
    let whom = match waiting(oldest) {
        None if !oldest.groups.is_empty() => {
            let groups: Vec<_> = oldest.groups.iter().map(|g| quoted(g)).collect();
            format!("the offsets of group {}", list(&groups))
        }
        partitions => format!("read_committed consumers of {}", partitions?),
    };
    let limit = match oldest.timeout_ms {
        Some(timeout) if oldest.is_overdue() => format!("past its timeout of {}", time(timeout)),
        Some(timeout) => format!("with a timeout of {}", time(timeout)),
        None => "and the coordinator does not report it".to_owned(),
    };
    let message = format!(
        "{} blocks {whom}: it has been open for {}, {limit}{}.",
        subject(oldest),
        time(oldest.age_ms),
        others(stuck)
    );
    let command = format!("`rivven-node transaction abort {}`", arguments(oldest));
    let action = match oldest.is_overdue() {
        true => format!("End it with {command}. If that fails, read the controller's log."),
        false => format!(
            "Check its application, which ends it when it restarts. If that is gone for good, \
             {command} discards the transaction's records."
        ),
    };
    Some(finding(
        Cause::TransactionBlocking,
        severity,
        &names(stuck),
        message,
        action,
    ))
}

fn markers(stuck: &[&Transaction]) -> Option<Finding> {
    let oldest = stuck.first()?;
    let is_commit = oldest.state == TransactionState::PrepareCommit;
    let message = format!(
        "{} is {}, but its markers cannot be written to {}, so read_committed consumers wait{}.",
        subject(oldest),
        if is_commit { "committed" } else { "aborted" },
        waiting(oldest).as_deref().unwrap_or("all its partitions"),
        others(stuck)
    );
    let action = "Give its partitions a leader and enough in-sync replicas, and check their disks. \
                  The coordinator keeps trying, and the outcome cannot change.";
    Some(finding(
        Cause::TransactionMarkersStuck,
        Severity::Critical,
        &names(stuck),
        message,
        action,
    ))
}

fn names(stuck: &[&Transaction]) -> Vec<String> {
    stuck.iter().map(|transaction| transaction.name()).collect()
}

fn subject(transaction: &Transaction) -> String {
    let (id, epoch) = (transaction.producer_id, transaction.producer_epoch);
    match &transaction.transactional_id {
        Some(name) => format!(
            "Transaction {} (producer {id}, epoch {epoch})",
            quoted(name)
        ),
        None => format!("A transaction of producer {id} (epoch {epoch})"),
    }
}

fn others(stuck: &[&Transaction]) -> String {
    match stuck.len() {
        1 => String::new(),
        count => format!("; it is the oldest of {count} such transactions"),
    }
}

fn waiting(transaction: &Transaction) -> Option<String> {
    let waiting = transaction.partitions.iter().filter(|p| p.is_waiting);
    let names: Vec<_> = waiting
        .map(|p| format!("{}-{}", p.topic, p.partition))
        .collect();
    (!names.is_empty()).then(|| list_of(&names, transaction.waiting_partitions))
}

/// The arguments that identify the transaction in a suggested command. Clients choose their ids, so an
/// id is used only if it has no characters that a shell interprets.
fn arguments(transaction: &Transaction) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    let producer = format!("--producer-id {}", transaction.producer_id);
    match (
        &transaction.transactional_id,
        transaction.partitions.first(),
    ) {
        (Some(id), _) if id.chars().all(is_plain) && !id.starts_with('-') => id.clone(),
        (None, Some(at)) => format!(
            "--topic {} --partition {} {producer}",
            at.topic, at.partition
        ),
        _ => producer,
    }
}

fn time(millis: u64) -> String {
    match millis / 1_000 {
        0 => format!("{millis} ms"),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    }
}
