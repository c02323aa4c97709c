//! `REPLICA_STATE`: how standalone managers learn what a controller would otherwise tell them.
//!
//! A follower reports its identity and its log position. The leader registers it as a replica and
//! responds with the partition's state, which includes the leader epoch. Both sides then apply an
//! ordinary [`MetadataUpdate`], and records travel through the ordinary fetch protocol.
//!
//! Each follower process needs a higher node epoch than its predecessor, so that the leader
//! discards the old progress and session (KIP-903). The follower picks the epoch, and the leader
//! rejects one that an earlier process has used.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rivven_core_types::limits::MAX_BROKERS;
use rivven_core_types::{
    BrokerId, Entropy, Gather as _, LeaderEpoch, NodeEpoch, NodeName, Offset, OsEntropy,
    PartitionId, PartitionState, PeerIdentity, Reply, RpcError, RpcRequest,
};
use serde::{Deserialize, Serialize};

use super::ReplicationManager;
use super::network;
use crate::driver::api::{LocalBroker, MetadataUpdate};
use crate::driver::command::Command;
use crate::error::ReplicationError;

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct StateReport {
    pub(crate) partition: PartitionId,
    /// The broker that the follower expects at the other end.
    pub(crate) leader: BrokerId,
    pub(crate) follower: BrokerId,
    pub(crate) boot_id: u64,
    pub(crate) node_epoch: NodeEpoch,
    pub(crate) last_epoch: Option<LeaderEpoch>,
    pub(crate) high_watermark: Offset,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum StateResponse {
    Accepted(PartitionState),
    /// An earlier process of the follower used this node epoch; the follower must exceed it.
    EpochTaken(NodeEpoch),
}

#[derive(Debug)]
struct Peer {
    name: NodeName,
    /// The random id of the peer's current process; `None` until the peer reports as a follower.
    boot_id: Option<u64>,
    node_epoch: NodeEpoch,
}

/// The metadata that a standalone manager keeps in place of a controller.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    peers: BTreeMap<BrokerId, Peer>,
    boot_id: Option<u64>,
    pub(crate) node_epoch: NodeEpoch,
    /// For each followed partition, how often `FollowerFetcher::run` was called. Only the latest
    /// call keeps running.
    pub(crate) runs: BTreeMap<PartitionId, u64>,
    /// Whether the peers or this node's epoch have changed since they were last passed to the
    /// shards. It stays set if `apply` is cancelled.
    pub(crate) is_dirty: bool,
}

impl Peers {
    /// A random number that distinguishes this run of the manager from earlier and later ones.
    pub(crate) fn boot_id(&mut self) -> u64 {
        *self.boot_id.get_or_insert_with(|| OsEntropy.next_u64())
    }

    /// Adds a peer. Ids and names must match one to one, or one node could count as two replicas.
    pub(crate) fn add(&mut self, broker: BrokerId, name: &NodeName) -> Result<(), String> {
        let conflicts = |(id, peer): &(&BrokerId, &Peer)| (**id == broker) != (peer.name == *name);
        if let Some((id, peer)) = self.peers.iter().find(conflicts) {
            let known = &peer.name;
            return Err(format!(
                "broker {broker} cannot be node {name}: broker {id} is node {known}"
            ));
        }
        if self.peers.contains_key(&broker) {
            return Ok(());
        }
        if self.peers.len() >= MAX_BROKERS {
            return Err(format!("there are already {MAX_BROKERS} brokers"));
        }
        let peer = Peer {
            name: name.clone(),
            boot_id: None,
            node_epoch: NodeEpoch::default(),
        };
        self.peers.insert(broker, peer);
        self.is_dirty = true;
        Ok(())
    }

    /// Passes the peers, and `record` if there is one, to the shards and fetch loops.
    pub(crate) async fn apply(
        &mut self,
        manager: &ReplicationManager,
        record: Option<PartitionState>,
    ) -> Result<(), ReplicationError> {
        if !self.is_dirty && record.is_none() {
            return Ok(());
        }
        self.is_dirty = true;
        let entry = |(id, peer): (&BrokerId, &Peer)| (*id, (peer.name.clone(), peer.node_epoch));
        let update = MetadataUpdate {
            local: LocalBroker {
                id: manager.node_id(),
                node_epoch: self.node_epoch,
            },
            brokers: self.peers.iter().map(entry).gather(),
            ineligible: BTreeSet::new(),
            changed: record.into_iter().map(Arc::new).collect(),
            log_configs: BTreeMap::new(),
            removed: Vec::new(),
        };
        manager.apply(update).await?;
        self.is_dirty = false;
        Ok(())
    }
}

/// Handles a follower's `REPLICA_STATE` request on the leader.
pub(crate) fn handle(manager: &ReplicationManager, peer: &PeerIdentity, rpc: &RpcRequest) -> Reply {
    let report = match network::decode(&rpc.body) {
        Ok(report) => report,
        Err(error) => return Reply::Now(Err(error)),
    };
    let (manager, name) = (manager.clone(), peer.name.clone());
    Reply::Later(Box::pin(async move {
        let response = accept(&manager, &name, report).await;
        network::encode(&response.map_err(RpcError::Refused)?)
    }))
}

async fn accept(
    manager: &ReplicationManager,
    name: &NodeName,
    report: StateReport,
) -> Result<StateResponse, String> {
    let (me, follower) = (manager.node_id(), report.follower);
    if report.leader != me || follower == me {
        let leader = report.leader;
        return Err(format!(
            "broker {follower} asked for leader {leader}, and this is broker {me}"
        ));
    }
    {
        let mut peers = manager.inner.peers.lock().await;
        peers.add(follower, name)?;
        if let Some(known) = peers.peers.get_mut(&follower) {
            let is_same_process = known.boot_id == Some(report.boot_id);
            if report.node_epoch > known.node_epoch {
                (known.boot_id, known.node_epoch) = (Some(report.boot_id), report.node_epoch);
                peers.is_dirty = true;
            } else if !is_same_process {
                return Ok(StateResponse::EpochTaken(known.node_epoch));
            }
        }
        let applied = peers.apply(manager, None).await;
        applied.map_err(|error| error.to_string())?;
    }
    let admit = |reply| Command::AdmitFollower {
        partition: report.partition,
        follower,
        last_epoch: report.last_epoch,
        high_watermark: report.high_watermark,
        reply,
    };
    let record = manager.ask(report.partition, admit).await;
    record
        .map(StateResponse::Accepted)
        .map_err(|error| error.to_string())
}
