//! Decides which Raft messages may pass between this node and a peer, so that a node on an older
//! copy of its data directory cannot vote or lead as if it had lost nothing.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

use rivven_core_types::{
    BoxFuture, NodeName, PeerRpc, RaftGroupId, RpcError, RpcKind, RpcRequest, RpcResponse,
};
use rivven_raft_store::raft_group_of;

use crate::raft::registry::{GROUP_COUNT, index_of};
use crate::recovery::quorum_record::is_exclusion;
use crate::sync::lock;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Inbound,
    Outbound,
}

/// How this node takes part in one Raft group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) enum Access {
    #[default]
    Closed,
    /// The node votes for this peer and accepts its entries, but does not campaign.
    Follow(NodeName),
    Open,
}

/// How a restored node takes part in a Raft group that it has left. It never votes there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Outside {
    Closed,
    /// The node is about to become a member again, and accepts entries.
    Joining,
}

/// Filters Raft messages by group and peer. At first it lets none pass.
#[derive(Debug, Default)]
pub(super) struct Gate {
    pub(super) access: [Access; GROUP_COUNT],
    /// Restricts `access` further.
    pub(super) outside: [Option<Outside>; GROUP_COUNT],
    /// The voters that have not yet compared generations with this process.
    pub(super) unchecked: BTreeSet<NodeName>,
    /// The peers whose requests have been refused. They take this node for a member of their cluster.
    pub(super) refused: BTreeSet<NodeName>,
    /// Set while the node does not know with whom it must compare generations. No Raft message passes.
    pub(super) awaits_voters: bool,
    /// A peer that reported that the cluster was recovered from a lost quorum without this node.
    /// Once this is set, no Raft message passes.
    pub(super) excluded_by: Option<NodeName>,
}

impl Gate {
    pub(super) fn set_all(&mut self, access: &Access) {
        self.access.fill(access.clone());
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_shut() && self.access.iter().all(|access| *access == Access::Open)
    }

    const fn is_shut(&self) -> bool {
        self.awaits_voters || self.excluded_by.is_some()
    }

    fn admits(&self, peer: &NodeName, group: RaftGroupId, kind: RpcKind, way: Direction) -> bool {
        let is_election = matches!(
            kind,
            RpcKind::RAFT_VOTE | RpcKind::RAFT_PRE_VOTE | RpcKind::RAFT_TRANSFER
        );
        let is_kept_outside = self.outside[index_of(group)]
            .is_some_and(|outside| outside == Outside::Closed || is_election);
        match &self.access[index_of(group)] {
            _ if self.is_shut() || is_kept_outside => false,
            Access::Closed => false,
            Access::Open => !self.unchecked.contains(peer),
            Access::Follow(trusted) if trusted != peer => false,
            // A leadership transfer would start a campaign.
            Access::Follow(_) if way == Direction::Inbound => kind != RpcKind::RAFT_TRANSFER,
            Access::Follow(_) => matches!(kind, RpcKind::RAFT_READ_INDEX | RpcKind::RAFT_HISTORY),
        }
    }
}

/// The filter for Raft messages, shared by the Raft nodes, the request router and the task that
/// compares generations.
#[derive(Debug, Clone, Default)]
pub(crate) struct SharedGate(Arc<Mutex<Gate>>);

impl SharedGate {
    pub(super) fn lock(&self) -> MutexGuard<'_, Gate> {
        lock(&self.0)
    }

    pub(crate) fn is_open(&self) -> bool {
        self.lock().is_open()
    }

    /// Closes the gate permanently if `peer` rejected a request because a recovery excluded this
    /// node.
    pub(super) fn note_failure(&self, peer: &NodeName, error: &RpcError) {
        if is_exclusion(error) {
            self.lock().excluded_by = Some(peer.clone());
        }
    }

    /// Rejects a Raft request that may not pass.
    pub(crate) fn check(
        &self,
        peer: &NodeName,
        request: &RpcRequest,
        way: Direction,
    ) -> Result<(), RpcError> {
        let group = raft_group_of(request)?;
        let mut gate = self.lock();
        if gate.admits(peer, group, request.kind, way) {
            return Ok(());
        }
        if way == Direction::Inbound {
            gate.refused.insert(peer.clone());
        }
        let text = "the node has not yet confirmed that its data directory is current";
        Err(RpcError::Refused(text.to_owned()))
    }
}

/// The network that the Raft nodes use. It refuses the outgoing requests that `gate` does not let
/// pass.
pub(crate) struct GatedRpc {
    pub(crate) gate: SharedGate,
    pub(crate) rpc: Arc<dyn PeerRpc>,
}

impl PeerRpc for GatedRpc {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        if let Err(refused) = self.gate.check(peer, &request, Direction::Outbound) {
            return Box::pin(std::future::ready(Err(refused)));
        }
        let call = self.rpc.call(peer, request);
        let (gate, peer) = (self.gate.clone(), peer.clone());
        Box::pin(async move { call.await.inspect_err(|e| gate.note_failure(&peer, e)) })
    }
}

#[cfg(test)]
mod tests {
    use super::Direction::{Inbound, Outbound};
    use super::*;

    #[test]
    fn a_stale_node_follows_one_peer_and_never_campaigns() {
        let [a, b] = ["a", "b"].map(|name| NodeName::new(name).unwrap());
        let mut gate = Gate::default();
        gate.access[0] = Access::Follow(a.clone());
        let admits = |peer, kind, way| gate.admits(peer, RaftGroupId::METADATA, kind, way);
        assert!(admits(&a, RpcKind::RAFT_VOTE, Inbound));
        assert!(admits(&a, RpcKind::RAFT_APPEND, Inbound));
        assert!(!admits(&b, RpcKind::RAFT_VOTE, Inbound));
        assert!(!admits(&b, RpcKind::RAFT_APPEND, Inbound));
        assert!(!admits(&a, RpcKind::RAFT_TRANSFER, Inbound));
        assert!(!admits(&a, RpcKind::RAFT_PRE_VOTE, Outbound));
        assert!(!gate.admits(&a, RaftGroupId::GROUPS, RpcKind::RAFT_APPEND, Inbound));

        gate.set_all(&Access::Open);
        gate.unchecked.insert(b.clone());
        for way in [Inbound, Outbound] {
            assert!(gate.admits(&a, RaftGroupId::GROUPS, RpcKind::RAFT_VOTE, way));
            assert!(!gate.admits(&b, RaftGroupId::GROUPS, RpcKind::RAFT_VOTE, way));
        }
    }

    #[test]
    fn a_node_never_votes_in_a_group_that_it_has_left() {
        let peer = NodeName::new("a").unwrap();
        let mut gate = Gate::default();
        gate.set_all(&Access::Open);
        for (outside, accepts_entries) in [(Outside::Closed, false), (Outside::Joining, true)] {
            gate.outside[1] = Some(outside);
            let admits = |group, kind| gate.admits(&peer, group, kind, Inbound);
            assert_eq!(
                admits(RaftGroupId::GROUPS, RpcKind::RAFT_APPEND),
                accepts_entries
            );
            assert!(!admits(RaftGroupId::GROUPS, RpcKind::RAFT_VOTE));
            assert!(admits(RaftGroupId::METADATA, RpcKind::RAFT_VOTE));
            assert!(gate.is_open());
        }
    }
}
