//! Remembers what was recently removed from the groups, for those who publish their changes.

use rivven_core_types::PartitionId;
use rpds::QueueSync;

use super::group::Group;
use crate::ids::{GroupId, MemberId};

/// Maximum memory of the remembered removals, in bytes. The oldest are forgotten first.
const MAX_BYTES: usize = 2 << 20;
/// The memory of one removal without its ids, in bytes.
const ENTRY_BYTES: usize = 128;

/// Something that a group has lost. See [`GroupsState::removals`](crate::GroupsState::removals).
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Removal {
    /// A committed offset.
    Offset(PartitionId),
    /// A member of the consumer protocol.
    Member(MemberId),
    /// The group of the consumer protocol was deleted, or became classic.
    ConsumerGroup,
    /// Any other group was deleted, or took on the consumer protocol.
    ClassicGroup,
}

#[derive(Debug, Clone)]
pub(super) struct Removals {
    entries: QueueSync<(GroupId, Removal)>,
    bytes: usize,
}

impl Removals {
    pub(super) fn new() -> Self {
        Self {
            entries: QueueSync::new_sync(),
            bytes: 0,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &(GroupId, Removal)> {
        self.entries.iter()
    }

    /// Notes what `new` lacks of `old`, except members that have left. It takes constant time unless
    /// something is missing.
    pub(super) fn compare(&mut self, old: &Group, new: Option<&Group>) {
        // No operation both adds and removes offsets.
        if new.is_none_or(|new| new.offset_count() < old.offset_count()) {
            for (partition, _) in old.offsets() {
                if new.is_none_or(|new| new.offset(partition).is_none()) {
                    self.push(&old.id, Removal::Offset(*partition));
                }
            }
        }
        match (old.consumer(), new.map(|new| new.consumer().is_some())) {
            (Some(consumer), None | Some(false)) => {
                for member in consumer.members() {
                    self.push(&old.id, Removal::Member(member.id.clone()));
                }
                self.push(&old.id, Removal::ConsumerGroup);
            }
            (None, None | Some(true)) => self.push(&old.id, Removal::ClassicGroup),
            (Some(_), Some(true)) | (None, Some(false)) => {}
        }
    }

    pub(super) fn push(&mut self, group: &GroupId, removal: Removal) {
        let entry = (group.clone(), removal);
        self.bytes += size(&entry);
        self.entries.enqueue_mut(entry);
        while self.bytes > MAX_BYTES
            && let Some(oldest) = self.entries.peek()
        {
            self.bytes -= size(oldest);
            self.entries.dequeue_mut();
        }
    }
}

fn size((group, removal): &(GroupId, Removal)) -> usize {
    let member = if let Removal::Member(id) = removal {
        id.as_str()
    } else {
        ""
    };
    ENTRY_BYTES + group.as_str().len() + member.len()
}
