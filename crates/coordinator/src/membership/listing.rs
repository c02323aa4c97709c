//! Lists the nodes of a cluster for operators.

use rivven_core_types::{
    Arrange as _, BrokerId, FencedState, Incarnation, LogIndex, NodeName, RaftNodeId,
};
use rivven_metadata::ClusterState;
use rivven_raft_store::{Member, RaftMembership};

/// A node's role in the metadata Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberRole {
    /// The leader, which is the controller.
    Leader,
    /// A follower that votes.
    Voter,
    /// A member that replicates the metadata but does not vote.
    Learner,
    /// Not a member: the node was removed or has not joined yet.
    None,
}

/// A node of the cluster, as listed by [`crate::ClusterCoordinator::nodes`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterNode {
    /// The node's name.
    pub name: NodeName,
    /// The node's Raft id.
    pub raft_id: RaftNodeId,
    /// The node's role in the metadata Raft group.
    pub role: MemberRole,
    /// The broker id and state, once the node has registered.
    pub broker: Option<(BrokerId, FencedState)>,
    /// The random id that its data directory got when it was created. Known once the node has
    /// registered.
    pub incarnation: Option<Incarnation>,
    /// The address at which peers reach the node.
    pub address: rivven_core_types::Address,
    /// The number of replicas assigned to the node, and how many of them are leaders.
    pub replicas: (usize, usize),
    /// How many entries its metadata log lags behind the leader's. Only the controller knows this.
    pub behind: Option<u64>,
}

/// Lists every Raft member and every broker that has ever registered, sorted by name.
pub(crate) fn list(
    state: &ClusterState,
    membership: &RaftMembership,
    leader: Option<&NodeName>,
    last_log: LogIndex,
) -> Vec<ClusterNode> {
    let role = |member: &Member, is_voter: bool| match (is_voter, leader) {
        (true, Some(leader)) if *leader == member.name => MemberRole::Leader,
        (true, _) => MemberRole::Voter,
        (false, _) => MemberRole::Learner,
    };
    let voters = membership.voters.iter().chain(&membership.outgoing);
    let members = voters
        .map(|m| (m, role(m, true)))
        .chain(membership.learners.iter().map(|m| (m, role(m, false))));
    let mut nodes: Vec<ClusterNode> = members
        .map(|(member, role)| {
            let record = state.broker_by_raft_id(member.raft_id);
            let matched = membership.matched.get(&member.raft_id);
            ClusterNode {
                name: member.name.clone(),
                raft_id: member.raft_id,
                role,
                broker: record.map(|r| (r.id, r.state)),
                incarnation: record.map(|r| r.incarnation),
                address: record
                    .map_or(&member.address, |r| &r.info.cluster_addr)
                    .clone(),
                replicas: record.map_or((0, 0), |r| replicas(state, r.id)),
                behind: matched.map(|at| last_log.get().saturating_sub(at.get())),
            }
        })
        .collect();
    let others = state
        .brokers()
        .filter(|r| !membership.members().any(|m| m.raft_id == r.raft_id));
    nodes.extend(others.map(|record| ClusterNode {
        name: record.info.name.clone(),
        raft_id: record.raft_id,
        role: MemberRole::None,
        broker: Some((record.id, record.state)),
        incarnation: Some(record.incarnation),
        address: record.info.cluster_addr.clone(),
        replicas: replicas(state, record.id),
        behind: None,
    }));
    nodes.arrange_by(|a, b| (&a.name, a.raft_id).cmp(&(&b.name, b.raft_id)));
    nodes
}

fn replicas(state: &ClusterState, broker: BrokerId) -> (usize, usize) {
    let leads = |p: &&rivven_core_types::PartitionState| p.leader == Some(broker);
    let held = state.partitions_of(broker).count();
    (held, state.partitions_of(broker).filter(leads).count())
}
