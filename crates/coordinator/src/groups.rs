//! Runs the group coordinator on the leader of Raft group 1, which stores the consumer groups.
//!
//! `leadership` and `lookup` serve every coordinator on that Raft group. A further one implements
//! `Role`, and is passed to `GroupService::share_with`.

pub(crate) mod budget;
mod catalog;
mod leadership;
mod lookup;
pub(crate) mod state_machine;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use rivven_consumer_groups::{
    ConsumerCoordinator, Group, GroupConfig, GroupError, GroupOffsets, GroupPhase, GroupPorts,
    GroupsState, GroupsWatch, MemberRequest, MemberResponse, PreparedOffsets, Request, Response,
    TopicCatalog,
};
use rivven_core_types::{BoxFuture, Clock, Entropy, NodeName, PeerRpc, ProposeError, Reply, Term};
use rivven_raft_store::{RaftHandle, RaftStatus};

use crate::raft::state_watch::StateWatch;
use catalog::Catalog;
use leadership::Leadership;
pub(crate) use leadership::Role;
use lookup::{ASK_DEADLINE, LeaderLookup};

/// The consumer group service of a node. Clones refer to the same service.
#[derive(Debug, Clone)]
pub struct GroupService {
    raft: RaftHandle,
    coordinator: ConsumerCoordinator,
    state: GroupsWatch,
    topics: StateWatch,
    entropy: DebugEntropy,
    leadership: Leadership,
    lookup: LeaderLookup,
}

/// A source of entropy that implements `Debug`.
#[derive(Clone)]
struct DebugEntropy(Arc<dyn Entropy>);

impl std::fmt::Debug for DebugEntropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Entropy")
    }
}

impl GroupService {
    pub(crate) fn new(
        own_name: NodeName,
        raft: RaftHandle,
        state: GroupsWatch,
        topics: StateWatch,
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        config: GroupConfig,
    ) -> Self {
        let ports = GroupPorts {
            proposer: Arc::new(raft.clone()),
            state: state.clone(),
            topics: Arc::new(Catalog(topics.clone())),
            clock,
        };
        let coordinator = ConsumerCoordinator::new(config, ports);
        let leadership = Leadership::new(raft.clone(), vec![Arc::new(coordinator.clone())]);
        Self {
            lookup: LeaderLookup::new(own_name, leadership.clone(), topics.clone()),
            leadership,
            raft,
            coordinator,
            state,
            topics,
            entropy: DebugEntropy(entropy),
        }
    }

    /// Lets another coordinator lead and resign with this one. `size` is that of all other state that
    /// counts against the same limit. Call it before the service is cloned.
    pub(crate) fn share_with(&mut self, other: Arc<dyn Role>, size: Arc<AtomicUsize>) {
        self.coordinator.share_state_limit(size);
        self.leadership = self.leadership.with_role(other);
        self.lookup.leadership = self.leadership.clone();
    }

    /// The term in which this node is the coordinator. Waits briefly for an election.
    pub(crate) async fn leading_term(&self) -> Option<Term> {
        self.leadership.term().await
    }

    /// The scope of a job that runs while this node is the coordinator.
    #[cfg(any(feature = "mirror", feature = "tiered-log"))]
    pub(crate) fn terms(&self) -> crate::jobs::Scope {
        crate::jobs::Scope::Terms(self.leadership.leading.subscribe())
    }

    pub(crate) fn prepare_offsets(
        &self,
        offsets: GroupOffsets,
    ) -> Result<PreparedOffsets, GroupError> {
        self.coordinator.prepare_offsets(offsets)
    }

    pub(crate) fn set_max_state_bytes(&self, bytes: usize) {
        self.coordinator.set_max_state_bytes(bytes);
    }

    /// This node's view of Raft group 1, which stores the consumer groups.
    pub fn raft_status(&self) -> RaftStatus {
        self.raft.status()
    }

    /// The hash of the applied group state. It is equal on nodes that have applied the same index.
    pub fn state_hash(&self) -> u64 {
        self.state.current().hash()
    }

    /// The latest group state that this node has applied. It may be stale; [`GroupService::read`]
    /// returns the current state.
    pub fn applied_state(&self) -> Arc<GroupsState> {
        self.state.current()
    }

    /// Random bytes for a new member's id.
    pub fn random_id(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        self.entropy.0.fill(&mut bytes);
        bytes
    }

    /// Whether this node is the group coordinator.
    pub fn is_coordinator(&self) -> bool {
        self.coordinator.is_leading()
    }

    /// Handles a request if this node is the group coordinator. While a coordinator is being
    /// elected or is loading, the request waits briefly. Otherwise the request is queued before
    /// this function returns, without the future being polled. Requests are handled in the order of
    /// the calls.
    pub fn call(&self, request: Request) -> BoxFuture<'static, Response> {
        if !self.leadership.is_pending() {
            return Box::pin(self.coordinator.call(request));
        }
        let refusal = request.refusal(GroupError::NotCoordinator);
        let response = Box::pin(self.coordinator.call_when_leading(request));
        Box::pin(self.leadership.clone().if_elected(response, refusal))
    }

    /// Handles a request of an in-process consumer. Waits briefly for an election, as [`Self::call`] does.
    pub(crate) async fn serve(&self, request: MemberRequest) -> MemberResponse {
        if !request.reads_offsets() {
            self.leadership.wait_until_ready().await;
        } else if let Err(error) = self.read().await {
            return MemberResponse::refused(error);
        }
        self.coordinator.serve(request).await
    }

    /// Returns the group state, including everything committed before this call. Only the
    /// coordinator can do this.
    ///
    /// # Errors
    /// [`GroupError::NotCoordinator`] on other nodes. [`GroupError::LoadInProgress`] if no quorum
    /// confirmed in time that this node is the coordinator.
    pub async fn read(&self) -> Result<Arc<GroupsState>, GroupError> {
        match self.leadership.read_barrier().await {
            Ok(()) => Ok(self.state.current()),
            Err(ProposeError::NotLeader { .. }) => Err(GroupError::NotCoordinator),
            Err(_) => Err(GroupError::LoadInProgress),
        }
    }

    /// Like [`Self::read`], but another voter asks the leaders for their read indexes.
    pub(crate) async fn read_on_voter(
        &self,
        metadata: &RaftHandle,
    ) -> Result<Arc<GroupsState>, GroupError> {
        match self.read().await {
            Err(GroupError::NotCoordinator) if self.leadership.follower_barrier(metadata).await => {
                Ok(self.state.current())
            }
            read => read,
        }
    }

    /// The state of a group as reported to its members.
    pub fn phase(&self, group: &Group) -> GroupPhase {
        self.coordinator.phase(group)
    }

    /// The topics in this node's metadata.
    pub fn catalog(&self) -> impl TopicCatalog + use<> {
        Catalog(self.topics.clone())
    }

    /// Lengthens the deadline for asking peers, if they are far away.
    pub(crate) fn with_timing(mut self, timing: &crate::RaftTiming) -> Self {
        self.lookup.ask_deadline = timing.deadline(ASK_DEADLINE);
        self
    }

    /// The name of the group coordinator. Waits briefly if an election is in progress.
    pub(crate) async fn find_coordinator(
        &self,
        metadata: &RaftStatus,
        rpc: &Arc<dyn PeerRpc>,
    ) -> Option<NodeName> {
        self.lookup.find(metadata, rpc).await
    }

    /// Handles `GROUP_LEADER`.
    pub(crate) fn handle_leader_query(&self) -> Reply {
        self.lookup.handle_leader_query()
    }

    /// Runs the coordinator and tracks Raft leadership until the caller aborts it.
    pub(crate) async fn run(self, metadata: RaftHandle) {
        tokio::join!(
            self.coordinator.run(),
            self.leadership.follow(&metadata),
            self.leadership.resign_without_quorum()
        );
    }

    /// Stops acting as the coordinator.
    pub(crate) fn resign(&self) {
        self.leadership.resign();
    }

    /// Initializes Raft group 1 unless a voter already has. The controller calls this.
    pub(crate) async fn form(&self, metadata: &RaftStatus, rpc: &Arc<dyn PeerRpc>) {
        self.lookup.form(metadata, rpc).await;
    }
}

impl Role for ConsumerCoordinator {
    fn lead(&self, term: Term) {
        let groups = self.state().group_count();
        tracing::info!(%term, groups, "this node is the group coordinator");
        crate::metrics::GROUPS_COORDINATOR_ELECTIONS
            .get()
            .increment(1);
        Self::lead(self);
    }

    fn resign(&self) {
        Self::resign(self);
    }

    fn is_leading(&self) -> bool {
        Self::is_leading(self)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex as SyncMutex;
    use std::time::Duration;

    use bytes::Bytes;
    use futures_util::future::join_all;
    use rivven_core_types::test_util::{ManualClock, SeededEntropy};
    use rivven_core_types::{Address, BrokerId, RaftGroupId, RaftNodeId, RpcResponse};
    use rivven_metadata::Command;
    use rivven_raft_store::Member;
    use tokio::time::Instant;

    use super::leadership::CONFIRM_DEADLINE;
    use super::lookup::LEADER_CACHE_TTL;
    use super::*;
    use crate::messages::GroupLeaderReply;
    use crate::peers;
    use crate::tests::builds::Builds;
    use crate::tests::lone_node::{LoneNode, peers};

    fn name(n: u8) -> NodeName {
        NodeName::new(format!("node-{n}")).unwrap()
    }

    /// The metadata group with the voters 1 to 3.
    fn metadata() -> RaftStatus {
        let member = |n: u8| Member {
            raft_id: RaftNodeId::new(u64::from(n)),
            name: name(n),
            address: Address::new("127.0.0.1", 1).unwrap(),
        };
        RaftStatus {
            voters: (1..=3).map(member).collect(),
            ..RaftStatus::default()
        }
    }

    /// In a large cluster most brokers are not voters, and many clients ask at once.
    #[tokio::test(start_paused = true)]
    async fn callers_share_one_question_to_the_voters() {
        let node = LoneNode::outsider().await;
        let mut builds = Builds::new();
        for n in 1..=9 {
            builds.register(n, 1, 1);
            let broker = BrokerId::new(i32::from(n));
            let node_epoch = builds.state().broker(broker).unwrap().node_epoch;
            builds.apply(&Command::UnfenceBroker { broker, node_epoch });
        }
        node.state.publish(Arc::new(builds.state().clone()));
        let groups = GroupService::new(
            name(9),
            node.raft.handle(),
            GroupsWatch::default(),
            node.state.clone(),
            Arc::new(ManualClock::default()),
            Arc::new(SeededEntropy::new(1)),
            GroupConfig::default(),
        );
        // The first voter hangs, the second knows no coordinator.
        let asked: Arc<SyncMutex<Vec<NodeName>>> = Arc::default();
        let seen = Arc::clone(&asked);
        let rpc = peers(move |peer, request| {
            seen.lock().unwrap().push(peer.clone());
            let (hangs, leader) = (*peer == name(1), (*peer == name(3)).then(|| name(3)));
            let meta = peers::encode(&GroupLeaderReply {
                leader,
                formed: true,
            });
            Box::pin(async move {
                let delay = if hangs {
                    request.deadline
                } else {
                    Duration::from_millis(1)
                };
                tokio::time::sleep(delay).await;
                Ok(RpcResponse {
                    meta: meta?,
                    body: Bytes::new(),
                })
            })
        });
        let metadata = metadata();
        let find = || groups.find_coordinator(&metadata, &rpc);
        let count = || asked.lock().unwrap().len();

        let started = Instant::now();
        let found = join_all((0..100).map(|_| find())).await;
        assert!(found.iter().all(|found| *found == Some(name(3))));
        assert!(
            started.elapsed() < ASK_DEADLINE,
            "no caller waits for the voter that hangs"
        );
        assert_eq!(*asked.lock().unwrap(), [name(1), name(2), name(3)]);
        assert_eq!((find().await, count()), (Some(name(3)), 3));
        tokio::time::advance(LEADER_CACHE_TTL).await;
        assert_eq!((find().await, count()), (Some(name(3)), 6));

        // Fencing the coordinator invalidates the cache.
        let broker = BrokerId::new(3);
        let node_epoch = builds.state().broker(broker).unwrap().node_epoch;
        builds.apply(&Command::FenceBroker { broker, node_epoch });
        node.state.publish(Arc::new(builds.state().clone()));
        tokio::time::advance(Duration::from_millis(1)).await;
        assert_eq!((find().await, count()), (Some(name(3)), 9));
    }

    /// Raft tells a former voter of no new leader, so its own view would stay stale forever.
    #[tokio::test(start_paused = true)]
    async fn a_former_voter_asks_the_voters_who_coordinates() {
        let node = LoneNode::controller().await;
        let groups = GroupService::new(
            name(9),
            node.raft.handle(),
            GroupsWatch::default(),
            node.state.clone(),
            Arc::new(ManualClock::default()),
            Arc::new(SeededEntropy::new(1)),
            GroupConfig::default(),
        );
        assert!(groups.raft_status().leader.is_some());
        let rpc = peers(|_, _| {
            let meta = peers::encode(&GroupLeaderReply {
                leader: Some(name(3)),
                formed: true,
            });
            Box::pin(async move {
                Ok(RpcResponse {
                    meta: meta?,
                    body: Bytes::new(),
                })
            })
        });
        let found = groups.find_coordinator(&metadata(), &rpc).await;
        assert_eq!(found, Some(name(3)));
    }

    /// Whether the Raft leader of the groups becomes the coordinator while it has this view of the
    /// metadata.
    async fn coordinates_with(metadata: &LoneNode) -> bool {
        let state = GroupsWatch::default();
        let machine = rivven_consumer_groups::GroupsStateMachine::new(state.publisher());
        let (raft, _scope) = LoneNode::raft(RaftGroupId::GROUPS, true, Box::new(machine)).await;
        let groups = GroupService::new(
            name(1),
            raft.handle(),
            state,
            metadata.state.clone(),
            Arc::new(ManualClock::default()),
            Arc::new(SeededEntropy::new(1)),
            GroupConfig::default(),
        );
        let running = groups.clone().run(metadata.raft.handle());
        let ended = tokio::time::timeout(CONFIRM_DEADLINE * 5, running).await;
        assert!(ended.is_err(), "it runs until it is aborted");
        groups.is_coordinator()
    }

    /// Topics that the node has not applied yet would appear deleted.
    #[tokio::test(start_paused = true)]
    async fn a_node_coordinates_only_with_current_metadata() {
        assert!(coordinates_with(&LoneNode::controller().await).await);
        assert!(!coordinates_with(&LoneNode::outsider().await).await);
    }

    #[tokio::test(start_paused = true)]
    #[ignore = "runs in cargo xtask soak planted"]
    async fn the_planted_coordination_with_old_topics_is_found() {
        let _planted = rivven_core_types::plant("coordinator.lead-groups-with-old-topics").unwrap();
        assert!(coordinates_with(&LoneNode::outsider().await).await);
    }
}
