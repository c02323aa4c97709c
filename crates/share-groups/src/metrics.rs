//! The metrics that this crate emits.

use rivven_core_types::metrics::{Label, declare_metrics};

use crate::window::Outcomes;

declare_metrics! {
    GROUPS: Gauge = "rivven_share_groups_stored", [],
        "Share groups, on the coordinator";
    MEMBERS: Gauge = "rivven_share_members", [],
        "Members of share groups, on the coordinator";
    STATE_BYTES: Gauge = "rivven_share_state_bytes", [],
        "Estimated size of the share groups, on the coordinator; counts against \
         limits.max_group_state_bytes";
    PARTITIONS: Gauge = "rivven_share_partitions", [Label::of("state", "open full failing")],
        "Pairs of a share group and a partition that this node serves; full means that the window of \
         records in flight is full, and failing that the state cannot be loaded or stored";
    DELIVERED: Counter = "rivven_share_delivered_records_total", [],
        "Records that members of share groups have acquired";
    OUTCOMES: Counter = "rivven_share_record_outcomes_total",
        [Label::of("outcome", "accepted released expired rejected exhausted deleted skipped")],
        "Records of share groups that were acknowledged, made available again or archived; no member \
         has processed the exhausted and the deleted ones";
    WRITE_TIME: Histogram = "rivven_share_write_seconds", [],
        "Time for a partition leader to store the state of share groups";
}

pub(crate) fn count(outcomes: &Outcomes) {
    let counts = [
        ("accepted", outcomes.accepted),
        ("released", outcomes.released),
        ("expired", outcomes.expired),
        ("rejected", outcomes.rejected),
        ("exhausted", outcomes.exhausted),
        ("deleted", outcomes.deleted),
        ("skipped", outcomes.skipped),
    ];
    for (outcome, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
        OUTCOMES.with([outcome]).increment(count);
    }
}
