//! Measures this node's syncs, its waits for a CPU and its round trips to its peers.

use std::time::Duration;

use futures_util::future::{join, join_all};
use rivven_core_types::{Ailment, BrokerId, RpcKind};
use rivven_metadata::{BrokerRecord, ClusterState, MetadataLevel};

use crate::node::ClusterCoordinator;
use crate::peers::{Codec, Method};
use crate::sync::lock;

/// The time between two samples, unless heartbeats are rare.
const INTERVAL: Duration = Duration::from_millis(500);

/// A node pings this many nodes on each side of it, in the order of their broker ids.
const NEIGHBORS: usize = 4;

/// The shortest timeout of a ping. A ping that fails counts as that long.
const PING_DEADLINE: Duration = Duration::from_secs(1);

/// Runs on the data runtime, whose delays are those of the records.
pub(crate) async fn measure(node: ClusterCoordinator) {
    join(sample(&node), ping_peers(&node)).await;
}

async fn sample(node: &ClusterCoordinator) {
    let interval = node.config().session.paced(INTERVAL);
    loop {
        let slept = node.now();
        tokio::time::sleep(interval).await;
        let now = node.now();
        let cpu_wait = now.since(slept).saturating_sub(interval);
        crate::metrics::CPU_WAIT_SECONDS.get().record(cpu_wait);
        let waits = node
            .replicas()
            .manager()
            .map(|manager| manager.take_waits());
        let (waits, state) = (waits.unwrap_or_default(), node.cluster_state());
        // A fast round is no sample, or an idle node would set the standard for those that sync.
        let append =
            Some(waits.append).filter(|wait| *wait >= state.balancer_options().slow_latency);
        let mut measured = lock(&node.inner.balancer.measurements);
        measured.cpu_waits.add(now, Some(cpu_wait));
        measured.syncs.add(now, waits.sync.max(append));
        let is_copying = state.reassignments().next().is_some();
        measured.waited_for_follower(now, waits.follower, is_copying);
    }
}

async fn ping_peers(node: &ClusterCoordinator) {
    let interval = node.config().session.paced(INTERVAL);
    loop {
        let (state, session) = (node.cluster_state(), node.session());
        // A node that is cut off as a whole is fenced, and its samples would outlast that.
        let may_ping = session.is_active() && state.level() >= MetadataLevel::ELEVENTH;
        let own = session.local.filter(|_| may_ping);
        let peers = own.map_or_else(Vec::new, |own| neighbors(&state, own.id));
        let deadline =
            PING_DEADLINE.max(4 * crate::load::settings(node.config(), &state).slow_round_trip);
        let pings = join_all(peers.iter().map(|peer| ping(node, peer, deadline)));
        let (times, ()) = join(pings, tokio::time::sleep(interval)).await;

        let mut measured = lock(&node.inner.balancer.measurements);
        let mut known = std::mem::take(&mut measured.pings);
        for (peer, time) in peers.iter().zip(times) {
            let key = (peer.id, peer.node_epoch);
            let mut recent = known.remove(&key).unwrap_or_default();
            recent.add(node.now(), Some(time));
            measured.pings.insert(key, recent);
            let name = peer.info.name.to_string();
            crate::metrics::PEER_ROUND_TRIP_SECONDS
                .with([name])
                .record(time);
        }
    }
}

/// The active brokers next to `own`. In a cluster of up to nine, they are all the others.
fn neighbors(state: &ClusterState, own: BrokerId) -> Vec<&BrokerRecord> {
    let mut ring: Vec<_> = state
        .brokers()
        .filter(|b| b.is_active() && b.id != own)
        .collect();
    let before = ring.partition_point(|broker| broker.id < own);
    ring.rotate_left(before);
    if ring.len() > 2 * NEIGHBORS {
        ring.drain(NEIGHBORS..ring.len() - NEIGHBORS);
    }
    ring
}

/// It avoids the lane of records, where it would make a healthy node look slow whenever its link is busy.
pub(crate) const PEER_PING: Method<(), ()> =
    Method::new(RpcKind::PEER_PING, Codec::EMPTY, Codec::META);

async fn ping(node: &ClusterCoordinator, peer: &BrokerRecord, deadline: Duration) -> Duration {
    let sent = node.now();
    let rpc = node.context().rpc();
    let has_starved = node
        .cluster_state()
        .slow_brokers()
        .any(|slow| slow == (peer.id, Ailment::Replication));
    let response = if has_starved {
        super::feeding::fetch_sample(node, &peer.info.name, deadline).await
    } else {
        PEER_PING.call(&*rpc, &peer.info.name, &(), deadline).await
    };
    if response.is_err() {
        // Without this wait, a node that has just died would look slow before it is fenced.
        tokio::time::sleep(deadline.saturating_sub(node.now().since(sent))).await;
    }
    node.now().since(sent)
}
