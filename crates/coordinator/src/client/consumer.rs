//! The consumer: a group member that reads its assigned partitions.

mod reader;

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use rivven_consumer_groups::{
    GroupError, GroupMember, GroupMemberBuilder, GroupOffsets, MemberAssignment, MemberError,
    TopicPartition,
};
use rivven_core_types::Offset;
use tokio::time::{Instant, Sleep, sleep, sleep_until};

use super::{Client, ClientError, MAX_TIMEOUT, Record, topic_name};
use reader::Reader;

/// How often a waiting consumer checks partitions that it could not fetch, such as leaderless ones.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Client {
    /// Joins `group` with a new consumer that subscribes to `topics`.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`] if a topic does not exist. [`ClientError::Group`] if the group
    /// cannot be joined.
    pub async fn consumer(
        &self,
        group: &str,
        topics: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Consumer, ClientError> {
        let topics = topics.into_iter().map(|topic| topic_name(topic.as_ref()));
        let topics = topics.collect::<Result<Vec<_>, _>>()?;
        let deadline = self.deadline();
        for topic in &topics {
            self.topic(topic, 0, &deadline).await?;
        }
        // A member's timeout must fit into 32 bits of milliseconds.
        let timeout = self.timeout.min(Duration::from_millis(u32::MAX.into()));
        let member = GroupMember::builder(group, topics).timeout(timeout);
        self.consumer_with(member).await
    }

    /// Like [`Self::consumer`], with the member's own settings, such as a static instance id or an
    /// assignor. Its topics need not exist yet.
    pub async fn consumer_with(&self, member: GroupMemberBuilder) -> Result<Consumer, ClientError> {
        let member = Arc::new(self.in_group(member.join(self.clone())).await?);
        Ok(Consumer {
            client: self.clone(),
            assignment: member.assignment(),
            reader: Reader::new(self.clone(), Arc::clone(&member)),
            member,
            recheck: None,
            has_ended: false,
        })
    }

    /// Runs a call of a group member, unless the node stops first.
    async fn in_group<T>(
        &self,
        call: impl Future<Output = Result<T, MemberError>>,
    ) -> Result<T, ClientError> {
        tokio::select! {
            biased;
            () = self.node.lifecycle().stopped() => Err(ClientError::Shutdown),
            outcome = call => Ok(outcome?),
        }
    }
}

/// A member of a consumer group (KIP-848) that reads the partitions assigned to it. Create one with
/// [`Client::consumer`].
///
/// Each partition starts at the group's committed offset, or at the start of the log if there is
/// none. If an offset is out of range, the consumer logs a warning and continues at the start of
/// the log. It stops reading a deleted topic, and resumes if the topic is created again.
///
/// Delivery is at least once: process records, then call [`Self::commit`]. Nothing is committed
/// automatically. A rebalance takes a partition away only inside [`Self::poll`] or [`Self::next`],
/// so a commit before the next of these calls reaches the partition's next owner. During a rebalance
/// the consumer must make that call within 5 minutes, or it loses its partitions.
///
/// For exactly once, commit with [`crate::TransactionalProducer::commit_with`] instead.
///
/// Heartbeats are sent by a task on the runtime that created the consumer. Dropping the consumer
/// leaves the group in the background.
///
/// As a [`Stream`], it yields what [`Self::next`] returns. The stream ends after an error that is
/// final: the node has stopped, or the member has failed.
pub struct Consumer {
    client: Client,
    member: Arc<GroupMember>,
    /// The partitions being read. They are not handed to another member until this value is
    /// dropped.
    assignment: MemberAssignment,
    reader: Reader,
    /// Wakes the stream, so that it follows the assignment and the leaders.
    recheck: Option<Pin<Box<Sleep>>>,
    /// Whether the stream has yielded a final error.
    has_ended: bool,
}

impl Stream for Consumer {
    type Item = Result<Record, ClientError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        while !this.has_ended {
            let running = this.client.check_running();
            if let Err(error) = running.and_then(|()| this.follow_assignment()) {
                this.has_ended = true;
                return Poll::Ready(Some(Err(error)));
            }
            if let Some(record) = this.reader.pop() {
                return Poll::Ready(Some(Ok(record)));
            }
            this.reader.start_requests(&this.assignment)?;
            // The set of requests keeps the waker when this future is dropped.
            if pin!(this.reader.receive()).poll(cx)?.is_pending() {
                let recheck = || Box::pin(sleep(RECHECK_INTERVAL));
                ready!(this.recheck.get_or_insert_with(recheck).as_mut().poll(cx));
                this.recheck = None;
            }
        }
        Poll::Ready(None)
    }
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer")
            .field("member", &self.member)
            .field("assignment", &self.assignment)
            .finish_non_exhaustive()
    }
}

impl Consumer {
    /// Returns the next records, in offset order within each partition. Waits up to `max_wait` for
    /// some, and returns an empty list if none arrive. Cancelling the call loses no records.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if a partition has been unavailable for the client's timeout, and
    /// [`ClientError::UnreadableBatch`] until [`Self::seek`] skips the batch. The consumer remains
    /// usable after both, and further calls return the records of the other partitions.
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<Record>, ClientError> {
        let until = Instant::now() + max_wait.min(MAX_TIMEOUT);
        self.fill(until).await?;
        Ok(std::iter::from_fn(|| self.reader.pop()).collect())
    }

    /// Waits for the next record, without a time limit. Cancelling the call, for example with
    /// `tokio::time::timeout`, loses no records.
    ///
    /// # Errors
    /// As [`Self::poll`].
    pub async fn next(&mut self) -> Result<Record, ClientError> {
        loop {
            self.fill(Instant::now() + MAX_TIMEOUT).await?;
            if let Some(record) = self.reader.pop() {
                return Ok(record);
            }
        }
    }

    /// Commits the position after the records that this consumer has returned, for all its
    /// partitions. Returns once the group coordinator has stored the offsets.
    ///
    /// # Errors
    /// [`ClientError::Group`] with [`MemberError::NotOwned`] if the consumer has lost its partitions,
    /// for example in a network partition. The uncommitted records are then delivered again, and the
    /// next poll rejoins the group.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        let mut outcome = self.commit_once().await;
        let unknown = ClientError::Group(MemberError::Refused(GroupError::UnknownPartition));
        if outcome.as_ref().err() == Some(&unknown) {
            // A topic was deleted. Once this node has applied the deletion, the retried commit
            // leaves out that topic's offsets.
            self.client.catch_up(&self.client.deadline()).await;
            outcome = self.commit_once().await;
        }
        outcome
    }

    async fn commit_once(&mut self) -> Result<(), ClientError> {
        let commit = self.member.commit_all(self.reader.uncommitted());
        self.client.in_group(commit).await?;
        self.reader.mark_committed();
        Ok(())
    }

    /// The positions that a transaction must commit with what it made of the returned records.
    pub(super) fn offsets_for_transaction(&self) -> Result<GroupOffsets, MemberError> {
        if let Some(lost) = self.reader.lost_uncommitted() {
            return Err(MemberError::NotOwned(lost.clone()));
        }
        let offsets = self.reader.uncommitted();
        self.member.offsets_for_transaction(offsets)
    }

    pub(super) fn mark_committed(&mut self) {
        self.reader.mark_committed();
    }

    /// Continues all partitions at the group's committed offsets. Call it after
    /// [`crate::TransactionalProducer::abort`], to read the aborted transaction's input again.
    pub fn rewind(&mut self) {
        self.reader.retain(&[]);
        self.reader.mark_committed();
    }

    /// Continues reading a partition at `offset`. The next commit stores that position.
    ///
    /// # Errors
    /// [`ClientError::InvalidArgument`] if the offset is negative or the partition is not in
    /// [`Self::assignment`].
    pub fn seek(&mut self, topic: &str, partition: u32, offset: i64) -> Result<(), ClientError> {
        let partition = TopicPartition::from((topic_name(topic)?, partition));
        let offset =
            Offset::new(offset).map_err(|e| ClientError::InvalidArgument(e.to_string()))?;
        if !self.assignment.contains(&partition) {
            let reason = format!("partition {partition} is not assigned to this consumer");
            return Err(ClientError::InvalidArgument(reason));
        }
        self.reader.seek(partition, offset);
        Ok(())
    }

    /// The partitions of this consumer as of the last poll, sorted.
    pub fn assignment(&self) -> &[TopicPartition] {
        &self.assignment
    }

    /// Leaves the group, so that other members take over the partitions. This does not commit.
    pub async fn close(self) -> Result<(), ClientError> {
        self.reader.close().await;
        match Arc::into_inner(self.member) {
            Some(member) => self.client.in_group(member.leave()).await,
            None => Ok(()),
        }
    }

    /// Adopts assignment changes and fetches, until a record is buffered or `until` has passed.
    async fn fill(&mut self, until: Instant) -> Result<(), ClientError> {
        loop {
            self.client.check_running()?;
            self.follow_assignment()?;
            if self.reader.has_records() {
                return Ok(());
            }
            self.reader.start_requests(&self.assignment)?;
            tokio::select! {
                biased;
                outcome = self.reader.receive() => outcome?,
                () = sleep_until(until) => return Ok(()),
                _changed_or_due = self.member.changed(&self.assignment, RECHECK_INTERVAL) => {}
            }
        }
    }

    /// Adopts a new assignment. Dropping the old one acknowledges the revocation of its partitions.
    fn follow_assignment(&mut self) -> Result<(), ClientError> {
        if let Some(error) = self.member.failure() {
            return Err(error.into());
        }
        if !self.assignment.is_current() {
            // If the member has lost its partitions, the new assignment is empty: the member
            // rejoins the group only once the old assignment is dropped. The reader therefore never
            // keeps its position in a partition that another member has owned in the meantime.
            let assignment = self.member.assignment();
            self.reader.retain(&assignment);
            self.assignment = assignment;
        }
        Ok(())
    }
}
