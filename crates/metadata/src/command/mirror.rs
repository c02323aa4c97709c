//! The commands of mirror links.

use bytes::Bytes;
use rivven_core_types::remote::Chain;
use rivven_core_types::{
    BrokerId, LeaderEpoch, LogIndex, Offset, PartitionId, TopicId, UnixMillis,
};
use serde::{Deserialize, Serialize};

use super::TopicSpec;
use crate::configs::Configs;
use crate::levels::MetadataLevel;
use crate::security::SecurityRequest;

/// The argument of [`crate::Command::Mirror`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum MirrorCommand {
    /// Creates a link.
    Add {
        /// Its name, which follows the rules for a topic's.
        name: String,
        /// [`crate::MirrorLink::settings`].
        settings: Bytes,
        /// The source's cluster id.
        source_cluster: String,
        /// The existing topics that become its mirrors.
        adopted: Vec<AdoptedTopic>,
    },
    /// Changes the link that has this id.
    Link(LogIndex, LinkAction),
}

/// An existing topic that becomes a mirror, because a link is reversed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AdoptedTopic {
    pub(crate) id: TopicId,
    pub(crate) source: TopicId,
    pub(crate) checkpoints: Vec<Bytes>,
}

impl AdoptedTopic {
    /// The topic `id` is to mirror the topic `source`. Each of its partitions needs a checkpoint.
    pub const fn new(id: TopicId, source: TopicId, checkpoints: Vec<Bytes>) -> Self {
        Self {
            id,
            source,
            checkpoints,
        }
    }
}

/// One log of a link's cut.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CutLog {
    /// The records from here on must not be deleted.
    pub start: Offset,
    /// The last stable offset. The records from here on must be neither compacted nor tiered.
    pub stable: Offset,
    /// The end.
    pub end: Offset,
}

/// One offset of a link's cut.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CutOffset {
    /// Whether it is the start offset of a share group.
    pub is_share: bool,
    /// The next offset to read.
    pub offset: Offset,
    /// The text that was committed with it.
    pub metadata: String,
}

/// A change of a link. Topics and partitions have their local ids.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum LinkAction {
    /// Replaces the settings.
    Configure(Bytes),
    /// Pauses the link, or resumes it.
    Pause(bool),
    /// Removes the link. Promoted topics stay.
    Remove {
        /// Whether its mirror topics are deleted. Otherwise it must have none.
        deletes_topics: bool,
    },
    /// Creates a mirror topic.
    CreateTopic {
        /// The topic's id at the source.
        source: TopicId,
        /// The local topic.
        topic: TopicSpec,
        /// Its overrides.
        configs: Configs,
    },
    /// Adds partitions to a mirror topic.
    AddPartitions {
        /// The topic.
        topic: TopicId,
        /// The number of partitions that it must have now.
        partitions_now: u32,
        /// The replicas of each new partition.
        replicas: Vec<Vec<BrokerId>>,
    },
    /// Stores checkpoints. It skips a partition that has another leader epoch, or whose checkpoint
    /// was stored after `as_of`.
    Save {
        /// The index that the proposer had applied.
        as_of: LogIndex,
        /// Each partition with its leader epoch and its checkpoint.
        checkpoints: Vec<(PartitionId, LeaderEpoch, Bytes)>,
    },
    /// Orders the leader of this epoch to truncate its log at an offset. That counts as an unclean
    /// election, so the followers leave the ISR, keep a copy of the records, and truncate too.
    Rewind(PartitionId, LeaderEpoch, Offset),
    /// The leader of this epoch has truncated its log.
    Rewound(PartitionId, LeaderEpoch),
    /// Creates or removes an ACL or a quota, and notes whether the link owns it.
    Rule {
        /// Identifies the rule.
        digest: u64,
        /// Whether the link owns it afterwards.
        is_owned: bool,
        /// The change.
        request: SecurityRequest,
    },
    /// Ends the link. Each partition begins the leader epoch from which it takes writes.
    Promote {
        /// The proposer's time.
        at: UnixMillis,
        /// Whether records of the source may be missing.
        is_failover: bool,
    },
    /// Leaders report where the copied records of promoted partitions end. The highest report counts,
    /// because a replica with further copies may become the leader before the first local write.
    CutOver(Vec<(PartitionId, Offset)>),
    /// Like `Promote`, for some topics. The link goes on with the others.
    PromoteTopics(UnixMillis, Vec<TopicId>),
    /// Calls the promotion of these topics off. If the link has ended, it runs again.
    Reopen(Vec<AdoptedTopic>),
    /// All offsets that the groups have in these topics now count as copies.
    Claim(Vec<TopicId>),
    /// Forgets the link's cut.
    DropCut {
        /// Whether the source offers cuts, so that another one will follow.
        awaits_another: bool,
    },
    /// Replaces the link's cut. It fails if one of its partitions has another leader epoch.
    SaveCut {
        /// When it was taken.
        at: UnixMillis,
        /// The logs.
        logs: Vec<(PartitionId, LeaderEpoch, CutLog)>,
        /// The offsets, each with its partition and its group.
        offsets: Vec<(PartitionId, String, CutOffset)>,
    },
    /// A failover that also orders each log of the link's cut to be truncated there, as `Rewind` does.
    PromoteAtCut {
        /// The proposer's time.
        at: UnixMillis,
        /// The time of the cut, which must still be the link's.
        cut_at: UnixMillis,
    },
    /// The leader of this epoch has set aside the tiered records that a `Rewind` removes. These chains are
    /// what is left, and the log is truncated where they end.
    Untier(PartitionId, LeaderEpoch, Vec<Chain>),
    /// Stores or removes values that the link must remember, each under its key. The metadata does not read them.
    Remember(Vec<(u64, Option<u64>)>),
}

impl MirrorCommand {
    pub(crate) const fn level(&self) -> MetadataLevel {
        match self {
            Self::Link(
                _,
                LinkAction::PromoteTopics(..)
                | LinkAction::Reopen(_)
                | LinkAction::Claim(_)
                | LinkAction::DropCut { .. }
                | LinkAction::SaveCut { .. }
                | LinkAction::PromoteAtCut { .. }
                | LinkAction::Untier(..)
                | LinkAction::Remember(_),
            ) => MetadataLevel::FIFTEENTH,
            _ => MetadataLevel::TWELFTH,
        }
    }
}
