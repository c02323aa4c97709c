//! The name that `rivven-node status --probe` gives its topic and its group, and the removal of
//! those that a killed probe has left behind.

use std::time::Duration;

use rivven_cluster::consumer_groups::{GroupId, Op, Request};
use rivven_cluster::coordinator::ClusterCoordinator;
use rivven_cluster::types::TopicName;

use crate::lasting::Lasting;
use crate::snapshot::Snapshot;

const LOG: &str = "rivven_node::health";
const PREFIX: &str = "__rivven-probe-";
/// After this time, the nodes delete a probe's topic and group.
pub const LIFETIME: Duration = Duration::from_secs(60);
/// The timeout of one deletion. The next round tries again.
const DEADLINE: Duration = Duration::from_secs(2);

/// The name of the topic and the group of a probe.
pub fn name(random: u64) -> String {
    format!("{PREFIX}{random:016x}")
}

fn is_probe(candidate: &str) -> bool {
    let random = candidate
        .strip_prefix(PREFIX)
        .map(|hex| u64::from_str_radix(hex, 16));
    matches!(random, Some(Ok(random)) if name(random) == candidate)
}

/// The names of probes among `rows`, which are sorted by name.
fn probes<T>(rows: &[T], name: fn(&T) -> &String) -> impl Iterator<Item = String> {
    let first = rows.partition_point(|row| name(row).as_str() < PREFIX);
    let names = rows[first..].iter().map(name);
    let names = names.take_while(|name| name.starts_with(PREFIX));
    names.filter(|name| is_probe(name)).cloned()
}

/// The probes that this node has seen.
#[derive(Debug, Default)]
pub(super) struct Leftovers(Lasting<String>);

impl Leftovers {
    /// Deletes the topic and the group of one probe that has outlived [`LIFETIME`].
    pub(super) async fn remove(
        &mut self,
        now: Duration,
        node: &ClusterCoordinator,
        view: &Snapshot,
    ) {
        let names = probes(view.topics(), |t| &t.name).chain(probes(view.groups(), |g| &g.name));
        let old = self.0.update(now, LIFETIME, names);
        if old.is_empty() || view.overview().stale.is_some() {
            return;
        }
        // Each takes its turn, so that one that cannot be deleted holds up no other.
        let name = &old[now.subsec_micros() as usize % old.len()];
        let state = node.cluster_state();
        if let Some(topic) = TopicName::new(name)
            .ok()
            .and_then(|name| state.topic(&name))
            && node
                .delete_topic(&topic.name, topic.id, DEADLINE)
                .await
                .is_ok()
        {
            tracing::info!(target: LOG, topic = name, "deleted the topic of an interrupted probe");
        }
        if let Ok(group) = GroupId::new(name)
            && node.groups().is_coordinator()
        {
            let deleted = node
                .groups()
                .call(Request::Propose(Op::DeleteGroup { group }));
            drop(tokio::time::timeout(DEADLINE, deleted).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_name_of_a_probe_is_deleted() {
        let others = [
            "A",
            "__rivven-probe-+00000000000000f",
            "__rivven-probe-1",
            "orders",
        ];
        let mut rows = others.map(str::to_owned).to_vec();
        rows.extend([name(7), name(7) + "-mine", name(u64::MAX)]);
        rows.sort();
        let found: Vec<_> = probes(&rows, |row| row).collect();
        assert_eq!(found, [name(7), name(u64::MAX)]);
    }
}
