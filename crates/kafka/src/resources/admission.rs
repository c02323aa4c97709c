//! The limits that all connections share, and rate limiting for rejection log messages.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::Unpoisoned;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::config::KafkaConfig;
use crate::metrics::OpenConnection;
use crate::resources::endings::Endings;
use crate::resources::fetch_sessions::FetchSessions;
use crate::resources::linger::Linger;
use crate::resources::logins::Logins;
use crate::resources::memory::MemoryPool;
use crate::resources::observer::Observer;
use crate::resources::rates::RateTrackers;
use crate::resources::sessions::Sessions;
use crate::resources::share_sessions::ShareSessions;
use crate::resources::wake_ups::WakeUps;

/// Why a connection was rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refused {
    Total,
    Source,
    Rate,
}

impl Refused {
    /// The reason as a metric label.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Total => "connections",
            Self::Source => "connections_per_source",
            Self::Rate => "connection_rate",
        }
    }

    /// The reason for an operator.
    pub(crate) const fn explanation(self) -> &'static str {
        match self {
            Self::Total => {
                "the limit `clients.max_connections` is reached, which the limit on open files may lower"
            }
            Self::Source => "the limit `clients.max_connections_per_address` is reached",
            Self::Rate => "the address exceeds its quota `connection_creation_rate`",
        }
    }
}

/// As in Kafka, a new connection waits at most this long for its quota.
const MAX_CONNECTION_DELAY: Duration = Duration::from_secs(1);
/// The response memory pool is this many times as large as the request pool.
const RESPONSE_MEMORY_FACTOR: usize = 4;
/// Lower bound on a client's share of record bytes per fetch.
const MIN_FETCH_SHARE_BYTES: usize = 64 * 1024;

/// Counts connections, in total and per source address. The map holds only addresses with an open
/// connection, so its size is bounded by the number of connections.
#[derive(Debug)]
pub(crate) struct Admission {
    max: usize,
    max_per_source: usize,
    open: Mutex<Open>,
    /// Limits concurrent decompressions of large batches to one per CPU.
    decompressors: Arc<Semaphore>,
    processors: usize,
    /// Allows one large response to be built at a time.
    builder: Arc<Semaphore>,
    pub(crate) requests: Arc<MemoryPool>,
    pub(crate) responses: Arc<MemoryPool>,
    pub(crate) fetch_sessions: FetchSessions,
    pub(crate) share_sessions: ShareSessions,
    pub(crate) endings: Endings,
    pub(crate) wake_ups: WakeUps,
    pub(crate) linger: Linger,
    pub(crate) rates: RateTrackers,
    /// The connections that have not authenticated. `open` does not count them.
    pub(crate) logins: Arc<Logins>,
    pub(crate) sessions: Arc<Sessions>,
    /// Limits the warnings about batches that exceed the request budget.
    pub(crate) too_small: LogGate,
    pub(crate) observer: Observer,
}

#[derive(Debug, Default)]
struct Open {
    total: usize,
    sources: BTreeMap<IpAddr, usize>,
}

impl Admission {
    pub(crate) fn new(config: &KafkaConfig) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let requests = config.request_memory_bytes;
        let responses = MemoryPool::new(requests.saturating_mul(RESPONSE_MEMORY_FACTOR));
        Self {
            decompressors: Arc::new(Semaphore::new(processors)),
            builder: Arc::new(Semaphore::new(1)),
            requests: MemoryPool::new(requests),
            fetch_sessions: FetchSessions::new(&responses),
            responses,
            logins: Logins::new(config.max_connections_per_source, processors),
            sessions: Arc::default(),
            share_sessions: ShareSessions::default(),
            endings: Endings::default(),
            wake_ups: WakeUps::default(),
            linger: Linger::default(),
            rates: RateTrackers::default(),
            too_small: LogGate::default(),
            observer: Observer::default(),
            processors,
            max: config.max_connections,
            max_per_source: config.max_connections_per_source,
            open: Mutex::default(),
        }
    }

    /// Maximum number of record bytes in one Fetch response: the response memory budget divided by
    /// the number of open connections. After an outage, all lagging consumers fetch at once and
    /// read slowly, each holding one response in memory. A single larger batch is still sent in
    /// full.
    pub(crate) fn fetch_share(&self, max_fetch_bytes: usize) -> usize {
        let open = self.open.lock().unpoisoned();
        let share = self.responses.capacity() / open.total.max(1);
        share.clamp(MIN_FETCH_SHARE_BYTES, max_fetch_bytes)
    }

    /// Waits for a permit to decompress a large batch, which occupies a thread and memory for the
    /// output. A batch whose output may be `shares` times the usual limit takes that many permits.
    pub(crate) async fn decompressor(&self, shares: usize) -> Option<OwnedSemaphorePermit> {
        let permits = u32::try_from(shares.clamp(1, self.processors)).unwrap_or(1);
        let decompressors = Arc::clone(&self.decompressors);
        decompressors.acquire_many_owned(permits).await.ok()
    }

    /// Waits for the permit to build a large response, and for memory to hold it.
    pub(crate) async fn builder(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.builder).acquire_owned().await.ok();
        self.responses.wait_for_space().await;
        permit
    }

    /// Counts a new connection of a source that may open `rate` per second (KIP-612), and returns how
    /// long it must wait.
    pub(crate) fn pace(&self, source: IpAddr, rate: u64) -> Result<Duration, Refused> {
        let name = (source.to_canonical(), rate);
        let cost = Duration::from_nanos(1_000_000_000 / rate.max(1));
        let charge = self.rates.charge(
            self.rates.id(name, name),
            cost,
            MAX_CONNECTION_DELAY.saturating_sub(cost),
        );
        charge
            .is_counted
            .then_some(charge.debt)
            .ok_or(Refused::Rate)
    }

    /// How many more connections the server may have, if one from `source` could be admitted now.
    pub(crate) fn room(&self, source: IpAddr) -> Result<usize, Refused> {
        let open = self.open.lock().unpoisoned();
        self.room_in(&open, source.to_canonical())
    }

    fn room_in(&self, open: &Open, source: IpAddr) -> Result<usize, Refused> {
        if open.total >= self.max {
            Err(Refused::Total)
        } else if open.sources.get(&source) >= Some(&self.max_per_source) {
            Err(Refused::Source)
        } else {
            Ok(self.max - open.total)
        }
    }

    /// Admits a connection. It counts against the connection limits until the returned `Ticket` is
    /// dropped.
    pub(crate) fn admit(self: &Arc<Self>, source: IpAddr) -> Result<Ticket, Refused> {
        // On a dual-stack listener, an IPv4 address and its IPv6-mapped form are the same source.
        let source = source.to_canonical();
        let mut open = self.open.lock().unpoisoned();
        self.room_in(&open, source)?;
        *open.sources.entry(source).or_default() += 1;
        open.total += 1;
        drop(open);
        Ok(Ticket {
            admission: Arc::clone(self),
            source,
            _gauge: OpenConnection::new(),
        })
    }
}

/// Counts one connection against the connection limits until it is dropped.
#[derive(Debug)]
pub(crate) struct Ticket {
    admission: Arc<Admission>,
    source: IpAddr,
    _gauge: OpenConnection,
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut open = self.admission.open.lock().unpoisoned();
        open.total = open.total.saturating_sub(1);
        if let Some(count) = open.sources.get_mut(&self.source) {
            *count -= 1;
            if *count == 0 {
                open.sources.remove(&self.source);
            }
        }
    }
}

/// Allows one log message per interval and counts the others. Rejected clients reconnect
/// immediately, tens of times per second.
#[derive(Debug, Default)]
pub(crate) struct LogGate {
    state: Mutex<(Option<Instant>, u64)>,
}

/// Minimum time between two messages.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

impl LogGate {
    /// If a message may be logged now, returns the number of messages suppressed since the last
    /// one.
    pub(crate) fn pass(&self) -> Option<u64> {
        let mut state = self.state.lock().unpoisoned();
        let now = Instant::now();
        if state.0.is_some_and(|last| now - last < LOG_INTERVAL) {
            state.1 += 1;
            return None;
        }
        let suppressed = state.1;
        *state = (Some(now), 0);
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission(max: usize, max_per_source: usize) -> Arc<Admission> {
        Arc::new(Admission::new(&KafkaConfig {
            max_connections: max,
            max_connections_per_source: max_per_source,
            ..KafkaConfig::default()
        }))
    }

    #[test]
    fn connections_are_limited_in_total_and_per_source() {
        let admission = admission(3, 2);
        let source = |last: u8| IpAddr::from([10, 0, 0, last]);
        let first = admission.admit(source(1)).unwrap();
        let _second = admission.admit(source(1)).unwrap();
        assert_eq!(admission.admit(source(1)).err(), Some(Refused::Source));
        let _third = admission.admit(source(2)).unwrap();
        assert_eq!(admission.admit(source(3)).err(), Some(Refused::Total));
        drop(first);
        assert!(admission.admit(source(1)).is_ok());
    }

    #[test]
    fn the_fetch_share_shrinks_as_clients_connect() {
        let admission = admission(100_000, 100_000);
        let max = KafkaConfig::default().max_fetch_bytes;
        let mut open = Vec::new();
        let mut share = |clients: usize| {
            open.resize_with(clients, || admission.admit(IpAddr::from([10, 0, 0, 1])));
            admission.fetch_share(max)
        };
        assert_eq!((share(0), share(64)), (max, max));
        assert_eq!(share(1024), 1024 * 1024);
        assert_eq!(share(100_000), MIN_FETCH_SHARE_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_is_logged_once_a_second() {
        let gate = LogGate::default();
        assert_eq!(gate.pass(), Some(0));
        assert_eq!(gate.pass(), None);
        assert_eq!(gate.pass(), None);
        tokio::time::advance(LOG_INTERVAL).await;
        assert_eq!(gate.pass(), Some(2));
    }
}
