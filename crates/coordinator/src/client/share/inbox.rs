//! The state that a share consumer and its task share: the records that wait for the application,
//! and the application's request for more.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::task::{Poll, Waker};
use std::time::Duration;

use rivven_core_types::{NodeName, PartitionId};
use rivven_share_groups::Assignment;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::client::{ClientError, Record};
use crate::sync::lock;

/// How long a record waits at most while the application works on others.
const MAX_SURPLUS_WAIT: Duration = Duration::from_secs(1);

/// One delivery of one record.
#[derive(Debug, Clone)]
pub(super) struct Lease {
    pub(super) leader: NodeName,
    pub(super) partition: PartitionId,
    pub(super) offset: i64,
    /// The number of the fetch that has delivered it.
    pub(super) fetch: u64,
}

/// A locked record.
pub(super) struct Offer {
    pub(super) record: Record,
    pub(super) delivery_count: u16,
    pub(super) lock_duration: Duration,
    pub(super) lease: Lease,
}

/// Why the member leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Exit {
    /// The consumer was dropped. The records that the application holds may still be acknowledged.
    Dropped,
    /// The consumer was closed. The records that the application holds are released.
    Closed,
}

#[derive(Default)]
pub(super) struct Inbox {
    state: Mutex<State>,
    changed: Notify,
    exited: Notify,
}

#[derive(Default)]
struct State {
    /// The records that wait for the application, each with its arrival time, oldest first.
    offers: VecDeque<(Instant, Offer)>,
    /// The first error since the application's last call.
    error: Option<ClientError>,
    /// How many records the application has asked for. The request lasts for only one round of
    /// fetches, so a cancelled call need not withdraw it.
    demand: Option<u32>,
    /// When the application first took records after its last demand.
    busy_since: Option<Instant>,
    waker: Option<Waker>,
    assignment: Assignment,
    exit: Option<Exit>,
    has_ended: bool,
}

impl State {
    /// When the oldest waiting record goes back to the group. Records that are left over after a
    /// call wait only briefly. Records that arrive after their call has ended wait for half their
    /// lock duration, because an application with short and rare polls would otherwise never get
    /// one.
    fn next_return(&self) -> Option<Instant> {
        let (arrived, offer) = self.offers.front()?;
        let latest = *arrived + offer.lock_duration / 2;
        let surplus = |since: Instant| since.max(*arrived) + MAX_SURPLUS_WAIT;
        Some(self.busy_since.map_or(latest, |at| surplus(at).min(latest)))
    }
}

/// The application's side.
impl Inbox {
    /// Takes from 1 to `most` records, or asks for them.
    pub(super) fn take(&self, waker: &Waker, most: u32) -> Poll<Result<Vec<Offer>, ClientError>> {
        let mut state = lock(&self.state);
        if state.has_ended {
            return Poll::Ready(Err(ClientError::Shutdown));
        }
        if let Some(error) = state.error.take() {
            return Poll::Ready(Err(error));
        }
        self.changed.notify_one();
        let count = state.offers.len().min(most as usize);
        if count == 0 {
            (state.demand, state.busy_since) = (Some(most), None);
            let earlier = state.waker.replace(waker.clone());
            // Dropping a task's last waker drops the task, which may hold the consumer.
            drop(state);
            drop(earlier);
            return Poll::Pending;
        }
        state.demand = None;
        state.busy_since.get_or_insert_with(Instant::now);
        let offers = state.offers.drain(..count).map(|(_, offer)| offer);
        Poll::Ready(Ok(offers.collect()))
    }

    /// Makes the member leave. The first reason holds.
    pub(super) fn leave(&self, exit: Exit) {
        lock(&self.state).exit.get_or_insert(exit);
        self.changed.notify_one();
        self.exited.notify_one();
    }
}

/// The task's side.
impl Inbox {
    /// Completes when the application has made a call.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    pub(super) async fn exited(&self) {
        self.exited.notified().await;
    }

    pub(super) fn exit(&self) -> Option<Exit> {
        lock(&self.state).exit
    }

    /// How many records to fetch now, and from where.
    pub(super) fn take_demand(&self) -> Option<(u32, Assignment)> {
        let mut state = lock(&self.state);
        let demand = state.demand.take()?;
        let is_open = state.offers.is_empty() && state.exit.is_none();
        is_open.then(|| (demand, state.assignment.clone()))
    }

    /// Removes the records that have waited too long. Also returns the time at which the next one
    /// will be overdue.
    pub(super) fn take_overdue(&self) -> (Vec<Lease>, Option<Instant>) {
        let (mut state, now, mut leases) = (lock(&self.state), Instant::now(), Vec::new());
        while (state.next_return()).is_some_and(|at| at <= now || state.exit.is_some()) {
            leases.extend(state.offers.pop_front().map(|(_, offer)| offer.lease));
        }
        (leases, state.next_return())
    }

    pub(super) fn assign(&self, assignment: Assignment) {
        self.change(|state| state.assignment = assignment);
    }

    pub(super) fn offer(&self, offers: Vec<Offer>) {
        let now = Instant::now();
        self.change(|state| state.offers.extend(offers.into_iter().map(|o| (now, o))));
    }

    pub(super) fn report(&self, error: ClientError) {
        self.change(|state| state.error = state.error.take().or(Some(error)));
    }

    pub(super) fn end(&self) {
        self.change(|state| state.has_ended = true);
    }

    /// Makes a call that is still waiting ask again.
    pub(super) fn wake(&self) {
        self.change(|_| ());
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.state);
        change(&mut state);
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}
