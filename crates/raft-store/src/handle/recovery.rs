//! The calls for a group whose members may run on older copies of their data.

use std::sync::atomic::Ordering;

use rivven_core_types::{NodeName, watch};

use super::RaftHandle;
use crate::error::RaftStoreError;
use crate::status::Member;

impl RaftHandle {
    /// The members that have stopped because their history or their state is not that of the group.
    ///
    /// Such a member is in [`RaftState::Failed`](crate::RaftState::Failed). It names itself here, and
    /// tells its leader. If it was the leader, it tells the voters. The list starts empty with each
    /// process.
    pub fn watch_diverged(&self) -> watch::Receiver<Vec<NodeName>> {
        self.shared.findings.diverged.subscribe()
    }

    /// How the members' states have differed, if a comparison has found that since this process
    /// started. It names the log entries and each member's digest. The cause is an `apply` that is
    /// not deterministic.
    ///
    /// A member that differs from a majority of the voters stops; see [`Self::watch_diverged`].
    /// Without such a majority, all members keep running.
    pub fn state_mismatch(&self) -> Option<String> {
        let mismatch = self.shared.findings.mismatch.borrow();
        mismatch.as_ref().map(|found| found.description.clone())
    }

    /// Keeps the node from campaigning, even as the only voter, until [`Self::allow_elections`] or
    /// [`Self::force_voters`]. Call it before [`RaftNode::start`](crate::RaftNode::start). The node
    /// still votes and follows.
    pub fn hold_elections(&self) {
        self.shared.holds_elections.store(true, Ordering::Relaxed);
    }

    pub(crate) fn holds_elections(&self) -> bool {
        self.shared.holds_elections.load(Ordering::Relaxed)
    }

    /// Ends [`Self::hold_elections`]. If the call is cancelled, it still takes effect.
    ///
    /// # Errors
    /// [`RaftStoreError::Unavailable`] if the node has stopped or failed.
    pub async fn allow_elections(&self) -> Result<(), RaftStoreError> {
        if self.holds_elections() {
            self.rebuild(Vec::new()).await?;
        }
        Ok(())
    }

    /// Like [`offline::force_voters`](crate::offline::force_voters), and with the same duties for the
    /// caller, on a running node. The node closes its store for a moment. If the call is cancelled,
    /// it still takes effect.
    ///
    /// # Errors
    /// Those of the offline call, after which the node runs as before.
    /// [`RaftStoreError::Unavailable`] if the node has stopped or failed.
    pub async fn force_voters(&self, voters: &[Member]) -> Result<(), RaftStoreError> {
        if voters.is_empty() {
            let reason = "a group needs at least one voter".to_owned();
            return Err(RaftStoreError::MembershipRefused(reason));
        }
        self.rebuild(voters.to_vec()).await
    }

    async fn rebuild(&self, voters: Vec<Member>) -> Result<(), RaftStoreError> {
        let mut status = self.watch_status();
        let ended = status.wait_for(|status| status.why_ended().is_some());
        let reason = tokio::select! {
            biased;
            ended = ended => ended?.why_ended().unwrap_or_default(),
            result = async { self.shared.request_rebuild(voters).await } => match result {
                Ok(result) => return result,
                Err(_) => "the Raft core was not rebuilt".to_owned(),
            },
        };
        Err(RaftStoreError::Unavailable(reason))
    }
}
