//! Compares the node's history with those of its peers, as a step of the exchange of generations.

use std::collections::BTreeMap;
use std::sync::Arc;

use rivven_core_types::{
    Gather as _, Incarnation, NodeName, PeerIdentity, RaftNodeId, RpcError, RpcKind, RpcRequest,
};
use rivven_raft_store::RaftHandle;

use super::super::messages::{GENERATION, Report};
use super::Generations;
use crate::environment::blocking;
use crate::recovery::forks::{History, Survivor};
use crate::sync::lock;

impl Generations {
    pub(super) fn history(&self) -> History {
        self.recovery.forks().history(self.rafts.log_ends())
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
        if !self.restore.is_waiting() {
            self.recovery.forks().learn(&own, theirs);
            return Ok(());
        }
        // It is no fault of the backup that its history has left an excluded node behind.
        let differs = if self
            .recovery
            .is_lost(RaftNodeId::derive(peer, &incarnation))
        {
            theirs.has_left(&own)
        } else {
            own.differs_from(theirs)
        };
        if !differs {
            return Ok(());
        }
        lock(&self.progress).other_history = Some(peer.clone());
        let text = format!("{} is restored from another history", self.name);
        Err(RpcError::Refused(text))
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

    /// The process and the logs of this node, and of each peer that has reported.
    pub(super) fn possible_survivors(
        &self,
        reports: &BTreeMap<NodeName, Report>,
    ) -> BTreeMap<NodeName, Survivor> {
        let running = (self.rafts.iter()).take_while(|raft| raft.membership().is_ok());
        let own = Survivor {
            process: lock(&self.progress).announced.process,
            ends: running.map(RaftHandle::last_log_id).collect(),
        };
        let peers = reports.iter().map(|(name, report)| {
            let process = report.generation.process;
            let ends = report.groups.iter().map(|group| group.last_log).collect();
            (name.clone(), Survivor { process, ends })
        });
        peers.chain([(self.name.clone(), own)]).gather()
    }

    /// Stores the forks that this node has copied. Call it while the node takes part in Raft.
    pub(super) async fn save_forks(&self) {
        let forks = self.recovery.forks();
        forks.forget_unreached(&self.rafts.log_ends());
        if forks.is_saved() {
            return;
        }
        let recovery = Arc::clone(&self.recovery);
        let save = move || recovery.forks().save();
        // The next round tries again.
        if let Err(error) = blocking::run(&self.io, "rivven-identity", save)
            .await
            .flatten()
        {
            tracing::debug!(%error, "cannot store the forks");
        }
    }
}
