//! The Raft command: a batch of operations, each with its own result. New variants go at the end.

use bytes::Bytes;
use rivven_core_types::limits::MAX_COMMAND_BYTES;
use rivven_core_types::wire::{self, WireError};
use rivven_core_types::{LeaderEpoch, PartitionId, TopicId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::counts::RecordCounts;
use crate::error::ShareError;
use crate::group::Member;
use crate::progress::Progress;

/// The first byte of all that this crate encodes. It differs from those of consumer groups and
/// transactions, so that all three can share a Raft log.
pub(crate) const VERSION: u8 = 192;

pub(crate) fn encode(value: &impl Serialize) -> Result<Bytes, WireError> {
    wire::encode(VERSION, value, MAX_COMMAND_BYTES)
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    wire::decode(VERSION, bytes, MAX_COMMAND_BYTES)
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Command<O = Op> {
    pub(crate) terms: Terms,
    pub(crate) ops: Vec<O>,
}

/// The limits and the generation as the proposer knows them. They are part of the command, so that
/// all nodes refuse the same operations.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// The limit on this state and `other_bytes` together.
    pub(crate) max_bytes: u64,
    pub(crate) other_bytes: u64,
    /// A counter that rises when leader epochs may have gone back, as in a recovery from a lost
    /// quorum.
    pub(crate) generation: u64,
}

/// A group id, and what to do with that group.
pub(crate) type Op = (String, Action);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Adds a member, or replaces the one with its id. It creates the group.
    Join(Member),
    Leave(String),
    /// Fences all earlier claims. The caller reads the progress from the applied state.
    Claim(PartitionId, LeaderEpoch),
    /// Replaces the progress, unless a later write of this claim has come first.
    Write {
        partition: PartitionId,
        claim: u64,
        sequence: u64,
        progress: Progress,
    },
    /// Sets start offsets in a group without members. It creates the group.
    Reset(Vec<(PartitionId, i64)>),
    /// Removes the partitions of these topics from a group without members.
    DeleteOffsets(Vec<TopicId>),
    /// Removes the partitions of a deleted topic.
    DeleteTopic(TopicId),
    /// Removes a group without members.
    Delete,
    /// Like [`Self::Reset`], with the leader epoch in which each start offset holds. It fences the
    /// leaders of earlier epochs. Version 0.1.4 cannot decode it.
    ResetInEpochs(Vec<Start>),
    /// Like [`Self::Write`], with the leader's counts since its claim. Version 0.1.4 cannot decode
    /// this variant or the next one.
    WriteWithCounts {
        partition: PartitionId,
        claim: u64,
        sequence: u64,
        progress: Progress,
        counts: RecordCounts,
    },
    /// Records how many partitions each topic had when the group subscribed, unless that is known.
    Subscribe(Vec<(TopicId, u32)>),
    /// Like [`Self::Reset`], with all the progress. Version 0.1.6 cannot decode it.
    Restore(Vec<(PartitionId, Progress)>),
}

/// A start offset, with its partition's leader epoch if that is known.
pub(crate) type Start = (PartitionId, i64, Option<LeaderEpoch>);

#[cfg(feature = "tokio")]
/// An upper bound of an operation's encoded size.
pub(crate) fn size((group, action): &Op) -> usize {
    const ITEM_BYTES: usize = 32;
    const EPOCH_BYTES: usize = 6;
    let content = match action {
        Action::Join(member) => member.bytes(),
        Action::Leave(member) => member.len(),
        Action::Write { progress, .. } => progress.bytes(),
        Action::WriteWithCounts { progress, .. } => progress.bytes() + 2 * ITEM_BYTES,
        Action::Restore(all) => all
            .iter()
            .map(|(_, progress)| ITEM_BYTES + progress.bytes())
            .sum(),
        Action::Subscribe(topics) => ITEM_BYTES * topics.len(),
        Action::Reset(offsets) => ITEM_BYTES * offsets.len(),
        Action::ResetInEpochs(starts) => (ITEM_BYTES + EPOCH_BYTES) * starts.len(),
        Action::DeleteOffsets(topics) => ITEM_BYTES * topics.len(),
        Action::Claim(..) | Action::DeleteTopic(_) | Action::Delete => 0,
    };
    2 * ITEM_BYTES + group.len() + content
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reply {
    /// Whether the state has reached its size limit.
    pub(crate) is_full: bool,
    /// The new claim of [`Action::Claim`].
    pub(crate) claim: Option<u64>,
    /// That claim's progress. The coordinator adds it, so that the results of a command stay small.
    pub(crate) progress: Option<Progress>,
}

pub(crate) type OpResult = Result<Reply, ShareError>;
