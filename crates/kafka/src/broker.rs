//! The interface between the server and the node that it serves: the [`Broker`] trait, its errors,
//! and the metadata and topic configs that clients see.

pub(crate) mod compat;
pub(crate) mod error;
pub(crate) mod error_mapping;
pub(crate) mod groups;
pub(crate) mod reader;
mod security;
pub(crate) mod snapshot;
pub(crate) mod transactions;

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use rivven_auth::{SecurityCommand, SecurityResult, SecurityState};
use rivven_coordinator::ClusterCoordinator;
use rivven_coordinator::metadata::{
    ConfigChange, ConfigResource, Configs, TopicChange, TopicOption, TopicOptions,
};
use rivven_coordinator::replication::{ReadBudget, WriteTurn};
use rivven_core_types::{
    BoxFuture, BrokerId, EpochEnd, LeaderEpoch, Offset, PartitionId, ProducerEpoch, ProducerId,
    RecordBatch, TopicId, TopicName, watch,
};

use self::compat::NewTopic;
use self::compat::reads as old;
use self::error::BrokerError;
use self::groups::GroupBroker;
use self::reader::{ListedOffset, PartitionReader};
use self::snapshot::ClusterSnapshot;
use self::transactions::TransactionBroker;

/// The backend of a [`crate::KafkaServer`]. [`crate::CoordinatorBroker`] implements it for a Rivven
/// cluster node.
///
/// An implementation must follow these rules:
/// - No method blocks. Slow work happens in the returned future or in a background task.
/// - Each future completes within the timeout of its request. The server waits five seconds longer,
///   and then responds with an error itself.
/// - Dropping a future abandons the response, but never a change that has started.
pub trait Broker: Send + Sync + 'static {
    /// The cluster metadata. It may be slightly stale, as any broker's can be. The server calls
    /// this at least once per request, so it must be cheap (an `Arc` clone).
    fn cluster(&self) -> Arc<ClusterSnapshot>;

    /// The newest metadata that this node has. The server uses it where an existing topic must not
    /// be reported as unknown. For example, OffsetFetch would report no committed offset for such a
    /// topic, and the consumer would reset its position.
    fn latest_cluster(&self) -> Arc<ClusterSnapshot> {
        self.cluster()
    }

    /// Called before the server describes `__consumer_offsets`, so that [`Broker::latest_cluster`]
    /// names its current leader. The future must complete within a fraction of a second.
    fn locate_offsets_topic(&self) -> BoxFuture<'static, ()> {
        Box::pin(ready(()))
    }

    /// Appends one batch, whose CRC and records have been validated.
    ///
    /// The append must be *queued when this method returns*, before the future is first polled. The
    /// server calls this method in the order of a connection's requests, and the records must be
    /// logged in that order. The future completes when `acks` is satisfied or `timeout` has passed.
    ///
    /// Return [`BrokerError::NotEnoughReplicas`] immediately, as Kafka does, instead of waiting for
    /// the ISR to grow. A deferred batch could be reordered with the batches after it.
    ///
    /// A duplicate of an idempotent producer's earlier batch gets the same response as the
    /// original. A producer that the partition does not know, and that does not start at sequence
    /// number 0, may get [`BrokerError::UnknownProducerId`].
    fn produce(
        &self,
        partition: PartitionId,
        batch: RecordBatch,
        acks: Acks,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>>;

    /// Like [`Broker::produce`], for an idempotent batch whose producer has no earlier unconfirmed
    /// batch that must be stored first. A producer that the partition does not know may then start
    /// at any sequence number, as it does after its topic was re-created.
    fn produce_resuming(
        &self,
        partition: PartitionId,
        batch: RecordBatch,
        acks: Acks,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>> {
        self.produce(partition, batch, acks, timeout)
    }

    /// Like [`Broker::produce`], for a batch without sequence numbers whose producer retries. An
    /// implementation that refuses such a batch under load must call [`WriteTurn::refuse`] before it
    /// appends a later one, and must append only if [`WriteTurn::admit`] allows it.
    fn produce_in_turn(
        &self,
        partition: PartitionId,
        batch: RecordBatch,
        (acks, timeout): (Acks, Duration),
        turn: &WriteTurn,
    ) -> BoxFuture<'static, Result<Produced, BrokerError>> {
        if !turn.admit() {
            return Box::pin(ready(Err(BrokerError::Unavailable)));
        }
        self.produce(partition, batch, acks, timeout)
    }

    /// Called after [`Broker::produce`]. If it returns a future, the server reads no further
    /// request from the connection until that future completes, which it must do within `timeout`.
    /// This slows a producer to the pace of replication.
    fn produce_backpressure(
        &self,
        _partition: PartitionId,
        _timeout: Duration,
    ) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// The backend for fetches and offset lookups. Without one, the server calls the four older
    /// methods below, so implement either this or [`Broker::fetch`] and [`Broker::list_offset`].
    fn reader(&self) -> Option<&dyn PartitionReader> {
        None
    }

    /// The older form of [`PartitionReader::read_batches`], without a budget.
    #[deprecated(since = "0.1.1", note = "use `Broker::reader`")]
    #[allow(deprecated, reason = "an adapter")]
    fn fetch(&self, request: old::FetchRequest) -> BoxFuture<'static, Vec<old::Fetched>> {
        old::fetch(self.reader(), request, None)
    }

    /// The older form of [`PartitionReader::read_batches`], with a budget. Without a reader, the
    /// default calls [`Broker::fetch`], and then drops the records that exceed the budget.
    #[deprecated(since = "0.1.1", note = "use `Broker::reader`")]
    #[allow(deprecated, reason = "an adapter")]
    fn fetch_within(
        &self,
        request: old::FetchRequest,
        budget: Arc<dyn ReadBudget>,
    ) -> BoxFuture<'static, Vec<old::Fetched>> {
        match self.reader() {
            None => old::cut_to_budget(self.fetch(request), budget),
            reader => old::fetch(reader, request, Some(budget)),
        }
    }

    /// Waits no longer than [`Broker::fetch`] would, but should read no records. The server does
    /// not call it.
    #[deprecated(
        since = "0.1.1",
        note = "use `Broker::reader` with a budget of 0 bytes"
    )]
    #[allow(deprecated, reason = "an adapter")]
    fn wait_for_records(&self, request: old::FetchRequest) -> BoxFuture<'static, ()> {
        let fetched = match self.reader() {
            None => self.fetch(request),
            reader => old::fetch(reader, request, Some(Arc::new(old::NoRecords))),
        };
        Box::pin(async move { drop(fetched.await) })
    }

    /// The older form of [`PartitionReader::find_offset`].
    #[deprecated(since = "0.1.1", note = "use `Broker::reader`")]
    #[allow(deprecated, reason = "an adapter")]
    fn list_offset(
        &self,
        partition: PartitionId,
        current_leader_epoch: Option<LeaderEpoch>,
        query: old::OffsetQuery,
    ) -> BoxFuture<'static, Result<Option<ListedOffset>, BrokerError>> {
        old::list_offset(self.reader(), partition, current_leader_epoch, query)
    }

    /// Finds where a leader epoch ends in the leader's log (KIP-320). Returns the greatest epoch
    /// that is not above `asked`, with its exclusive end offset, or `None` if `asked` is above all
    /// of the log's epochs.
    fn epoch_end(
        &self,
        partition: PartitionId,
        asked: LeaderEpoch,
        current_leader_epoch: Option<LeaderEpoch>,
    ) -> BoxFuture<'static, Result<Option<EpochEnd>, BrokerError>>;

    /// Allocates an id for an idempotent producer (KIP-98).
    fn init_producer_id(
        &self,
    ) -> BoxFuture<'static, Result<(ProducerId, ProducerEpoch), BrokerError>>;

    /// Creates topics without config overrides. The default implementation calls
    /// [`Broker::create_topics_with_configs`].
    #[deprecated(since = "0.1.1", note = "use `create_topics_with_configs`")]
    fn create_topics(
        &self,
        request: CreateTopics,
    ) -> BoxFuture<'static, Vec<Result<CreatedTopic, TopicFailure>>> {
        let configs = vec![Configs::new(); request.topics.len()];
        self.create_topics_with_configs(request, configs)
    }

    /// Like [`Broker::create_topics`], and also sets each topic's options (its timestamp limits).
    /// `options` has one entry per topic, in request order. The default implementation rejects the
    /// request if any topic has options.
    #[deprecated(since = "0.1.1", note = "use `create_topics_with_configs`")]
    #[expect(deprecated, reason = "adapts the deprecated forms")]
    fn create_topics_with_options(
        &self,
        request: CreateTopics,
        options: Vec<TopicOptions>,
    ) -> BoxFuture<'static, Vec<Result<CreatedTopic, TopicFailure>>> {
        if options
            .iter()
            .all(|options| *options == TopicOptions::default())
        {
            return self.create_topics(request);
        }
        Box::pin(ready(vec![
            Err(TopicFailure::no_options());
            request.topics.len()
        ]))
    }

    /// Like [`Broker::alter_topic`], and sets the topic's options (its timestamp limits) in the
    /// same step. The default implementation rejects any option.
    #[deprecated(since = "0.1.1", note = "use `alter_configs`")]
    #[expect(deprecated, reason = "adapts the deprecated forms")]
    fn configure_topic(
        &self,
        name: TopicName,
        id: TopicId,
        (change, options): (TopicChange, Vec<TopicOption>),
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        if options.is_empty() {
            return self.alter_topic(name, id, change, timeout);
        }
        Box::pin(ready(Err(TopicFailure::no_options())))
    }

    /// Creates topics, and returns one result per topic in request order. `configs` has the config
    /// overrides of each topic. The default implementation rejects the topics.
    ///
    /// If the snapshot has no configs ([`ClusterSnapshot::set_configs`]), the server calls this only
    /// for a config that the deprecated methods cannot express.
    fn create_topics_with_configs(
        &self,
        _request: CreateTopics,
        configs: Vec<Configs>,
    ) -> BoxFuture<'static, Vec<Result<CreatedTopic, TopicFailure>>> {
        Box::pin(ready(vec![
            Err(TopicFailure::no_overrides());
            configs.len()
        ]))
    }

    /// Changes the config overrides of a resource, or only validates the change. For topics, the
    /// server calls this under the same conditions as [`Broker::create_topics_with_configs`]. The
    /// default implementation rejects the change.
    fn alter_configs(
        &self,
        _resource: ConfigResource,
        _change: ConfigChange,
        _validate_only: bool,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        Box::pin(ready(Err(TopicFailure::no_overrides())))
    }

    /// The broker's own settings under Kafka's names, such as `node.id` and `num.partitions`, for
    /// DescribeConfigs.
    fn static_configs(&self) -> Configs {
        Configs::new()
    }

    /// The cluster node behind this broker. The server reads from it the features, log directory,
    /// producer states, eligible leader replicas and Raft quorum, and removes brokers through it.
    /// Without one, these are reported as empty or unsupported.
    fn node(&self) -> Option<&ClusterCoordinator> {
        None
    }

    /// The users, ACLs, quotas and endpoints. They must never be older than [`Broker::cluster`]. The
    /// server may call this for every request, so it must be cheap (an `Arc` clone).
    ///
    /// By default, this and the next two methods use [`Broker::node`]. Without a node the state is
    /// empty, and changes are rejected.
    fn security(&self) -> Arc<SecurityState> {
        match self.node() {
            Some(node) => node.security(),
            None => Arc::clone(&security::EMPTY.borrow()),
        }
    }

    /// Subscribes to changes of [`Broker::security`].
    fn watch_security(&self) -> watch::Receiver<Arc<SecurityState>> {
        match self.node() {
            Some(node) => node.watch_security(),
            None => security::EMPTY.subscribe(),
        }
    }

    /// Changes users, ACLs or quotas. The future completes when [`Broker::security`] shows the
    /// change, or fails within 15 seconds.
    fn change_security(
        &self,
        command: SecurityCommand,
    ) -> BoxFuture<'static, Result<SecurityResult, TopicFailure>> {
        Box::pin(security::change(self.node().cloned(), command))
    }

    /// Whether this broker leads `partition` according to its own metadata, but has lost contact
    /// with the controller and cannot commit records. The server then closes the connections of the
    /// partition's clients, so that they ask another broker for metadata.
    fn is_isolated_leader(&self, _partition: PartitionId) -> bool {
        false
    }

    /// Deletes the topic with this name and id, with all its records.
    fn delete_topic(
        &self,
        name: TopicName,
        id: TopicId,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>>;
    /// Changes settings of the topic with this name and id. The default implementation rejects the
    /// change.
    #[deprecated(since = "0.1.1", note = "use `alter_configs`")]
    fn alter_topic(
        &self,
        _name: TopicName,
        _id: TopicId,
        _change: TopicChange,
        _timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>> {
        Box::pin(ready(Err(TopicFailure::no_overrides())))
    }
    /// Deletes the records below `before`, or below the high watermark if it is `None`. Returns the
    /// new log start offset once every in-sync replica has deleted them (KIP-107).
    fn delete_records(
        &self,
        partition: PartitionId,
        before: Option<Offset>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Offset, BrokerError>>;
    /// Adds partitions to topics (KIP-195), or only validates the request. Returns one result per
    /// topic in request order. The topics are distinct, and the placement of each takes the
    /// preceding ones into account.
    fn create_partitions(
        &self,
        topics: Vec<MorePartitions>,
        validate_only: bool,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<(), TopicFailure>>>;
    /// Starts, changes or cancels reassignments (KIP-455), and returns one result per change in
    /// request order. The partitions are distinct. Success means that the change has started, not
    /// that the new replicas have caught up.
    fn reassign(
        &self,
        changes: Vec<ReplicaChange>,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<(), TopicFailure>>>;
    /// The reassignments in progress, by partition.
    fn reassignments(&self) -> BTreeMap<PartitionId, Reassigning>;
    /// Makes each partition's first replica its leader (KIP-460), and returns one result per
    /// partition in request order.
    ///
    /// The error is [`BrokerError::ElectionNotNeeded`] if that replica already leads, and
    /// [`BrokerError::PreferredLeaderNotAvailable`] if it is not in sync or not active.
    fn elect_preferred(
        &self,
        partitions: Vec<PartitionId>,
        timeout: Duration,
    ) -> BoxFuture<'static, Vec<Result<(), TopicFailure>>>;
    /// Elects any active replica as the leader of a leaderless partition, even if it lacks
    /// committed records (KIP-460).
    fn elect_unclean(
        &self,
        partition: PartitionId,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<(), TopicFailure>>;
    /// The default `min.insync.replicas`, for topics with at least that many replicas.
    fn default_min_isr(&self) -> u32;
    /// The consumer group backend.
    fn groups(&self) -> Arc<dyn GroupBroker>;

    /// The backend for transactions. Without one, the server refuses transactional producers.
    fn transactions(&self) -> Option<&dyn TransactionBroker> {
        None
    }

    /// Whether a Metadata request may create the topics that it names, if the client allows that.
    fn auto_create_topics(&self) -> bool;
}

/// When a produce request is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Acks {
    /// Never (`acks=0`). The future only reports whether the batch was rejected.
    None,
    /// When the leader has the batch (`acks=1`).
    Leader,
    /// When the batch is committed (`acks=all`).
    All,
}

/// The result of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Produced {
    /// Offset of the batch's first record.
    pub base_offset: Offset,
    /// The append time in Unix milliseconds, if the topic uses `LogAppendTime`.
    pub log_append_time: Option<i64>,
    /// The log start offset.
    pub log_start: Offset,
}

/// A request to create topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTopics {
    /// The topics. Their names are distinct.
    pub topics: Vec<NewTopic>,
    /// Whether to only validate the request, without creating anything.
    pub validate_only: bool,
    /// How long to wait for the brokers to learn of the topics.
    pub timeout: Duration,
}

/// A topic that was created, or that passed validation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreatedTopic {
    /// The topic's id.
    pub id: TopicId,
    /// The number of partitions.
    pub partitions: u32,
    /// The number of replicas per partition.
    pub replication_factor: u16,
}

/// A request to add partitions to a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MorePartitions {
    /// The topic.
    pub topic: TopicName,
    /// The new total number of partitions.
    pub total: u32,
    /// The replicas of each new partition, if the client chose them.
    pub assignments: Option<Vec<Vec<BrokerId>>>,
}

/// A request to reassign one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaChange {
    /// The partition.
    pub partition: PartitionId,
    /// The new replicas, preferred leader first. `None` cancels the reassignment in progress.
    pub target: Option<Vec<BrokerId>>,
    /// Whether the reassignment may change the replication factor (KIP-860).
    pub may_change_count: bool,
}

/// A reassignment in progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reassigning {
    /// All current replicas.
    pub replicas: Vec<BrokerId>,
    /// The replicas being added. They must be in sync before the reassignment completes.
    pub adding: Vec<BrokerId>,
    /// The replicas that are removed when the reassignment completes.
    pub removing: Vec<BrokerId>,
}

/// Why a topic was not created, changed or deleted, or another admin operation failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicFailure {
    /// The kind of error.
    pub error: BrokerError,
    /// A human-readable explanation.
    pub message: String,
}

impl TopicFailure {
    fn no_options() -> Self {
        Self::new(
            BrokerError::InvalidConfig,
            "this broker does not support timestamp limits",
        )
    }

    fn no_overrides() -> Self {
        Self::new(
            BrokerError::InvalidConfig,
            "this broker does not support these configs or values",
        )
    }

    pub(crate) fn timed_out() -> Self {
        Self::new(BrokerError::TimedOut, "the cluster did not respond in time")
    }

    pub(crate) fn new(error: BrokerError, message: impl Into<String>) -> Self {
        Self {
            error,
            message: message.into(),
        }
    }
}
