//! Tracks when each peer last sent this node a replica fetch.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rivven_core_types::{Clock, MonoTime, NodeName};

/// The time of each follower's latest fetch. Idle followers long-poll, so they fetch too.
pub(crate) struct FollowerContact {
    clock: Arc<dyn Clock>,
    latest: Mutex<BTreeMap<NodeName, MonoTime>>,
}

impl FollowerContact {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        let latest = Mutex::default();
        Self { clock, latest }
    }

    pub(crate) fn fetched(&self, follower: &NodeName) {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        latest.insert(follower.clone(), self.clock.now());
    }

    /// Whether `follower` has sent no fetch within the last `period`.
    pub(crate) fn is_silent(&self, follower: &NodeName, period: Duration) -> bool {
        let latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        latest
            .get(follower)
            .is_none_or(|at| self.clock.now().since(*at) > period)
    }
}
