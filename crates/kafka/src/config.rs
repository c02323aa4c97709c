//! The server's configuration.

use std::time::Duration;

use rivven_core_types::limits::MAX_RECORD_BATCH_BYTES;

use crate::error::KafkaError;
use crate::protocol::reader::MAX_ITEMS_PER_REQUEST;

/// The space that a frame needs in addition to one batch of the maximum size.
const FRAME_OVERHEAD_BYTES: usize = 64 * 1024;
/// The largest frame that Kafka's signed 32-bit length prefix can describe.
const MAX_FRAME_BYTES: usize = 0x7fff_ffff;

/// A request may have one item for this much of the request budget. Its response needs memory too.
const BUDGET_BYTES_PER_ITEM: usize = 512;

/// The server's limits and timeouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KafkaConfig {
    /// Maximum number of open connections. Further connections are closed immediately. Default
    /// 100,000.
    pub max_connections: usize,
    /// Maximum number of open connections from one IP address. Default 100,000.
    pub max_connections_per_source: usize,
    /// Maximum size of a request frame, in bytes. It must hold a batch of the default maximum size.
    /// A Produce request may be larger; the server then keeps only the batches whose size their
    /// topics allow. Default 16 MiB.
    pub max_frame_bytes: usize,
    /// Maximum number of record bytes in one Fetch response, regardless of the client's limit.
    /// The first batch is returned even if it is larger. Default 16 MiB.
    pub max_fetch_bytes: usize,
    /// Memory budget for all requests that are being received or handled, in bytes. The server
    /// stops reading from a connection that holds more of the budget than is still free. Unsent
    /// responses have a separate budget, four times as large. A batch that exceeds this budget is
    /// refused, whatever its topic allows. Default 256 MiB.
    pub request_memory_bytes: usize,
    /// Maximum number of requests per connection that have been read and whose response has not
    /// been sent. At the limit, the server stops reading from the connection. A large request
    /// counts as one extra request for every 128 KiB of its size. Default 512.
    pub max_in_flight: usize,
    /// A connection is closed after this time without a request, unless one is in flight. Default
    /// 10 minutes.
    pub idle_timeout: Duration,
    /// The time in which a request frame must arrive completely, from its first byte. Default 30 s.
    pub frame_timeout: Duration,
    /// A connection is closed if its client accepts no bytes of a response for this long. Default
    /// 30 s.
    pub write_timeout: Duration,
    /// Maximum wait of a Fetch long poll, regardless of the client's request. Default 30 s.
    pub max_fetch_wait: Duration,
    /// How long a shutdown waits for the responses to requests in flight. Default 2 s.
    pub shutdown_grace: Duration,
}

impl Default for KafkaConfig {
    fn default() -> Self {
        Self {
            max_connections: 100_000,
            // Many clients may share one address.
            max_connections_per_source: 100_000,
            max_frame_bytes: 16 * 1024 * 1024,
            max_fetch_bytes: 16 * 1024 * 1024,
            request_memory_bytes: 256 * 1024 * 1024,
            max_in_flight: 512,
            // Kafka's connections.max.idle.ms.
            idle_timeout: Duration::from_secs(600),
            frame_timeout: Duration::from_secs(30),
            write_timeout: Duration::from_secs(30),
            max_fetch_wait: Duration::from_secs(30),
            shutdown_grace: Duration::from_secs(2),
        }
    }
}

impl KafkaConfig {
    /// Maximum number of array items and tagged fields in one request.
    pub(crate) fn max_items(&self) -> usize {
        MAX_ITEMS_PER_REQUEST.max(self.request_memory_bytes / BUDGET_BYTES_PER_ITEM)
    }

    /// Checks that every value is in range and consistent with the others.
    pub fn validate(&self) -> Result<(), KafkaError> {
        let check = |ok: bool, field, reason| {
            if ok {
                Ok(())
            } else {
                Err(KafkaError::Config { field, reason })
            }
        };
        check(
            self.max_connections > 0,
            "max_connections",
            "must be at least 1",
        )?;
        check(
            self.max_connections_per_source > 0,
            "max_connections_per_source",
            "must be at least 1",
        )?;
        check(
            self.max_frame_bytes >= MAX_RECORD_BATCH_BYTES + FRAME_OVERHEAD_BYTES,
            "max_frame_bytes",
            "must hold a record batch of 1 MiB and 64 KiB around it",
        )?;
        check(
            self.max_frame_bytes <= MAX_FRAME_BYTES,
            "max_frame_bytes",
            "must be below 2 GiB",
        )?;
        check(
            (MAX_RECORD_BATCH_BYTES..=MAX_FRAME_BYTES / 2).contains(&self.max_fetch_bytes),
            "max_fetch_bytes",
            "must hold a record batch of 1 MiB and be below 1 GiB",
        )?;
        check(
            self.request_memory_bytes >= self.max_frame_bytes,
            "request_memory_bytes",
            "must be at least max_frame_bytes",
        )?;
        check(
            self.request_memory_bytes <= tokio::sync::Semaphore::MAX_PERMITS,
            "request_memory_bytes",
            "is too large",
        )?;
        check(
            (1..=10_000).contains(&self.max_in_flight),
            "max_in_flight",
            "must be in 1..=10000",
        )?;
        let times = [
            ("idle_timeout", self.idle_timeout),
            ("frame_timeout", self.frame_timeout),
            ("write_timeout", self.write_timeout),
            ("max_fetch_wait", self.max_fetch_wait),
            ("shutdown_grace", self.shutdown_grace),
        ];
        times
            .into_iter()
            .try_for_each(|(field, time)| check(!time.is_zero(), field, "must not be zero"))
    }
}
