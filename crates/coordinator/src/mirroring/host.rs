//! This node as the host of links.

use std::sync::Arc;
use std::time::Duration;

use rivven_consumer_groups::{GroupsState, OffsetToCommit, Op};
use rivven_core_types::transaction::TransactionalId;
use rivven_core_types::{
    BoxFuture, BrokerId, Bytes, Clock, Entropy, Offset, PartitionId, RecordCodecs, RpcError,
    RpcKind, Term, TopicName, UnixMillis, watch,
};
use rivven_isr::ReplicationManager;
use rivven_metadata::{
    ClusterState, Command, ConfigChange, ConfigResource, Configs, MirrorCommand, TopicSpec,
};
use rivven_mirror_links::{
    GroupHost, Host, LinkMemory, Links, LogHost, MetadataHost, MirrorError, Pause,
};
use rivven_share_groups::{ShareCoordinator, ShareState};
use rivven_tiered_log::Reader;
use rivven_transactions::TransactionsState;

use crate::environment::blocking;
use crate::errands::{self, Answer, Errand, OFFSETS_PER_COMMIT};
use crate::node::ClusterCoordinator;
use crate::peers::{Codec, frame};
use crate::topics::NewTopic;

type Outcome<'a, T> = BoxFuture<'a, Result<T, MirrorError>>;

#[cfg(any(test, feature = "record-codecs"))]
const CODECS: Option<&dyn RecordCodecs> = Some(&crate::codecs::Codecs);
#[cfg(not(any(test, feature = "record-codecs")))]
const CODECS: Option<&dyn RecordCodecs> = None;

struct NodeHost(ClusterCoordinator);

pub(super) fn links(node: &ClusterCoordinator) -> Links {
    Links::new(NodeHost(node.clone()))
}

fn outcome<'a, T, E: std::fmt::Display>(
    call: impl Future<Output = Result<T, E>> + Send + 'a,
) -> Outcome<'a, T> {
    Box::pin(async move { call.await.map_err(MirrorError::new) })
}

/// The body of `MIRROR`, which [`Links`] encodes.
#[derive(Clone)]
pub(super) struct Request(Bytes);

impl Errand for Request {
    const KIND: RpcKind = RpcKind::MIRROR;
    const CODEC: Codec<Self> = Codec {
        encode: |request| frame(Bytes::new(), request.0.clone()),
        decode: |frame| Ok(Self(frame.body.clone())),
    };

    fn serve(self, node: ClusterCoordinator) -> BoxFuture<'static, Answer> {
        Box::pin(async move { frame(Bytes::new(), links(&node).serve(self.0).await?) })
    }
}

impl Host for NodeHost {
    fn memory(&self) -> &LinkMemory {
        self.0.inner.extensions.get()
    }

    fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.ports().clock
    }

    fn entropy(&self) -> &dyn Entropy {
        &*self.0.ports().entropy
    }

    fn deadline(&self, on_lan: Duration) -> Duration {
        self.0.config().raft.deadline(on_lan)
    }

    fn send(
        &self,
        to: BrokerId,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RpcError>> {
        Box::pin(errands::call(
            &self.0,
            to,
            Request(body),
            Codec::RAW,
            deadline,
        ))
    }

    fn send_to_coordinator(&self, body: Bytes) -> BoxFuture<'_, Result<Bytes, RpcError>> {
        Box::pin(errands::call_coordinator(
            &self.0,
            Request(body),
            Codec::RAW,
        ))
    }
}

impl MetadataHost for NodeHost {
    fn cluster_state(&self) -> Arc<ClusterState> {
        self.0.cluster_state()
    }

    fn watch_cluster_state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.0.watch_cluster_state()
    }

    fn wait_for_metadata(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.wait_for_metadata())
    }

    fn commit(&self, command: MirrorCommand, deadline: Duration) -> Outcome<'_, ()> {
        let command = Command::Mirror(command);
        outcome(async move { self.0.proposer().commit(&command, deadline).await.map(drop) })
    }

    fn check_new_topics(&self, first: TopicName, partitions: usize) -> Outcome<'_, usize> {
        let trial = NewTopic {
            partitions: Some(1),
            ..NewTopic::new(first)
        };
        outcome(async move {
            let placing = self.0.validate_topic_with_configs(trial, Configs::new());
            let replicas = placing.await?.concat().len();
            self.0.reserve_partitions(partitions).map(|_| replicas)
        })
    }

    fn create_topic<'a>(
        &'a self,
        name: TopicName,
        partitions: u32,
        deadline: Duration,
        command: &'a (dyn Fn(TopicSpec) -> Command + Sync),
    ) -> Outcome<'a, ()> {
        let topic = NewTopic {
            partitions: Some(partitions),
            ..NewTopic::new(name)
        };
        outcome(async move { self.0.create(&topic, deadline, command).await.map(drop) })
    }

    fn place_partitions(&self, topic: TopicName, total: u32) -> Outcome<'_, Vec<Vec<BrokerId>>> {
        outcome(self.0.validate_partitions(topic, total, None))
    }

    fn check_configs(
        &self,
        resource: &ConfigResource,
        change: &ConfigChange,
    ) -> Result<Configs, MirrorError> {
        let checked = self.0.check_configs(resource, change);
        checked.map_err(MirrorError::new)
    }

    fn alter_configs(
        &self,
        resource: ConfigResource,
        change: ConfigChange,
        deadline: Duration,
    ) -> Outcome<'_, ()> {
        outcome(self.0.alter_configs(resource, change, deadline))
    }
}

impl LogHost for NodeHost {
    fn logs(&self) -> Option<&ReplicationManager> {
        self.0.replicas().manager()
    }

    fn codecs(&self) -> Option<&'static dyn RecordCodecs> {
        CODECS
    }

    fn bucket_reader(&self) -> Option<&Reader> {
        self.0.replicas().attachment.reader.get().map(Arc::as_ref)
    }

    fn set_aside(
        &self,
        partition: PartitionId,
        began: UnixMillis,
        base: Offset,
        batches: Bytes,
    ) -> Outcome<'_, ()> {
        Box::pin(async move {
            let store = self.0.replicas().store();
            let store = store.ok_or_else(|| MirrorError::new("the node is stopping"))?;
            let write = move || store.keep_truncated(partition, began, base, &batches);
            let written = blocking::run(&self.0.ports().io, "rivven-set-aside", write).await;
            let kept = written.map_err(MirrorError::new)?;
            kept.map(drop).map_err(MirrorError::new)
        })
    }
}

impl GroupHost for NodeHost {
    fn is_group_coordinator(&self) -> bool {
        self.0.groups().is_coordinator()
    }

    fn leading_term(&self) -> BoxFuture<'_, Option<Term>> {
        Box::pin(self.0.groups().leading_term())
    }

    fn applied_groups(&self) -> Arc<GroupsState> {
        self.0.groups().applied_state()
    }

    fn read_groups(&self) -> Outcome<'_, Arc<GroupsState>> {
        outcome(self.0.groups().read())
    }

    fn commit_offsets<'a>(
        &'a self,
        group: &'a str,
        offsets: &'a [OffsetToCommit],
    ) -> Outcome<'a, ()> {
        outcome(async move {
            for part in offsets.chunks(OFFSETS_PER_COMMIT) {
                errands::commit_offsets(&self.0, group, part).await?;
            }
            Ok::<(), String>(())
        })
    }

    fn propose_to_groups(&self, op: Op) -> Outcome<'_, ()> {
        outcome(errands::propose_to_groups(&self.0, op))
    }

    fn applied_shares(&self) -> Arc<ShareState> {
        self.0.share_groups().applied_state()
    }

    fn share_coordinator(&self) -> Outcome<'_, &ShareCoordinator> {
        outcome(self.0.share_groups().coordinator())
    }

    fn applied_transactions(&self) -> Arc<TransactionsState> {
        self.0.transactions().applied_state()
    }

    fn confirm_transactions(&self) -> Outcome<'_, ()> {
        outcome(async move { self.0.transactions().read().await.map(drop) })
    }

    fn abort_transaction<'a>(&'a self, id: &'a TransactionalId) -> Outcome<'a, ()> {
        outcome(async move { self.0.transactions().abort(id).await.map(drop) })
    }

    fn pause_transactions(&self) -> BoxFuture<'_, Option<Pause<'_>>> {
        Box::pin(async move {
            let pause = self.0.transactions().pause().await?;
            let end: Pause<'_> = Box::new(move || pause.end());
            Some(end)
        })
    }
}
