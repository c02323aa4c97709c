//! The start of a node that has run before, but has no Raft log.
//!
//! It may have stopped before it received its first entry. Its data directory may also be a copy from that time, and
//! the node has been a voter since. Only the voters can tell, and it must first ask who they are.

use std::collections::BTreeSet;

use rivven_core_types::NodeName;

use super::{Generations, RETRY_INTERVAL};
use crate::messages::MemberInfo;
use crate::sync::lock;

impl Generations {
    /// If the metadata log is empty, lets no Raft message pass until [`Self::learn_voters`] has ended.
    pub(crate) fn close_without_voters(&self) {
        self.gate.lock().awaits_voters = !self.rafts.metadata().is_initialized();
    }

    /// Waits until the node knows the voters, with which it must then compare generations like any other node.
    /// `members` returns the peers that the seeds have led to.
    pub(crate) async fn learn_voters(&self, members: impl Fn() -> Vec<MemberInfo>) {
        if !self.gate.lock().awaits_voters {
            return;
        }
        let voters = loop {
            // No entry can arrive, so this node has formed the cluster itself.
            if self.rafts.metadata().is_initialized() {
                break BTreeSet::new();
            }
            if let Some(voters) = self.ask_members(members()).await {
                break voters;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        lock(&self.progress).reported_voters.clone_from(&voters);
        let mut gate = self.gate.lock();
        gate.unchecked = voters;
        gate.awaits_voters = false;
    }

    /// Asks again while the log is empty. The first answer may have had old addresses or former voters, and the peer
    /// that gave it may have gone.
    pub(super) async fn learn_voters_again(&self, members: Vec<MemberInfo>) {
        if !self.rafts.metadata().is_initialized()
            && let Some(voters) = self.ask_members(members).await
        {
            lock(&self.progress).reported_voters = voters;
        }
    }

    async fn ask_members(&self, members: Vec<MemberInfo>) -> Option<BTreeSet<NodeName>> {
        for member in members {
            self.restore.note_address(&member.name, member.address);
        }
        self.restore.ask_for_voters().await
    }
}
