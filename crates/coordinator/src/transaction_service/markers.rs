//! Carries markers from the coordinator to the partitions' leaders.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{BoxFuture, NodeName, PartitionId};
use rivven_raft_store::RaftHandle;
use rivven_transactions::{Marker, MarkerWriter};

use super::messages::{Answer, Call};
use super::outbox::{Outbox, Target};
use crate::broker::replicas::Replicas;
use crate::context::NodeContext;
use crate::raft::state_watch::StateWatch;

/// How long one attempt waits for the followers or the controller. The coordinator then tries again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct Markers {
    pub(super) own_name: NodeName,
    cluster: StateWatch,
    metadata: RaftHandle,
    replicas: Arc<Replicas>,
    outbox: Outbox,
    timeout: Duration,
    /// A backup locks it for writing. No decision reaches a partition meanwhile.
    pub(super) gate: Arc<tokio::sync::RwLock<()>>,
}

impl Markers {
    pub(super) fn new(context: &NodeContext, replicas: Arc<Replicas>, outbox: Outbox) -> Self {
        Self {
            own_name: context.name().clone(),
            cluster: context.state.clone(),
            metadata: context.rafts.metadata().clone(),
            replicas,
            outbox,
            gate: Arc::default(),
            timeout: context.config.raft.deadline(ATTEMPT_TIMEOUT),
        }
    }

    /// Writes to partitions that this node leads. Returns those that may still lack the marker.
    pub(super) fn write_here(
        &self,
        marker: Marker,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'static, Vec<PartitionId>> {
        let Some(manager) = self.replicas.manager() else {
            return Box::pin(std::future::ready(partitions));
        };
        let writes = manager.write_markers(partitions.iter().map(|p| (*p, marker)), self.timeout);
        Box::pin(async move {
            let results = partitions.into_iter().zip(join_all(writes).await);
            let failed = results.filter(|(_, result)| result.is_err());
            failed.map(|(partition, _)| partition).collect()
        })
    }

    /// Removes the partitions that are known to be deleted. This first waits for current metadata,
    /// because a partition that is missing from stale metadata may be new.
    async fn without_deleted(self, mut partitions: Vec<PartitionId>) -> Vec<PartitionId> {
        if self.metadata.read_barrier(self.timeout).await.is_ok() {
            let cluster = self.cluster.current();
            partitions.retain(|partition| cluster.partition(partition).is_some());
        }
        partitions
    }
}

impl MarkerWriter for Markers {
    fn write(
        &self,
        marker: Marker,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'static, Vec<PartitionId>> {
        if self.gate.try_read().is_ok() {
            return self.send(marker, partitions);
        }
        let this = self.clone();
        Box::pin(async move {
            drop(this.gate.read().await);
            this.send(marker, partitions).await
        })
    }
}

impl Markers {
    /// Writes a marker past the gate.
    pub(super) fn send(
        &self,
        marker: Marker,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'static, Vec<PartitionId>> {
        let cluster = self.cluster.current();
        let own = cluster.broker_by_name(&self.own_name).map(|b| b.id);
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        for partition in partitions {
            let leader = cluster.partition(&partition).map(|state| state.leader);
            by_leader.entry(leader).or_default().push(partition);
        }
        let write = |(leader, partitions): (_, Vec<_>)| -> BoxFuture<'static, _> {
            match leader {
                None => Box::pin(self.clone().without_deleted(partitions)),
                Some(None) => Box::pin(std::future::ready(partitions)),
                Some(leader) if leader == own => self.write_here(marker, partitions),
                Some(Some(leader)) => {
                    let call = Call::WriteMarker(marker, partitions.clone());
                    let sent = self.outbox.send(Target::Broker(leader), call);
                    Box::pin(async move {
                        match sent.await {
                            Ok(Answer::Missing(missing)) => missing,
                            _ => partitions,
                        }
                    })
                }
            }
        };
        let writes = join_all(by_leader.into_iter().map(write));
        Box::pin(async move { writes.await.concat() })
    }
}
