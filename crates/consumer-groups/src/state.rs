//! The replicated state of all groups, and the operations that change it.

mod apply;
mod classic;
mod consumer;
mod group;
mod removals;
mod staged;
mod subscriptions;

use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

use rivven_core_types::{LogIndex, UnixMillis};

use crate::digest::Tally;
use crate::epoch::Epoch;
use crate::error::GroupError;
use crate::ids::GroupId;

pub use classic::ClassicGroup;
pub use consumer::{ConsumerGroup, ConsumerMember, MemberState};
pub use group::{CommittedOffset, Group, GroupPhase};
pub(crate) use group::{Head, Kind};
pub use removals::Removal;
use removals::Removals;
pub(crate) use {consumer::AssignmentEpochs, staged::StagedOffset};

/// The protocol type of classic groups whose members are consumers.
pub(crate) const CONSUMERS: &str = "consumer";
/// Maximum number of groups in a cluster.
pub const MAX_GROUPS: usize = 1_000_000;
/// Maximum length of a committed offset's metadata, in bytes (Kafka's default).
pub const MAX_OFFSET_METADATA_BYTES: usize = 4_096;

/// All groups at one log index. Cloning is O(1), because the maps are persistent data structures.
#[derive(Debug, Clone)]
pub struct GroupsState {
    pub(crate) applied: LogIndex,
    /// The latest timestamp of any applied command.
    pub(crate) clock: UnixMillis,
    /// The initial epoch of a new group. It is at least the epoch of every deleted group, so a
    /// member of a deleted group is always fenced by a new group of the same name.
    pub(crate) epoch_floor: Epoch,
    groups: RedBlackTreeMapSync<GroupId, Group>,
    tally: Tally,
    staged_offsets: usize,
    removals: Removals,
    /// The ids of share groups. Their own state machine stores them.
    pub(crate) reserved: RedBlackTreeSetSync<GroupId>,
}

impl Default for GroupsState {
    fn default() -> Self {
        Self {
            applied: LogIndex::default(),
            clock: UnixMillis::default(),
            epoch_floor: Epoch::default(),
            groups: RedBlackTreeMapSync::new_sync(),
            tally: Tally::default(),
            staged_offsets: 0,
            removals: Removals::new(),
            reserved: RedBlackTreeSetSync::new_sync(),
        }
    }
}

impl GroupsState {
    /// Returns the log index of the last applied command.
    pub const fn applied(&self) -> LogIndex {
        self.applied
    }

    /// Returns the latest timestamp of any applied command. Offsets expire by this clock.
    pub const fn clock(&self) -> UnixMillis {
        self.clock
    }

    /// Iterates over the groups, sorted by id.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values()
    }

    /// Looks up a group.
    pub fn group(&self, id: &GroupId) -> Option<&Group> {
        self.groups.get(id)
    }

    /// Returns the number of groups.
    pub fn group_count(&self) -> usize {
        self.groups.size()
    }

    /// Returns the number of offsets that open transactions have staged, in all groups.
    pub const fn staged_offset_count(&self) -> usize {
        self.staged_offsets
    }

    /// Iterates over about the last 10,000 removals, the oldest first. What they name may exist again.
    /// They are neither hashed nor stored, so a restored state knows only those after its snapshot.
    pub fn removals(&self) -> impl Iterator<Item = &(GroupId, Removal)> {
        self.removals.iter()
    }

    /// Returns a hash of everything except [`GroupsState::applied`] and the clock. Equal states
    /// have equal hashes on every node.
    pub const fn hash(&self) -> u64 {
        self.tally.hash
    }

    /// Estimates the memory that the groups, members and offsets use, in bytes.
    pub const fn size_bytes(&self) -> usize {
        self.tally.bytes
    }

    /// Returns a copy of the group, or a new empty group if it does not exist.
    pub(crate) fn group_or_new(&self, id: &GroupId) -> Result<Group, GroupError> {
        match self.groups.get(id) {
            Some(group) => Ok(group.clone()),
            None if self.reserved.contains(id) => Err(GroupError::ShareGroup(id.clone())),
            None if self.groups.size() >= MAX_GROUPS => Err(GroupError::TooManyGroups(MAX_GROUPS)),
            None => Ok(Group::new(id.clone(), self.epoch_floor, self.clock)),
        }
    }

    /// Creates an empty state from the fields of a snapshot header.
    pub(crate) fn begin(applied: LogIndex, clock: UnixMillis, epoch_floor: Epoch) -> Self {
        Self {
            applied,
            clock,
            epoch_floor,
            ..Self::default()
        }
    }

    pub(crate) fn put(&mut self, mut group: Group) {
        if let Kind::Consumer(consumer) = &mut group.kind {
            for member in std::mem::take(&mut consumer.departed) {
                self.removals.push(&group.id, Removal::Member(member));
            }
        }
        self.tally = self.tally.plus(group.digest());
        self.staged_offsets += group.staged_offset_count();
        if let Some(old) = self.groups.get(&group.id) {
            self.removals.compare(old, Some(&group));
            self.staged_offsets -= old.staged_offset_count();
            self.tally = self.tally.minus(old.digest());
        }
        self.groups.insert_mut(group.id.clone(), group);
    }

    pub(crate) fn remove(&mut self, id: &GroupId) {
        if let Some(old) = self.groups.get(id) {
            self.removals.compare(old, None);
            self.tally = self.tally.minus(old.digest());
            self.staged_offsets -= old.staged_offset_count();
            self.epoch_floor = self.epoch_floor.max(old.epoch);
            self.groups.remove_mut(id);
        }
    }
}
