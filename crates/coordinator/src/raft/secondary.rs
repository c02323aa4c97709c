//! Keeps the voters of a secondary Raft group (any but the metadata group, such as that of the
//! consumer groups) equal to those of the metadata group.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{NodeName, RaftNodeId};
use rivven_raft_store::{RaftHandle, RaftStoreError, Voter};

use super::voters::{self, FollowStep};
use crate::jobs::Scope;

/// How often the voters are compared with those of the metadata group.
const VOTERS_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of one change of the voters.
const CHANGE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of a read barrier.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(2);

/// A Raft group other than the metadata group.
pub(crate) struct SecondaryGroup {
    name: &'static str,
    raft: RaftHandle,
}

impl SecondaryGroup {
    pub(super) const fn new(name: &'static str, raft: RaftHandle) -> Self {
        Self { name, raft }
    }

    /// Initializes the group in a new cluster. If this fails or the process stops first, the
    /// controller initializes the group later.
    pub(super) async fn initialize(&self, voters: Vec<Voter>) {
        if let Err(error) = self.raft.initialize(voters).await {
            tracing::debug!(group = self.name, %error, "the Raft group will be initialized later");
        }
    }

    pub(crate) fn leadership(&self) -> Scope {
        Scope::Leader(self.raft.clone())
    }

    /// Keeps the group's voters equal to those of the metadata group, for one term as its leader.
    pub(crate) async fn follow_voters(self: Arc<Self>, metadata: RaftHandle) {
        loop {
            tokio::time::sleep(VOTERS_INTERVAL).await;
            while self.raft.is_leader() {
                match self.match_voters(&metadata).await {
                    Ok(true) => {}
                    Ok(false) => break,
                    Err(error) => {
                        tracing::debug!(group = self.name, %error, "cannot change the voters now");
                        break;
                    }
                }
            }
        }
    }

    /// Makes one membership change towards the voters of the metadata group. Returns false if none
    /// is needed.
    async fn match_voters(&self, metadata: &RaftHandle) -> Result<bool, RaftStoreError> {
        let due = || {
            let (own, metadata) = (self.raft.membership()?, metadata.membership()?);
            Ok::<_, RaftStoreError>(voters::next_to_follow(&own, &metadata))
        };
        if due()?.is_none() {
            return Ok(false);
        }
        // With stale metadata, this node could make a removed node a voter again.
        if let Err(error) = metadata.read_barrier(CONFIRM_DEADLINE).await {
            return Err(RaftStoreError::Unavailable(error.to_string()));
        }
        match due()? {
            Some(FollowStep::Add(voter)) => self.raft.add_learner(voter, CHANGE_DEADLINE).await?,
            Some(FollowStep::SetVoters(ids)) => self.raft.set_voters(&ids, CHANGE_DEADLINE).await?,
            Some(FollowStep::Remove(id)) => self.raft.remove_member(id, CHANGE_DEADLINE).await?,
            None => return Ok(false),
        }
        Ok(true)
    }

    /// Fails unless a quorum confirms that the removal of `member` is committed.
    pub(super) async fn check_removed(&self, member: RaftNodeId) -> Result<(), RaftStoreError> {
        if self.raft.read_barrier(CONFIRM_DEADLINE).await.is_ok()
            && let Ok(membership) = self.raft.membership()
            && membership.committed
            && membership.members().all(|m| m.raft_id != member)
        {
            return Ok(());
        }
        let text = format!("the Raft group of the {} has not removed it yet", self.name);
        Err(RaftStoreError::MembershipRefused(text))
    }

    /// If the node `own` leads the group, makes another voter the leader now, instead of after an
    /// election timeout.
    pub(super) async fn hand_over(&self, own: &NodeName) {
        if !self.raft.is_leader() {
            return;
        }
        let status = self.raft.status();
        if let Some(successor) = status.voters.iter().find(|v| v.name != *own)
            && let Err(error) = self.raft.transfer_leadership(&successor.name).await
        {
            tracing::debug!(group = self.name, %error, "cannot transfer the leadership");
        }
    }
}
