//! The member epoch at which each member received each of its partitions (KIP-1251).
//!
//! A transaction carries the member epoch of the time when it read its input, and heartbeats may have
//! raised the epoch since. Its offsets are valid if the member has owned their partitions throughout.
//!
//! Only groups that use transactions pay for this. A group keeps these epochs for all its members,
//! from the first time that a member stages offsets until the group is empty.

use rivven_core_types::PartitionId;

use super::{ConsumerGroup, ConsumerMember};
use crate::digest::{self, Tally};
use crate::epoch::Epoch;
use crate::ids::{GroupId, MemberId};
use crate::state::group::Group;

/// The partitions that a member owns, sorted, each with the epoch at which it was granted.
pub(crate) type AssignmentEpochs = Vec<(PartitionId, Epoch)>;

fn find(epochs: &AssignmentEpochs, partition: &PartitionId) -> Option<Epoch> {
    let index = epochs.binary_search_by_key(partition, |(p, _)| *p).ok()?;
    epochs.get(index).map(|(_, epoch)| *epoch)
}

fn tally(group: &GroupId, member: &MemberId, epochs: &AssignmentEpochs) -> Tally {
    Tally::of(digest::Kind::AssignmentEpochs, &(group, member, epochs))
}

impl ConsumerGroup {
    /// Returns whether the member has owned all `partitions` without interruption since `epoch`.
    pub(crate) fn has_owned_since<'a>(
        &self,
        member: &MemberId,
        epoch: Epoch,
        mut partitions: impl Iterator<Item = &'a PartitionId>,
    ) -> bool {
        let (Some(found), Some(epochs)) = (self.member(member), self.granted.get(member)) else {
            return false;
        };
        Epoch::JOIN < epoch
            && epoch <= found.epoch
            && partitions.all(|p| find(epochs, p).is_some_and(|granted| granted <= epoch))
    }

    /// Iterates over the members' assignment epochs, sorted by member.
    pub(crate) fn assignment_epochs(&self) -> impl Iterator<Item = (&MemberId, &AssignmentEpochs)> {
        self.granted.iter()
    }

    /// Updates the epochs of a member that is about to be stored. Returns the change of the group's
    /// hash and size.
    pub(super) fn update_epochs(&mut self, group: &GroupId, next: &ConsumerMember) -> Tally {
        let before = self.member(&next.id).zip(self.granted.get(&next.id));
        let granted = |p: &PartitionId| {
            // A partition that the client has released gets a new epoch, even if the client gets it
            // back at once.
            let kept =
                before.filter(|(old, _)| old.assigned.contains(p) || next.revoking.contains(p));
            let since = kept.and_then(|(_, epochs)| find(epochs, p));
            (*p, since.unwrap_or(next.epoch))
        };
        let owned = next.assigned.iter().chain(next.revoking.iter());
        let mut epochs: AssignmentEpochs = owned.map(granted).collect();
        epochs.sort_unstable();
        self.put_epochs(group, next.id.clone(), epochs)
    }

    fn put_epochs(&mut self, group: &GroupId, id: MemberId, epochs: AssignmentEpochs) -> Tally {
        let change = tally(group, &id, &epochs).minus(self.take_epochs(group, &id));
        self.granted.insert_mut(id, epochs);
        change
    }

    /// Removes a member's epochs, if it has any. Returns their hash and size.
    pub(super) fn take_epochs(&mut self, group: &GroupId, id: &MemberId) -> Tally {
        let Some(epochs) = self.granted.get(id) else {
            return Tally::default();
        };
        let removed = tally(group, id, epochs);
        self.granted.remove_mut(id);
        removed
    }
}

impl Group {
    /// Starts to keep assignment epochs, if the group uses the consumer protocol. Each partition
    /// counts as granted at its owner's current epoch.
    pub(crate) fn track_assignment_epochs(&mut self) {
        let Ok(parts) = self.consumer_mut() else {
            return;
        };
        if parts.consumer.granted.is_empty() {
            for member in parts.consumer.members.clone().values() {
                let change = parts.consumer.update_epochs(parts.id, member);
                *parts.tally = parts.tally.plus(change);
            }
        }
    }

    /// Restores a member's epochs from a snapshot. Returns whether the group has that member.
    pub(crate) fn restore_epochs(&mut self, id: MemberId, epochs: AssignmentEpochs) -> bool {
        match self.consumer_mut() {
            Ok(parts) if parts.consumer.member(&id).is_some() => {
                let change = parts.consumer.put_epochs(parts.id, id, epochs);
                *parts.tally = parts.tally.plus(change);
                true
            }
            _ => false,
        }
    }
}
