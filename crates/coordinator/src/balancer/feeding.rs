//! Lets a leader give way if it cannot feed its followers, as with a wrong MTU, before they leave the ISR.
//!
//! Its followers must all be well, and get large messages from another node. The controller then demotes it. It stays
//! demoted until its peers get a large message from it too.

use std::marker::PhantomData;
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use rivven_core_types::{Lane, LeaderEpoch, NodeName, PartitionId, Rng, RpcError};
use rivven_isr::ReplicaRole;

use super::{Request, method};
use crate::load::starvation::{Followers, Suspicion};
use crate::node::ClusterCoordinator;
use crate::sync::lock;

/// More than a jumbo frame holds, and less than TCP sends in its first round trip.
const SAMPLE_BYTES: usize = 12 << 10;
const SAMPLE_DEADLINE: Duration = Duration::from_secs(1);
const CALL_DEADLINE: Duration = Duration::from_secs(2);
/// The most nodes from which a follower fetches a sample. One of them is enough.
const SAMPLED_PEERS: usize = 3;

/// Runs until the node stops.
pub(crate) async fn run(node: ClusterCoordinator) {
    loop {
        let Suspicion {
            followers,
            mut hold,
        } = node.inner.balancer.starvation.next().await;
        tokio::select! {
            biased;
            () = hold.closed() => {}
            _ = give_way(&node, followers) => {}
        }
    }
}

/// Returns `None` if this node is not to blame, or cannot tell the controller. Its calls avoid the lanes on which a
/// large message may be stuck.
async fn give_way(node: &ClusterCoordinator, followers: Followers) -> Option<()> {
    let context = node.context();
    let rpc = context.rpc();
    let deadline = node.config().raft.deadline(CALL_DEADLINE);
    let state = node.cluster_state();
    if followers.len() == 1 {
        // The fault may lie between the two alone, so a third node must see it too.
        let mut peers = state
            .brokers()
            .filter(|it| it.is_active() && it.info.name != *context.name());
        let witness = peers.find(|it| !followers.contains_key(&it.id) && !state.is_slow(it.id))?;
        let request = Request::GetsSample(PhantomData);
        let asked = method::<bool>(PhantomData).on(Lane::Control).call(
            &*rpc,
            &witness.info.name,
            &request,
            deadline,
        );
        if asked.await.ok()? {
            return None;
        }
    }
    let mut questions = Vec::new();
    for (follower, (partition, epoch)) in followers {
        let name = &state.broker(follower)?.info.name;
        let request = Request::FollowsWell(partition, epoch, PhantomData);
        questions.push(
            method::<bool>(PhantomData)
                .on(Lane::Control)
                .call(&*rpc, name, &request, deadline),
        );
    }
    if !join_all(questions)
        .await
        .iter()
        .all(|answer| matches!(answer, Ok(true)))
    {
        return None;
    }

    tracing::warn!(
        "the followers get no records from this node, although they are well; giving way"
    );
    let (controller, _) = context.rafts.metadata().leader()?;
    if controller == *context.name() {
        note(node, &controller);
    } else {
        let request = Request::Starves(PhantomData);
        method::<()>(PhantomData)
            .on(Lane::Control)
            .call(&*rpc, &controller, &request, deadline)
            .await
            .ok()?;
    }
    let own = node.session().local?.id;
    let mut states = node.watch_cluster_state();
    while !states.borrow_and_update().is_slow(own) {
        states.changed().await.ok()?;
    }
    Some(())
}

/// On the controller: the next round of the triage demotes this leader.
pub(super) fn note(node: &ClusterCoordinator, leader: &NodeName) {
    if let Some(broker) = node.cluster_state().broker_by_name(leader) {
        lock(&node.inner.balancer.loads).starving.insert(broker.id);
    }
}

/// Whether nothing on this node explains why it lags behind `leader` in this partition.
pub(super) async fn follows_well(
    node: &ClusterCoordinator,
    leader: &NodeName,
    partition: PartitionId,
    epoch: LeaderEpoch,
) -> bool {
    let state = node.cluster_state();
    let replication = node.replicas().manager().filter(|it| it.takes_records());
    let status = replication.and_then(|it| it.status(partition));
    let is_following =
        status.is_some_and(|it| it.role == ReplicaRole::Follower && it.leader_epoch == epoch);
    let wait = {
        let measured = lock(&node.inner.balancer.measurements);
        measured.sync(node.now()).max(measured.cpu_wait())
    };
    if !is_following || wait >= Some(state.balancer_options().slow_latency) {
        return false;
    }
    let deadline = node.config().raft.deadline(SAMPLE_DEADLINE);
    let active = state
        .brokers()
        .filter(|it| it.is_active())
        .map(|it| &it.info.name);
    let others = active.filter(|name| *name != leader && *name != node.context().name());
    let samples = Vec::from_iter(
        others
            .take(SAMPLED_PEERS)
            .map(|peer| Box::pin(fetch_sample(node, peer, deadline))),
    );
    !samples.is_empty() && select_ok(samples).await.is_ok()
}

pub(super) async fn gets_sample(node: &ClusterCoordinator, leader: &NodeName) -> bool {
    let deadline = node.config().raft.deadline(SAMPLE_DEADLINE);
    fetch_sample(node, leader, deadline).await.is_ok()
}

/// Fetches a large message on the connection that carries the peer's records.
pub(super) async fn fetch_sample(
    node: &ClusterCoordinator,
    peer: &NodeName,
    deadline: Duration,
) -> Result<(), RpcError> {
    let rpc = node.context().rpc();
    let request = Request::Sample(PhantomData);
    method::<Vec<u8>>(PhantomData)
        .on(Lane::Bulk)
        .call(&*rpc, peer, &request, deadline)
        .await
        .map(drop)
}

/// Bytes that the transport cannot compress.
pub(super) fn sample() -> Vec<u8> {
    let mut rng = Rng::new(0);
    let bytes = std::iter::repeat_with(|| rng.next_u64().to_le_bytes());
    bytes.flatten().take(SAMPLE_BYTES).collect()
}
