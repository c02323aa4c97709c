//! The state that groups of both protocols share, including committed offsets.

use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use rivven_core_types::{PartitionId, TopicId, UnixMillis};

use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::staged::Staged;
use crate::digest::{self, Tally};
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::GroupId;

/// A committed offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommittedOffset {
    /// The next offset to read.
    pub offset: i64,
    /// The leader epoch of the last record read, or -1. It lets the consumer detect log truncation
    /// (KIP-320).
    pub leader_epoch: i32,
    /// The time of the commit.
    pub committed_at: UnixMillis,
    /// Arbitrary text from the consumer.
    pub metadata: Box<str>,
}

impl CommittedOffset {
    /// Stands in place of the leader epoch of an offset that was copied from another cluster, and that no
    /// client has committed here.
    pub const COPIED: i32 = i32::MIN;

    /// Like [`Self::COPIED`], for an offset from before its topic became a copy. The other cluster's is to replace it.
    pub const LEFT_OVER: i32 = i32::MIN + 1;

    /// Whether it has the mark [`Self::COPIED`] or [`Self::LEFT_OVER`].
    pub const fn is_marked(&self) -> bool {
        matches!(self.leader_epoch, Self::COPIED | Self::LEFT_OVER)
    }

    /// The leader epoch that a client is told.
    pub const fn epoch_for_clients(&self) -> i32 {
        if self.is_marked() {
            -1
        } else {
            self.leader_epoch
        }
    }
}

/// The protocol that a group uses.
#[derive(Debug, Clone)]
pub(crate) enum Kind {
    /// The group only stores offsets; no member has ever joined.
    Simple,
    /// The classic protocol. The group may be empty.
    Classic(ClassicGroup),
    /// The consumer protocol. The group may be empty.
    Consumer(ConsumerGroup),
}

/// A group's state, with Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum GroupPhase {
    /// The group has no members.
    Empty,
    /// Consumer protocol: the current group epoch has no target assignment yet.
    Assigning,
    /// Consumer protocol: members are moving to the target assignment.
    Reconciling,
    /// Classic protocol: members must rejoin.
    PreparingRebalance,
    /// Classic protocol: members wait for the leader's assignment.
    CompletingRebalance,
    /// Every member has its assignment.
    Stable,
}

impl GroupPhase {
    /// All phases.
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Assigning,
        Self::Reconciling,
        Self::PreparingRebalance,
        Self::CompletingRebalance,
        Self::Stable,
    ];

    /// Returns Kafka's name for the phase.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
        }
    }
}

/// A group with its members and committed offsets.
#[derive(Debug, Clone)]
pub struct Group {
    pub(crate) id: GroupId,
    pub(crate) epoch: Epoch,
    /// When the last member left, or when the group was created if it never had a member.
    pub(crate) empty_since: UnixMillis,
    pub(crate) kind: Kind,
    offsets: RedBlackTreeMapSync<PartitionId, CommittedOffset>,
    pub(super) staged: Staged,
    /// The hash and size of the members and offsets.
    pub(crate) tally: Tally,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum HeadKind {
    Simple,
    Classic {
        protocol_type: String,
        protocol: String,
        leader: Option<crate::ids::MemberId>,
        settled: bool,
        rejoin: bool,
    },
    Consumer {
        target_epoch: Epoch,
        fingerprint: u64,
        next_slot: u32,
    },
}

/// A group's fields other than members and offsets, in the form that is hashed and stored.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) id: GroupId,
    pub(crate) epoch: Epoch,
    pub(crate) empty_since: UnixMillis,
    pub(crate) kind: HeadKind,
}

#[derive(Serialize)]
struct OffsetRecord<'a>(&'a GroupId, PartitionId, &'a CommittedOffset);

impl Group {
    pub(crate) fn new(id: GroupId, epoch: Epoch, at: UnixMillis) -> Self {
        Self {
            id,
            epoch,
            empty_since: at,
            kind: Kind::Simple,
            offsets: RedBlackTreeMapSync::new_sync(),
            staged: Staged::default(),
            tally: Tally::default(),
        }
    }

    pub(crate) fn from_head(head: Head) -> Self {
        let kind = match head.kind {
            HeadKind::Simple => Kind::Simple,
            HeadKind::Classic {
                protocol_type,
                protocol,
                leader,
                settled,
                rejoin,
            } => {
                let mut classic = ClassicGroup::new(protocol_type, protocol, leader, settled);
                classic.rejoin = rejoin;
                Kind::Classic(classic)
            }
            HeadKind::Consumer {
                target_epoch,
                fingerprint,
                next_slot,
            } => Kind::Consumer(ConsumerGroup::new(target_epoch, fingerprint, next_slot)),
        };
        Self {
            kind,
            ..Self::new(head.id, head.epoch, head.empty_since)
        }
    }

    pub(crate) fn head(&self) -> Head {
        let kind = match &self.kind {
            Kind::Simple => HeadKind::Simple,
            Kind::Classic(classic) => HeadKind::Classic {
                protocol_type: classic.protocol_type.clone(),
                protocol: classic.protocol.clone(),
                leader: classic.leader.clone(),
                settled: classic.settled,
                rejoin: classic.rejoin,
            },
            Kind::Consumer(consumer) => HeadKind::Consumer {
                target_epoch: consumer.target_epoch,
                fingerprint: consumer.fingerprint,
                next_slot: consumer.next_slot,
            },
        };
        Head {
            id: self.id.clone(),
            epoch: self.epoch,
            empty_since: self.empty_since,
            kind,
        }
    }

    /// Returns the group's contribution to the state's hash and size.
    pub(crate) fn digest(&self) -> Tally {
        Tally::of(digest::Kind::Head, &self.head()).plus(self.tally)
    }

    /// Returns the group's contribution to [`crate::GroupsState::size_bytes`], excluding its own
    /// fixed fields.
    pub const fn size_bytes(&self) -> usize {
        self.tally.bytes
    }

    /// Returns the group's id.
    pub const fn id(&self) -> &GroupId {
        &self.id
    }

    /// Returns the group epoch, which is the generation of a classic group.
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns when the last member left, or when the group was created.
    pub const fn empty_since(&self) -> UnixMillis {
        self.empty_since
    }

    /// Returns the membership, if the group uses the classic protocol.
    pub const fn classic(&self) -> Option<&ClassicGroup> {
        match &self.kind {
            Kind::Classic(classic) => Some(classic),
            Kind::Simple | Kind::Consumer(_) => None,
        }
    }

    /// Returns the membership, if the group uses the consumer protocol.
    pub const fn consumer(&self) -> Option<&ConsumerGroup> {
        match &self.kind {
            Kind::Consumer(consumer) => Some(consumer),
            Kind::Simple | Kind::Classic(_) => None,
        }
    }

    /// Returns the number of members.
    pub fn member_count(&self) -> usize {
        match &self.kind {
            Kind::Simple => 0,
            Kind::Classic(classic) => classic.member_count(),
            Kind::Consumer(consumer) => consumer.member_count(),
        }
    }

    /// Returns the phase according to the replicated state. This is never
    /// [`GroupPhase::PreparingRebalance`], which only the coordinator knows about.
    pub fn phase(&self) -> GroupPhase {
        match &self.kind {
            Kind::Simple => GroupPhase::Empty,
            Kind::Classic(classic) if classic.member_count() == 0 => GroupPhase::Empty,
            Kind::Classic(classic) if classic.settled => GroupPhase::Stable,
            Kind::Classic(_) => GroupPhase::CompletingRebalance,
            Kind::Consumer(consumer) if consumer.member_count() == 0 => GroupPhase::Empty,
            Kind::Consumer(consumer) if self.epoch > consumer.target_epoch => GroupPhase::Assigning,
            Kind::Consumer(consumer) if consumer.is_settled() => GroupPhase::Stable,
            Kind::Consumer(_) => GroupPhase::Reconciling,
        }
    }

    /// Iterates over the committed offsets, sorted by partition.
    pub fn offsets(&self) -> impl Iterator<Item = (&PartitionId, &CommittedOffset)> {
        self.offsets.iter()
    }

    /// Returns a partition's committed offset.
    pub fn offset(&self, partition: &PartitionId) -> Option<&CommittedOffset> {
        self.offsets.get(partition)
    }

    /// Returns the number of partitions that have a committed offset.
    pub fn offset_count(&self) -> usize {
        self.offsets.size()
    }

    pub(crate) fn put_offset(&mut self, partition: PartitionId, value: CommittedOffset) {
        if let Some(old) = self.offsets.get(&partition) {
            let old = Tally::of(
                digest::Kind::Offset,
                &OffsetRecord(&self.id, partition, old),
            );
            self.tally = self.tally.minus(old);
        }
        let record = OffsetRecord(&self.id, partition, &value);
        let new = Tally::of(digest::Kind::Offset, &record);
        self.tally = self.tally.plus(new);
        self.offsets.insert_mut(partition, value);
    }

    /// Removes a partition's committed and staged offsets.
    pub(crate) fn remove_offset(&mut self, partition: &PartitionId) {
        self.discard_staged(*partition);
        if let Some(old) = self.offsets.get(partition) {
            let record = OffsetRecord(&self.id, *partition, old);
            let old = Tally::of(digest::Kind::Offset, &record);
            self.tally = self.tally.minus(old);
            self.offsets.remove_mut(partition);
        }
    }

    /// Iterates over the topics of the committed and staged offsets, with repetitions.
    pub(crate) fn offset_topics(&self) -> impl Iterator<Item = TopicId> {
        let staged = self.staged_offsets().map(|staged| &staged.partition);
        self.offsets.keys().chain(staged).map(|p| p.topic)
    }

    /// Returns whether the group has a committed or a staged offset.
    pub(crate) fn has_offsets(&self) -> bool {
        self.offset_count() + self.staged_offset_count() > 0
    }

    pub(crate) fn remove_offsets_of(&mut self, topic: TopicId) {
        self.discard_staged_of(topic);
        let range = PartitionId::new(topic, 0)..=PartitionId::new(topic, u32::MAX);
        let gone: Vec<PartitionId> = self.offsets.range(range).map(|(p, _)| *p).collect();
        for partition in gone {
            self.remove_offset(&partition);
        }
    }

    pub(crate) fn bump_epoch(&mut self) -> Result<(), GroupError> {
        self.epoch = self.epoch.next().ok_or(GroupError::EpochsExhausted)?;
        Ok(())
    }
}
