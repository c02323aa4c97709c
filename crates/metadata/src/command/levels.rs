//! The commands that register a broker's metadata levels and raise the active one.

use rivven_core_types::{
    BrokerId, Incarnation, LogDirId, NodeEpoch, NodeInfo, PartitionId, RaftNodeId, TopicId,
};
use serde::{Deserialize, Serialize};

use super::Command;
use crate::configs::GuardedSet;
use crate::levels::{LevelRange, MetadataLevel};

/// The data with which a broker process registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    /// The broker's name and addresses.
    pub info: NodeInfo,
    /// The identity of the broker's data directory.
    pub incarnation: Incarnation,
    /// The broker's Raft id.
    pub raft_id: RaftNodeId,
    /// The identity of the broker's log directory.
    pub log_dir: LogDirId,
    /// The partitions whose logs have lost records since the previous registration.
    pub lossy: Vec<PartitionId>,
    /// The metadata levels that the broker's build supports.
    pub levels: LevelRange,
}

impl Registration {
    /// Describes a broker that runs this build and has lost no records.
    ///
    /// Pass the same `incarnation` and `log_dir` at every start. New values mean that the broker has
    /// lost its disk. The Raft id is derived from the name and the incarnation.
    pub fn new(info: NodeInfo, incarnation: Incarnation, log_dir: LogDirId) -> Self {
        Self {
            raft_id: RaftNodeId::derive(&info.name, &incarnation),
            info,
            incarnation,
            log_dir,
            lossy: Vec::new(),
            levels: LevelRange::SUPPORTED,
        }
    }

    /// Returns the command that registers the broker.
    ///
    /// If `levels` is [`LevelRange::FIRST_ONLY`], this is [`Command::RegisterBroker`], so that a build
    /// without [`LevelCommand`] can still apply it.
    pub fn into_command(self) -> Command {
        if self.levels != LevelRange::FIRST_ONLY {
            return Command::Level(LevelCommand::Register(self));
        }
        let Self {
            info,
            incarnation,
            raft_id,
            log_dir,
            lossy,
            levels: _,
        } = self;
        Command::RegisterBroker {
            info,
            incarnation,
            raft_id,
            log_dir,
            lossy,
        }
    }
}

/// A command that concerns metadata levels.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LevelCommand {
    /// Like [`crate::Command::RegisterBroker`], with the levels that the broker supports. If they
    /// do not include the active level, the command is rejected and any earlier registration stays.
    Register(Registration),
    /// Raises the active level, if all brokers except removed ones support the new level.
    Raise {
        /// The level that must currently be active.
        from: MetadataLevel,
        /// The new level.
        to: MetadataLevel,
    },
    /// Completes a raise from level 4 or 5. Topics that may date from before level 4 get overrides
    /// for the configs whose cluster defaults can lose records, such as `retention.ms=-1`.
    SettleConfigs(Settlement),
    /// States a broker's default of `min.insync.replicas`. The highest default of all brokers applies
    /// to the topics that were created from level 7 on, or whose override was deleted since.
    ReportMinIsr(MinIsrReport),
}

impl LevelCommand {
    /// See [`Command::level`].
    pub(crate) const fn level(&self) -> MetadataLevel {
        match self {
            Self::Register(_) | Self::Raise { .. } => MetadataLevel::FIRST,
            Self::SettleConfigs(_) => MetadataLevel::SIXTH,
            Self::ReportMinIsr(_) => MetadataLevel::SEVENTH,
        }
    }
}

/// The argument of [`LevelCommand::SettleConfigs`]; see [`crate::ClusterState::settlement_due`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settlement {
    pub(crate) default_min_isr: u32,
    /// The configs that are known to follow the cluster default, by topic.
    pub(crate) inheriting: Vec<(TopicId, GuardedSet)>,
}

/// The argument of [`LevelCommand::ReportMinIsr`]; see [`crate::ClusterState::min_isr_report_due`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MinIsrReport {
    pub(crate) broker: BrokerId,
    pub(crate) node_epoch: NodeEpoch,
    pub(crate) min_isr: u32,
}
