//! How much of each limit on replicated state is used, and by whom.

use std::collections::BTreeMap;

use rivven_core_types::text::name_pattern;
use rivven_metadata::security::{MAX_ACLS, MAX_QUOTA_ENTITIES, MAX_USERS};

use crate::node::ClusterCoordinator;

/// The approximate number of names that are sampled to find the largest user.
const MAX_SAMPLES: usize = 10_000;

/// What a limit on replicated state counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum BudgetKind {
    /// Consumer groups with their offsets, in bytes.
    Groups,
    /// Share groups, in bytes.
    ShareGroups,
    /// Transactional ids, in bytes.
    Transactions,
    /// Partitions.
    Partitions,
    /// ACLs.
    Acls,
    /// Users.
    Users,
    /// Entities with a quota.
    Quotas,
}

/// The use of one limit.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct BudgetReport {
    /// What is counted.
    pub kind: BudgetKind,
    /// How much there is.
    pub used: usize,
    /// The amount at which new ones are refused.
    pub limit: usize,
    /// The name that takes the most, with `*` for each number, and its share of `used` in percent.
    pub largest: Option<(String, usize)>,
}

/// Returns the name or name pattern with the largest total weight, and its share in percent. It
/// examines an evenly spaced sample of the `count` items, each of which is a name with a weight.
fn largest<N: AsRef<str>>(
    count: usize,
    items: impl Iterator<Item = (N, usize)>,
) -> Option<(String, usize)> {
    let mut patterns = BTreeMap::<String, (N, usize, usize)>::new();
    for (name, weight) in items.step_by(count / MAX_SAMPLES + 1) {
        let entry = patterns.entry(name_pattern(name.as_ref()));
        let (_, names, sum) = entry.or_insert((name, 0, 0));
        (*names, *sum) = (*names + 1, *sum + weight);
    }
    let total: usize = patterns.values().map(|(.., sum)| sum).sum();
    let (pattern, (name, names, sum)) = patterns.into_iter().max_by_key(|(_, (.., sum))| *sum)?;
    let shown = match names {
        1 => name.as_ref().to_owned(),
        _ => pattern,
    };
    Some((shown, sum * 100 / total.max(1)))
}

impl ClusterCoordinator {
    /// The limits on replicated state of which at least `percent` is used. Only a voter knows those
    /// of groups and transactions. The call takes time in proportion to the state that it reports.
    pub fn budgets_above(&self, percent: usize) -> Vec<BudgetReport> {
        let mut reports = Vec::new();
        let mut add = |kind, used: usize, limit: usize, largest: &dyn Fn() -> _| {
            if used > 0 && used.saturating_mul(100) >= limit.saturating_mul(percent) {
                reports.push(BudgetReport {
                    kind,
                    used,
                    limit,
                    largest: largest(),
                });
            }
        };
        // Each coordinator keeps the last eighth of its room for what exists already.
        let for_new = |room: usize| room - room / 8;
        let transactions = self.transactions();
        let shared = transactions.shared_state();

        let state = shared.groups.current();
        let (used, limit) = (state.size_bytes(), for_new(shared.room_of_groups()));
        add(BudgetKind::Groups, used, limit, &|| {
            let groups = state.groups().map(|g| (g.id().as_str(), g.size_bytes()));
            largest(state.group_count(), groups)
        });
        let state = shared.shares.current();
        let (used, limit) = (state.size_bytes(), for_new(shared.room_of_shares()));
        add(BudgetKind::ShareGroups, used, limit, &|| {
            let groups = state.groups();
            let count = groups.len();
            let sizes = groups.map(|(id, g)| (id, 1 + g.members().len() + g.partitions().count()));
            largest(count, sizes)
        });
        let state = shared.transactions.current();
        let (used, limit) = (state.size_bytes(), for_new(shared.room_of_transactions()));
        add(BudgetKind::Transactions, used, limit, &|| {
            let ids = state.records().map(|record| (record.id.as_str(), 1));
            largest(state.records().len(), ids)
        });

        let state = self.cluster_state();
        let (used, limit) = (state.partition_count(), self.partition_quota().max());
        add(BudgetKind::Partitions, used, limit, &|| {
            let topics = state
                .topics()
                .map(|t| (t.name.as_str(), t.partitions as usize));
            largest(state.topics().count(), topics)
        });
        let state = self.security();
        let used = state.acls().len();
        add(BudgetKind::Acls, used, MAX_ACLS, &|| {
            let principals = state.acls().iter().map(|acl| acl.principal().to_string());
            largest(used, principals.map(|name| (name, 1)))
        });
        let used = state.user_count();
        add(BudgetKind::Users, used, MAX_USERS, &|| {
            largest(used, state.users().map(|user| (user.name(), 1)))
        });
        let used = state.quotas().len();
        add(BudgetKind::Quotas, used, MAX_QUOTA_ENTITIES, &|| {
            let entities = state.quotas().iter();
            largest(used, entities.map(|(entity, _)| (entity.to_string(), 1)))
        });
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_names_count_together_and_a_single_one_is_spelt_out() {
        let sinks = (0..90_000).map(|n| (format!("sink-0-{n}"), 1));
        let others = (0..10_000).map(|n| (format!("billing{n}"), 1));
        let found = largest(100_000, sinks.chain(others));
        assert_eq!(found, Some(("sink-*-*".to_owned(), 90)));
        let topics = [("orders-v2", 30), ("log-1", 5), ("log-2", 5)];
        let found = largest(3, topics.into_iter());
        assert_eq!(found, Some(("orders-v2".to_owned(), 75)));
    }
}
