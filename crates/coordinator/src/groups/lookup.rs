//! Finds the node that leads Raft group 1, and forms that group if no voter has it yet.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use rivven_core_types::{NodeName, PeerRpc, Reply, RpcKind};
use rivven_metadata::BrokerRecord;
use rivven_raft_store::RaftStatus;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::leadership::Leadership;
use crate::messages::GroupLeaderReply;
use crate::peers::{Codec, Method};
use crate::raft::state_watch::StateWatch;

/// Timeout for asking a peer which node is the coordinator.
pub(super) const ASK_DEADLINE: Duration = Duration::from_millis(500);

/// How long the group coordinator's name, as reported by peers, is cached. The entry expires early
/// if that broker is fenced.
pub(super) const LEADER_CACHE_TTL: Duration = Duration::from_secs(1);
const GROUP_LEADER: Method<(), GroupLeaderReply> =
    Method::new(RpcKind::GROUP_LEADER, Codec::EMPTY, Codec::META);

/// Finds the coordinator. Clones share one cache.
#[derive(Debug, Clone)]
pub(super) struct LeaderLookup {
    own_name: NodeName,
    pub(super) leadership: Leadership,
    topics: StateWatch,
    cached: Arc<Mutex<Option<CachedLeader>>>,
    pub(super) ask_deadline: Duration,
}

/// The coordinator that peers last reported.
#[derive(Debug)]
struct CachedLeader {
    at: Instant,
    leader: Option<NodeName>,
}

impl LeaderLookup {
    pub(super) fn new(own_name: NodeName, leadership: Leadership, topics: StateWatch) -> Self {
        Self {
            own_name,
            leadership,
            topics,
            cached: Arc::default(),
            ask_deadline: ASK_DEADLINE,
        }
    }

    /// The name of the group coordinator. Waits briefly if an election is in progress.
    pub(super) async fn find(
        &self,
        metadata: &RaftStatus,
        rpc: &Arc<dyn PeerRpc>,
    ) -> Option<NodeName> {
        // Only voters trust their own view of the leader. A former voter no longer learns of new
        // leaders and still remembers the last one.
        if metadata.voters.iter().any(|v| v.name == self.own_name) {
            self.leadership.wait_until_ready().await;
            if let Some(leader) = self.leader() {
                return Some(leader);
            }
        }
        let asked = Instant::now();
        let mut cached = self.cached.lock().await;
        let state = self.topics.current();
        let holds = |cached: &CachedLeader| {
            let broker = cached.leader.as_ref().and_then(|l| state.broker_by_name(l));
            let is_good = broker.is_some_and(BrokerRecord::is_active);
            // A caller that waited for another caller's lookup uses its result, even a negative
            // one.
            cached.at >= asked || is_good && cached.at.elapsed() < LEADER_CACHE_TTL
        };
        if !cached.as_ref().is_some_and(holds) {
            let leader = self.ask_voters(metadata, rpc).await;
            let at = Instant::now();
            *cached = Some(CachedLeader { at, leader });
        }
        cached.as_ref()?.leader.clone()
    }

    /// The group coordinator, as far as this node knows. A partitioned Raft leader still reports
    /// itself as leader, so this node names itself only while it is acting as the coordinator.
    fn leader(&self) -> Option<NodeName> {
        let leader = self.leadership.raft.status().leader;
        leader.filter(|leader| *leader != self.own_name || self.leadership.is_coordinator())
    }

    /// Asks the voters of the metadata group for the group coordinator. Only they are members of
    /// the Raft group that stores the consumer groups.
    async fn ask_voters(&self, metadata: &RaftStatus, rpc: &Arc<dyn PeerRpc>) -> Option<NodeName> {
        let others = metadata.voters.iter().filter(|v| v.name != self.own_name);
        let mut replies: FuturesUnordered<_> = others
            .map(|v| GROUP_LEADER.call(&**rpc, &v.name, &(), self.ask_deadline))
            .collect();
        while let Some(reply) = replies.next().await {
            if let Some(leader) = reply.ok().and_then(|reply| reply.leader) {
                return Some(leader);
            }
        }
        None
    }

    /// Handles `GROUP_LEADER`.
    pub(super) fn handle_leader_query(&self) -> Reply {
        let leader = self.leader();
        let formed = self.leadership.raft.is_initialized();
        GROUP_LEADER.reply(&GroupLeaderReply { leader, formed })
    }

    /// Initializes Raft group 1, which stores the consumer groups, on the voters of the metadata
    /// group, unless a voter has already initialized it. The controller calls this. It covers
    /// clusters created before consumer groups existed, and clusters whose formation was
    /// interrupted. Every voter is asked first, so that a new voter does not form a second Raft
    /// group beside the one that is about to add it.
    pub(super) async fn form(&self, metadata: &RaftStatus, rpc: &Arc<dyn PeerRpc>) {
        if self.leadership.raft.is_initialized() || metadata.voters.is_empty() {
            return;
        }
        let others = metadata.voters.iter().filter(|v| v.name != self.own_name);
        for voter in others {
            match GROUP_LEADER
                .call(&**rpc, &voter.name, &(), self.ask_deadline)
                .await
            {
                Ok(reply) if !reply.formed => {}
                _ => return,
            }
        }
        match self
            .leadership
            .raft
            .initialize(metadata.voters.clone())
            .await
        {
            Ok(()) => tracing::info!("consumer groups formed"),
            Err(error) => tracing::warn!(%error, "cannot form the consumer groups yet"),
        }
    }
}
