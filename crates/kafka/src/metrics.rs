//! All of the server's metrics.

use std::path::Path;
use std::time::{Duration, SystemTime};

use metrics::{Counter, Histogram, counter, gauge, histogram};

use crate::protocol::api::ApiKey;

/// Counts the requests of one connection. It caches the last metric handles, because a lookup by
/// labels costs more than counting, and most requests have the same labels as the previous one.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    last: Option<(ApiKey, &'static str, Counter, Histogram)>,
}

impl Requests {
    /// Counts one request, and records the time from the end of its frame until its response was
    /// ready.
    pub(crate) fn done(&mut self, api: ApiKey, outcome: &'static str, time: Duration) {
        if let Some((last_api, last_outcome, requests, seconds)) = &self.last
            && (*last_api, *last_outcome) == (api, outcome)
        {
            requests.increment(1);
            seconds.record(time.as_secs_f64());
            return;
        }
        let requests =
            counter!("rivven_kafka_requests_total", "api" => api.name(), "outcome" => outcome);
        let seconds = histogram!("rivven_kafka_request_seconds", "api" => api.name());
        requests.increment(1);
        seconds.record(time.as_secs_f64());
        self.last = Some((api, outcome, requests, seconds));
    }
}

/// Counts bytes on the wire in one direction.
#[derive(Debug)]
pub(crate) struct ByteCounter(Counter);

impl ByteCounter {
    /// `direction` is `in` or `out`.
    pub(crate) fn new(direction: &'static str) -> Self {
        Self(counter!("rivven_kafka_bytes_total", "direction" => direction))
    }

    pub(crate) fn add(&self, count: usize) {
        self.0.increment(u64::try_from(count).unwrap_or(u64::MAX));
    }
}

/// Counts a rejected connection or request.
pub(crate) fn rejected(reason: &'static str) {
    counter!("rivven_kafka_rejected_total", "reason" => reason).increment(1);
}

/// Counts a connection as open until this is dropped.
#[derive(Debug)]
pub(crate) struct OpenConnection(());

impl OpenConnection {
    pub(crate) fn new() -> Self {
        gauge!("rivven_kafka_connections").increment(1.0);
        Self(())
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        gauge!("rivven_kafka_connections").decrement(1.0);
    }
}

/// Counts a login or a re-authentication.
pub(crate) fn login(mechanism: &'static str, succeeded: bool) {
    let outcome = if succeeded { "ok" } else { "failed" };
    counter!("rivven_kafka_logins_total", "mechanism" => mechanism, "outcome" => outcome)
        .increment(1);
}

/// Counts a connection as not yet authenticated until this is dropped.
#[derive(Debug)]
pub(crate) struct PendingLogin(());

impl PendingLogin {
    pub(crate) fn new() -> Self {
        gauge!("rivven_kafka_pending_logins").increment(1.0);
        Self(())
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        gauge!("rivven_kafka_pending_logins").decrement(1.0);
    }
}

/// Counts a reload of the certificates for clients.
pub(crate) fn certificate_reloaded(succeeded: bool) {
    let outcome = if succeeded { "ok" } else { "failed" };
    counter!("rivven_client_tls_reloads_total", "outcome" => outcome).increment(1);
}

/// Records when the certificate that was read from `file` expires.
pub(crate) fn certificate_expires(file: &Path, at: SystemTime) {
    let seconds = at
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let file = file.display().to_string();
    gauge!("rivven_client_tls_cert_expiry_timestamp_seconds", "file" => file)
        .set(seconds.as_secs_f64());
}
