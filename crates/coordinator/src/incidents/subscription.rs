//! Delivers new incidents to a program.

use rivven_core_types::watch;

use super::history::History;
use super::incident::IncidentRecord;

/// What [`IncidentSubscription::recv`] returns.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum IncidentEvent {
    /// The next incident.
    Raised(IncidentRecord),
    /// The node no longer keeps the next so many incidents, because of later ones of their kinds.
    Missed(u64),
}

/// The new incidents of a node, in order. A subscriber that is slow does not hold up the node.
#[derive(Debug)]
pub struct IncidentSubscription {
    history: watch::Receiver<History>,
    /// The number of the last incident that was returned, or reported as missed.
    seen: u64,
}

impl IncidentSubscription {
    pub(super) fn new(history: watch::Receiver<History>) -> Self {
        let seen = history.borrow().last_number();
        Self { history, seen }
    }

    /// Waits for the next event. Returns `None` once the node has stopped and no event is left.
    /// Cancel-safe.
    pub async fn recv(&mut self) -> Option<IncidentEvent> {
        loop {
            let (next, is_closed) = {
                let history = self.history.borrow_and_update();
                (history.first_after(self.seen).cloned(), history.is_closed())
            };
            if let Some(record) = next {
                let missed = record.number - self.seen - 1;
                if missed > 0 {
                    self.seen += missed;
                    return Some(IncidentEvent::Missed(missed));
                }
                self.seen = record.number;
                return Some(IncidentEvent::Raised(record));
            }
            if is_closed {
                return None;
            }
            self.history.changed().await.ok()?;
        }
    }
}
