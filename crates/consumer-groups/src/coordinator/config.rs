//! The coordinator's timeouts and intervals.

use std::time::Duration;

/// The timeouts and intervals of a group coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupConfig {
    /// The session timeout of members of the consumer protocol. Default: 45 s.
    pub consumer_session_timeout: Duration,
    /// The heartbeat interval in a stable group of the consumer protocol, while the coordinator has
    /// few members. Default: 1 s.
    pub heartbeat_interval: Duration,
    /// The upper limit of the heartbeat interval, which grows with the number of members in all
    /// groups. Default: 10 s.
    pub max_heartbeat_interval: Duration,
    /// The heartbeat interval during a rebalance, which determines how soon members learn of
    /// changes. Default: 300 ms.
    pub unsettled_heartbeat_interval: Duration,
    /// The minimum session timeout that a classic member may request. Default: 6 s.
    pub min_session_timeout: Duration,
    /// The maximum session timeout that a classic member may request. Default: 30 minutes.
    pub max_session_timeout: Duration,
    /// How long the first join of an empty classic group waits for more members. Each further join
    /// extends the wait. Default: 300 ms.
    pub initial_rebalance_delay: Duration,
    /// The upper limit to which further joins can extend `initial_rebalance_delay`. Default: 3 s.
    pub max_initial_rebalance_delay: Duration,
    /// Changes to a group that follow each other within this time share one new target assignment.
    /// Default: 100 ms.
    pub plan_window: Duration,
    /// How long a continuous series of changes may delay the new target assignment. Default: 1 s.
    pub max_plan_delay: Duration,
    /// The maximum time that a client which repeatedly joins and leaves waits for partitions.
    /// Default: 30 s.
    pub max_flap_delay: Duration,
    /// How long offsets are kept after their group becomes empty or unsubscribes from their topic
    /// (KIP-211). Default: 7 days.
    pub offsets_retention: Duration,
    /// How often the coordinator checks for expired offsets. Default: 10 minutes.
    pub offsets_check_interval: Duration,
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self {
            consumer_session_timeout: Duration::from_secs(45),
            heartbeat_interval: Duration::from_secs(1),
            max_heartbeat_interval: Duration::from_secs(10),
            unsettled_heartbeat_interval: Duration::from_millis(300),
            min_session_timeout: Duration::from_secs(6),
            max_session_timeout: Duration::from_secs(1_800),
            initial_rebalance_delay: Duration::from_millis(300),
            max_initial_rebalance_delay: Duration::from_secs(3),
            plan_window: Duration::from_millis(100),
            max_plan_delay: Duration::from_secs(1),
            max_flap_delay: Duration::from_secs(30),
            offsets_retention: Duration::from_secs(7 * 24 * 3_600),
            offsets_check_interval: Duration::from_secs(600),
        }
    }
}

/// One group's own settings for the consumer protocol. `None` means that [`GroupConfig`] applies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct GroupOverrides {
    /// The session timeout.
    pub session_timeout: Option<Duration>,
    /// The heartbeat interval while the group is stable.
    pub heartbeat_interval: Option<Duration>,
    /// The minimum time between two target assignments.
    pub assignment_interval: Option<Duration>,
}
