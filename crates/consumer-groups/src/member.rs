//! A consumer group member that speaks the consumer protocol (KIP-848).

mod assignment;
mod builder;
mod changes;
pub(crate) mod connection;
mod error;
mod heartbeats;
mod link;
mod ownership;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::Gather as _;
use tokio::task::JoinHandle;

use crate::command::{Committer, OffsetToCommit};
use crate::ids::{GroupId, MemberId};
use crate::transaction::GroupOffsets;
use connection::{Call, Reply};
use link::{Link, is_fenced, mismatched};
use ownership::Ownership;

pub use assignment::{MemberAssignment, TopicPartition};
pub use builder::GroupMemberBuilder;
pub use changes::AssignmentChanges;
pub use connection::{GroupConnection, MemberRequest, MemberResponse};
pub use error::MemberError;

/// A member of a consumer group.
///
/// A background task sends heartbeats, retries while the coordinator loads or moves, and rejoins
/// after the member is fenced. The application holds a [`MemberAssignment`] while it processes
/// partitions, which delays their revocation until it has committed.
///
/// Dropping the member makes it leave the group in the background. [`GroupMember::leave`] also waits
/// for the coordinator's confirmation.
pub struct GroupMember {
    link: Arc<Link>,
    task: JoinHandle<Result<(), MemberError>>,
}

impl GroupMember {
    /// Returns a builder for a member of `group` that subscribes to `topics`.
    pub fn builder(
        group: impl AsRef<str>,
        topics: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> GroupMemberBuilder {
        let topics = topics.into_iter().map(|topic| topic.as_ref().to_owned());
        GroupMemberBuilder::new(group.as_ref().to_owned(), topics.collect())
    }

    /// Returns a builder for a member of `group` that subscribes to the topics that match a
    /// [`pattern`](GroupMemberBuilder::pattern).
    pub fn matching(group: impl AsRef<str>, pattern: impl Into<String>) -> GroupMemberBuilder {
        GroupMemberBuilder::new(group.as_ref().to_owned(), Vec::new()).pattern(pattern)
    }

    async fn start(link: Link) -> Result<Self, MemberError> {
        let link = Arc::new(link);
        let task = tokio::spawn(heartbeats::run(Arc::clone(&link)));
        let member = Self { link, task };
        let joined = member.link.until(Ownership::is_member);
        match tokio::time::timeout(member.link.timeout, joined).await {
            Ok(joined) => joined?,
            Err(_) => return Err(member.timed_out("the member to join", member.link.timeout)),
        }
        Ok(member)
    }

    /// Returns the group's id.
    pub fn group(&self) -> &GroupId {
        &self.link.join.group
    }

    /// Returns the member's id, which is random and stays the same when the member rejoins.
    pub fn id(&self) -> &MemberId {
        &self.link.join.member
    }

    /// Returns the error that stopped the member permanently, or `None` while it runs.
    pub fn failure(&self) -> Option<MemberError> {
        self.link.state().stopped.clone()
    }

    /// Returns the current assignment, which may be empty.
    ///
    /// Hold the result while you process its partitions, and replace it when
    /// [`MemberAssignment::is_current`] becomes false.
    pub fn assignment(&self) -> MemberAssignment {
        let mut state = self.link.state();
        let assigned = Arc::clone(&state.assigned);
        MemberAssignment::hold(&self.link, &mut state, assigned)
    }

    /// Returns a stream of the member's assignments, starting with the current one.
    ///
    /// When an item arrives, commit the offsets of the previous one's
    /// [`revoked`](MemberAssignment::revoked) partitions, then drop it to let the rebalance continue.
    pub fn assignments(&self) -> AssignmentChanges {
        AssignmentChanges::new(Arc::clone(&self.link))
    }

    /// Waits until the assignment differs from `previous`, and returns the new one. Cancel safe.
    ///
    /// Commit the offsets of [`previous.revoked()`](MemberAssignment::revoked), then drop `previous`
    /// to let the rebalance continue.
    ///
    /// # Errors
    /// [`MemberError::Timeout`], or the error that stopped the member.
    pub async fn changed(
        &self,
        previous: &MemberAssignment,
        timeout: Duration,
    ) -> Result<MemberAssignment, MemberError> {
        self.wait_for(timeout, |now| now != &**previous).await
    }

    /// Waits until the assignment satisfies `condition`, and returns it. Cancel safe.
    ///
    /// # Errors
    /// [`MemberError::Timeout`], or the error that stopped the member.
    pub async fn wait_for(
        &self,
        timeout: Duration,
        mut condition: impl FnMut(&[TopicPartition]) -> bool,
    ) -> Result<MemberAssignment, MemberError> {
        let wait = async {
            loop {
                let assignment = self.assignment();
                if let Some(reason) = self.failure() {
                    return Err(reason);
                }
                if condition(&assignment) {
                    return Ok(assignment);
                }
                // Holding the `MemberAssignment` during the wait would block the revocation of its
                // partitions.
                let rejected = assignment.partitions();
                drop(assignment);
                self.link.until(|state| state.assigned != rejected).await?;
            }
        };
        let result = tokio::time::timeout(timeout, wait).await;
        result.unwrap_or_else(|_| Err(self.timed_out("a new assignment", timeout)))
    }

    fn timed_out(&self, waiting_for: &str, timeout: Duration) -> MemberError {
        let state = self.link.state();
        let cause = if state.holds_lost_partitions() {
            Some("the member rejoins after its lost MemberAssignment is dropped".to_owned())
        } else if state.is_revoking() {
            Some("a MemberAssignment with revoked partitions has not been dropped".to_owned())
        } else if state.is_member() && state.last_failure.is_none() {
            let topics = self.link.join.topics.as_deref().unwrap_or_default();
            let count = state.assigned.len();
            let pattern = self.link.join.pattern.as_ref();
            let pattern = pattern.map(|pattern| format!(" and of the pattern {pattern:?}"));
            let pattern = pattern.unwrap_or_default();
            Some(format!(
                "the member has {count} partitions of {topics:?}{pattern}"
            ))
        } else {
            state.last_failure.clone()
        };
        self.link.timed_out(waiting_for, timeout, cause)
    }

    /// Commits `offset`, the next offset to read, for one partition.
    ///
    /// # Errors
    /// As [`GroupMember::commit_all`].
    pub async fn commit(&self, partition: &TopicPartition, offset: i64) -> Result<(), MemberError> {
        self.commit_all([(partition.clone(), offset)]).await
    }

    /// Commits the offsets of several partitions atomically.
    ///
    /// Returns when the coordinator has stored them. Concurrent commits may apply in either order.
    ///
    /// # Errors
    /// [`MemberError::NotOwned`] if the member does not own one of the partitions,
    /// [`MemberError::Invalid`] for a negative offset, [`MemberError::Refused`], or
    /// [`MemberError::Timeout`].
    pub async fn commit_all(
        &self,
        offsets: impl IntoIterator<Item = (TopicPartition, i64)>,
    ) -> Result<(), MemberError> {
        let offsets: BTreeMap<TopicPartition, i64> = offsets.into_iter().gather();
        let Some(first) = offsets.keys().next() else {
            return Ok(());
        };
        // Holding a `MemberAssignment` keeps the partitions from moving to another member and back
        // between two attempts.
        let (_guard, generation) = {
            let mut state = self.link.state();
            self.owned_offsets(&state, &offsets)?;
            let partitions = offsets.keys().cloned().collect();
            let guard = MemberAssignment::hold(&self.link, &mut state, partitions);
            (guard, state.generation)
        };
        let build = |state: &Ownership| {
            let GroupOffsets { group, by, offsets } = self.owned_offsets(state, &offsets)?;
            Ok(Call::Commit { group, by, offsets })
        };
        match self.link.retry("an offset commit", build).await {
            Ok(Reply::Committed(index)) => {
                let mut state = self.link.state();
                state.seen = state.seen.max(index);
                Ok(())
            }
            Ok(_) => Err(mismatched()),
            Err(MemberError::Refused(error)) if is_fenced(&error) => {
                self.link.update(|state| {
                    if state.generation == generation {
                        state.lose();
                    }
                });
                Err(MemberError::NotOwned(first.clone()))
            }
            Err(error) => Err(error),
        }
    }

    /// Returns what a transaction needs to commit these offsets: the group, this member's id and
    /// epoch, and the partitions' ids.
    ///
    /// Hold a [`MemberAssignment`] from reading the records until the transaction has ended. The
    /// partitions then cannot move to another member and back unnoticed.
    ///
    /// # Errors
    /// [`MemberError::NotOwned`] if the member does not own one of the partitions,
    /// [`MemberError::Invalid`] for a negative offset, or the error that stopped the member.
    pub fn offsets_for_transaction(
        &self,
        offsets: impl IntoIterator<Item = (TopicPartition, i64)>,
    ) -> Result<GroupOffsets, MemberError> {
        let offsets = offsets.into_iter().gather();
        self.owned_offsets(&self.link.state(), &offsets)
    }

    fn owned_offsets(
        &self,
        state: &Ownership,
        offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Result<GroupOffsets, MemberError> {
        if let Some(reason) = &state.stopped {
            return Err(reason.clone());
        }
        let offsets = offsets.iter().map(|(partition, offset)| {
            if *offset < 0 {
                let text = format!("offset {offset} of partition {partition} is negative");
                return Err(MemberError::Invalid(text));
            }
            let id = state.owned.get(partition);
            Ok(OffsetToCommit {
                partition: *id.ok_or_else(|| MemberError::NotOwned(partition.clone()))?,
                offset: *offset,
                leader_epoch: -1,
                metadata: Box::default(),
            })
        });
        Ok(GroupOffsets {
            group: self.group().clone(),
            by: Committer {
                member: Some(self.id().clone()),
                instance: self.link.join.instance.clone(),
                epoch: state.epoch,
            },
            offsets: offsets.collect::<Result<_, _>>()?,
        })
    }

    /// Returns the group's committed offset for a partition, or `None` if it has none.
    ///
    /// # Errors
    /// As [`GroupMember::committed_all`].
    pub async fn committed(&self, partition: &TopicPartition) -> Result<Option<i64>, MemberError> {
        let offsets = self.committed_all(std::slice::from_ref(partition)).await?;
        Ok(offsets.into_iter().next().flatten())
    }

    /// Returns the group's committed offsets, in the order of `partitions`.
    ///
    /// The member need not own the partitions. For those that it owns, the result includes every
    /// commit by previous owners. A partition that does not exist has no offset.
    ///
    /// While an open transaction has staged an offset for one of the partitions, the call waits for
    /// the transaction to end, at most for the member's timeout.
    ///
    /// # Errors
    /// [`MemberError::Refused`] or [`MemberError::Timeout`].
    pub async fn committed_all(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<Option<i64>>, MemberError> {
        let build = |state: &Ownership| {
            Ok(Call::Fetch {
                group: self.group().clone(),
                partitions: partitions.to_vec(),
                seen: state.seen,
            })
        };
        match self.link.retry("committed offsets", build).await? {
            Reply::Offsets(offsets) if offsets.len() == partitions.len() => Ok(offsets),
            _ => Err(mismatched()),
        }
    }

    /// Leaves the group, so that other members take over the partitions.
    ///
    /// Commit first: this does not wait for any [`MemberAssignment`] to be dropped.
    ///
    /// # Errors
    /// [`MemberError::Timeout`] if the coordinator cannot be reached. It then removes the member
    /// when the session expires.
    pub async fn leave(mut self) -> Result<(), MemberError> {
        self.link.update(|state| state.stop(MemberError::Stopped));
        (&mut self.task).await.unwrap_or(Err(MemberError::Stopped))
    }
}

impl Drop for GroupMember {
    fn drop(&mut self) {
        self.link.update(|state| state.stop(MemberError::Stopped));
    }
}

impl fmt::Debug for GroupMember {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupMember")
            .field("group", self.group())
            .field("id", self.id())
            .finish_non_exhaustive()
    }
}
