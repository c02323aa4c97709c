//! Partitions without a controller. The leader creates the partition state itself, and no other
//! replica ever leads.

use std::sync::Arc;

use rivven_core_types::limits::MAX_REPLICATION_FACTOR;
use rivven_core_types::{
    BrokerId, LeaderEpoch, MonoTime, PartitionEpoch, PartitionState, ReplicaLog,
};

use super::partition::{PartitionReplica, Role, empty_record};
use super::remote::{Remote, Remotes};
use super::types::{ClusterView, Output};

impl PartitionReplica {
    /// Makes this node the leader without a controller, until a controller's state replaces the
    /// local one. Nothing commits until `min_isr` replicas are in sync. Does nothing if a partition
    /// state has already been applied.
    pub fn apply_standalone(
        &mut self,
        now: MonoTime,
        min_isr: u32,
        view: &ClusterView,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) {
        if self.has_record() {
            return;
        }
        let epoch = log
            .last_epoch()
            .map_or(Some(LeaderEpoch::new(0)), LeaderEpoch::next);
        let Some(leader_epoch) = epoch else {
            self.go_offline("the leader epochs are used up".to_owned(), out);
            return;
        };
        let record = PartitionState {
            replicas: vec![self.me],
            isr: vec![self.me],
            last_known_isr: vec![self.me],
            leader: Some(self.me),
            leader_epoch,
            partition_epoch: PartitionEpoch::new(0),
            min_isr,
            ..empty_record(self.state.id)
        };
        self.apply(now, &Arc::new(record), view, log, out);
        self.standalone = true;
    }

    /// Adds `broker` as a replica of a standalone partition. It stays outside the ISR until it has
    /// caught up. Returns `false` if it already is a replica, the partition has a controller, or
    /// the maximum replication factor is reached.
    #[doc(hidden)]
    pub fn add_standalone_replica(&mut self, broker: BrokerId) -> bool {
        let has_capacity = self.standalone && self.state.replicas.len() < MAX_REPLICATION_FACTOR;
        let Role::Leader(leader) = &mut self.role else {
            return false;
        };
        if !has_capacity || self.state.is_replica(broker) {
            return false;
        }
        let known = leader
            .remotes
            .iter()
            .map(|(broker, known)| (broker, *known));
        leader.remotes = Remotes::new(known.chain([(broker, Remote::new(None))]));
        Arc::make_mut(&mut self.state).replicas.push(broker);
        true
    }

    /// Adds a follower that has reported its last epoch and high watermark, unless it is a replica
    /// already.
    ///
    /// A standalone leader derives its epoch from its own log. If it has lost that log, followers
    /// would truncate committed records, or keep other records under the same epoch. A follower is
    /// refused if its first report in this epoch shows that the leader has lost records.
    #[cfg(feature = "tokio")]
    pub(crate) fn admit_follower(
        &mut self,
        broker: BrokerId,
        last_epoch: Option<LeaderEpoch>,
        high_watermark: rivven_core_types::Offset,
    ) -> Result<(), crate::ReplicationError> {
        use crate::ReplicationError::{InvalidRequest, UnknownReplica};

        let epoch_start = self.check_leader(None)?.epoch_start;
        if self.state.is_replica(broker) {
            return Ok(());
        }
        if last_epoch >= Some(self.state.leader_epoch) || high_watermark > epoch_start {
            return Err(InvalidRequest(
                "the follower has records that this leader has lost or never had",
            ));
        }
        let is_added = self.add_standalone_replica(broker);
        is_added.then_some(()).ok_or(UnknownReplica { broker })
    }

    /// Prepares the log for the first partition state from a controller, which knows nothing of the
    /// leader epochs that this node chose itself. Returns `false` if the replica went offline
    /// instead.
    pub(crate) fn leave_standalone(
        &mut self,
        leads: bool,
        log: &mut dyn ReplicaLog,
        out: &mut Vec<Output>,
    ) -> bool {
        if log.log_end() == log.log_start() {
            if let Err(error) = log.truncate_to(log.log_end()) {
                self.go_offline(error.to_string(), out);
            }
        } else if !leads || log.last_epoch() > Some(self.state.leader_epoch) {
            // Continuing from here could make the logs diverge undetectably.
            let reason = "its log has records from before the cluster created the partition";
            self.go_offline(reason.to_owned(), out);
        }
        !self.is_offline()
    }
}
