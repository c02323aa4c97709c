//! A member's partitions, as the application sees them.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use rivven_core_types::TopicName;
use serde::{Deserialize, Serialize};

use super::MemberError;
use super::link::Link;
use super::ownership::Ownership;

/// A partition, identified by topic name and index. Displays as `orders-3`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: TopicName,
    /// The partition's index, from 0.
    pub partition: u32,
}

impl TopicPartition {
    /// Names a partition. Fails if `topic` is not a valid topic name.
    pub fn new(topic: impl AsRef<str>, partition: u32) -> Result<Self, MemberError> {
        let topic = TopicName::new(topic).map_err(MemberError::invalid)?;
        Ok(Self { topic, partition })
    }
}

impl From<(TopicName, u32)> for TopicPartition {
    fn from((topic, partition): (TopicName, u32)) -> Self {
        Self { topic, partition }
    }
}

impl fmt::Display for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

impl fmt::Debug for TopicPartition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A member's partitions at one moment, and a guard that keeps them with the member.
///
/// It dereferences to a sorted slice of [`TopicPartition`]. Hold it while you process those
/// partitions. When the coordinator revokes one of them, the member acknowledges the revocation only
/// after every `MemberAssignment` that contains the partition has been dropped. Until then, you can
/// still commit the partition's offset, and no other member receives the partition.
///
/// The guard cannot outlast the member's session or its rebalance timeout: see
/// [`MemberAssignment::is_lost`].
#[derive(Clone)]
pub struct MemberAssignment(Arc<AssignmentGuard>);

/// Registers the partitions in [`Ownership`] as in use by the application, until it is dropped.
struct AssignmentGuard {
    link: Arc<Link>,
    id: u64,
    generation: u64,
    partitions: Arc<[TopicPartition]>,
}

impl Drop for AssignmentGuard {
    fn drop(&mut self) {
        self.link.update(|state| state.release(self.id));
    }
}

impl MemberAssignment {
    /// Creates an assignment that delays the revocation of `partitions`, which must be sorted and
    /// owned by the member. `state` is the locked state of `link`.
    pub(super) fn hold(
        link: &Arc<Link>,
        state: &mut Ownership,
        partitions: Arc<[TopicPartition]>,
    ) -> Self {
        Self(Arc::new(AssignmentGuard {
            link: Arc::clone(link),
            id: state.hold(Arc::clone(&partitions)),
            generation: state.generation,
            partitions,
        }))
    }

    /// Returns whether this is still the member's assignment.
    ///
    /// If it is not, commit what you have processed, drop this value, and call
    /// [`GroupMember::assignment`](crate::GroupMember::assignment) again.
    pub fn is_current(&self) -> bool {
        self.0.link.state().assigned == self.0.partitions
    }

    /// Returns the partitions in this assignment that the member must give up or has lost.
    pub fn revoked(&self) -> Vec<TopicPartition> {
        let assigned = Arc::clone(&self.0.link.state().assigned);
        let revoked = self.iter().filter(|p| assigned.binary_search(p).is_err());
        revoked.cloned().collect()
    }

    /// Returns whether other members may already own these partitions.
    ///
    /// Partitions are lost when the member is fenced, cannot reach the coordinator for most of the
    /// session timeout, exceeds its rebalance timeout, or leaves. Stop processing them; commits
    /// fail. A member that has not left rejoins after its lost assignments have been dropped.
    pub fn is_lost(&self) -> bool {
        !self.is_empty() && self.0.link.state().generation != self.0.generation
    }

    pub(super) fn partitions(&self) -> Arc<[TopicPartition]> {
        Arc::clone(&self.0.partitions)
    }
}

impl Deref for MemberAssignment {
    type Target = [TopicPartition];

    fn deref(&self) -> &[TopicPartition] {
        &self.0.partitions
    }
}

impl<'a> IntoIterator for &'a MemberAssignment {
    type Item = &'a TopicPartition;
    type IntoIter = std::slice::Iter<'a, TopicPartition>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl fmt::Debug for MemberAssignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self).finish()
    }
}
