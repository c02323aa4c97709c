//! The beginning and the end of a restore, as steps of the exchange of generations.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{
    Gather as _, NodeName, PeerIdentity, RaftGroupId, Reply, RpcError, RpcRequest,
};

use super::super::gate::{Access, Outside};
use super::super::messages::Report;
use super::super::record::Condition;
use super::{Generations, REPORT_ROUNDS};
use crate::error::CoordinatorError;
use crate::formation::bootstrapper::Bootstrapper;
use crate::raft::registry::index_of;
use crate::sync::lock;

impl Generations {
    /// Handles `RESTORE`.
    pub(crate) fn handle_restore(
        &self,
        peer: &PeerIdentity,
        request: &RpcRequest,
    ) -> Result<Reply, RpcError> {
        self.restore.handle(peer, request, self.file.is_stale())
    }

    /// The other survivors of a recovery, while this node waits for them.
    pub(super) fn other_survivors(&self) -> BTreeSet<NodeName> {
        if !self.recovery.awaits_survivors() {
            return BTreeSet::new();
        }
        let status = self.rafts.metadata().status();
        let mut members = self.restore.survivors();
        members.extend(status.voters.into_iter().chain(status.learners));
        members.retain(|m| m.name != self.name && self.recovery.is_survivor(m.raft_id));
        members.into_iter().map(|member| member.name).gather()
    }

    /// Keeps the node out of Raft, and takes its restore one step further.
    pub(super) async fn settle_restore(
        &self,
        bootstrapper: &Bootstrapper,
        reports: &BTreeMap<NodeName, Report>,
        round: u32,
    ) {
        self.gate.lock().set_all(&Access::Closed);
        let mut metadata = reports.values().filter_map(|report| report.groups.first());
        let has_leader = metadata.any(|group| group.leadership.is_some());
        if self.restore.is_waiting() && !has_leader {
            self.restore.note_seeds(bootstrapper.ask_seeds().await);
        }
        let step = async {
            // The node must stay stale if it restarts after the mark has changed.
            if self.restore.is_waiting() && !lock(&self.progress).has_saved_staleness {
                self.save().await?;
                lock(&self.progress).has_saved_staleness = true;
            }
            let compared = reports.keys().cloned().gather();
            let callers = self.gate.lock().refused.clone();
            self.restore.step(&compared, &callers, has_leader).await
        };
        if let Err(error) = step.await {
            tracing::warn!(%error, "the restore cannot go on");
            tokio::time::sleep(super::INTERVAL).await;
        } else if round.is_multiple_of(REPORT_ROUNDS) && self.restore.is_unsettled() {
            tracing::warn!(
                "this node cannot serve yet: {}",
                self.restore.describe_wait()
            );
        }
    }

    /// Keeps the node out of the Raft groups that it has left.
    pub(super) fn guard_left_groups(&self) {
        let left_groups = self.restore.left_groups();
        let voters = self.rafts.metadata().status().voters;
        let votes = voters.iter().any(|voter| voter.name == self.name);
        self.gate.lock().outside = std::array::from_fn(|index| {
            // The members of a secondary group are the voters of the metadata group.
            let may_join = votes || index == index_of(RaftGroupId::METADATA);
            let outside = if may_join {
                Outside::Joining
            } else {
                Outside::Closed
            };
            left_groups.contains_key(&index).then_some(outside)
        });
    }

    /// Records that the stale node has registered its replicas as having lost records.
    pub(crate) async fn finish_restore(&self) -> Result<(), CoordinatorError> {
        self.file.record().condition = Condition::Restored;
        self.save_condition().await
    }

    /// Forgets a restore once all partitions of this node have leaders.
    pub(super) async fn end_restore(&self) {
        let state = self.state.current();
        let has_recovered = || {
            let own = state
                .broker_by_name(&self.name)
                .filter(|own| own.is_active());
            own.is_some_and(|own| state.partitions_of(own.id).all(|p| p.leader.is_some()))
        };
        let condition = self.file.record().condition;
        match condition {
            Condition::Restored if lock(&self.progress).is_registering && has_recovered() => {
                self.file.record().condition = Condition::Current;
                // If this fails, the next start ends the restore again.
                drop(self.save().await);
            }
            Condition::Current => self.restore.finish().await,
            Condition::Stale | Condition::Restored => {}
        }
    }
}
