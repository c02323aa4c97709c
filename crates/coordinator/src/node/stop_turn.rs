//! Lets nodes that are told to stop take turns, so that no partition falls below its min ISR and
//! the metadata Raft group keeps its majority.
//!
//! The metadata shows a stop only once it has begun, which is too late for two nodes that decide at
//! the same time. So a node first records that it goes, and then asks its peers what they intend.
//! Of two nodes that do this, at least one learns of the other.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use rivven_core_types::{
    BrokerId, FencedState, Gather as _, NodeEpoch, NodeName, PartitionState, Reply, RpcError,
    RpcKind,
};
use rivven_metadata::{BrokerRecord, ClusterState};
use serde::{Deserialize, Serialize};

use super::ClusterCoordinator;
use crate::controller::layout::is_staying;
use crate::controller::names::Names;
use crate::membership::listing::MemberRole;
use crate::peers::{Codec, Method};
use crate::sync::lock;

/// Timeout of the question to one peer.
const ASK_DEADLINE: Duration = Duration::from_secs(2);
/// The shortest pause between two attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// What each broker id adds to the pause, so that two nodes do not collide again.
const PAUSE_PER_ID: Duration = Duration::from_millis(20);
/// The number of different pauses.
const PAUSES: u32 = 32;
const STOP_INTENT: Method<(), IntentReply> =
    Method::new(RpcKind::STOP_INTENT, Codec::META, Codec::META);

/// What a process intends to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Intent {
    /// It was not told to stop.
    #[default]
    Stays,
    /// It was told to stop, and will ask its peers again before it does.
    Waits,
    /// It may stop at any moment.
    Goes,
}

/// The response to `STOP_INTENT`.
#[derive(Debug, Serialize, Deserialize)]
struct IntentReply {
    intent: Intent,
    /// The registration of this process. An ISR may still name an earlier one.
    node_epoch: Option<NodeEpoch>,
}

/// Sets the node's intent when [`StopTurn::wait`] ends or is cancelled.
struct Farewell<'a>(&'a Mutex<Intent>, Intent);

impl Drop for Farewell<'_> {
    fn drop(&mut self) {
        *lock(self.0) = self.1;
    }
}

/// The cluster could not spare a node in time. Its peers no longer count on it all the same.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{reason}")]
#[non_exhaustive]
pub struct StillNeeded {
    reason: String,
}

/// Decides when a node can be spared. Call [`Self::wait`] before [`ClusterCoordinator::shutdown`].
#[derive(Debug)]
#[non_exhaustive]
pub struct StopTurn<'a>(&'a ClusterCoordinator);

impl<'a> StopTurn<'a> {
    /// The turn of `node`.
    pub const fn of(node: &'a ClusterCoordinator) -> Self {
        Self(node)
    }

    /// Waits until every partition keeps its min ISR without this node, and the metadata Raft group
    /// keeps its majority. Where that needs every replica or voter, it waits until all others are
    /// there. It returns at once if all running nodes are stopping.
    ///
    /// The node keeps serving meanwhile. Afterwards its peers no longer count on it, so stop it. If
    /// the call is cancelled, they count on it again.
    ///
    /// # Errors
    /// The node was still needed after `limit`.
    pub async fn wait(self, limit: Duration) -> Result<(), StillNeeded> {
        let mut farewell = Farewell(self.intent(), Intent::Stays);
        let mut logged = None;
        let turn = async {
            // Peers never count on a process that has not registered.
            while let Some(own) = self.0.session().local {
                let Err(need) = self.attempt(own.id).await else {
                    return;
                };
                if logged.as_ref() != Some(&need) {
                    tracing::info!(reason = need, "waiting until this node can be spared");
                    logged = Some(need);
                }
                let rank = own.id.get().unsigned_abs() % PAUSES;
                tokio::time::sleep(PAUSE + PAUSE_PER_ID * rank).await;
            }
        };
        let outcome = tokio::time::timeout(limit, turn).await;
        farewell.1 = Intent::Goes;
        drop(farewell);
        outcome.map_err(|_| StillNeeded {
            reason: logged.unwrap_or_else(|| "its peers have not responded".to_owned()),
        })
    }

    /// The first check keeps a node that cannot go from holding up the others.
    async fn attempt(&self, own: BrokerId) -> Result<(), String> {
        self.intend(Intent::Waits);
        self.check(own).await?;
        self.intend(Intent::Goes);
        let checked = self.check(own).await;
        checked.inspect_err(|_| self.intend(Intent::Waits))
    }

    fn intend(&self, intent: Intent) {
        *lock(self.intent()) = intent;
    }

    fn intent(&self) -> &Mutex<Intent> {
        &self.0.inner.stop_intent
    }

    async fn check(&self, own: BrokerId) -> Result<(), String> {
        let before = self.0.cluster_state();
        let is_peer = |peer: &&BrokerRecord| peer.id != own && peer.state != FencedState::Removed;
        let ask = async |peer: &BrokerRecord| (peer.id, self.ask(peer).await);
        let replies = join_all(before.brokers().filter(is_peer).map(ask)).await;

        let (state, has_controller) = (self.0.cluster_state(), self.0.health().has_controller);
        let may_stay = |(id, reply): &(BrokerId, Option<IntentReply>)| match reply {
            Some(reply) => reply.intent == Intent::Stays,
            None => has_controller && state.is_active(*id),
        };
        if !replies.iter().any(may_stay) {
            return Ok(());
        }
        let remains = |(id, reply): &(BrokerId, Option<IntentReply>)| {
            let (peer, reply) = state.broker(*id).zip(reply.as_ref())?;
            let is_current = peer.is_active() && reply.node_epoch == Some(peer.node_epoch);
            (is_current && reply.intent != Intent::Goes).then_some(*id)
        };
        let remaining: BTreeSet<BrokerId> = replies.iter().filter_map(remains).gather();
        check_partitions(&state, own, &remaining)?;
        self.check_voters(self.0.context().name(), &remaining)
    }

    /// Says why the cluster cannot spare `broker`, if all brokers in maintenance stop too.
    pub(crate) fn check_maintenance(
        &self,
        state: &ClusterState,
        broker: &BrokerRecord,
    ) -> Result<(), String> {
        let staying = state.brokers().filter(|it| is_staying(state, it));
        let remaining = staying.map(|it| it.id).gather();
        check_partitions(state, broker.id, &remaining)?;
        check_moves(state, broker.id, &remaining)?;
        self.check_voters(&broker.info.name, &remaining)
    }

    async fn ask(&self, peer: &BrokerRecord) -> Option<IntentReply> {
        let deadline = self.0.config().raft.deadline(ASK_DEADLINE);
        let rpc = self.0.context().rpc();
        match STOP_INTENT
            .call(&*rpc, &peer.info.name, &(), deadline)
            .await
        {
            // An older build takes no turns, so only the metadata shows that it stops.
            Err(RpcError::UnknownKind { .. }) => Some(IntentReply {
                intent: Intent::Stays,
                node_epoch: Some(peer.node_epoch),
            }),
            reply => reply.ok(),
        }
    }

    fn check_voters(&self, own: &NodeName, remaining: &BTreeSet<BrokerId>) -> Result<(), String> {
        let mut voters = self.0.nodes().map_err(|error| error.to_string())?;
        voters.retain(|node| matches!(node.role, MemberRole::Leader | MemberRole::Voter));
        if voters.iter().all(|voter| voter.name != *own) {
            return Ok(());
        }
        let brokers = voters.iter().filter_map(|voter| voter.broker);
        let left = brokers.filter(|(id, _)| remaining.contains(id)).count();
        let needed = (voters.len() / 2 + 1).min(voters.len() - 1);
        match left >= needed {
            true => Ok(()),
            false => Err(format!(
                "the Raft quorum would keep {left} of {needed} voters"
            )),
        }
    }
}

fn check_partitions(
    state: &ClusterState,
    own: BrokerId,
    remaining: &BTreeSet<BrokerId>,
) -> Result<(), String> {
    for partition in state.partitions_of(own).filter(|p| p.isr.contains(&own)) {
        let in_sync = partition.isr.iter();
        let left = in_sync.filter(|id| remaining.contains(id)).count();
        let needed = needed_replicas(state, partition);
        if left < needed {
            let topic = state.topic_by_id(&partition.id.topic);
            let topic = topic.map_or("", |topic| topic.name.as_str());
            let index = partition.id.index;
            return Err(format!(
                "{topic}-{index} would keep {left} of {needed} in-sync replicas"
            ));
        }
    }
    Ok(())
}

/// A running move may end before the broker stops.
fn check_moves(
    state: &ClusterState,
    own: BrokerId,
    remaining: &BTreeSet<BrokerId>,
) -> Result<(), String> {
    for partition in state.partitions_of(own) {
        if let Some(moving) = state.reassignment(&partition.id)
            && moving.target.contains(&own)
        {
            let left = moving
                .target
                .iter()
                .filter(|id| remaining.contains(id))
                .count();
            if left < partition.effective_min_isr().min(moving.target.len() - 1) {
                return Err(format!(
                    "{} is moving to replicas that need it",
                    Names(state).partition(&partition.id)
                ));
            }
        }
    }
    Ok(())
}

/// The min ISR, or one less than the replication factor if no replica could ever be spared.
fn needed_replicas(state: &ClusterState, partition: &PartitionState) -> usize {
    let moving = state.reassignment(&partition.id);
    let replicas = moving.map_or(&partition.replicas, |moving| &moving.original);
    (partition.effective_min_isr()).min(replicas.len().saturating_sub(1))
}

/// Handles `STOP_INTENT`.
pub(crate) fn handle(node: &ClusterCoordinator) -> Reply {
    let intent = match node.lifecycle().is_leaving() {
        true => Intent::Goes,
        false => *lock(StopTurn::of(node).intent()),
    };
    let node_epoch = node.session().local.map(|local| local.node_epoch);
    STOP_INTENT.reply(&IntentReply { intent, node_epoch })
}
