//! Limits the audit events that a client can cause without changing anything.
//!
//! Within a window, each distinct event of a client is emitted once. Its repeats are counted, and
//! the counts are emitted when the window ends. Each client has its own limit, so one cannot hide
//! the events of another.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use super::record::Record;

/// The length of a window. It starts with its first event.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of distinct events that one client emits in a window.
const MAX_EVENTS_PER_CLIENT: usize = 20;
/// Maximum number of clients whose events are emitted in a window.
const MAX_CLIENTS: usize = 1_000;

/// The events of the current window.
#[derive(Debug)]
pub(super) struct Limiter {
    ends: Option<Instant>,
    /// By principal and host.
    clients: BTreeMap<(String, Option<IpAddr>), Client>,
    /// The number of events of clients beyond [`MAX_CLIENTS`].
    of_further_clients: u64,
    has_counts: bool,
    has_reminder: bool,
}

#[derive(Debug, Default)]
struct Client {
    /// The emitted events, each with the number of its repeats.
    events: Vec<(Record, u64)>,
    /// The number of events beyond [`MAX_EVENTS_PER_CLIENT`].
    further: u64,
}

impl Limiter {
    pub(super) const fn new() -> Self {
        Self {
            ends: None,
            clients: BTreeMap::new(),
            of_further_clients: 0,
            has_counts: false,
            has_reminder: false,
        }
    }

    /// Returns whether to emit `record`, which `principal` has caused. Otherwise counts it.
    pub(super) fn admit(&mut self, now: Instant, principal: String, record: &Record) -> bool {
        self.ends.get_or_insert(now + WINDOW);
        let key = (principal, record.host);
        let count = if self.clients.len() >= MAX_CLIENTS && !self.clients.contains_key(&key) {
            &mut self.of_further_clients
        } else {
            let client = self.clients.entry(key).or_default();
            match client.events.iter().position(|(seen, _)| seen == record) {
                Some(at) => &mut client.events[at].1,
                None if client.events.len() >= MAX_EVENTS_PER_CLIENT => &mut client.further,
                None => {
                    client.events.push((record.clone(), 0));
                    return true;
                }
            }
        };
        *count = count.saturating_add(1);
        self.has_counts = true;
        false
    }

    /// When to call [`Self::expire`]. It is returned once per window, after the first count.
    pub(super) fn take_reminder(&mut self) -> Option<Instant> {
        let is_first = self.has_counts && !std::mem::replace(&mut self.has_reminder, true);
        self.ends.filter(|_| is_first)
    }

    /// Ends the window if its time has passed, and returns its counts.
    pub(super) fn expire(&mut self, now: Instant) -> Vec<(Record, u64)> {
        if self.ends.is_some_and(|ends| ends <= now) {
            return self.finish_window();
        }
        Vec::new()
    }

    /// Ends the window, and returns the events that have counts.
    pub(super) fn finish_window(&mut self) -> Vec<(Record, u64)> {
        let window = std::mem::replace(self, Self::new());
        let suppressed = |principal, host, detail: &str| Record {
            event: "suppressed",
            principal,
            host,
            detail: detail.to_owned(),
            ..Record::default()
        };
        let mut counts = Vec::new();
        for ((principal, host), client) in window.clients {
            counts.extend(client.events);
            let detail = "further events of this client";
            counts.push((suppressed(principal, host, detail), client.further));
        }
        let others = suppressed(String::new(), None, "events of further clients");
        counts.push((others, window.of_further_clients));
        counts.retain(|(_, count)| *count > 0);
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(limiter: &mut Limiter, now: Instant, client: usize, resource: usize) -> bool {
        let record = Record {
            event: "denied",
            resource: resource.to_string(),
            ..Record::default()
        };
        limiter.admit(now, client.to_string(), &record)
    }

    fn counts(limiter: &mut Limiter, now: Instant) -> Vec<(&'static str, u64)> {
        let counts = limiter.expire(now).into_iter();
        counts.map(|(record, n)| (record.event, n)).collect()
    }

    #[test]
    fn a_flood_of_one_client_is_counted_and_hides_no_other_client() {
        let (limiter, now) = (&mut Limiter::new(), Instant::now());
        assert!(admit(limiter, now, 1, 0));
        assert_eq!(limiter.take_reminder(), None);
        assert!((0..500).all(|_| !admit(limiter, now, 1, 0)));
        let emitted = (1..100).filter(|n| admit(limiter, now, 1, *n)).count();
        assert_eq!(emitted, MAX_EVENTS_PER_CLIENT - 1);
        assert!(admit(limiter, now, 2, 0));
        assert_eq!(limiter.take_reminder(), Some(now + WINDOW));
        assert_eq!(limiter.take_reminder(), None);

        assert_eq!(counts(limiter, now + WINDOW / 2), []);
        let later = now + WINDOW;
        assert_eq!(
            counts(limiter, later),
            [("denied", 500), ("suppressed", 80)]
        );
        assert!(admit(limiter, later, 1, 0));
    }

    #[test]
    fn the_number_of_clients_is_bounded() {
        let (limiter, now) = (&mut Limiter::new(), Instant::now());
        let emitted = (0..MAX_CLIENTS + 7).filter(|client| admit(limiter, now, *client, 0));
        assert_eq!(emitted.count(), MAX_CLIENTS);
        assert!(admit(limiter, now, 0, 1));
        assert_eq!(counts(limiter, now + WINDOW), [("suppressed", 7)]);
    }
}
