//! Describes the metadata Raft group from any node. Only its leader knows how far the other members
//! have replicated, so other nodes ask it with `QUORUM_STATUS`.

use std::time::Duration;

use rivven_core_types::{LogIndex, RaftNodeId, Reply, RpcError, RpcKind, Term};
use rivven_raft_store::{Member, RaftState};
use serde::{Deserialize, Serialize};

use crate::error::CoordinatorError;
use crate::node::ClusterCoordinator;
use crate::peers::{Codec, Method};

/// The pause before the controller is asked again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Maximum time for one call, so that a hung controller does not keep its successor from being
/// asked.
const CALL_DEADLINE: Duration = Duration::from_secs(1);
const QUORUM_STATUS: Method<(), QuorumStatus> =
    Method::new(RpcKind::QUORUM_STATUS, Codec::META, Codec::META);

/// The metadata Raft group, as its leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuorumStatus {
    /// The leader, which is the controller.
    pub leader: RaftNodeId,
    /// The leader's term.
    pub term: Term,
    /// The last committed entry.
    pub committed: Option<LogIndex>,
    /// The voters, including the leader, and then the learners.
    pub members: Vec<QuorumMember>,
}

/// The progress of one member of the metadata Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct QuorumMember {
    /// The member's Raft id.
    pub raft_id: RaftNodeId,
    /// Whether it votes.
    pub is_voter: bool,
    /// The last entry that it is known to share with the leader.
    pub matched: Option<LogIndex>,
    /// The time since it last responded. `None` if it has not responded to this leader.
    pub silent_for: Option<Duration>,
}

impl ClusterCoordinator {
    /// Asks the controller for the progress of each member of the metadata Raft group.
    ///
    /// # Errors
    /// [`CoordinatorError::Rpc`] if no controller responded within `deadline`, or at once with
    /// [`RpcError::UnknownKind`] if the controller runs a build without this request.
    pub async fn quorum_status(
        &self,
        deadline: Duration,
    ) -> Result<QuorumStatus, CoordinatorError> {
        let until = self.now() + deadline;
        let one_call = self.config().raft.deadline(CALL_DEADLINE);
        let rpc = self.context().rpc();
        loop {
            let left = until.since(self.now());
            let status = match self.context().rafts.metadata().leader() {
                None => Err(RpcError::Refused("no controller is known".to_owned())),
                Some((leader, _)) if leader == *self.context().name() => local_status(self),
                Some((leader, _)) => {
                    QUORUM_STATUS
                        .call(&*rpc, &leader, &(), left.min(one_call))
                        .await
                }
            };
            let is_final = matches!(status, Ok(_) | Err(RpcError::UnknownKind { .. }));
            if is_final || self.now() + RETRY_PAUSE >= until {
                return Ok(status?);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// Handles `QUORUM_STATUS`.
pub(crate) fn handle(node: &ClusterCoordinator) -> Result<Reply, RpcError> {
    Ok(QUORUM_STATUS.reply(&local_status(node)?))
}

fn local_status(node: &ClusterCoordinator) -> Result<QuorumStatus, RpcError> {
    let (own, raft) = (&node.context().own, node.context().rafts.metadata());
    let membership = raft.membership();
    let membership = membership.map_err(|error| RpcError::Refused(error.to_string()))?;
    let status = raft.status();
    if status.state != RaftState::Leader {
        let text = format!("{} is not the controller", own.name);
        return Err(RpcError::Refused(text));
    }
    let progress = |member: &Member| {
        let raft_id = member.raft_id;
        let (matched, silent_for) = if raft_id == own.raft_id {
            (status.last_log, Some(Duration::ZERO))
        } else {
            // Cap the member's progress at the leader's last entry. The status may be older than
            // the membership, and no member is ahead of the leader.
            let matched = membership.matched.get(&raft_id).copied();
            let silent_for = membership.silent_for.get(&raft_id).copied();
            (matched.min(status.last_log), silent_for)
        };
        QuorumMember {
            raft_id,
            is_voter: !membership.learners.iter().any(|m| m.raft_id == raft_id),
            matched,
            silent_for,
        }
    };
    Ok(QuorumStatus {
        leader: own.raft_id,
        term: status.term,
        committed: status.committed,
        members: membership.members().map(progress).collect(),
    })
}
