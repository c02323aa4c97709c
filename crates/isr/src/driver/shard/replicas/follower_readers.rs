//! The leader's record of which followers serve consumers (KIP-392).

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_core_types::{BrokerId, MonoTime, PartitionId};

/// How long a redirected consumer may keep reading from a follower. Clients ask the leader again
/// after their `metadata.max.age.ms`, or after five minutes.
const LEASE: Duration = Duration::from_secs(360);

/// The followers to which consumers were redirected, each with the time until which those may still
/// read there. These followers get high-watermark changes at once. Doing that for all followers
/// would needlessly double their fetches (KAFKA-9731).
#[derive(Debug, Default)]
pub(crate) struct FollowerReaders(BTreeMap<(PartitionId, BrokerId), MonoTime>);

impl FollowerReaders {
    pub(crate) fn send_to(&mut self, partition: PartitionId, broker: BrokerId, now: MonoTime) {
        let _before = self.0.insert((partition, broker), now + LEASE);
    }

    pub(crate) fn sweep(&mut self, now: MonoTime) {
        self.0.retain(|_, until| now < *until);
    }

    pub(crate) fn are_at(&self, partition: PartitionId, broker: BrokerId, now: MonoTime) -> bool {
        self.0
            .get(&(partition, broker))
            .is_some_and(|until| now < *until)
    }
}
