//! Operator requests that list and remove nodes and move the controller.

use std::path::PathBuf;
use std::time::Duration;

use rivven_core_types::{LogIndex, NodeName, Reply, RpcError, RpcKind, RpcRequest};
use rivven_raft_store::RaftStoreError;
use rivven_swim::{MemberState, Membership};

use crate::error::CoordinatorError;
use crate::membership::listing::{self, ClusterNode};
use crate::messages::{RemoveTarget, TransferReply};
use crate::node::ClusterCoordinator;
use crate::peers::{Codec, Method};

/// Timeout of the call that forwards a transfer to the controller.
const TRANSFER_DEADLINE: Duration = Duration::from_secs(2);
const TRANSFER: Method<NodeName, TransferReply> =
    Method::new(RpcKind::CLUSTER_TRANSFER, Codec::META, Codec::META);

impl ClusterCoordinator {
    /// The SWIM failure detector. `None` in standalone mode and until the node belongs to a
    /// cluster. Its view is only a hint: the metadata decides which brokers are active.
    pub fn membership(&self) -> Option<Membership> {
        self.detector().swim()
    }

    /// Whether `node` seems to run: it is this node, or SWIM knows it and has not declared it dead.
    pub fn seems_alive(&self, node: &NodeName) -> bool {
        let state = self.membership().and_then(|swim| swim.state_of(node));
        node == self.context().name()
            || matches!(state, Some(MemberState::Alive | MemberState::Suspect))
    }

    /// The absolute path of the directory that holds this node's partition logs.
    pub fn log_dir(&self) -> PathBuf {
        let dir = self.config().data_dir.join("logs");
        std::path::absolute(&dir).unwrap_or(dir)
    }

    /// Lists every node that is a Raft member or has ever registered, sorted by name, according to
    /// this node's metadata.
    ///
    /// # Errors
    /// [`CoordinatorError::RaftStore`] while the Raft core is not running.
    pub fn nodes(&self) -> Result<Vec<ClusterNode>, CoordinatorError> {
        let context = self.context();
        let membership = context.rafts.metadata().membership()?;
        let status = context.rafts.metadata().status();
        let last_log = status.last_log.unwrap_or(LogIndex::new(0));
        let state = context.state.current();
        Ok(listing::list(
            &state,
            &membership,
            status.leader.as_ref(),
            last_log,
        ))
    }

    /// Removes a node permanently: its incarnation can never rejoin. Any node accepts this call. If
    /// the node is a voter, a learner replaces it if there is one. Its replicas stay assigned to
    /// it, out of sync, until they are reassigned or a new incarnation of the same name has copied
    /// them from their leaders.
    ///
    /// # Errors
    /// - [`CoordinatorError::Rejected`]: the node is active and holds replicas, or it holds the
    ///   only copy of a partition and `accept_loss` is false. Nothing changed.
    /// - [`CoordinatorError::InvalidRequest`]: no node has this name. Nothing changed.
    /// - [`CoordinatorError::Rpc`]: the removal did not finish within `deadline`. It may still
    ///   complete, and retrying is safe.
    pub async fn remove_node(
        &self,
        name: NodeName,
        accept_loss: bool,
        deadline: Duration,
    ) -> Result<(), CoordinatorError> {
        let target = RemoveTarget { name, accept_loss };
        self.members().remove(target, deadline).await
    }

    /// Transfers the leadership of the metadata Raft group, and so the controller role, to the
    /// voter `to`. Any node accepts this call. Returns once the controller has started the transfer.
    ///
    /// # Errors
    /// - [`CoordinatorError::RaftStore`]: `to` is not a voter, no controller is known, or the
    ///   controller (which the error names) runs a build that takes no forwarded transfer. Nothing
    ///   changed.
    /// - [`CoordinatorError::Rpc`]: the controller did not confirm the start. Retrying is safe.
    pub async fn transfer_controller(&self, to: &NodeName) -> Result<(), CoordinatorError> {
        let raft = self.context().rafts.metadata();
        let leader = match raft.leader() {
            Some((leader, _)) if leader != *self.context().name() => leader,
            _ => return Ok(raft.transfer_leadership(to).await?),
        };
        let deadline = self.config().raft.deadline(TRANSFER_DEADLINE);
        match TRANSFER
            .call(&*self.context().rpc(), &leader, to, deadline)
            .await
        {
            Ok(TransferReply::Started) => Ok(()),
            Ok(TransferReply::NotAVoter) => Err(RaftStoreError::UnknownMember(to.clone()).into()),
            Err(RpcError::UnknownKind { .. }) => {
                let leader = Some(leader);
                Err(RaftStoreError::NotLeader { leader }.into())
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Handles `CLUSTER_TRANSFER`. It never forwards the request again.
pub(crate) fn handle_transfer(
    node: ClusterCoordinator,
    request: &RpcRequest,
) -> Result<Reply, RpcError> {
    let to = TRANSFER.read(request)?;
    Ok(TRANSFER.reply_later(async move {
        let raft = node.context().rafts.metadata();
        match raft.transfer_leadership(&to).await {
            Ok(()) => Ok(TransferReply::Started),
            Err(RaftStoreError::UnknownMember(_)) => Ok(TransferReply::NotAVoter),
            Err(error) => Err(RpcError::Refused(error.to_string())),
        }
    }))
}
