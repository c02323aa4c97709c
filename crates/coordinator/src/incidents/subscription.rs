//! Delivers new incidents to a program.

use std::fmt;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use rivven_core_types::watch;

use super::history::History;
use super::incident::IncidentRecord;

/// What [`IncidentSubscription::recv`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum IncidentEvent {
    /// The next incident.
    Raised(IncidentRecord),
    /// This many incidents were skipped. The node no longer keeps them, because later incidents of
    /// the same kinds have displaced them.
    Missed(u64),
}

/// A wait for a change of the history. It returns false if there will be none.
type Change = Pin<Box<dyn Future<Output = bool> + Send + Sync>>;

/// The new incidents of a node, in order. A subscriber that is slow does not hold up the node.
///
/// As a [`Stream`], it yields what [`Self::recv`] returns.
pub struct IncidentSubscription {
    history: watch::Receiver<History>,
    /// The number of the last incident that was returned, or reported as missed.
    seen: u64,
    change: Option<AssertUnwindSafe<Change>>,
}

impl fmt::Debug for IncidentSubscription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IncidentSubscription")
            .field("seen", &self.seen)
            .finish_non_exhaustive()
    }
}

impl IncidentSubscription {
    pub(super) fn new(history: watch::Receiver<History>) -> Self {
        let seen = history.borrow().last_number();
        Self {
            history,
            seen,
            change: None,
        }
    }

    /// Waits for the next event. Returns `None` once the node has stopped and no event is left.
    /// Cancel-safe.
    pub async fn recv(&mut self) -> Option<IncidentEvent> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Stream for IncidentSubscription {
    type Item = IncidentEvent;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<IncidentEvent>> {
        let this = self.get_mut();
        loop {
            let (next, is_closed) = {
                let history = this.history.borrow_and_update();
                (history.first_after(this.seen).cloned(), history.is_closed())
            };
            if let Some(record) = next {
                let missed = record.number - this.seen - 1;
                if missed > 0 {
                    this.seen += missed;
                    return Poll::Ready(Some(IncidentEvent::Missed(missed)));
                }
                this.seen = record.number;
                return Poll::Ready(Some(IncidentEvent::Raised(record)));
            }
            if is_closed {
                return Poll::Ready(None);
            }
            let change = this.change.get_or_insert_with(|| {
                let mut history = this.history.clone();
                AssertUnwindSafe(Box::pin(async move { history.changed().await.is_ok() }))
            });
            let has_changed = ready!(change.0.as_mut().poll(cx));
            this.change = None;
            if !has_changed && this.history.borrow().first_after(this.seen).is_none() {
                return Poll::Ready(None);
            }
        }
    }
}
