//! An ordered event log. A slow reader receives a snapshot in place of the events that it missed.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use rivven_core_types::{Unpoisoned, watch};

use crate::event::Event;
use crate::view::MembershipView;

/// Number of events retained for slow readers.
const MAX_KEPT: usize = 1_024;

/// An item of an [`EventStream`].
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum Delivery {
    /// A snapshot of the membership. The first item is the one from the time of subscribing. Later
    /// ones replace the missed events when the reader falls behind.
    Resync(Arc<MembershipView>),
    /// The next event.
    Event(Event),
}

#[derive(Debug)]
struct Log {
    /// The sequence number of the oldest retained event.
    first: u64,
    events: VecDeque<Event>,
    view: Arc<MembershipView>,
}

impl Log {
    /// The sequence number of the next event to be appended.
    fn end(&self) -> u64 {
        self.first + self.events.len() as u64
    }
}

/// The writing end of the bounded log that all readers share.
#[derive(Debug)]
pub(crate) struct EventLog {
    log: Arc<Mutex<Log>>,
    end: watch::Sender<u64>,
}

impl EventLog {
    pub(crate) fn new(view: Arc<MembershipView>) -> Self {
        let log = Log {
            first: 0,
            events: VecDeque::new(),
            view,
        };
        Self {
            log: Arc::new(Mutex::new(log)),
            end: watch::Sender::new(0),
        }
    }

    /// Appends events together with the view that results from them.
    pub(crate) fn append(
        &self,
        events: impl IntoIterator<Item = Event>,
        view: &Arc<MembershipView>,
    ) {
        let mut log = lock(&self.log);
        log.view = Arc::clone(view);
        for event in events {
            if log.events.len() >= MAX_KEPT {
                log.events.pop_front();
                log.first += 1;
            }
            log.events.push_back(event);
        }
        let end = log.end();
        drop(log);
        self.end.send_if_modified(|held| {
            let changed = *held != end;
            *held = end;
            changed
        });
    }

    pub(crate) fn reader(&self) -> EventStream {
        EventStream::new(&self.log, self.end.subscribe())
    }
}

/// An ordered stream of a membership's events. A reader that lags by more than 1,024 events
/// receives a snapshot in their place, so nothing is lost silently.
#[derive(Debug, Clone)]
pub struct EventStream {
    log: Arc<Mutex<Log>>,
    end: watch::Receiver<u64>,
    /// The snapshot from the time of subscribing, until it is delivered.
    snapshot: Option<Arc<MembershipView>>,
    /// The sequence number of the next event to deliver.
    next: u64,
}

impl EventStream {
    fn new(log: &Arc<Mutex<Log>>, end: watch::Receiver<u64>) -> Self {
        let now = lock(log);
        Self {
            log: Arc::clone(log),
            end,
            snapshot: Some(Arc::clone(&now.view)),
            next: now.end(),
        }
    }

    /// Returns another stream of the same log, which begins now.
    pub(crate) fn resubscribe(&self) -> Self {
        Self::new(&self.log, self.end.clone())
    }

    /// Waits for the next item. Returns `None` once the membership has stopped. Cancel safe.
    pub async fn next(&mut self) -> Option<Delivery> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Returns the membership snapshot as of the newest event in the log.
    pub(crate) fn view(&self) -> Arc<MembershipView> {
        Arc::clone(&lock(&self.log).view)
    }

    /// Returns the next delivery if one is ready.
    pub(crate) fn take(&mut self) -> Option<Delivery> {
        if let Some(snapshot) = self.snapshot.take() {
            return Some(Delivery::Resync(snapshot));
        }
        let log = lock(&self.log);
        let Some(at) = self.next.checked_sub(log.first) else {
            self.next = log.end();
            return Some(Delivery::Resync(Arc::clone(&log.view)));
        };
        let event = log.events.get(usize::try_from(at).ok()?)?.clone();
        self.next += 1;
        Some(Delivery::Event(event))
    }
}

impl Stream for EventStream {
    type Item = Delivery;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Delivery>> {
        loop {
            if let Some(delivery) = self.take() {
                return Poll::Ready(Some(delivery));
            }
            if ready!(Pin::new(&mut self.end).poll_next(cx)).is_none() {
                return Poll::Ready(self.take());
            }
        }
    }
}

fn lock(log: &Mutex<Log>) -> MutexGuard<'_, Log> {
    log.lock().unpoisoned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rivven_core_types::NodeName;

    fn view(version: u64) -> Arc<MembershipView> {
        Arc::new(MembershipView {
            version,
            local: NodeName::new("a").unwrap(),
            members: Vec::new(),
            superseded_by: None,
        })
    }

    #[tokio::test]
    async fn a_reader_begins_when_it_is_created_and_not_when_it_is_first_read() {
        let log = EventLog::new(view(0));
        let refuted = |incarnation| Event::Refuted { incarnation };
        log.append([refuted(1)], &view(1));
        let mut reader = log.reader();
        log.append([refuted(2)], &view(2));
        let mut later = reader.resubscribe();
        drop(log);
        assert!(matches!(reader.next().await, Some(Delivery::Resync(v)) if v.version == 1));
        assert!(matches!(reader.next().await, Some(Delivery::Event(e)) if e == refuted(2)));
        assert!(matches!(later.next().await, Some(Delivery::Resync(v)) if v.version == 2));
        assert!(reader.next().await.is_none() && later.next().await.is_none());
    }

    #[tokio::test]
    async fn who_lags_too_far_gets_the_view_and_who_does_not_gets_every_event() {
        let log = EventLog::new(view(0));
        let mut reader = log.reader();
        assert!(matches!(reader.next().await, Some(Delivery::Resync(v)) if v.version == 0));
        let refuted = |incarnation| Event::Refuted { incarnation };
        log.append((0..1000).map(refuted), &view(1));
        for expected in 0..1000 {
            let next = reader.next().await;
            assert!(matches!(next, Some(Delivery::Event(e)) if e == refuted(expected)));
        }
        log.append((0..5000).map(refuted), &view(2));
        assert!(matches!(reader.next().await, Some(Delivery::Resync(v)) if v.version == 2));
        log.append([refuted(7)], &view(3));
        assert!(matches!(reader.next().await, Some(Delivery::Event(e)) if e == refuted(7)));
        drop(log);
        assert!(reader.next().await.is_none());
    }
}
