//! Findings and notices about share groups that give up records.

use std::cmp::Reverse;

use rivven_cluster::types::Arrange as _;
use rivven_cluster::types::text::quoted;

use super::{Facts, MAX_NAME_CHARS, MAX_NAMED, finding, list_of};
use crate::incidents::age::Age;
use crate::model::{Cause, Finding, Group, QueueCounts, Severity};

/// A member rejects a record on purpose, and a dead letter can be sent back. So only records that
/// reach the delivery limit and have no copy are a finding.
fn age(counts: &QueueCounts, now_ms: u64) -> Option<Age> {
    let age = |at: Option<u64>| Age::of(at?, now_ms);
    match (age(counts.exhausted_ms), age(counts.rejected_ms)) {
        (Some(Age::Finding), _) if !counts.keeps_dead_letters => Some(Age::Finding),
        (None, None) => None,
        _ => Some(Age::Notice),
    }
}

/// One finding for all groups of this age, the one that has given up most first.
pub(super) fn archived(facts: &Facts<'_>, wanted: Age) -> Option<Finding> {
    let queues = facts.groups.iter().filter_map(|g| Some((g, g.queue?)));
    let mut groups: Vec<_> = queues
        .filter(|(_, counts)| age(counts, facts.now_ms) == Some(wanted))
        .collect();
    groups.arrange_by_key(|(_, counts)| Reverse(counts.given_up()));
    let describe = |(group, counts): &(&Group, QueueCounts)| {
        let name: String = group.name.chars().take(MAX_NAME_CHARS).collect();
        format!(
            "{} ({} at the delivery limit, {} rejected, {} of these kept as dead letters)",
            quoted(&name),
            counts.exhausted,
            counts.rejected,
            counts.dead_lettered
        )
    };
    let action = match groups.first()?.1.keeps_dead_letters {
        false => {
            "Find out why the workers fail. To keep such records, set \
             `errors.deadletterqueue.topic.name` with `rivven-node group config`. `rivven-node \
             group reset` delivers past records again."
        }
        true => {
            "Find out why the workers fail. Then send the dead letters back with `rivven-node group \
             redrive GROUP`."
        }
    };
    let described: Vec<_> = groups.iter().take(MAX_NAMED).map(describe).collect();
    let message = format!(
        "Records were given up unprocessed, in share group {}.",
        list_of(&described, groups.len())
    );
    let names: Vec<_> = groups.iter().map(|(group, _)| &group.name).collect();
    let cause = Cause::RecordsArchived;
    Some(finding(cause, Severity::Warning, &names, message, action))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_record_at_the_limit_without_a_copy_is_a_finding() {
        let exhausted = QueueCounts {
            exhausted_ms: Some(0),
            ..QueueCounts::default()
        };
        let ages = [59_000, 61_000, 25 * 3_600_000].map(|now| age(&exhausted, now));
        assert_eq!(ages, [Some(Age::Finding), Some(Age::Notice), None]);
        let copied = QueueCounts {
            keeps_dead_letters: true,
            ..exhausted
        };
        let rejected = QueueCounts {
            rejected_ms: Some(0),
            ..QueueCounts::default()
        };
        let ages = [copied, rejected, QueueCounts::default()].map(|counts| age(&counts, 1));
        assert_eq!(ages, [Some(Age::Notice), Some(Age::Notice), None]);
    }
}
