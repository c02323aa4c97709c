//! A manager without a cluster: what it runs on, what only it may be asked, and the handle of one partition.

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
    /// A handle of a partition.
    ///
    /// A manager on its own ([`ReplicationManager::new`]) opens the log, and with `is_leader` leads a partition that has
    /// no record yet. Its followers are those that come to [`ReplicationManager::handle_replica_fetch`]; nothing commits
    /// until `min_isr` replicas are in sync, this one among them. In a cluster the metadata alone says what there is and
    /// who leads it, and this changes nothing.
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
            // A nudge; a full queue means that the shard is awake anyway.
            let _full = shard.try_send(Command::Tick);
        }
        PartitionReplication {
            manager: self.clone(),
            partition: partition_id,
        }
    }

    /// Takes a follower's fetch by call instead of RPC: moves its progress (both its log end and its
    /// durable end) to `fetch_offset`, with it the high watermark and the in-sync set, and returns the
    /// records from there on. The caller vouches that the replica holds all records below.
    ///
    /// # Errors
    /// [`ReplicationError::InvalidRequest`] in a cluster, where a follower speaks for itself alone;
    /// [`ReplicationError::UnknownReplica`] if a controller's record does not assign the replica;
    /// [`ReplicationError::OffsetOutOfRange`] beyond the log. No progress has moved then.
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

/// Runs loops as tasks of the tokio runtime in whose context it was made. Right for shards, and for loops
/// over logs that never block (in memory, simulated); those that wait for a real disk need threads.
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
        // The task ends by itself when its queue closes; nobody waits for it.
        drop(self.handle.spawn(task));
    }
}

/// No peers: every call fails.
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

/// No controller: every proposal fails and stays pending.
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

/// A handle of one partition of a [`ReplicationManager`].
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

    /// The latest published state; `None` until the shard has opened the log.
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
