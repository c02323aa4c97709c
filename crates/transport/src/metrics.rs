//! The metrics that this crate emits.

use rivven_core_types::RpcKind;
use rivven_core_types::metrics::{Label, Unit, declare_metrics};

const LANE: Label = Label::of("lane", "control rpc bulk");
const DIRECTION: Label = Label::of("direction", "in out");
const CARRIER: Label = Label::of("carrier", "tcp tls quic");
const KIND: Label = Label::listed("kind", || {
    let built_in = (0..RpcKind::user(0).0).map(|kind| RpcKind(kind).name());
    built_in.filter(|name| *name != "unknown").collect()
});
const RELOAD: Label = Label::of("outcome", "ok failed");

declare_metrics! {
    CONNECTIONS: Gauge = "rivven_transport_connections", [LANE, DIRECTION, CARRIER],
        "Authenticated connections to and from peers";
    CONNECTS: Counter = "rivven_transport_connects_total",
        [LANE, CARRIER, Label::of("outcome", "ok unreachable secret cluster node_name version tls \
            refused malformed io timeout")],
        "Attempts to connect to a peer";
    DISCONNECTS: Counter = "rivven_transport_disconnects_total",
        [DIRECTION, Label::of("reason", "closed io silent protocol untrusted cluster retired \
            unused drained shutdown")],
        "Authenticated connections that ended";
    HANDSHAKE_SECONDS: Histogram = "rivven_transport_handshake_seconds", [DIRECTION, CARRIER],
        "Time from the start of a connection to the end of its handshake";
    HANDSHAKE_FAILURES: Counter = "rivven_transport_handshake_failures_total",
        [Label::of("reason", "secret cluster node_name version tls refused malformed io timeout \
            too_many_connections magic type flags too_long seal parts compression")],
        "Handshakes that failed, on either side";
    REQUESTS: Counter = "rivven_transport_requests_total",
        [KIND, Label::of("outcome", "ok unknown_peer unreachable connection_lost timeout \
            overloaded handshake too_large unknown_kind malformed refused answer_failed shutdown \
            expired")],
        "Requests to peers; the receiver counts those that expired";
    REQUEST_SECONDS: Histogram = "rivven_transport_request_seconds", [KIND, LANE],
        "Latency of a request at the caller, including dialling and queueing";
    QUEUE_SECONDS: Histogram = "rivven_transport_queue_seconds", [KIND, LANE],
        "Time from a request's first byte to the start of its handler";
    HANDLER_SECONDS: Histogram = "rivven_transport_handler_seconds", [KIND, LANE],
        "Time from the start of a handler to its response";
    PEER_RTT_SECONDS: Histogram = "rivven_transport_peer_rtt_seconds", [Label::open("peer")],
        "Time from a ping to the next received frame";
    INFLIGHT_REQUESTS: Gauge = "rivven_transport_inflight_requests", [Label::open("peer"), LANE],
        "Requests awaiting a response; sampled twice per ping interval";
    SEND_QUEUE_FRAMES: Gauge = "rivven_transport_send_queue_frames", [Label::open("peer"), LANE],
        "Frames waiting to be written; sampled twice per ping interval";
    MEMORY_BYTES: Gauge = "rivven_transport_memory_bytes", [],
        "Memory that peers' requests and responses occupy";
    BYTES: Counter = "rivven_transport_bytes_total", [DIRECTION],
        "Bytes on authenticated connections";
    OVERLOAD: Counter = "rivven_transport_overload_total", [LANE],
        "Requests refused because a queue was full";
    CANCELLED: Counter = "rivven_transport_cancelled_total", [],
        "Requests that the caller cancelled; counted by the receiver";
    LATE_RESPONSES: Counter = "rivven_transport_late_responses_total", [],
        "Responses that arrived after the caller gave up";
    FRAMES_REJECTED: Counter = "rivven_transport_frames_rejected_total",
        [Label::of("reason", "magic version type flags too_long seal parts compression early")],
        "Invalid frames, each of which closed its connection";
    #[cfg(feature = "quic")]
    QUIC_ZERO_RTT: Counter = "rivven_quic_zero_rtt_total",
        [Label::of("outcome", "accepted rejected refused")],
        "0-RTT attempts that the peer accepted or rejected, and received requests that this node refused";
    #[cfg(feature = "tls")]
    TLS_CERT_EXPIRY_TIMESTAMP_SECONDS: Gauge = "rivven_tls_cert_expiry_timestamp_seconds", [],
        "When this node's certificate expires, in Unix time";
    #[cfg(feature = "tls")]
    TLS_RELOADS: Counter = "rivven_tls_reloads_total", [RELOAD],
        "Reloads of the certificates; the old ones stay after a failure";
}

/// Describes every metric of this crate to the installed recorder.
pub fn describe_metrics() {
    for metric in METRICS {
        let unit = match metric.name().trim_end_matches("_total").rsplit('_').next() {
            Some("seconds") => Unit::Seconds,
            Some("bytes") => Unit::Bytes,
            _ => Unit::Count,
        };
        metric.describe(Some(unit));
    }
}
