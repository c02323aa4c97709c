//! The standalone API: a manager without a controller, its default interfaces, and the partition
//! handle.

use std::sync::PoisonError;

use rivven_core_types::{
    AlterPartitionOutcome, AlterPartitionProposal, BoxFuture, BrokerId, IoExecutor, NodeName,
    Offset, PartitionId, PeerRpc, RpcError, RpcRequest, RpcResponse,
};

use super::api::{ControllerError, Fetched, PartitionController};
use super::command::Command;
use super::manager::{ReplicationManager, shard_of};
use crate::core::PartitionStatus;
use crate::error::ReplicationError;

impl ReplicationManager {
    /// Returns a handle to a partition.
    ///
    /// A standalone manager opens the partition's log. With `is_leader` it becomes the leader,
    /// unless it has already led or followed the partition. Followers join through a
    /// [`FollowerFetcher`](crate::FollowerFetcher) or [`ReplicationManager::handle_replica_fetch`].
    /// Nothing commits until `min_isr` replicas, including the leader, are in sync.
    ///
    /// With a controller, the metadata alone determines partitions and leaders, and this call
    /// changes nothing.
    pub fn get_or_create(
        &self,
        partition_id: PartitionId,
        is_leader: bool,
    ) -> PartitionReplication {
        let inner = &self.inner;
        let index = shard_of(partition_id, inner.shards.len());
        if inner.is_standalone
            && let Some((mailbox, shard)) = inner.mailboxes.get(index).zip(inner.shards.get(index))
        {
            let mut adopt = mailbox.adopt.lock().unwrap_or_else(PoisonError::into_inner);
            *adopt.entry(partition_id).or_insert(false) |= is_leader;
            // Wake the shard. A full queue means that it is already awake.
            let _full = shard.try_send(Command::Tick);
        }
        PartitionReplication {
            manager: self.clone(),
            partition: partition_id,
        }
    }

    /// Handles a follower's fetch as a direct call instead of an RPC. It sets the follower's log
    /// end and durable end to `fetch_offset`, updates the high watermark and the ISR, and returns
    /// the records from that offset. The caller guarantees that the replica has stored all earlier
    /// records.
    ///
    /// # Errors
    /// [`ReplicationError::InvalidRequest`] if the manager has a controller, since followers must
    /// then fetch over their own connections. [`ReplicationError::UnknownReplica`] if the partition
    /// state does not allow the replica. [`ReplicationError::OffsetOutOfRange`] beyond the log end.
    /// No progress is recorded in these cases.
    pub async fn handle_replica_fetch(
        &self,
        partition_id: &PartitionId,
        replica_id: &BrokerId,
        fetch_offset: Offset,
    ) -> Result<Fetched, ReplicationError> {
        if !self.inner.is_standalone {
            return Err(ReplicationError::InvalidRequest(
                "in a cluster followers fetch over their own connections",
            ));
        }
        let (partition, broker) = (*partition_id, *replica_id);
        self.ask(partition, |reply| Command::LocalFetch {
            partition,
            broker,
            offset: fetch_offset,
            reply,
        })
        .await
    }
}

/// Runs tasks on the tokio runtime in which it was created. It suits shards, and logs that never
/// block (in-memory or simulated). Tasks that wait for a real disk need their own threads.
#[derive(Debug, Clone)]
pub struct TokioExecutor {
    handle: tokio::runtime::Handle,
}

impl TokioExecutor {
    /// An executor on the current runtime.
    ///
    /// # Panics
    /// Outside of a tokio runtime context.
    pub fn current() -> Self {
        Self {
            handle: tokio::runtime::Handle::current(),
        }
    }
}

impl IoExecutor for TokioExecutor {
    fn spawn(&self, _name: &str, task: BoxFuture<'static, ()>) {
        // The task is detached, and ends when its queue closes.
        drop(self.handle.spawn(task));
    }
}

/// A network without peers: every call fails.
#[derive(Debug, Clone, Copy)]
pub(super) struct NoPeers;

impl PeerRpc for NoPeers {
    fn call(
        &self,
        peer: &NodeName,
        _request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        let peer = peer.clone();
        Box::pin(async move { Err(RpcError::UnknownPeer { peer }) })
    }
}

/// Stands in for a missing controller: every proposal fails and stays pending.
#[derive(Debug, Clone, Copy)]
pub(super) struct NoController;

impl PartitionController for NoController {
    fn alter_partitions(
        &self,
        _proposals: Vec<AlterPartitionProposal>,
    ) -> BoxFuture<'static, Result<Vec<AlterPartitionOutcome>, ControllerError>> {
        Box::pin(async {
            Err(ControllerError {
                reason: "this manager runs without a cluster".to_owned(),
            })
        })
    }
}

/// A handle to one partition of a [`ReplicationManager`].
#[derive(Debug, Clone)]
pub struct PartitionReplication {
    pub(super) manager: ReplicationManager,
    pub(super) partition: PartitionId,
}

impl PartitionReplication {
    /// The partition.
    pub const fn id(&self) -> PartitionId {
        self.partition
    }

    /// The latest published status; `None` until the shard has opened the log.
    pub fn status(&self) -> Option<PartitionStatus> {
        self.manager.status(self.partition)
    }

    /// Whether this node leads the partition.
    pub fn is_leader(&self) -> bool {
        self.status()
            .is_some_and(|s| s.role == crate::core::ReplicaRole::Leader)
    }

    /// The latest published high watermark.
    pub fn high_watermark(&self) -> Option<Offset> {
        self.status().map(|s| s.high_watermark)
    }
}
