//! The manager's request and response types and the interfaces that it needs. The submodules hold
//! default implementations, replica events and setup errors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::transaction::{Protocol, TransactionalId};
use rivven_core_types::{
    AlterPartitionOutcome, AlterPartitionProposal, BoxFuture, BrokerId, Clock, LeaderEpoch,
    LogConfig, LogStore, NodeEpoch, NodeName, Offset, PartitionId, PartitionState, PeerRpc,
    RecordBatch, SharedIoExecutor, TopicId,
};

use crate::core::{Acks, MirrorRole, UncleanElections};

pub(super) mod cleaner;
pub(super) mod defaults;
pub(crate) mod demotions;
pub(super) mod events;
pub(super) mod load;
pub(super) mod read_budget;
pub(super) mod setup_error;
pub(super) mod throttle;
pub(super) mod tier;
pub(super) mod write_order;

/// The controller could not be reached. It may or may not have applied the proposals, which are
/// sent again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the controller is unavailable: {reason}")]
pub struct ControllerError {
    /// What failed.
    pub reason: String,
}

/// The interface through which a leader proposes ISR changes to the controller (KIP-497). The
/// implementation locates the controller and adds this broker's id and node epoch.
pub trait PartitionController: Send + Sync + 'static {
    /// Sends `proposals` in one request, and returns one outcome for each. A proposal without an
    /// outcome is sent again.
    fn alter_partitions(
        &self,
        proposals: Vec<AlterPartitionProposal>,
    ) -> BoxFuture<'static, Result<Vec<AlterPartitionOutcome>, ControllerError>>;

    /// The partition's unclean elections, from metadata at least as new as the last
    /// [`MetadataUpdate`]. It must not block.
    ///
    /// With any result but [`UncleanElections::Unknown`], followers keep committed records that
    /// their leader lacks. The controller must then replace each leader that
    /// [`ReplicationManager::log_conflicts`](crate::ReplicationManager::log_conflicts) lists as
    /// resigned.
    fn unclean_elections(&self, _partition: PartitionId) -> UncleanElections {
        UncleanElections::Unknown
    }

    /// Whether the partition is a mirror or was one, from metadata at least as new as the last
    /// [`MetadataUpdate`]. It must not block.
    fn mirror_role(&self, _partition: PartitionId) -> Option<MirrorRole> {
        None
    }

    /// Called before a corrupt log is removed and fetched again. The log is closed, and may be moved
    /// elsewhere, in case the leader's turns out to be corrupt too. The call may block.
    /// After an error the log stays where it is, and offline.
    fn before_repair(&self, _partition: PartitionId) -> Result<(), rivven_core_types::LogError> {
        Ok(())
    }
}

/// The interfaces that a manager depends on.
#[derive(Clone)]
pub struct ReplicationPorts {
    /// The partition logs of this node.
    pub logs: Arc<dyn LogStore>,
    /// The network for calls to partition leaders.
    pub rpc: Arc<dyn PeerRpc>,
    /// The controller.
    pub controller: Arc<dyn PartitionController>,
    /// The clocks.
    pub clock: Arc<dyn Clock>,
    /// Runs each shard's loop, ideally on the runtime of the manager's callers. The loop's file I/O
    /// is mostly served by the page cache, and it hands slower work to `disk`.
    pub shards: SharedIoExecutor,
    /// Runs the tasks that block on the disk: the flusher, which calls fsync, and one helper for
    /// each shard's blocking work.
    pub disk: SharedIoExecutor,
}

impl std::fmt::Debug for ReplicationPorts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReplicationPorts")
            .field("logs", &self.logs)
            .finish_non_exhaustive()
    }
}

/// This broker's identity in the metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalBroker {
    /// The broker id.
    pub id: BrokerId,
    /// The node epoch (Kafka's broker epoch) of its current registration.
    pub node_epoch: NodeEpoch,
}

/// The part of a metadata change that concerns replication. Applying it twice, or after a newer
/// one, changes nothing.
#[derive(Debug, Clone)]
pub struct MetadataUpdate {
    /// This broker.
    pub local: LocalBroker,
    /// The name and node epoch of every registered broker, not only the changed ones.
    pub brokers: BTreeMap<BrokerId, (NodeName, NodeEpoch)>,
    /// All brokers that are fenced or shutting down. They are not proposed for an ISR, and do not
    /// hold back the high watermark from outside it (KIP-841, KAFKA-15021).
    pub ineligible: BTreeSet<BrokerId>,
    /// The partition states that changed. A state that does not list this broker as a replica
    /// removes the local replica and its log.
    pub changed: Vec<Arc<PartitionState>>,
    /// The log settings of the topics in `changed`. A missing topic gets the defaults.
    pub log_configs: BTreeMap<TopicId, LogConfig>,
    /// The deleted partitions, whose logs are removed.
    pub removed: Vec<PartitionId>,
}

/// A partition log found on disk at startup, before the broker registers with the controller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalLog {
    /// The partition.
    pub partition: PartitionId,
    /// Bytes of an incomplete write at the log's end that recovery truncated. If not zero, the
    /// broker must tell the controller, when it registers, that this log has lost records.
    pub cut_bytes: u64,
    /// The last leader epoch in the log.
    pub last_epoch: Option<LeaderEpoch>,
    /// The log end offset.
    pub log_end: Offset,
    /// Why the log could not be opened. The replica is then offline, which also counts as having
    /// lost records.
    pub failed: Option<String>,
}

/// A write request.
#[derive(Debug, Clone)]
pub struct Produce {
    /// The partition.
    pub partition: PartitionId,
    /// One batch, already validated by the caller.
    pub batch: RecordBatch,
    /// Which acknowledgement to wait for.
    pub acks: Acks,
    /// How long to wait for the acknowledgement.
    pub timeout: Duration,
}

/// What a write asks for beyond [`Produce`]. Start from the default, and set fields.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct ProduceOptions<'a> {
    /// Whether an idempotent producer that the partition does not know may start at any sequence
    /// number, as it does after its topic was re-created. Set it only if the producer has no earlier
    /// batch to retry, because this one would overtake it.
    pub may_resume: bool,
    /// Whether an idempotent producer that the partition does not know must start at sequence
    /// number 0, unless `may_resume` is set. By default it need not once the log has deleted
    /// records, which may have been its own. Set it if the producer may have an earlier batch to
    /// retry.
    pub starts_at_zero: bool,
    /// The write's turn, for a caller that pipelines batches without sequence numbers. Once a write
    /// was refused for load or for lack of disk space, those of later turns fail with
    /// [`Overloaded`](crate::ReplicationError::Overloaded), so that they do not overtake its retry.
    pub turn: Option<&'a write_order::WriteTurn>,
    /// The producer's transactional id and protocol, which a transactional batch needs. The manager
    /// asks its [authority](crate::ReplicationManager::set_transaction_authority) before the batch
    /// opens a transaction. Whatever its `acks`, it is acknowledged only when it is committed and
    /// every in-sync replica has synced it.
    pub transaction: Option<(&'a TransactionalId, Protocol)>,
}

/// The result of a successful write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Produced {
    /// The offset of the first record. For a duplicate, it is that of the original write.
    pub base_offset: Offset,
    /// The log start offset.
    pub log_start: Offset,
}

/// The records that [`crate::ReplicationManager::handle_replica_fetch`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    /// This replica's high watermark.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The follower from which the consumer should read instead. If set, there are no records.
    pub preferred_read_replica: Option<BrokerId>,
    /// Whole record batches. The first may start before the requested offset. In a compacted topic,
    /// offsets may be missing within and between them ([`crate::split_stored_batches`]).
    pub bytes: Bytes,
    /// Whether more readable batches follow.
    pub has_more: bool,
}
