//! The beginning and the end of a restore, as steps of the exchange of generations.

use std::collections::{BTreeMap, BTreeSet};

use rivven_core_types::{Gather as _, NodeName, PeerIdentity, Reply, RpcError, RpcRequest};

use super::super::gate::Access;
use super::super::messages::Report;
use super::super::record::Condition;
use super::{Generations, REPORT_ROUNDS};
use crate::error::CoordinatorError;
use crate::formation::bootstrapper::Bootstrapper;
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

    /// Asks the seeds for members that have joined since the backup, unless a member that the backup
    /// names can tell.
    pub(super) async fn search_members(
        &self,
        bootstrapper: &Bootstrapper,
        reports: &BTreeMap<NodeName, Report>,
    ) {
        if self.restore.is_waiting() && (reports.is_empty() || self.restore.was_alone()) {
            let seeds = bootstrapper.ask_seeds().await;
            for member in seeds.members {
                self.restore.note_address(&member.name, member.address);
            }
            self.restore.note_silent_seeds(seeds.silent);
        } else {
            self.restore.note_silent_seeds(Vec::new());
        }
    }

    /// Keeps the node out of Raft, and takes its restore one step further.
    pub(super) async fn settle_restore(&self, reports: &BTreeMap<NodeName, Report>, round: u32) {
        self.gate.lock().set_all(&Access::Closed);
        let mut metadata = reports.values().filter_map(|report| report.groups.first());
        let has_leader = metadata.any(|group| group.leadership.is_some());
        let step = async {
            // The node must stay stale if it restarts after the mark has changed.
            if self.restore.is_waiting() && !lock(&self.progress).has_saved_staleness {
                self.save().await?;
                lock(&self.progress).has_saved_staleness = true;
            }
            let compared = reports.keys().cloned().gather();
            self.restore.step(&compared, has_leader).await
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
