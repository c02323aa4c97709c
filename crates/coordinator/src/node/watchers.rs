//! Background tasks that watch peer addresses, this node's membership and its Raft stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Address, FencedState, NodeName};
use rivven_metadata::ClusterState;
use rivven_raft_store::{RaftHandle, RaftState, RaftStatus};
use rivven_swim::MAX_SEEDS;

use super::Inner;
use crate::error::CoordinatorError;

/// How long a removed node that is not the Raft leader waits to be removed from the voters.
const RELEASE_DEADLINE: Duration = Duration::from_secs(10);

/// Passes peer addresses to the transport. They come from the members of the metadata Raft group
/// and from broker registrations, which take precedence. Only changes are passed on, so that a
/// stale entry does not overwrite an address that the transport has learned since.
pub(super) async fn follow_addresses(inner: Arc<Inner>) {
    let mut states = inner.state.subscribe();
    let mut status = inner.raft.watch_status();
    let mut previous = BTreeMap::new();
    loop {
        let mut addresses: BTreeMap<NodeName, Address> = {
            let status = status.borrow_and_update();
            let members = status.voters.iter().chain(&status.learners);
            members
                .map(|m| (m.name.clone(), m.address.clone()))
                .collect()
        };
        let state = Arc::clone(&states.borrow_and_update());
        // A removed broker's name may belong to a new member that has not registered yet.
        let brokers = state.brokers().filter(|b| b.state != FencedState::Removed);
        addresses.extend(brokers.map(|b| (b.info.name.clone(), b.info.cluster_addr.clone())));
        addresses.remove(&inner.config.node.name);
        for (name, address) in &addresses {
            if previous.get(name) != Some(address) {
                inner.network.rpc.add_peer(name.clone(), address.clone());
            }
        }
        previous = addresses;
        let changed = tokio::select! {
            biased;
            changed = states.changed() => changed.is_ok(),
            changed = status.changed() => changed.is_ok(),
        };
        if !changed {
            return;
        }
    }
}

/// Finds peers that have moved while this node was down.
pub(super) async fn rediscover_peers(inner: Arc<Inner>) {
    let is_in_session = || inner.session.borrow().is_active();
    inner.bootstrapper.rediscover_peers(is_in_session).await;
}

/// Reports a fatal error when this incarnation has been removed. The node learns that from its own
/// metadata or, while it has no session, from its peers.
pub(super) async fn watch_removal(inner: Arc<Inner>) {
    let own = &inner.bootstrapper.own;
    let mut states = inner.state.subscribe();
    let removed = async {
        loop {
            let state = Arc::clone(&states.borrow_and_update());
            let gone = state.broker_by_name(&own.name).is_some_and(|record| {
                record.incarnation == own.incarnation && record.state == FencedState::Removed
            });
            if gone || states.changed().await.is_err() {
                return gone;
            }
        }
    };
    let is_in_session = || inner.session.borrow().is_active();
    let error = tokio::select! {
        biased;
        gone = removed => {
            let (name, by) = (own.name.clone(), own.name.clone());
            if !gone {
                return;
            }
            // Keep running while this node is a voter: its vote may be needed to commit its own
            // removal.
            let is_free = |status: &RaftStatus| status.voters.iter().all(|v| v.raft_id != own.raft_id);
            for raft in [&inner.raft, &inner.groups_raft] {
                // The others may commit the removal without notifying this node, so the wait is
                // bounded. But they need this node while it is the leader.
                let release = || raft.wait_status(RELEASE_DEADLINE, "the release of its vote", is_free);
                while release().await.is_err() && raft.status().state == RaftState::Leader {}
            }
            CoordinatorError::Removed { name, by }
        }
        error = inner.bootstrapper.watch_removal(is_in_session) => error,
    };
    inner.failure.send_replace(Some(Arc::new(error)));
}

/// Exchanges data directory generations with the voters. Reports a fatal error if the node must not
/// run on its data directory.
pub(super) async fn watch_generations(inner: Arc<Inner>) {
    let exchange = async {
        let error = inner.generations.run().await;
        inner.failure.send_replace(Some(Arc::new(error)));
    };
    futures_util::future::join(inner.generations.check_voters(), exchange).await;
}

/// Reports a permanently failed Raft store as a fatal error, so that the node stops and another can
/// take over.
pub(super) async fn watch_raft(inner: Arc<Inner>, raft: RaftHandle) {
    let mut status = raft.watch_status();
    let failed = status
        .wait_for(|status| status.state == RaftState::Failed)
        .await;
    if let Ok(status) = failed {
        let reason = status.failure.unwrap_or_else(|| "unknown".to_owned());
        let error = rivven_core_types::ProposeError::Unavailable { reason };
        inner.failure.send_replace(Some(Arc::new(error.into())));
    }
}

/// The SWIM seeds: the configured members and, after a restart, the brokers in the replicated
/// metadata.
pub(super) fn seeds(inner: &Inner) -> Vec<Address> {
    let configured = inner.config.members.iter().map(|m| m.address.clone());
    seed_addresses(configured, &inner.state.current())
}

/// Skips removed brokers. The metadata keeps them forever, and they would crowd out the live ones.
fn seed_addresses(configured: impl Iterator<Item = Address>, state: &ClusterState) -> Vec<Address> {
    let remembered = state
        .brokers()
        .filter(|b| b.state != FencedState::Removed)
        .map(|b| b.info.cluster_addr.clone());
    let mut seeds: Vec<Address> = Vec::new();
    for address in configured.chain(remembered) {
        if seeds.len() < MAX_SEEDS && !seeds.contains(&address) {
            seeds.push(address);
        }
    }
    seeds
}

#[cfg(test)]
mod tests {
    use rivven_core_types::{
        BrokerId, ClusterId, CommittedEntry, Incarnation, LogDirId, LogIndex, NodeEpoch, NodeInfo,
        RaftNodeId, StateMachine, Term,
    };
    use rivven_metadata::{Command, MetadataStateMachine};

    use super::*;

    #[test]
    fn removed_brokers_are_no_seeds() {
        let address = |port: u32| -> Address { format!("127.0.0.1:{port}").parse().unwrap() };
        let register = |n: u8| {
            let name = NodeName::new(format!("node-{n}")).unwrap();
            let incarnation = Incarnation::from_bytes([n; 16]);
            Command::RegisterBroker {
                raft_id: RaftNodeId::derive(&name, &incarnation),
                info: NodeInfo::new(name, address(1), address(100 + u32::from(n))),
                incarnation,
                log_dir: LogDirId::from_bytes([n; 16]),
                lossy: Vec::new(),
            }
        };
        let commands = [
            Command::FormCluster {
                cluster_id: ClusterId::from_bytes([1; 16]),
            },
            register(1),
            register(2),
            Command::RemoveBroker {
                broker: BrokerId::new(1),
                node_epoch: NodeEpoch::new(2),
                accept_loss: false,
            },
        ];
        let mut machine = MetadataStateMachine::new(Arc::new(|_| {}));
        for (index, command) in (1..).zip(&commands) {
            let entry = CommittedEntry {
                index: LogIndex::new(index),
                term: Term::new(1),
                command: command.encode().unwrap(),
            };
            machine.apply(&[entry]).unwrap();
        }
        let configured = [address(101 + 50)];
        let seeds = seed_addresses(configured.clone().into_iter(), machine.state());
        assert_eq!(seeds, [configured[0].clone(), address(102)]);
    }
}
