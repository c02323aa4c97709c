//! Decides which replicas the KIP-73 quotas throttle: those that are catching up, until writes wait
//! for them.

use rivven_core_types::{BrokerId, MonoTime, PartitionId};

use super::{Shard, signal};
use crate::core::{FetchReply, ReplicaFetched};

impl Shard {
    /// Resumes a replica's deferred read if its latest position makes the high watermark wait for
    /// it, because it is proposed for the ISR or has caught up.
    pub(super) fn release(&mut self, partition: PartitionId, broker: BrokerId, now: MonoTime) {
        if self.put_off.has(partition, broker) && !self.is_throttled(partition, broker, now) {
            self.put_off.release(partition, broker);
        }
    }

    /// Whether the records sent to a follower count against the leader's quota.
    pub(super) fn is_throttled(
        &self,
        partition: PartitionId,
        broker: BrokerId,
        now: MonoTime,
    ) -> bool {
        self.parts.throttles.leader.is_set()
            && self
                .partitions
                .get(&partition)
                .is_some_and(|entry| entry.core.is_catching_up(broker, now, &*entry.log))
    }

    /// Reports the position of a replica that may be throttled. The leader may have requested it,
    /// and a progress report uses no quota.
    pub(super) fn report_if_held(&mut self, leader: BrokerId, partition: PartitionId) {
        if self.parts.throttles.follower.is_set()
            && let Some(entry) = self.partitions.get_mut(&partition)
            && entry.core.catches_up(&*entry.log)
        {
            entry.told = None;
            signal(&self.parts.signals, leader, |s| s.progress.notify_one());
        }
    }

    /// Charges the records fetched for a replica outside the ISR to the follower's quota.
    pub(super) fn count_fetched(&self, partition: PartitionId, response: &FetchReply) {
        if let FetchReply::Fetched(ReplicaFetched::Data {
            high_watermark,
            bytes,
            ..
        }) = response
            && let Some(entry) = self.partitions.get(&partition)
            && entry.core.lacks_committed(*high_watermark, &*entry.log)
        {
            let now = self.now();
            self.parts.throttles.follower.spend(now, bytes.len());
        }
    }
}
