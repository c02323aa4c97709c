//! Compares the node's history with those of its peers, as a step of the exchange of generations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rivven_core_types::{
    Incarnation, NodeName, PeerIdentity, RaftNodeId, RpcError, RpcKind, RpcRequest,
};
use rivven_raft_store::RaftHandle;

use super::super::messages::{GENERATION, Report};
use super::Generations;
use crate::environment::blocking;
use crate::error::CoordinatorError;
use crate::recovery::forks::{History, Survivor};
use crate::sync::lock;

impl Generations {
    pub(super) fn history(&self) -> History {
        let mut history = self.recovery.forks().history(self.rafts.log_ends());
        history.is_unconfirmed = self.restore.is_waiting();
        history
    }

    /// Fails if this node is restored from a backup whose history is not the peer's. Call it before
    /// either believes what the other reports: a backup of an abandoned history remembers generations
    /// that the peer has not reached.
    pub(super) fn compare_histories(
        &self,
        peer: &NodeName,
        incarnation: Incarnation,
        theirs: Option<&History>,
    ) -> Result<(), RpcError> {
        // An earlier release sends none.
        let Some(theirs) = theirs else {
            return Ok(());
        };
        let own = self.history();
        let is_waiting = own.is_unconfirmed;
        let is_restored = self.restore.is_restored();
        let differs = if !is_waiting {
            // An operator may have made a survivor of a restored node before it met any peer.
            is_restored && self.recovery.awaits_survivors() && own.is_sibling_of(theirs)
        } else if self
            .recovery
            .is_lost(RaftNodeId::derive(peer, &incarnation))
        {
            // It is no fault of the backup that its history has left an excluded node behind.
            theirs.has_left(&own)
        } else {
            own.differs_from(theirs)
        };
        if differs {
            lock(&self.progress).other_history = Some(peer.clone());
            let text = format!("{} is restored from another history", self.name);
            return Err(RpcError::Refused(text));
        }
        if is_restored && own.precedes(theirs) {
            self.drop_generations();
        }
        if !is_waiting {
            self.recovery.forks().learn(&own, theirs);
        }
        Ok(())
    }

    /// Forgets the peers' generations, once. A recovery since the backup may have taken them back in time,
    /// even if it has abandoned no Raft entry.
    fn drop_generations(&self) {
        let was_done = std::mem::replace(&mut lock(&self.progress).has_dropped_generations, true);
        if !was_done {
            self.file.record().peers.clear();
        }
    }

    /// Makes the fork of a pending recovery once all survivors have reported. Call it before they can
    /// elect a leader with these `reports`. `others` are the other survivors. Fails if the fork is not durable.
    pub(super) async fn fork_with_survivors(
        &self,
        others: &BTreeSet<NodeName>,
        reports: &BTreeMap<NodeName, Report>,
    ) -> Result<(), CoordinatorError> {
        if !self.recovery.is_pending() || self.restore.is_unsettled() {
            return Ok(());
        }
        // A plan has one number for all its survivors.
        if !self.restore.has_plan() {
            self.adopt_number(reports).await;
        }
        let mut survivors = vec![self.as_survivor()];
        for (peer, report) in reports {
            if others.contains(peer) && !self.disagrees_on_recovery(peer, report) {
                let process = report.generation.process;
                let ends = report.groups.iter().map(|group| group.last_log).collect();
                survivors.push(Survivor { process, ends });
            }
        }
        if survivors.len() == self.recovery.cohort().survivors.len() {
            self.recovery.forks().add_forced(survivors);
            self.save_forks().await?;
        }
        Ok(())
    }

    fn as_survivor(&self) -> Survivor {
        let running = (self.rafts.iter()).take_while(|raft| raft.membership().is_ok());
        let ends = running.map(RaftHandle::last_log_id).collect();
        let process = lock(&self.progress).announced.process;
        Survivor { process, ends }
    }

    /// Lets a survivor agree with the others if it lacks the outcome of their last recovery. It was cut
    /// off before their election, or its backup is older. That is safe because their logs include its own.
    async fn adopt_number(&self, reports: &BTreeMap<NodeName, Report>) {
        let own = self.recovery.cohort();
        let ahead = reports.iter().find_map(|(peer, report)| {
            let theirs = report.cohort.as_ref()?;
            let is_ahead =
                theirs.survivors == own.survivors && theirs.times_forced > own.times_forced;
            is_ahead.then_some((peer, theirs.times_forced, report.history.as_ref()))
        });
        let Some((peer, number, history)) = ahead else {
            return;
        };
        let backup = self.history().before_forcing();
        let is_abandoned = history.is_some_and(|theirs| theirs.has_left(&backup));
        if self.restore.is_restored() && is_abandoned {
            lock(&self.progress).other_history = Some(peer.clone());
            return;
        }
        let recovery = Arc::clone(&self.recovery);
        let renumber = move || recovery.renumber(number);
        let stored = blocking::run(&self.io, "rivven-identity", renumber).await;
        if let Err(error) = stored.flatten() {
            tracing::warn!(%error, "the recovery cannot go on");
        }
    }

    /// Rejects a peer that a recovery has excluded. That peer then exits, so a restored node first
    /// makes sure that the recovery is not one of an abandoned history.
    pub(crate) fn admit(&self, peer: &PeerIdentity, request: &RpcRequest) -> Result<(), RpcError> {
        let admitted = self.recovery.admit(peer);
        if admitted.is_ok() || !self.restore.is_waiting() {
            return admitted;
        }
        if request.kind != RpcKind::GENERATION {
            let text = format!("{} is restored, and does not serve yet", self.name);
            return Err(RpcError::Refused(text));
        }
        let sent = GENERATION.read(request)?;
        self.compare_histories(&peer.name, peer.incarnation, sent.history.as_ref())?;
        admitted
    }

    /// Stores the forks that this node has made or copied.
    pub(super) async fn save_forks(&self) -> Result<(), CoordinatorError> {
        let forks = self.recovery.forks();
        forks.forget_unreached(&self.rafts.log_ends());
        if forks.is_saved() {
            return Ok(());
        }
        let recovery = Arc::clone(&self.recovery);
        let save = move || recovery.forks().save();
        blocking::run(&self.io, "rivven-identity", save).await?
    }
}
