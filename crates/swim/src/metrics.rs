//! The metrics that this crate emits.

use rivven_core_types::metrics::{Label, declare_metrics};

declare_metrics! {
    MEMBERS: Gauge = "rivven_swim_members", [Label::of("state", "alive suspect dead left")],
        "SWIM members in each state";
    PROBES: Counter = "rivven_swim_probes_total",
        [Label::of("outcome", "direct indirect stream failed")],
        "SWIM probes, by how the target responded";
    HEALTH_SCORE: Gauge = "rivven_swim_health_score", [],
        "Lifeguard's local health, from 0 (healthy) to 8";
    DEAF_PROBES: Counter = "rivven_swim_deaf_probes_total", [],
        "Failed probes that caused no suspicion, because this node received no datagrams at all";
    SUSPICIONS: Counter = "rivven_swim_suspicions_total", [], "Suspicions of a member";
    AUTH_FAILURES: Counter = "rivven_swim_auth_failures_total", [],
        "Datagrams that failed authentication";
    DATAGRAMS_DROPPED: Counter = "rivven_swim_datagrams_dropped_total",
        [Label::of("reason", "malformed foreign_cluster unauthenticated own_datagram \
            not_for_this_node stale_receiver stale_sender replayed implausible rate_limited \
            overloaded unencrypted receive_error")],
        "Received datagrams that were dropped";
    USER_EVENTS: Counter = "rivven_swim_user_events_total", [],
        "Application events received through gossip";
    MEMBERS_WITHOUT_PRIMARY_KEY: Gauge = "rivven_swim_members_without_primary_key", [],
        "Live members that lack this node's current secret, as during a rotation";
    MEMBERS_WITHOUT_ENCRYPTION: Gauge = "rivven_swim_members_without_encryption", [],
        "Live members, including this node, that have not turned on the encryption of datagrams";
}
