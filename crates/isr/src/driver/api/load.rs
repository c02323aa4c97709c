//! What a node's replication measures about its load, for a controller that balances it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::{Clock, MonoTime, PartitionId, PartitionMap, Unpoisoned};

/// The longest waits since the last [`crate::ReplicationManager::take_waits`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Waits {
    /// For a sync that a topic's durability requires, including one that has not ended. `None` if
    /// there was none. The syncs are sampled, one at a time.
    pub sync: Option<Duration>,
    /// For other work on the disk that holds up appends, including such work that has not ended.
    pub append: Duration,
    /// For an in-sync follower to confirm an append.
    pub follower: Duration,
}

/// The record bytes that clients have sent to a partition and read from it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct PartitionTraffic {
    /// The bytes that this node has appended as the leader.
    pub bytes_in: u64,
    /// The bytes that this node has served to consumers.
    pub bytes_out: u64,
}

/// One shard's measurements.
#[derive(Debug, Default)]
pub(crate) struct Meter(Mutex<Measured>);

#[derive(Debug, Default)]
struct Measured {
    /// `None` until the traffic is first taken, because only taking it frees the entries.
    traffic: Option<PartitionMap<PartitionTraffic>>,
    waits: Waits,
    /// When the sync began that is being timed.
    sync_began: Option<MonoTime>,
    /// When the shard began a round that may block.
    round_began: Option<MonoTime>,
}

impl Meter {
    pub(crate) fn count(&self, partition: PartitionId, bytes_in: u64, bytes_out: u64) {
        let mut measured = self.0.lock().unpoisoned();
        let Some(traffic) = &mut measured.traffic else {
            return;
        };
        if let Some(known) = traffic.get_mut(&partition) {
            known.bytes_in += bytes_in;
            known.bytes_out += bytes_out;
        } else {
            traffic.insert(
                partition,
                PartitionTraffic {
                    bytes_in,
                    bytes_out,
                },
            );
        }
    }

    pub(crate) fn take_traffic(&self) -> PartitionMap<PartitionTraffic> {
        let mut measured = self.0.lock().unpoisoned();
        let taken = measured.traffic.replace(PartitionMap::default());
        taken.unwrap_or_default()
    }

    pub(crate) fn waited_for_follower(&self, wait: Duration) {
        let longest = &mut self.0.lock().unpoisoned().waits.follower;
        *longest = wait.max(*longest);
    }

    /// Starts to time a sync, unless another one is being timed.
    pub(crate) fn time_sync(self: &Arc<Self>, clock: &Arc<dyn Clock>) -> Option<SyncTimer> {
        let began = &mut self.0.lock().unpoisoned().sync_began;
        if began.is_some() {
            return None;
        }
        *began = Some(clock.now());
        Some(SyncTimer(Arc::clone(self), Arc::clone(clock)))
    }

    pub(crate) fn begin_round(&self, now: MonoTime) {
        self.0.lock().unpoisoned().round_began = Some(now);
    }

    pub(crate) fn end_round(&self, now: MonoTime) {
        let mut measured = self.0.lock().unpoisoned();
        let took = now.since(measured.round_began.take().unwrap_or(now));
        measured.waits.append = measured.waits.append.max(took);
    }

    pub(crate) fn take_waits(&self, now: MonoTime) -> Waits {
        let mut measured = self.0.lock().unpoisoned();
        let mut waits = std::mem::take(&mut measured.waits);
        waits.sync = waits.sync.max(measured.sync_began.map(|at| now.since(at)));
        waits.append = (waits.append).max(now.since(measured.round_began.unwrap_or(now)));
        waits
    }
}

/// Times a sync until it is dropped.
pub(crate) struct SyncTimer(Arc<Meter>, Arc<dyn Clock>);

impl std::fmt::Debug for SyncTimer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SyncTimer")
    }
}

impl Drop for SyncTimer {
    fn drop(&mut self) {
        let mut measured = self.0.0.lock().unpoisoned();
        let took = measured.sync_began.take().map(|at| self.1.now().since(at));
        measured.waits.sync = measured.waits.sync.max(took);
        drop(measured);
        crate::metrics::SYNC_SECONDS
            .get()
            .record(took.unwrap_or_default());
    }
}
