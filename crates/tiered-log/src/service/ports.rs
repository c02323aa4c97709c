//! What the service needs from the node that runs it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

pub use rivven_core_types::remote::{
    BucketPartition, Download, ExportRequest, Exported, RemoteChange,
};
pub use rivven_core_types::transaction::Producer;
pub use rivven_core_types::{BrokerId, LogConfig, LogIndex, RecordBatch, Term};

use super::{BackupSchedule, BackupSummary, Report, RestorePlan};
use crate::backup::{Base, Draft, Manifest, Step};
pub use crate::ledger::Restore;
use crate::{
    BoxFuture, Bytes, ClusterId, Entropy, LateMarker, LeaderEpoch, MonoTime, Obstacle, Offset,
    PartitionId, RemoteLog, Retention, TopicId, TopicName, UnixMillis,
};

/// A call with a deadline of its own. A change whose call has failed may still take effect.
pub type Call<'a, T> = BoxFuture<'a, Result<T, Obstacle>>;

/// The items of a part of the metadata.
pub type Items<'a, T> = Box<dyn Iterator<Item = T> + Send + 'a>;

/// Something that the metadata may come to meet.
pub type Condition<'a> = &'a (dyn Fn(&dyn Metadata) -> bool + Sync);

/// A topic's settings.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Policy {
    /// Whether tiering uploads its further records.
    pub is_uploading: bool,
    /// The settings of its local logs.
    pub local: LogConfig,
    /// What expires from the bucket.
    pub retention: Retention,
    /// Whether it is compacted.
    pub is_compacted: bool,
    /// Whether a restored copy of it would be limited in size.
    pub has_size_limit: bool,
}

/// The cluster's replicated metadata at one moment.
pub trait Metadata: Send + Sync + 'static {
    /// That moment.
    fn index(&self) -> LogIndex;
    /// The cluster's id, once it has one.
    fn cluster(&self) -> Option<ClusterId>;
    /// Whether no node runs release 0.1.7.
    fn is_upgraded(&self) -> bool;
    /// What [`Node::save_ledger`] has last stored.
    fn ledger(&self) -> Option<&Bytes>;
    /// The flag that was stored with it.
    fn holds_logs(&self) -> bool;
    /// The active nodes, each with a number that changes when it restarts.
    fn nodes(&self) -> Vec<(BrokerId, u64)>;
    /// All topics.
    fn topics(&self) -> Items<'_, TopicId>;
    /// The topics with a remote log, whether or not they still upload.
    fn tiered_topics(&self) -> Items<'_, TopicId>;
    /// The deleted topics that [`Node::forget_topics`] has not named yet.
    fn deleted_topics(&self) -> Items<'_, TopicId>;
    /// A topic's name, and its number of partitions.
    fn topic(&self, id: TopicId) -> Option<(&TopicName, u32)>;
    /// A topic's settings.
    fn policy(&self, id: TopicId) -> Option<Policy>;
    /// A partition's leader, if it has one, and its leader epoch.
    fn leadership(&self, id: PartitionId) -> Option<(Option<BrokerId>, LeaderEpoch)>;
    /// The epoch of a partition's last unclean election.
    fn last_unclean_election(&self, id: PartitionId) -> Option<LeaderEpoch>;
    /// The partitions that are tiered or were restored.
    fn records(&self) -> Items<'_, (PartitionId, &BucketPartition)>;
    /// One of those.
    fn record(&self, id: PartitionId) -> Option<&BucketPartition>;
    /// The markers of a partition's last [`RemoteChange::ExtendWithMarkers`].
    fn late_markers(&self, id: PartitionId) -> &[LateMarker];
    /// The offset to which a partition may yet be truncated although it has committed more, as a mirror may.
    fn rewind_limit(&self, _id: PartitionId) -> Option<Offset> {
        None
    }
}

/// One node, with its access to the metadata and to its peers.
pub trait Node: Contents {
    /// Its name in messages.
    fn name(&self) -> String;
    /// Its monotonic clock.
    fn now(&self) -> MonoTime;
    /// Its wall clock, which may step.
    fn wall(&self) -> UnixMillis;
    /// Its source of random numbers.
    fn entropy(&self) -> &dyn Entropy;
    /// Its logs, once it has started.
    fn logs(&self) -> Option<&dyn Logs>;
    /// The term in which it is the coordinator.
    fn leading_term(&self) -> BoxFuture<'_, Option<Term>>;
    /// The number of events after which the cluster's metadata may have gone back.
    fn recoveries(&self) -> u64;
    /// The metadata that it has applied.
    fn metadata(&self) -> Box<dyn Metadata>;
    /// Metadata that has all that was committed before the call.
    fn current(&self) -> Call<'_, Box<dyn Metadata>>;
    /// Waits until its metadata meets a condition.
    fn wait_until<'a>(&'a self, holds: Condition<'a>) -> BoxFuture<'a, ()>;
    /// Replaces the ledger, and fails if that was replaced after `as_of`. While `holds_logs` is set, the logs keep
    /// all records. Like the next two calls, it returns once this node has applied the change.
    fn save_ledger(&self, as_of: LogIndex, ledger: Bytes, holds_logs: bool) -> Call<'_, ()>;
    /// Changes partitions, and skips those that have another leader epoch.
    fn change(&self, changes: Vec<(PartitionId, LeaderEpoch, RemoteChange)>) -> Call<'_, ()>;
    /// Notes that these deleted topics have no objects left.
    fn forget_topics(&self, ids: Vec<TopicId>) -> Call<'_, ()>;
    /// Calls [`super::Service::report`] on a node, which may be this one.
    fn report_of(&self, node: BrokerId, deadline: Duration) -> Call<'_, Report>;
    /// Calls [`super::Bucket::copy`] there.
    fn copy_on(&self, node: BrokerId, step: Step, deadline: Duration) -> Call<'_, Step>;
    /// Calls [`super::Bucket::inspect`] there.
    fn inspect_on(
        &self,
        node: BrokerId,
        id: PartitionId,
        offset: Offset,
        skips: bool,
    ) -> Call<'_, Option<Range<Offset>>>;
}

/// A replica on this node.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct LocalLog {
    /// The leader epoch that it has seen.
    pub leader_epoch: LeaderEpoch,
    /// Its offsets.
    pub offsets: Range<Offset>,
    /// The end of the records that it knows to be committed.
    pub high_watermark: Offset,
    /// Whether it leads, but refuses all writes because it has lost the cluster.
    pub is_isolated: bool,
    /// Its size.
    pub bytes: u64,
}

/// A node's local logs.
pub trait Logs: Send + Sync {
    /// The node's id.
    fn node_id(&self) -> BrokerId;
    /// The room that its disk has for records.
    fn free_bytes(&self) -> Option<u64>;
    /// Whether that is enough to take records.
    fn takes_records(&self) -> bool;
    /// Its replica of a partition.
    fn local(&self, id: PartitionId) -> Option<LocalLog>;
    /// The last stable offset of a led log.
    fn last_stable_offset(&self, id: PartitionId) -> Option<Offset>;
    /// Reads a led log. The result is `None` while a new leader cannot vouch for its records.
    fn export(&self, id: PartitionId, request: ExportRequest) -> Call<'_, Option<Exported>>;
    /// Keeps the `held` logs whole, and the others from their `recent` offsets on, until the next call.
    fn keep(&self, recent: BTreeMap<PartitionId, Offset>, held: BTreeSet<PartitionId>);
    /// Says that a log may now be able to delete uploaded records.
    fn check_retention(&self, id: PartitionId);
    /// The end of a log that is being restored.
    fn restored_end(&self, id: PartitionId) -> Call<'_, Offset>;
    /// Its open transactions, each with its first offset.
    fn open_transactions(&self, id: PartitionId) -> Call<'_, Vec<(Producer, Offset)>>;
    /// Appends batches to it at their own offsets, and waits until all of it is committed. Returns its start.
    fn append(
        &self,
        id: PartitionId,
        epoch: LeaderEpoch,
        batches: Vec<RecordBatch>,
    ) -> Call<'_, Offset>;
    /// Deletes its offsets below `start`.
    fn trim(&self, id: PartitionId, epoch: LeaderEpoch, start: Offset) -> Call<'_, ()>;
}

/// All that a backup holds besides records, in [`Manifest::state`].
pub trait Contents: Send + Sync {
    /// Refuses if another node has another [`super::BackupKey`]. Returns whether all have answered.
    fn compare_keys(&self) -> Call<'_, bool> {
        Box::pin(async { Ok(true) })
    }
    /// Fails now where [`Self::cut`] would fail later.
    fn check_backup(&self) -> Call<'_, ()> {
        Box::pin(async { Ok(()) })
    }
    /// Begins a backup at this moment, with all partitions. It fails if `term` has ended meanwhile.
    fn cut(&self, term: Term, base: Base) -> Call<'_, Draft>;
    /// Adds what only a backup's state can tell to its summary.
    fn describe(&self, _manifest: &Manifest, _summary: &mut BackupSummary) -> Result<(), Obstacle> {
        Ok(())
    }
    /// Fails unless this node can read all of a backup's state.
    fn verify<'a>(&'a self, _manifest: &'a Manifest) -> Call<'a, ()> {
        Box::pin(async { Ok(()) })
    }
    /// Checks that the manifest's topics fit this cluster, and completes the plan. Returns the size of all replicas.
    fn plan<'a>(
        &'a self,
        restore: &'a Restore,
        manifest: &'a Manifest,
        plan: &'a mut RestorePlan,
    ) -> Call<'a, u64>;
    /// Stores the state, and creates the manifest's topics with [`crate::backup::SavedLog::restored`]. It may be
    /// repeated. Returns the schedule that the cluster is to inherit.
    fn restore<'a>(
        &'a self,
        restore: &'a Restore,
        manifest: &'a Manifest,
    ) -> Call<'a, Option<BackupSchedule>>;
    /// Deletes a topic of a cancelled restore.
    fn delete_topic(&self, id: TopicId) -> Call<'_, ()>;
}

impl dyn Metadata {
    pub(super) fn name(&self, id: TopicId) -> Option<&TopicName> {
        self.topic(id).map(|(name, _)| name)
    }

    /// A partition as an operator knows it.
    pub(super) fn named(&self, id: PartitionId) -> String {
        match self.name(id.topic) {
            Some(name) => format!("{name}-{}", id.index),
            None => id.to_string(),
        }
    }

    pub(super) fn partitions(&self, topic: TopicId) -> impl Iterator<Item = PartitionId> + use<> {
        let count = self.topic(topic).map_or(0, |(_, count)| count);
        (0..count).map(move |index| PartitionId::new(topic, index))
    }

    /// A partition's remote log, which is empty if it is not tiered.
    pub(super) fn remote(&self, id: PartitionId) -> RemoteLog {
        let record = self.record(id);
        record.map(|it| it.remote.clone()).unwrap_or_default()
    }

    pub(super) fn download(&self, id: PartitionId) -> Option<&Download> {
        self.record(id)?.download.as_ref()
    }

    pub(super) fn downloads(&self) -> impl Iterator<Item = (PartitionId, &Download)> {
        self.records()
            .filter_map(|(id, record)| Some((id, record.download.as_ref()?)))
    }

    /// All chains that any partition reads.
    pub(super) fn chains(&self) -> impl Iterator<Item = &crate::Chain> {
        self.records().flat_map(|(_, record)| record.chains())
    }

    pub(super) fn require_upgrade(&self) -> Result<(), Obstacle> {
        if self.is_upgraded() {
            return Ok(());
        }
        Err(Obstacle::passing(
            "this needs metadata level 14; upgrade all nodes first",
        ))
    }
}
