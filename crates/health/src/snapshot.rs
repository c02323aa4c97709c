//! The view of the cluster at one moment.

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_cluster::coordinator::reports::{FaultReport, GroupsReport, LogReport};
use rivven_cluster::metadata::ClusterState;
use rivven_cluster::types::{PartitionId, TopicName};

use super::markers::Markers;
use super::model::{
    Finding, Group, Overview, Partition, PartitionLag, Sample, Staleness, Topic, Transaction,
    Verdict,
};
use super::tables;

/// What the lists of partitions are built from, when somebody asks for them.
#[derive(Debug, Clone, Default)]
pub(super) struct Sources {
    pub(super) state: Arc<ClusterState>,
    pub(super) logs: Arc<BTreeMap<PartitionId, LogReport>>,
    pub(super) groups: Arc<GroupsReport>,
    pub(super) markers: Arc<Markers>,
}

impl Sources {
    /// Whether the group only stores how far the dead letters of a share group have been sent back.
    /// Nobody expects it to keep up.
    pub(super) fn is_redrive(&self, group: &str) -> bool {
        let groups = &self.groups.groups;
        group.strip_suffix(".redrive").is_some_and(|queue| {
            let found = groups.binary_search_by(|g| g.id.as_str().cmp(queue));
            found.is_ok_and(|index| groups[index].is_share_group)
        })
    }
}

/// The view at one moment.
#[derive(Debug, Clone, Default)]
pub struct Snapshot {
    pub(super) overview: Overview,
    /// All root causes.
    pub(super) findings: Vec<Finding>,
    pub(super) history: Vec<Sample>,
    pub(super) topics: Arc<[Topic]>,
    pub(super) groups: Arc<[Group]>,
    pub(super) transactions: Vec<Transaction>,
    pub(super) sources: Sources,
    /// What this node has found out about itself in this round.
    pub(super) own_faults: Vec<FaultReport>,
}

impl Snapshot {
    /// The view of a node that has not looked at its cluster yet.
    pub(super) fn starting(node: String, time_ms: u64) -> Self {
        let stale = Staleness {
            reason: "it has just started".to_owned(),
            since_ms: None,
        };
        let overview = Overview {
            node,
            time_ms,
            stale: Some(stale),
            ..Overview::default()
        };
        Self {
            overview,
            ..Self::default()
        }
    }

    /// Returns this view marked as stale, for use when the next round is overdue.
    pub(super) fn expired(&self) -> Self {
        let mut expired = self.clone();
        let overview = &mut expired.overview;
        (overview.verdict, overview.controller) = (Verdict::Unhealthy, None);
        overview.stale.get_or_insert_with(|| Staleness {
            reason: "it was paused or is overloaded".to_owned(),
            since_ms: Some(self.overview.time_ms),
        });
        expired
    }

    /// Whether a node or a partition is out of service, or the view is stale.
    pub(super) fn has_outage(&self) -> bool {
        let mut findings = self.findings.iter();
        findings.any(|finding| crate::diagnosis::is_outage(finding.cause))
    }

    /// The verdict, the most severe findings and the nodes.
    pub const fn overview(&self) -> &Overview {
        &self.overview
    }

    /// Every finding, including consequences and those that the overview leaves out.
    pub fn findings(&self) -> impl Iterator<Item = &Finding> {
        let roots = self.findings.iter();
        roots.flat_map(|root| std::iter::once(root).chain(&root.consequences))
    }

    /// The samples of the last ten minutes, oldest first.
    pub fn history(&self) -> &[Sample] {
        &self.history
    }

    /// All topics, sorted by name.
    pub fn topics(&self) -> &[Topic] {
        &self.topics
    }

    /// The partitions of `topic` in order; none if there is no such topic. Each is built when the
    /// iterator reaches it.
    pub fn partitions(&self, topic: &str) -> impl Iterator<Item = Partition> {
        let state = &self.sources.state;
        let topic = TopicName::new(topic).ok().and_then(|n| state.topic(&n));
        topic.into_iter().flat_map(|topic| {
            let partitions = state.partitions_of_topic(topic.id);
            partitions.map(|p| tables::partition(&self.sources, topic, p))
        })
    }

    /// All consumer groups, sorted by name.
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// The transactions in progress, oldest first. If there are thousands, the youngest are left out.
    pub fn transactions(&self) -> &[Transaction] {
        &self.transactions
    }

    /// The positions of `group`, sorted by topic and partition; `None` if there is no such group.
    pub fn group_lag(&self, group: &str) -> Option<Vec<PartitionLag>> {
        let groups = &self.sources.groups.groups;
        let found = groups.binary_search_by(|g| g.id.as_str().cmp(group)).ok()?;
        Some(tables::positions(&self.sources, groups.get(found)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_view_that_is_missing_or_overdue_never_claims_health() {
        let mut snapshot = Snapshot::starting("node-1".to_owned(), 7);
        assert_eq!(snapshot.overview.verdict, Verdict::Unhealthy);
        assert!(snapshot.overview.stale.is_some());
        (snapshot.overview.verdict, snapshot.overview.stale) = (Verdict::Healthy, None);
        let expired = snapshot.expired().overview;
        assert_eq!(expired.verdict, Verdict::Unhealthy);
        assert_eq!(expired.stale.unwrap().since_ms, Some(7));
    }
}
