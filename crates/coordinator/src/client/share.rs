//! The share consumer: a member of a share group (KIP-932).
//!
//! One task on the data runtime does all its work: [`membership`] sends the heartbeats, and
//! [`deliveries`] fetches and acknowledges. The application's calls only exchange values with that
//! task, through the [`inbox`] and a channel, so they can be cancelled at any time.

mod deliveries;
mod inbox;
mod leaders;
mod member;
mod membership;
pub(crate) mod messages;
mod record;
pub(crate) mod serve;

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;
use rivven_core_types::PartitionId;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::{Client, ClientError, MAX_TIMEOUT, topic_name};
use deliveries::Deliveries;
use inbox::{Exit, Inbox};
use member::Member;
use record::Settlement;
pub use record::ShareRecord;

/// The default for [`ShareConsumer::with_max_poll_records`], as in Kafka.
const DEFAULT_MAX_POLL_RECORDS: u32 = 500;

impl Client {
    /// Joins the share group `group` with a new consumer that subscribes to `topics`.
    ///
    /// When it returns, the group has a start offset in every partition of the topics, so it gets
    /// each record that is produced from then on. A new group gets earlier records only if its
    /// config `share.auto.offset.reset` says so. A cancelled call leaves the group again.
    ///
    /// # Errors
    /// [`ClientError::UnknownTopic`] if a topic does not exist. [`ClientError::Share`] if the group
    /// cannot be joined, for example because a consumer group has its id.
    pub async fn share_consumer(
        &self,
        group: &str,
        topics: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<ShareConsumer, ClientError> {
        let names = topics.into_iter().map(|topic| topic_name(topic.as_ref()));
        let names = names.collect::<Result<Vec<_>, _>>()?;
        let (deadline, mut unstarted) = (self.deadline(), Vec::new());
        for name in &names {
            let topic = self.topic(name, 0, &deadline).await?;
            unstarted.extend((0..topic.partitions).map(|i| PartitionId::new(topic.id, i)));
        }
        let (joined, outcome) = oneshot::channel();
        let consumer = ShareConsumer::spawn(Member::new(self.clone(), group, names), joined);
        let started = outcome.await.unwrap_or(Err(ClientError::Shutdown))?;
        unstarted.retain(|partition| started.binary_search(partition).is_err());
        leaders::start(&consumer.member, unstarted, deadline).await?;
        Ok(consumer)
    }
}

/// A member of a share group, which makes topics a work queue. Create one with
/// [`Client::share_consumer`].
///
/// Each record is locked for one member, which [accepts, releases or rejects](ShareRecord) it.
/// Delivery is at least once, in no fixed order. Kafka's share consumers may be in the same group.
/// The group's configs set the lock duration, the delivery limit and the isolation level.
///
/// The consumer asks for records only during a call. Records that arrive after a cancelled call, or
/// beyond what a call takes, wait briefly for the next one. Then they go back to the group, and
/// their delivery does not count.
///
/// Dropping the consumer leaves the group in the background. The records that it has returned can
/// still be acknowledged.
///
/// As a [`Stream`], it yields what [`Self::next`] returns, and ends after [`ClientError::Shutdown`].
#[non_exhaustive]
pub struct ShareConsumer {
    member: Arc<Member>,
    inbox: Arc<Inbox>,
    /// The channel to the consumer's task. It is bounded in effect, because it holds at most one
    /// message for each record and one for each renewal.
    settlements: mpsc::UnboundedSender<Settlement>,
    task: JoinHandle<Result<(), ClientError>>,
    max_poll_records: u32,
    /// Whether the stream has yielded its final error.
    has_ended: bool,
}

impl fmt::Debug for ShareConsumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShareConsumer")
            .field("group", &self.member.group)
            .field("member", &self.member.id)
            .finish_non_exhaustive()
    }
}

impl ShareConsumer {
    fn spawn(member: Member, joined: membership::Joined) -> Self {
        let (member, inbox) = (Arc::new(member), Arc::<Inbox>::default());
        let (settlements, received) = mpsc::unbounded_channel();
        let deliveries = Deliveries::new(Arc::clone(&member), Arc::clone(&inbox));
        let work = {
            let (member, inbox) = (Arc::clone(&member), Arc::clone(&inbox));
            async move {
                let membership = membership::run(&member, &inbox, joined);
                let both = futures_util::future::join(membership, deliveries.run(received));
                tokio::select! {
                    biased;
                    () = member.client.node.lifecycle().stopped() => Err(ClientError::Shutdown),
                    (left, ()) = both => left,
                }
            }
        };
        let ports = member.client.node.ports();
        Self {
            task: ports.data.spawn(ports.runtime.hold(work)),
            member,
            inbox,
            settlements,
            max_poll_records: DEFAULT_MAX_POLL_RECORDS,
            has_ended: false,
        }
    }

    /// Sets how many records [`Self::poll`] returns at most, from 1 to 10,000. The default is 500.
    /// Choose no more than the application finishes within the lock duration.
    #[must_use]
    pub fn with_max_poll_records(mut self, records: u32) -> Self {
        self.max_poll_records = records.clamp(1, messages::MAX_RECORDS);
        self
    }

    /// Returns the next records. Waits up to `max_wait` for some, and returns an empty list if none
    /// arrive. Cancelling the call loses no records.
    ///
    /// # Errors
    /// [`ClientError::Timeout`] if a partition or the group coordinator has been unavailable for the
    /// client's timeout. [`ClientError::UnreadableBatch`] for records that this build cannot decode,
    /// which stay in the queue. The consumer remains usable after every error but
    /// [`ClientError::Shutdown`].
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Vec<ShareRecord>, ClientError> {
        let records = poll_fn(|cx| self.take(cx, self.max_poll_records));
        let records = tokio::time::timeout(max_wait.min(MAX_TIMEOUT), records);
        records.await.unwrap_or(Ok(Vec::new()))
    }

    /// Waits for the next record, without a time limit. It locks one record at a time, which suits
    /// slow jobs. [`Self::poll`] is faster for many small ones. Cancelling the call loses no records.
    ///
    /// # Errors
    /// As [`Self::poll`].
    pub async fn next(&mut self) -> Result<ShareRecord, ClientError> {
        poll_fn(|cx| self.take_one(cx)).await
    }

    /// Completes the acknowledgements that were made, releases all other records of this consumer,
    /// and leaves the group. If the call is cancelled, that goes on in the background.
    ///
    /// # Errors
    /// The group coordinator was not reached. It removes the member after the session timeout.
    pub async fn close(mut self) -> Result<(), ClientError> {
        self.inbox.leave(Exit::Closed);
        match (&mut self.task).await {
            Ok(left) => left,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => Err(ClientError::Shutdown),
        }
    }

    /// Takes from 1 to `most` records.
    fn take(&self, cx: &Context<'_>, most: u32) -> Poll<Result<Vec<ShareRecord>, ClientError>> {
        self.member.client.check_running()?;
        let offers = ready!(self.inbox.take(cx.waker(), most))?;
        let stopped = self.member.client.node.lifecycle().watch_stopped();
        let hand_out = |offer| ShareRecord::new(offer, self.settlements.clone(), stopped.clone());
        Poll::Ready(Ok(offers.into_iter().map(hand_out).collect()))
    }

    fn take_one(&self, cx: &Context<'_>) -> Poll<Result<ShareRecord, ClientError>> {
        self.take(cx, 1).map_ok(|mut one| one.remove(0))
    }
}

impl Stream for ShareConsumer {
    type Item = Result<ShareRecord, ClientError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.has_ended {
            return Poll::Ready(None);
        }
        let next = ready!(self.take_one(cx));
        self.has_ended = matches!(next, Err(ClientError::Shutdown));
        Poll::Ready(Some(next))
    }
}

impl Drop for ShareConsumer {
    fn drop(&mut self) {
        self.inbox.leave(Exit::Dropped);
    }
}
