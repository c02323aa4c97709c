//! A member's assignments as a stream.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::assignment::{MemberAssignment, TopicPartition};
use super::link::Link;
use super::ownership::Ownership;

/// A stream of a member's assignments, from
/// [`GroupMember::assignments`](crate::GroupMember::assignments).
///
/// The first item is the current assignment, and each later one replaces its predecessor. A slow
/// reader gets only the newest, because the member may no longer own the partitions of an older one.
/// The stream itself holds no partition, so only the items that you keep delay a rebalance.
#[non_exhaustive]
pub struct AssignmentChanges {
    link: Arc<Link>,
    /// Completes when the next item is due, or the member has stopped.
    due: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
}

impl AssignmentChanges {
    pub(super) fn new(link: Arc<Link>) -> Self {
        let due = Box::pin(async {});
        Self { link, due }
    }

    /// Waits for the next assignment. Returns `None` once the member has stopped, for which
    /// [`GroupMember::failure`](crate::GroupMember::failure) has the reason. Cancel safe.
    pub async fn next(&mut self) -> Option<MemberAssignment> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

/// Waits until the member has other partitions, has lost and regained these, or has stopped.
async fn replaced(link: Arc<Link>, partitions: Arc<[TopicPartition]>, generation: u64) {
    let is_replaced = |state: &Ownership| {
        state.assigned != partitions || (state.generation != generation && !partitions.is_empty())
    };
    let _stopped = link.until(is_replaced).await.is_err();
}

impl Stream for AssignmentChanges {
    type Item = MemberAssignment;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<MemberAssignment>> {
        ready!(self.due.as_mut().poll(cx));
        let link = Arc::clone(&self.link);
        let mut state = link.state();
        let (partitions, generation) = (Arc::clone(&state.assigned), state.generation);
        let is_running = state.stopped.is_none();
        let assignment =
            is_running.then(|| MemberAssignment::hold(&link, &mut state, Arc::clone(&partitions)));
        drop(state);
        self.due = Box::pin(replaced(link, partitions, generation));
        Poll::Ready(assignment)
    }
}

impl fmt::Debug for AssignmentChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AssignmentChanges").finish_non_exhaustive()
    }
}
