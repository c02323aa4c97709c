//! All of the server's metrics.

use std::path::Path;
use std::time::{Duration, SystemTime};

use rivven_core_types::metrics::{Counter, Histogram, Label, declare_metrics};

use crate::protocol::api::ApiKey;

const API: Label = Label::listed("api", || ApiKey::ALL.map(ApiKey::name).into());
const DIRECTION: Label = Label::of("direction", "in out");
const RELOAD: Label = Label::of("outcome", "ok failed");

declare_metrics! {
    LINGERS: Counter = "rivven_kafka_produce_lingers_total", [],
        "Times that a connection's small Produce requests waited to share their replication with others";
    ZERO_COPY_BYTES: Counter = "rivven_kafka_zero_copy_bytes_total", [],
        "Bytes of records that went to consumers straight from the page cache";
    CONNECTIONS: Gauge = "rivven_kafka_connections", [],
        "Open connections of Kafka clients, without those that have yet to authenticate";
    REQUESTS: Counter = "rivven_kafka_requests_total",
        [API, Label::of("outcome", "ok error failed")],
        "Kafka requests";
    REQUEST_SECONDS: Histogram = "rivven_kafka_request_seconds", [API],
        "Time from the end of a Kafka request until its response is ready";
    BYTES: Counter = "rivven_kafka_bytes_total", [DIRECTION], "Bytes on the Kafka port";
    THROTTLED_REQUESTS: Counter = "rivven_kafka_throttled_requests_total", [API],
        "Requests that exceeded a quota";
    THROTTLED_CONNECTIONS: Counter = "rivven_kafka_throttled_connections_total", [],
        "New connections that the quota of their address has delayed";
    OFFSETS_TOPIC_RECORDS: Gauge = "rivven_kafka_offsets_topic_records", [],
        "Records of __consumer_offsets that this node holds for readers; 0 without a reader";
    OFFSETS_TOPIC_BUILDS: Counter = "rivven_kafka_offsets_topic_builds_total", [],
        "Times that this node has built __consumer_offsets from the state of the groups; readers then \
         get every record again";
    THROTTLE_SECONDS: Histogram = "rivven_kafka_throttle_seconds", [API],
        "Throttle time given to clients that exceeded a quota";
    REJECTED: Counter = "rivven_kafka_rejected_total",
        [Label::of("reason", "accept connections connections_per_source frame_length slow_frame \
            memory evicted isolated overloaded malformed unsupported_version slow_reader encode \
            wrong_protocol tls_handshake unauthenticated login_timeout login_too_long login_displaced \
            session_expired user_deleted certificate_revoked connection_rate token_unchecked")],
        "Kafka connections that were refused or closed";
    LOGINS: Counter = "rivven_kafka_logins_total",
        [Label::of("mechanism", "SCRAM-SHA-256 SCRAM-SHA-512 PLAIN OAUTHBEARER certificate none"),
            Label::of("outcome", "ok failed")],
        "Logins and re-authentications of Kafka clients; the mechanism is none if the client chose no \
         valid one";
    PENDING_LOGINS: Gauge = "rivven_kafka_pending_logins", [],
        "Connections of Kafka clients that have not authenticated yet";
    CLIENT_TLS_CERT_EXPIRY_TIMESTAMP_SECONDS: Gauge = "rivven_client_tls_cert_expiry_timestamp_seconds",
        [Label::open("file")],
        "When a certificate of the Kafka or admin port expires, in Unix time";
    CLIENT_TLS_RELOADS: Counter = "rivven_client_tls_reloads_total", [RELOAD],
        "Reloads of the certificates of the Kafka and admin ports; the old ones stay after a failure";
    AUTHORIZATION_DENIALS: Counter = "rivven_authorization_denials_total",
        [Label::of("outcome", "denied would_deny")],
        "Operations that the ACLs do not allow, on the Kafka and admin ports; the outcome is \
         would_deny while ACLs are only audited";
}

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
        let requests = REQUESTS.with([api.name(), outcome]);
        let seconds = REQUEST_SECONDS.with([api.name()]);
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
        Self(BYTES.with([direction]))
    }

    pub(crate) fn add(&self, count: usize) {
        self.0.increment(u64::try_from(count).unwrap_or(u64::MAX));
    }
}

/// Counts a rejected connection or request.
pub(crate) fn rejected(reason: &'static str) {
    REJECTED.with([reason]).increment(1);
}

/// Counts a connection as open until this is dropped.
#[derive(Debug)]
pub(crate) struct OpenConnection(());

impl OpenConnection {
    pub(crate) fn new() -> Self {
        CONNECTIONS.get().increment(1.0);
        Self(())
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        CONNECTIONS.get().decrement(1.0);
    }
}

/// Counts a login or a re-authentication.
pub(crate) fn login(mechanism: &'static str, succeeded: bool) {
    let outcome = if succeeded { "ok" } else { "failed" };
    LOGINS.with([mechanism, outcome]).increment(1);
}

/// Counts a connection as not yet authenticated until this is dropped.
#[derive(Debug)]
pub(crate) struct PendingLogin(());

impl PendingLogin {
    pub(crate) fn new() -> Self {
        PENDING_LOGINS.get().increment(1.0);
        Self(())
    }
}

impl Drop for PendingLogin {
    fn drop(&mut self) {
        PENDING_LOGINS.get().decrement(1.0);
    }
}

/// Counts a reload of the certificates for clients.
pub(crate) fn certificate_reloaded(succeeded: bool) {
    let outcome = if succeeded { "ok" } else { "failed" };
    CLIENT_TLS_RELOADS.with([outcome]).increment(1);
}

/// Records when the certificate that was read from `file` expires.
pub(crate) fn certificate_expires(file: &Path, at: SystemTime) {
    let seconds = at
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default();
    let file = file.display().to_string();
    CLIENT_TLS_CERT_EXPIRY_TIMESTAMP_SECONDS
        .with([file])
        .set(seconds.as_secs_f64());
}
