//! The commands that Raft replicates.

pub(crate) mod balancer;
pub(crate) mod bucket;
pub(crate) mod counters;
pub(crate) mod levels;
pub(crate) mod mirror;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::balancer::BalancerCommand;
use self::counters::Counters;
use self::levels::LevelCommand;
use self::mirror::MirrorCommand;
use crate::configs::{ConfigChange, ConfigResource, Configs};
use crate::levels::MetadataLevel;
use crate::placement::{PlacementCommand, TopicPlacement};
use crate::security::SecurityRequest;
use crate::topic_options::TopicOption;
use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{
    AlterPartitionProposal, BrokerId, ClusterId, Durability, Incarnation, IsrMember, LeaderEpoch,
    LogConfig, LogDirId, NodeEpoch, NodeInfo, NodeName, Offset, OsEntropy, PartitionEpoch,
    PartitionId, RaftNodeId, RecoveryState, TopicId, TopicName, limits,
};

/// Version of the encoding of [`Command`]. Appending a variant keeps the version; any other change
/// raises it. Version 2 added the placement strategy to [`Command::CreateTopic`].
const COMMAND_VERSION: u8 = 2;

/// A replica's report about its log, for a partition that has no electable replica (KIP-966's
/// unclean recovery).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaClaim {
    /// The broker that holds the replica.
    pub broker: BrokerId,
    /// The broker's node epoch (Kafka's broker epoch). A report with any but the current one is
    /// rejected.
    pub node_epoch: NodeEpoch,
    /// The last leader epoch in the log; `None` if the log is empty.
    pub last_epoch: Option<LeaderEpoch>,
    /// The log end offset.
    pub log_end: Offset,
}

/// A change of a topic's settings. A field that is `None` leaves its setting unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct TopicChange {
    /// `min.insync.replicas`, from 1 to the replication factor.
    pub min_isr: Option<u32>,
    /// When a record counts as stored: after an fsync, or after replication alone.
    pub durability: Option<Durability>,
    /// [`LogConfig::retention_ms`].
    pub retention_ms: Option<Option<u64>>,
    /// [`LogConfig::retention_bytes`].
    pub retention_bytes: Option<Option<u64>>,
    /// [`LogConfig::segment_bytes`].
    pub segment_bytes: Option<u64>,
    /// [`LogConfig::segment_ms`].
    pub segment_ms: Option<u64>,
}

impl TopicChange {
    /// Returns `config` with this change applied.
    #[must_use]
    pub fn apply_to(&self, config: LogConfig) -> LogConfig {
        LogConfig {
            retention_ms: self.retention_ms.unwrap_or(config.retention_ms),
            retention_bytes: self.retention_bytes.unwrap_or(config.retention_bytes),
            segment_bytes: self.segment_bytes.unwrap_or(config.segment_bytes),
            segment_ms: self.segment_ms.unwrap_or(config.segment_ms),
        }
    }
}

/// The action of a [`Command::Topic`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum TopicAction {
    /// Deletes the topic with all its records.
    Delete,
    /// Changes the topic's settings.
    Alter(TopicChange),
    /// Atomically changes the topic's settings and its `TopicOptions`, the configs of metadata
    /// level 3 and later.
    Configure(TopicChange, Vec<TopicOption>),
}

/// A topic to create: the fields of [`Command::CreateTopic`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicSpec {
    /// The topic's name.
    pub name: TopicName,
    /// The topic's id, which the proposer generates (KIP-516).
    pub id: TopicId,
    /// The replicas of each partition, with the preferred leader first.
    pub replicas: Vec<Vec<BrokerId>>,
    /// `min.insync.replicas`, from 1 to the replication factor.
    pub min_isr: u32,
    /// When a record counts as stored: after an fsync, or after replication alone.
    pub durability: Durability,
    /// The retention and segment settings.
    pub log: LogConfig,
    /// The strategy that chose the replicas; `None` if they were assigned manually.
    pub placement: Option<TopicPlacement>,
}

impl TopicSpec {
    /// Describes a topic with one replica list per partition, a random id and default settings.
    ///
    /// `min_isr` is 2, or 1 if the partitions have a single replica.
    pub fn new(name: TopicName, replicas: Vec<Vec<BrokerId>>) -> Self {
        let is_replicated = replicas.first().is_some_and(|first| first.len() > 1);
        Self {
            name,
            id: TopicId::random(&OsEntropy),
            replicas,
            min_isr: if is_replicated { 2 } else { 1 },
            durability: Durability::default(),
            log: LogConfig::default(),
            placement: None,
        }
    }

    /// Returns the command that creates the topic. Without options, it needs only the first
    /// metadata level.
    pub fn into_command(self, options: Vec<TopicOption>) -> Command {
        if !options.is_empty() {
            return Command::CreateTopicWithOptions(self, options);
        }
        Command::CreateTopic {
            name: self.name,
            id: self.id,
            replicas: self.replicas,
            min_isr: self.min_isr,
            durability: self.durability,
            log: self.log,
            placement: self.placement,
        }
    }
}

/// A change to the cluster metadata.
///
/// A command carries the epochs that it is based on, which are checked when it is applied. An
/// outdated command changes nothing, and its result is [`crate::CommandResult::Rejected`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Command {
    /// Sets the cluster's id. This must be the first command. Repeating it with the same id changes
    /// nothing; a different id is rejected.
    FormCluster {
        /// The cluster's id.
        cluster_id: ClusterId,
    },
    /// Registers a broker process, which starts out fenced.
    ///
    /// An earlier registration of the same name is fenced in the same step, and its leaderships
    /// move (KAFKA-18106). A replica that has lost records leaves the ISR and the ELR. If the
    /// incarnation or the log directory has changed, all of the broker's replicas count as having
    /// lost records.
    RegisterBroker {
        /// The broker's name and addresses.
        info: NodeInfo,
        /// The identity of the broker's data directory.
        incarnation: Incarnation,
        /// The broker's Raft id.
        raft_id: RaftNodeId,
        /// The identity of the broker's log directory.
        log_dir: LogDirId,
        /// The partitions whose logs have lost records since the previous registration.
        lossy: Vec<PartitionId>,
    },
    /// Activates a broker that has caught up with the metadata. It becomes the leader of each
    /// leaderless partition for which it is eligible.
    UnfenceBroker {
        /// The broker.
        broker: BrokerId,
        /// The broker's current node epoch.
        node_epoch: NodeEpoch,
    },
    /// Fences a broker whose session has expired. It leaves every ISR, and its leaderships move
    /// (KIP-841).
    FenceBroker {
        /// The broker.
        broker: BrokerId,
        /// The broker's current node epoch.
        node_epoch: NodeEpoch,
    },
    /// Starts a broker's orderly shutdown, which affects partitions as fencing does. The broker
    /// must register again before it can become active.
    BeginControlledShutdown {
        /// The broker.
        broker: BrokerId,
        /// The broker's current node epoch.
        node_epoch: NodeEpoch,
    },
    /// Creates a topic with the given replicas.
    CreateTopic {
        /// The topic's name.
        name: TopicName,
        /// The topic's id, which the proposer generates (KIP-516).
        id: TopicId,
        /// The replicas of each partition, with the preferred leader first.
        replicas: Vec<Vec<BrokerId>>,
        /// `min.insync.replicas`, from 1 to the replication factor.
        min_isr: u32,
        /// When a record counts as stored: after an fsync, or after replication alone.
        durability: Durability,
        /// The retention and segment settings.
        log: LogConfig,
        /// The strategy that chose the replicas; `None` if they were assigned manually.
        placement: Option<TopicPlacement>,
    },
    /// Deletes a topic by name alone. Use it at the first metadata level, where [`Command::Topic`]
    /// is not available.
    DeleteTopic {
        /// The topic's name.
        name: TopicName,
    },
    /// Applies the ISR changes that a partition leader proposes (KIP-497).
    AlterPartitions {
        /// The sender.
        broker: BrokerId,
        /// The sender's current node epoch.
        node_epoch: NodeEpoch,
        /// The changes; at most [`limits::MAX_PARTITIONS_PER_REQUEST`].
        proposals: Vec<AlterPartitionProposal>,
    },
    /// Allocates a block of producer ids to a broker (KIP-730).
    AllocateProducerIds {
        /// The sender.
        broker: BrokerId,
        /// The sender's current node epoch.
        node_epoch: NodeEpoch,
    },
    /// Elects the replica with the longest valid log, when the ISR and the ELR are empty. Every
    /// member of `last_known_isr` must be active and have reported its log in `claims`.
    RecoverPartition {
        /// The partition.
        partition: PartitionId,
        /// The partition epoch at which the replicas reported their logs.
        partition_epoch: PartitionEpoch,
        /// The last epoch and log end of each replica that was asked.
        claims: Vec<ReplicaClaim>,
    },
    /// Elects any active replica, for an operator who accepts the loss of records. The partition is
    /// marked as recovering.
    ElectUnclean {
        /// The partition.
        partition: PartitionId,
    },
    /// Removes a broker permanently, because its disk is lost or the node is decommissioned.
    ///
    /// The broker leaves every ISR and ELR. It stays in the replica lists until they are
    /// reassigned. If a new incarnation registers under the same name, it takes over those replicas
    /// and copies them from their leaders.
    ///
    /// The command is rejected while the broker is active and holds replicas: stop it or move them
    /// first. Without `accept_loss`, it is also rejected while a partition has no other electable
    /// replica.
    RemoveBroker {
        /// The broker.
        broker: BrokerId,
        /// The broker's current node epoch.
        node_epoch: NodeEpoch,
        /// Whether the operator accepts that records will be lost, or already are.
        accept_loss: bool,
    },
    /// Changes a topic's settings by name alone. Like [`Command::DeleteTopic`], it is meant for the
    /// first metadata level.
    AlterTopic {
        /// The topic's name.
        name: TopicName,
        /// The settings to change.
        change: TopicChange,
    },
    /// Moves replicas or leaderships, or adds partitions.
    Place(PlacementCommand),
    /// Registers a broker's supported metadata levels, or raises the active level.
    Level(LevelCommand),
    /// Deletes or changes a topic, identified by both name and id. A command that is retried much
    /// later therefore cannot affect a new topic of the same name.
    Topic {
        /// The topic's name.
        name: TopicName,
        /// The topic's id.
        id: TopicId,
        /// What to do.
        action: TopicAction,
    },
    /// Like [`Command::ElectUnclean`], but elects the longest of the logs reported in `claims`
    /// (KIP-966's unclean recovery). This never elects a corrupt log, and loses as few records as
    /// possible.
    ElectLongest {
        /// The partition.
        partition: PartitionId,
        /// The partition epoch at which the replicas reported their logs.
        partition_epoch: PartitionEpoch,
        /// The last epoch and log end of each active replica whose log is intact.
        claims: Vec<ReplicaClaim>,
    },
    /// Like [`Command::CreateTopic`], for a topic that sets `TopicOptions`, the configs of metadata
    /// level 3 and later.
    CreateTopicWithOptions(TopicSpec, Vec<TopicOption>),
    /// Creates a topic with config overrides, and refuses a name that collides with another.
    ///
    /// The spec's `min_isr` applies if neither an override nor a cluster default does. From
    /// level 7 it stands for the default of the brokers that have not reported theirs. The other
    /// settings become overrides where they differ from the built-in defaults.
    CreateTopicWithConfigs(TopicSpec, Configs),
    /// Changes the config overrides of one resource. A change of the cluster defaults also changes
    /// every topic that inherits them.
    AlterConfigs {
        /// The resource.
        resource: ConfigResource,
        /// The change.
        change: ConfigChange,
        /// The proposer's default of `min.insync.replicas`, for topics that have neither an
        /// override nor a cluster default. It is capped at each topic's replication factor.
        default_min_isr: u32,
    },
    /// Changes users, ACLs, quotas or a broker's endpoints.
    Security(SecurityRequest),
    /// Replaces a leader whose log lacks committed records that a follower has.
    ///
    /// The leader and the replicas in `lacking` leave the ISR and the ELR, and another member leads.
    /// If none is left, or with `holder_leads`, `holder` does. If `holder` has registered again
    /// since, is no replica or cannot lead as asked, the leader only begins a new epoch.
    ResignLeader {
        /// The leader.
        broker: BrokerId,
        /// The partition.
        partition: PartitionId,
        /// The leader epoch that the leader gives up.
        leader_epoch: LeaderEpoch,
        /// The follower that has the records.
        holder: IsrMember,
        /// The followers whose logs match the leader's.
        lacking: Vec<BrokerId>,
        /// Whether `holder` is preferred to the other members. Its log must extend the leader's.
        holder_leads: bool,
    },
    /// Raises the next producer id and the leader epochs, after the metadata has gone back in time.
    RaiseCounters(Counters),
    /// Repairs or balances the cluster, or routes around a slow broker.
    Balance(BalancerCommand),
    /// Creates, changes or ends a link that copies topics from another cluster.
    Mirror(MirrorCommand),
    /// Records what is in the bucket, or restores a topic from there.
    Bucket(bucket::BucketCommand),
}

/// Who proposes a command.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// Only the controller. No node may forward the command.
    Controller,
    /// The node with this name.
    Node(&'a NodeName),
    /// The node of this broker.
    Broker(BrokerId),
    /// Any node, after checks or preparations of its own.
    AnyNode,
    /// An administrator, through any node.
    Admin {
        /// What the command adds to the cluster's number of partitions.
        new_partitions: usize,
    },
}

// No match here has a wildcard, so that the compiler asks for each new command or variant.
#[deny(clippy::wildcard_enum_match_arm)]
impl Command {
    /// Returns the command that performs `action` on a topic when `level` is the active metadata
    /// level.
    pub fn for_topic(
        level: MetadataLevel,
        name: TopicName,
        id: TopicId,
        action: TopicAction,
    ) -> Self {
        match action {
            _ if level >= MetadataLevel::SECOND => Self::Topic { name, id, action },
            TopicAction::Delete => Self::DeleteTopic { name },
            TopicAction::Alter(change) => Self::AlterTopic { name, change },
            TopicAction::Configure(..) => Self::Topic { name, id, action },
        }
    }

    /// Returns the lowest metadata level at which the command may be proposed and applied.
    pub fn level(&self) -> MetadataLevel {
        match self {
            Self::FormCluster { .. }
            | Self::RegisterBroker { .. }
            | Self::UnfenceBroker { .. }
            | Self::FenceBroker { .. }
            | Self::BeginControlledShutdown { .. }
            | Self::DeleteTopic { .. }
            | Self::AllocateProducerIds { .. }
            | Self::RecoverPartition { .. }
            | Self::ElectUnclean { .. }
            | Self::RemoveBroker { .. } => MetadataLevel::FIRST,
            Self::ElectLongest { .. } => MetadataLevel::SECOND,
            Self::CreateTopic { durability, .. } => level_of_durability(*durability),
            Self::AlterTopic { change, .. } => level_of_change(change),
            Self::Topic { action, .. } => MetadataLevel::SECOND.max(match action {
                TopicAction::Delete => MetadataLevel::FIRST,
                TopicAction::Alter(change) => level_of_change(change),
                TopicAction::Configure(change, options) => {
                    level_of_change(change).max(level_of_options(options))
                }
            }),
            Self::CreateTopicWithOptions(topic, options) => {
                level_of_durability(topic.durability).max(level_of_options(options))
            }
            Self::AlterPartitions { proposals, .. } => proposals
                .iter()
                .map(|proposal| level_of_recovery(proposal.recovery))
                .fold(MetadataLevel::FIRST, MetadataLevel::max),
            Self::CreateTopicWithConfigs(topic, _) => {
                level_of_durability(topic.durability).max(MetadataLevel::FOURTH)
            }
            Self::AlterConfigs { .. } => MetadataLevel::FOURTH,
            Self::Security(request) => MetadataLevel::new(request.command().level()),
            Self::ResignLeader { .. } => MetadataLevel::SIXTH,
            Self::RaiseCounters(counters) => counters.level(),
            Self::Balance(command) => command.level(),
            Self::Mirror(command) => command.level(),
            Self::Bucket(command) => command.level(),
            Self::Place(command) => command.level(),
            Self::Level(command) => command.level(),
        }
    }

    pub(crate) fn origin(&self) -> Origin<'_> {
        let admin = |new_partitions| Origin::Admin { new_partitions };
        match self {
            Self::FormCluster { .. }
            | Self::UnfenceBroker { .. }
            | Self::FenceBroker { .. }
            | Self::BeginControlledShutdown { .. }
            | Self::RecoverPartition { .. }
            | Self::Balance(_)
            | Self::Level(LevelCommand::Raise { .. } | LevelCommand::SettleConfigs(_)) => {
                Origin::Controller
            }
            Self::RegisterBroker { info, .. } => Origin::Node(&info.name),
            Self::Level(LevelCommand::Register(broker)) => Origin::Node(&broker.info.name),
            Self::Level(LevelCommand::ReportMinIsr(report)) => Origin::Broker(report.broker),
            Self::AlterPartitions { broker, .. }
            | Self::AllocateProducerIds { broker, .. }
            | Self::ResignLeader { broker, .. } => Origin::Broker(*broker),
            Self::Security(request) => {
                let sender = request.command().sender();
                sender.map_or(Origin::AnyNode, Origin::Broker)
            }
            Self::RemoveBroker { .. }
            | Self::ElectLongest { .. }
            | Self::RaiseCounters(_)
            | Self::Mirror(_)
            | Self::Bucket(_) => Origin::AnyNode,
            Self::CreateTopic { replicas, .. }
            | Self::Place(PlacementCommand::AddPartitions { replicas, .. }) => {
                admin(replicas.len())
            }
            Self::CreateTopicWithOptions(topic, _) | Self::CreateTopicWithConfigs(topic, _) => {
                admin(topic.replicas.len())
            }
            Self::DeleteTopic { .. }
            | Self::AlterTopic { .. }
            | Self::AlterConfigs { .. }
            | Self::ElectUnclean { .. }
            | Self::Topic {
                action: TopicAction::Delete | TopicAction::Alter(_) | TopicAction::Configure(..),
                ..
            }
            | Self::Place(
                PlacementCommand::Reassign { .. }
                | PlacementCommand::ElectPreferred { .. }
                | PlacementCommand::SetDraining { .. }
                | PlacementCommand::SetRebalancing { .. },
            ) => admin(0),
        }
    }

    /// Returns whether an administrator may propose the command as it is. The other commands belong
    /// to the cluster's own protocols, such as broker sessions and ISR changes.
    pub fn is_administrative(&self) -> bool {
        matches!(self.origin(), Origin::Admin { .. })
    }

    /// Returns the number of partitions that the command creates.
    pub fn new_partitions(&self) -> usize {
        match self.origin() {
            Origin::Admin { new_partitions } => new_partitions,
            Origin::Controller | Origin::Node(_) | Origin::Broker(_) | Origin::AnyNode => 0,
        }
    }

    /// Encodes the command. Fails above [`limits::MAX_COMMAND_BYTES`].
    pub fn encode(&self) -> Result<Bytes, WireError> {
        wire::encode(COMMAND_VERSION, self, limits::MAX_COMMAND_BYTES)
    }

    /// Decodes a command. Never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        wire::decode(COMMAND_VERSION, bytes, limits::MAX_COMMAND_BYTES)
    }
}

fn level_of_options(options: &[TopicOption]) -> MetadataLevel {
    let levels = options.iter().map(|option| option.level());
    levels.fold(MetadataLevel::THIRD, MetadataLevel::max)
}

fn level_of_change(change: &TopicChange) -> MetadataLevel {
    let durability = change.durability;
    durability.map_or(MetadataLevel::FIRST, level_of_durability)
}

const fn level_of_durability(durability: Durability) -> MetadataLevel {
    match durability {
        Durability::Fsync | Durability::Replicated => MetadataLevel::FIRST,
    }
}

const fn level_of_recovery(recovery: RecoveryState) -> MetadataLevel {
    match recovery {
        RecoveryState::Recovered | RecoveryState::Recovering => MetadataLevel::FIRST,
    }
}
