//! Responds to the announcement of a peer's generation.

use std::sync::Arc;

use rivven_core_types::{PeerIdentity, RaftNodeId, Reply, RpcError, RpcRequest};

use super::super::messages::{Announcement, GENERATION, Report};
use super::super::quarantine::report_group;
use super::Generations;
use crate::sync::lock;

impl Generations {
    /// Exposes a clone that starts right after it was copied, and so has the original's latest
    /// generation. When a peer announces itself as a new process at a new address, this asks the
    /// process at the old address to advance its generation. If that process still runs, the new
    /// one is then recognized as an older copy.
    async fn let_original_advance(&self, peer: &PeerIdentity, sent: &Announcement) {
        let seen = self.file.record().seen(&peer.name, peer.incarnation);
        let is_successor = seen.is_some_and(|seen| {
            seen.process != sent.generation.process && !sent.generation.is_older_copy_than(seen)
        });
        let state = self.state.current();
        let registered = state.broker_by_name(&peer.name);
        let has_moved = registered.is_some_and(|broker| broker.info.cluster_addr != sent.address);
        if is_successor && has_moved && !sent.asks_to_advance {
            let request = self.request_to_advance();
            // The call fails if the peer has really moved to the new address.
            drop(
                tokio::time::timeout(self.original_deadline, self.announce(&peer.name, &request))
                    .await,
            );
        }
    }

    /// Handles `GENERATION`.
    pub(crate) fn handle_announcement(
        self: &Arc<Self>,
        peer: &PeerIdentity,
        request: &RpcRequest,
    ) -> Result<Reply, RpcError> {
        let sent = GENERATION.read(request)?;
        self.compare_histories(&peer.name, peer.incarnation, sent.history.as_ref())?;
        let this = Arc::clone(self);
        let peer = peer.clone();
        Ok(GENERATION.reply_later(async move { Ok(this.report(&peer, sent).await) }))
    }

    async fn report(&self, peer: &PeerIdentity, sent: Announcement) -> Report {
        self.let_original_advance(peer, &sent).await;
        let (is_new_process, seen) = {
            let mut record = self.file.record();
            let is_new = record.observe(&peer.name, peer.incarnation, sent.generation);
            (is_new, record.seen(&peer.name, peer.incarnation))
        };
        // A clone must not take over the original's address.
        if seen.is_some_and(|seen| seen.process == sent.generation.process) {
            self.restore.note_address(&peer.name, sent.address);
        }
        if sent.asks_to_advance && lock(&self.progress).announced.has_advanced() {
            self.advance().await;
        } else if (is_new_process || sent.asks_to_advance)
            && let Err(error) = self.save().await
        {
            tracing::debug!(%error, peer = %peer.name, "cannot store a peer's generation");
        }
        // Read the cohort before the Raft groups, because a restore changes the logs first and the
        // cohort afterwards.
        let cohort = sent.is_stale.then(|| self.recovery.cohort());
        let mut groups = Vec::new();
        if sent.is_stale {
            let member = RaftNodeId::derive(&peer.name, &peer.incarnation);
            for raft in self.rafts.iter() {
                match report_group(raft, member, self.lease, &self.state).await {
                    Some(group) => groups.push(group),
                    // A report's position names its group, so the later ones must wait too.
                    None => break,
                }
            }
        }
        // An earlier release cannot read the history or the voters.
        let history = sent.history.map(|_| self.history());
        Report {
            incarnation: self.incarnation,
            generation: lock(&self.progress).announced,
            seen,
            groups,
            cohort,
            history,
        }
    }
}
