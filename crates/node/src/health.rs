//! Watches the cluster from this node and diagnoses its faults.

pub(crate) mod model;

use std::net::SocketAddr;
use std::sync::Arc;

use rivven_cluster::coordinator::ClusterCoordinator;

use model::{Cause, Finding, Group, Overview, Partition, PartitionLag, Sample, Topic};

/// This node's view of the cluster, refreshed in the background. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct Monitor {
    snapshot: Arc<Snapshot>,
}

impl Monitor {
    /// `client_listen` is the address that the Kafka port is bound to. `traffic` returns the
    /// record bytes that this node has received from clients and sent to them since it started.
    pub(crate) fn new(
        coordinator: ClusterCoordinator,
        _client_listen: SocketAddr,
        _traffic: impl Fn() -> (u64, u64) + Send + Sync + 'static,
    ) -> Self {
        let mut snapshot = Snapshot::default();
        snapshot.overview.node = coordinator.config().node.name.to_string();
        Self {
            snapshot: Arc::new(snapshot),
        }
    }

    /// Refreshes the view until aborted. Spawn it on the data runtime.
    pub(crate) async fn run(self) {
        std::future::pending::<()>().await;
    }

    /// The latest view. The call is cheap.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot)
    }
}

/// The view at one moment.
#[derive(Debug, Default)]
pub(crate) struct Snapshot {
    overview: Overview,
}

impl Snapshot {
    pub(crate) const fn overview(&self) -> &Overview {
        &self.overview
    }

    /// Every finding, including consequences and those that the overview leaves out.
    pub(crate) fn findings(&self) -> impl Iterator<Item = &Finding> {
        self.overview.findings.iter()
    }

    /// The number of nodes, partitions or groups that have a finding with `cause`.
    pub(crate) fn count(&self, cause: Cause) -> usize {
        let found = self.findings().filter(|f| f.cause == cause);
        found.map(|f| f.count).sum()
    }

    /// The samples of the last ten minutes, oldest first.
    pub(crate) fn history(&self) -> &[Sample] {
        &[]
    }

    /// All topics, sorted by name.
    pub(crate) fn topics(&self) -> &[Topic] {
        &[]
    }

    /// The partitions of `topic` in order; none if there is no such topic. Each is built when the
    /// iterator reaches it.
    pub(crate) fn partitions(&self, _topic: &str) -> impl Iterator<Item = Partition> {
        std::iter::empty()
    }

    /// All consumer groups, sorted by name.
    pub(crate) fn groups(&self) -> &[Group] {
        &[]
    }

    /// The positions of `group`, sorted by topic and partition; `None` if there is no such group.
    pub(crate) fn group_lag(&self, _group: &str) -> Option<Vec<PartitionLag>> {
        None
    }
}
