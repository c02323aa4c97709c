//! Rebuilds a corrupt replica from its leader.

use rivven_core_types::{NodeEpoch, PartitionId, PartitionState};

use super::{OpenFailure, Shard};
use crate::core::Output;

/// Maximum replicas that one shard rebuilds per process start. A disk that corrupts more is not
/// trusted: further replicas stay offline, and the broker is fenced.
const MAX_HEALED: u32 = 64;

impl Shard {
    /// This broker's node epoch in the shard's current metadata.
    fn node_epoch(&self) -> Option<NodeEpoch> {
        self.view.node_epochs.get(&self.parts.me).copied()
    }

    /// Records that an open log is corrupt, together with the current node epoch.
    pub(super) fn note_damage(&mut self, partition: PartitionId) {
        let found_in = self.node_epoch();
        let _first = self.damaged.entry(partition).or_insert(found_in);
    }

    /// Whether a replica is corrupt and none of the positions that it reported is still valid.
    ///
    /// Positions reported in the node epoch in which the corruption was found remain valid. The
    /// leader may have proposed the replica for the ISR since, and would then admit an empty log.
    /// Only a new registration invalidates that proposal (KIP-903). A log that could not be opened
    /// has reported nothing.
    fn is_damaged_and_forgotten(&self, partition: PartitionId) -> bool {
        if self.partitions.contains_key(&partition) {
            let found_in = self.damaged.get(&partition);
            found_in.is_some_and(|found_in| *found_in < self.node_epoch())
        } else {
            self.failed.get(&partition).is_some_and(|f| f.corrupt)
        }
    }

    /// Removes a corrupt local replica, so that it reopens empty and fetches everything again.
    ///
    /// This is safe only while another broker leads and this one is not in the ISR or the eligible
    /// leader replicas (ELR), nor about to join. Every committed record then exists elsewhere, and
    /// this copy cannot be elected. A corrupt last copy is left for an operator.
    pub(super) fn heal(&mut self, record: &PartitionState) {
        let (partition, me) = (record.id, self.parts.me);
        let spare = record.leader.is_some_and(|leader| leader != me)
            && record.is_replica(me)
            && !record.isr.contains(&me)
            && !record.elr.contains(&me);
        if !spare || self.healed >= MAX_HEALED || !self.is_damaged_and_forgotten(partition) {
            return;
        }
        self.healed += 1;
        if self.partitions.contains_key(&partition) {
            let retired = |core: &mut crate::core::PartitionReplica, out: &mut Vec<Output>| {
                core.retire(out);
            };
            let _open = self.drive(partition, |core, _log, _view, _now, out| retired(core, out));
        }
        let _closed = self.partitions.remove(&partition);
        let _healed = self.damaged.remove(&partition);
        let _hot = self.hot.remove(&partition);
        let _new = self.touched.insert(partition);
        match self.parts.logs.remove(partition) {
            Ok(()) => {
                let _failure = self.failed.remove(&partition);
                metrics::counter!("rivven_isr_healed_replicas_total").increment(1);
                tracing::warn!(%partition, "a damaged replica was removed; it is fetched again from the leader");
            }
            Err(error) => {
                tracing::error!(%partition, %error, "cannot remove a corrupt replica");
                let failure = OpenFailure {
                    reason: error.to_string(),
                    corrupt: false,
                };
                let _previous = self.failed.insert(partition, failure);
            }
        }
    }
}
