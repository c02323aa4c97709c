//! The settings that can change while a manager runs.

use rivven_core_types::{CleanupConfig, TopicId, Unpoisoned};

use super::ReplicationManager;
use crate::driver::api::cleaner::CleanerConfig;
use crate::driver::api::throttle::ReplicaThrottle;
use crate::driver::fetch::throttle::List;
use crate::error::ReplicationError;

impl ReplicationManager {
    /// Sets a topic's `cleanup.policy` and compaction settings on this node.
    ///
    /// The manager does not store them. Call this before the [`apply`](Self::apply) that first
    /// names the topic, because retention applies until then. Call it with the default settings
    /// when the topic is deleted, which frees its entry.
    pub fn set_cleanup(&self, topic: TopicId, config: CleanupConfig) {
        self.inner.cleanup.set(topic, config);
    }

    /// Replaces the settings of this node's log cleaner.
    ///
    /// # Errors
    /// [`CleanerConfig::validate`] rejects `config`. Nothing changed.
    pub fn set_cleaner(&self, config: CleanerConfig) -> Result<(), ReplicationError> {
        config.validate()?;
        self.inner.cleanup.set_cleaner(config);
        Ok(())
    }

    /// Overrides the rates, in bytes per second, at which this node sends and fetches records for
    /// replicas that are catching up (KIP-73). `None` restores the rate in
    /// [`ReplicationManager::config`].
    pub fn set_throttles(&self, leader: Option<u64>, follower: Option<u64>) {
        let (config, throttles) = (&self.inner.config, &self.inner.throttles);
        let leader = leader.or(config.leader_throttled_bytes_per_second);
        let _changed = throttles.leader.general.set_rate(leader);
        let follower = follower.or(config.follower_throttled_bytes_per_second);
        if throttles.follower.general.set_rate(follower) {
            self.restart_fetches();
        }
    }

    /// Throttles only the partitions that each argument lists: what this node sends as their
    /// leader, and what it fetches as their follower. For them it replaces the rates of
    /// [`Self::set_throttles`]. `None` lists no partition.
    pub fn set_replica_throttles(
        &self,
        leader: Option<ReplicaThrottle>,
        follower: Option<ReplicaThrottle>,
    ) {
        let throttles = &self.inner.throttles;
        let _changed = throttles.leader.set_list(List::Operator, leader);
        if throttles.follower.set_list(List::Operator, follower) {
            self.restart_fetches();
        }
    }

    /// Wakes the fetch loops, which may be waiting for a quota that has changed.
    pub(super) fn restart_fetches(&self) {
        let signals = self.inner.signals.read();
        for signals in signals.unpoisoned().values() {
            signals.notify_change();
        }
    }
}
