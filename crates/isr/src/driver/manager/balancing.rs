//! What a controller that balances load needs: measurements, and control over slow brokers and over
//! the copying of new replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use rivven_core_types::{BrokerId, PartitionId, Unpoisoned};

use super::ReplicationManager;
use crate::driver::api::demotions::Demotions;
use crate::driver::api::load::{PartitionTraffic, Waits};
use crate::driver::api::throttle::ReplicaThrottle;
use crate::driver::fetch::throttle::List;

impl ReplicationManager {
    /// The last published size of all logs on this node, in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.inner.published().bytes
    }

    /// The traffic of each partition that has had any since the last call. The first call starts the
    /// counting.
    pub fn take_traffic(&self) -> Vec<(PartitionId, PartitionTraffic)> {
        let mut all = Vec::new();
        for mailbox in &self.inner.mailboxes {
            let taken = mailbox.meter.take_traffic();
            all.extend(taken.iter().map(|(id, traffic)| (id, *traffic)));
        }
        all
    }

    /// The longest waits for the disk and for followers since the last call.
    pub fn take_waits(&self) -> Waits {
        let now = self.inner.ports.clock.now();
        let each = self.inner.mailboxes.iter().map(|m| m.meter.take_waits(now));
        each.fold(Waits::default(), |longest, waits| Waits {
            sync: longest.sync.max(waits.sync),
            append: longest.append.max(waits.append),
            follower: longest.follower.max(waits.follower),
        })
    }

    /// Names the brokers that are slow, from the next [`apply`](Self::apply) on. A leader proposes
    /// such a broker only for an ISR that is below its minimum size, and no write waits for it
    /// outside the ISR. Taking it out of an ISR is the controller's job.
    pub fn set_slow_brokers(&self, slow: &[BrokerId]) {
        let mut demotions = Demotions::default();
        for broker in slow {
            demotions.add(*broker, BTreeSet::new());
        }
        demotions.apply_to(self);
    }

    /// Controls the replicas that this node copies for reassignments. Those in `held` fetch nothing,
    /// unless they have caught up already. Those in `throttle` share its rate, or the follower rate
    /// of [`Self::set_replica_throttles`] if that is set.
    pub fn set_copies(&self, held: BTreeSet<PartitionId>, throttle: Option<ReplicaThrottle>) {
        let throttles = &self.inner.throttles;
        let is_throttled_anew = throttles.follower.set_list(List::Balancer, throttle);
        let mut known = throttles.held.write().unpoisoned();
        let is_held_anew = std::mem::replace(&mut *known, held) != *known;
        drop(known);
        if is_throttled_anew || is_held_anew {
            self.restart_fetches();
        }
    }
}

impl Demotions {
    /// Replaces the manager's slow brokers, as [`ReplicationManager::set_slow_brokers`] does.
    pub fn apply_to(self, manager: &ReplicationManager) {
        let slow = Arc::new(self);
        for mailbox in &manager.inner.mailboxes {
            let mut known = mailbox.slow.lock().unpoisoned();
            if *known != slow {
                known.clone_from(&slow);
            }
        }
    }
}
