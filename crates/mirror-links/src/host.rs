//! What links need of the node that runs them.

use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::{GroupsState, OffsetToCommit, Op};
use rivven_core_types::transaction::TransactionalId;
use rivven_core_types::{
    BoxFuture, BrokerId, Bytes, Clock, Entropy, Offset, PartitionId, RecordCodecs, RpcError, Term,
    TopicName, UnixMillis, watch,
};
use rivven_isr::ReplicationManager;
use rivven_metadata::{
    ClusterState, Command, ConfigChange, ConfigResource, Configs, MirrorCommand, TopicSpec,
};
use rivven_mirror::MirrorError;
use rivven_share_groups::{ShareCoordinator, ShareState};
use rivven_tiered_log::Reader;
use rivven_transactions::TransactionsState;

use crate::shared::LinkMemory;

type Outcome<'a, T> = BoxFuture<'a, Result<T, MirrorError>>;

pub(crate) type Node = Arc<dyn Host>;

/// While it lives and the node leads, the logs have the commit markers of exactly those transactions whose offsets it
/// has. A call lets the markers go on, and returns the groups as they were.
pub type Pause<'a> = Box<dyn FnOnce() -> (Arc<GroupsState>, Arc<ShareState>) + Send + 'a>;

/// A node of the cluster that links copy into.
pub trait Host: MetadataHost + LogHost + GroupHost + Send + Sync + 'static {
    /// The same value for the whole life of the node.
    fn memory(&self) -> &LinkMemory;

    /// The node's clock.
    fn clock(&self) -> &Arc<dyn Clock>;

    /// The node's source of random bytes.
    fn entropy(&self) -> &dyn Entropy;

    /// Lengthens a deadline if the nodes are far apart.
    fn deadline(&self, on_lan: Duration) -> Duration;

    /// Passes `body` to [`crate::Links::serve`] on a broker, which may be this one.
    fn send(
        &self,
        to: BrokerId,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RpcError>>;

    /// Like [`Self::send`], to the group coordinator. It retries during an election, within a deadline of its own.
    fn send_to_coordinator(&self, body: Bytes) -> BoxFuture<'_, Result<Bytes, RpcError>>;
}

/// The cluster metadata.
pub trait MetadataHost {
    /// The latest state that this node has applied.
    fn cluster_state(&self) -> Arc<ClusterState>;

    /// Subscribes to changes of that state.
    fn watch_cluster_state(&self) -> watch::Receiver<Arc<ClusterState>>;

    /// Waits, without a limit, until this node has all committed metadata.
    fn wait_for_metadata(&self) -> BoxFuture<'_, ()>;

    /// Commits a command, and waits until this node has applied it.
    fn commit(&self, command: MirrorCommand, deadline: Duration) -> Outcome<'_, ()>;

    /// Checks that a topic can be placed, and that `partitions` more fit. Returns the replication factor.
    fn check_new_topics(&self, first: TopicName, partitions: usize) -> Outcome<'_, usize>;

    /// Places a topic, and commits the `command` that creates it.
    fn create_topic<'a>(
        &'a self,
        name: TopicName,
        partitions: u32,
        deadline: Duration,
        command: &'a (dyn Fn(TopicSpec) -> Command + Sync),
    ) -> Outcome<'a, ()>;

    /// Chooses the replicas of the partitions that a topic lacks for `total`.
    fn place_partitions(&self, topic: TopicName, total: u32) -> Outcome<'_, Vec<Vec<BrokerId>>>;

    /// Returns the configs that a change would leave.
    fn check_configs(
        &self,
        resource: &ConfigResource,
        change: &ConfigChange,
    ) -> Result<Configs, MirrorError>;

    /// Commits a change of configs.
    fn alter_configs(
        &self,
        resource: ConfigResource,
        change: ConfigChange,
        deadline: Duration,
    ) -> Outcome<'_, ()>;
}

/// The partition logs of one node.
pub trait LogHost {
    /// `None` while the node starts.
    fn logs(&self) -> Option<&ReplicationManager>;

    /// `None` if the node cannot decompress records.
    fn codecs(&self) -> Option<&'static dyn RecordCodecs>;

    /// `None` if the node has no bucket.
    fn bucket_reader(&self) -> Option<&Reader>;

    /// Durably keeps batches that start at `base`, in the folder of the truncation that `began` then.
    fn set_aside(
        &self,
        partition: PartitionId,
        began: UnixMillis,
        base: Offset,
        batches: Bytes,
    ) -> Outcome<'_, ()>;
}

/// Consumer groups, share groups and transactions. The calls that return a future work only on the group coordinator.
pub trait GroupHost {
    /// Whether this node believes that it is the group coordinator.
    fn is_group_coordinator(&self) -> bool;

    /// The Raft term in which it is.
    fn leading_term(&self) -> BoxFuture<'_, Option<Term>>;

    /// The consumer groups as this node has them.
    fn applied_groups(&self) -> Arc<GroupsState>;

    /// The consumer groups with all committed changes.
    fn read_groups(&self) -> Outcome<'_, Arc<GroupsState>>;

    /// Commits any number of offsets for a group without members.
    fn commit_offsets<'a>(
        &'a self,
        group: &'a str,
        offsets: &'a [OffsetToCommit],
    ) -> Outcome<'a, ()>;

    /// Commits another change to a consumer group.
    fn propose_to_groups(&self, op: Op) -> Outcome<'_, ()>;

    /// The share groups as this node has them.
    fn applied_shares(&self) -> Arc<ShareState>;

    /// The coordinator of the share groups.
    fn share_coordinator(&self) -> Outcome<'_, &ShareCoordinator>;

    /// The transactions as this node has them.
    fn applied_transactions(&self) -> Arc<TransactionsState>;

    /// Fails unless a quorum confirms that this node coordinates the transactions.
    fn confirm_transactions(&self) -> Outcome<'_, ()>;

    /// Aborts the open transaction of `id`, if there is one.
    fn abort_transaction<'a>(&'a self, id: &'a TransactionalId) -> Outcome<'a, ()>;

    /// Holds back the markers of later decisions, and completes the earlier ones. Returns `None` if that fails.
    fn pause_transactions(&self) -> BoxFuture<'_, Option<Pause<'_>>>;
}
