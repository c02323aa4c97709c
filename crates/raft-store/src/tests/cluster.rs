//! Three nodes on a paused clock.

mod distance;
mod failover;
mod histories;
mod snapshots;

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver as _;
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{
    ApplyStop, CommittedEntry, FrozenState, LogIndex, NodeName, ProposeError, Proposer,
    RaftGroupId, RestoreError, Rng, StateMachine, Vfs, plant,
};

use super::support::{DEADLINE, NAMES, Net, TestNode, form_three};
use crate::{KvCommand, NodeScope, RaftNodeConfig, RaftNodeOptions, RaftState};

struct Cluster {
    net: Net,
    nodes: BTreeMap<NodeName, TestNode>,
    edit: fn(&mut RaftNodeConfig, &mut RaftNodeOptions),
    acked: BTreeMap<u32, u32>,
    next: u32,
}

impl Cluster {
    async fn form(edit: fn(&mut RaftNodeConfig, &mut RaftNodeOptions)) -> Self {
        Self::form_on(Net::default(), edit).await
    }

    async fn form_on(net: Net, edit: fn(&mut RaftNodeConfig, &mut RaftNodeOptions)) -> Self {
        let nodes = form_three(&net, edit).await;
        Self {
            net,
            nodes,
            edit,
            acked: BTreeMap::new(),
            next: 0,
        }
    }

    /// The running nodes other than `node`, by name.
    fn others(&self, node: &NodeName) -> Vec<NodeName> {
        self.nodes.keys().filter(|n| *n != node).cloned().collect()
    }

    /// Waits for a leader with a quorum, other than `not`.
    async fn leader(&self, not: Option<&NodeName>) -> NodeName {
        let find = async {
            loop {
                for (name, node) in self.nodes.iter().filter(|(n, _)| Some(*n) != not) {
                    let election = node.handle().context().config.election_timeout_min_ms;
                    let wait = std::time::Duration::from_millis(500.max(2 * election));
                    let leads = node.handle().is_leader();
                    if leads && node.handle().read_barrier(wait).await.is_ok() {
                        return name.clone();
                    }
                }
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(DEADLINE, find)
            .await
            .expect("a leader within the deadline")
    }

    /// Writes through `node`, and records the acknowledged writes.
    async fn write(&mut self, node: &NodeName, count: u32) {
        for _ in 0..count {
            let (key, value) = (self.next, self.next * 7);
            self.next += 1;
            let command = KvCommand::put(key.to_le_bytes().to_vec(), value.to_le_bytes().to_vec());
            let proposal = self.nodes[node].handle().propose(
                RaftGroupId::METADATA,
                command.encode().unwrap(),
                DEADLINE,
            );
            if proposal.await.is_ok() {
                self.acked.insert(key, value);
            }
        }
    }

    /// Waits until at most `most` entries are left in `node`'s log.
    async fn wait_for_purge(&self, node: &NodeName, most: u64) {
        let shared = self.nodes[node].node.shared_for_tests();
        let instance = shared.instance.load_full().unwrap();
        let mut metrics = instance.raft.metrics();
        let purge = async {
            loop {
                let (last, purged) = {
                    let metrics = metrics.borrow_watched();
                    let purged = metrics.purged.map_or(0, |id| id.index);
                    (metrics.last_log_index.unwrap(), purged)
                };
                if last - purged <= most {
                    return;
                }
                metrics.changed().await.unwrap();
            }
        };
        tokio::time::timeout(DEADLINE, purge)
            .await
            .expect("the log is purged");
    }

    async fn power_loss(&mut self, name: &NodeName, seed: u64) -> MemVfs {
        self.net.detach(name);
        let node = self.nodes.remove(name).unwrap();
        node.scope.crash();
        let vfs = node.vfs.lose_power(&mut Rng::new(seed));
        drop(node);
        vfs
    }

    /// `kill -9`.
    fn kill(&self, name: &NodeName) {
        self.nodes[name].scope.crash();
    }

    /// Starts a killed node again.
    async fn restart_killed(&mut self, name: &NodeName) {
        self.net.detach(name);
        let vfs = self.nodes.remove(name).unwrap().vfs.restart_process();
        self.restart(name, vfs).await;
    }

    async fn restart(&mut self, name: &NodeName, vfs: MemVfs) {
        let node = TestNode::start(&self.net, name.as_str(), vfs, self.edit)
            .await
            .unwrap();
        self.nodes.insert(name.clone(), node);
    }

    /// Checks that every node has every acknowledged write, and that all states are equal.
    async fn check(&self) {
        let leader = self.leader(None).await;
        let index = self.nodes[&leader]
            .handle()
            .read_barrier(DEADLINE)
            .await
            .unwrap();
        let mut hashes = Vec::new();
        for node in self.nodes.values() {
            node.handle().wait_applied(index, DEADLINE).await.unwrap();
            for (key, value) in &self.acked {
                let found = node.kv.get(&key.to_le_bytes());
                let expected = Bytes::copy_from_slice(&value.to_le_bytes());
                assert_eq!(found, Some(expected), "key {key} on {}", node.name);
            }
            hashes.push(node.handle().state_hash().unwrap());
        }
        assert!(hashes.windows(2).all(|w| w[0] == w[1]), "{hashes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_acknowledged_command_is_lost_when_leaders_lose_power() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    for seed in 0..4 {
        let leader = cluster.leader(None).await;
        cluster.write(&leader, 20).await;
        let term = cluster.nodes[&leader].handle().status().term;
        let vfs = cluster.power_loss(&leader, seed).await;
        let next = cluster.leader(None).await;
        assert_ne!(next, leader);
        assert!(cluster.nodes[&next].handle().status().term > term);
        cluster.write(&next, 20).await;
        cluster.restart(&leader, vfs).await;
        cluster.check().await;
    }
    assert_eq!(cluster.acked.len(), 160);
    let names: Vec<_> = cluster.nodes.keys().cloned().collect();
    let mut disks = Vec::new();
    for (seed, name) in (10..).zip(&names) {
        disks.push(cluster.power_loss(name, seed).await);
    }
    for (name, vfs) in names.iter().zip(disks) {
        cluster.restart(name, vfs).await;
    }
    cluster.check().await;
}

/// The message part of a request is limited to 64 KiB, so entries travel in the body.
#[tokio::test(start_paused = true)]
async fn the_longest_command_reaches_every_node() {
    let net = Net::default();
    let mut nodes = Vec::new();
    for (seed, name) in (1..).zip(NAMES) {
        let scope = NodeScope::new(seed);
        let node = TestNode::start_machine(
            &net,
            name,
            MemVfs::new(),
            scope,
            |_, _| {},
            |_| Box::new(Stateless),
        );
        nodes.push(node.await.unwrap());
    }
    let leader = nodes[0].handle();
    let voters = nodes.iter().map(|n| n.voter.clone()).collect();
    leader.initialize(voters).await.unwrap();
    let leads = |s: &crate::RaftStatus| s.state == RaftState::Leader;
    let led = leader.wait_status(DEADLINE, "the leadership", leads);
    led.await.unwrap();
    leader.read_barrier(DEADLINE).await.unwrap();
    let long = Bytes::from(vec![1; rivven_core_types::limits::MAX_COMMAND_BYTES]);
    let done = leader
        .propose(RaftGroupId::METADATA, long, DEADLINE)
        .await
        .unwrap();
    for node in &nodes {
        let applied = node.handle().wait_applied(done.index, DEADLINE).await;
        applied.unwrap();
    }
}

/// A state machine that accepts any command and has no state.
struct Stateless;

impl FrozenState for Stateless {
    fn write_to(&self, _: &mut dyn Write) -> io::Result<()> {
        Ok(())
    }
}

impl StateMachine for Stateless {
    fn apply(&mut self, batch: &[CommittedEntry]) -> Result<Vec<Bytes>, ApplyStop> {
        Ok(vec![Bytes::new(); batch.len()])
    }

    fn freeze(&self) -> Arc<dyn FrozenState> {
        Arc::new(Self)
    }

    fn restore(&self, _: &mut dyn Read) -> Result<Box<dyn StateMachine>, RestoreError> {
        Ok(Box::new(Self))
    }

    fn hash(&self) -> u64 {
        0
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_names_the_leader_and_an_isolated_leader_acks_nothing() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    let leader = cluster.leader(None).await;
    cluster.write(&leader, 3).await;
    let others = cluster.others(&leader);
    let command = KvCommand::put("k", "v").encode().unwrap();
    let refused = ProposeError::NotLeader {
        leader: Some(leader.clone()),
    };
    for other in &others {
        let handle = cluster.nodes[other].handle();
        let knows = |s: &crate::RaftStatus| s.leader.as_ref() == Some(&leader);
        handle
            .wait_status(DEADLINE, "the leader's name", knows)
            .await
            .unwrap();
        let outcome = handle
            .propose(RaftGroupId::METADATA, command.clone(), DEADLINE)
            .await;
        assert_eq!(outcome, Err(refused.clone()));
        // A follower can still read, by asking the leader for the read index.
        assert!(handle.read_barrier(DEADLINE).await.unwrap() > LogIndex::new(0));
    }
    cluster.net.isolate(&leader, &others);
    let handle = cluster.nodes[&leader].handle();
    let second = std::time::Duration::from_secs(1);
    let outcome = handle.propose(RaftGroupId::METADATA, command, second).await;
    assert!(outcome.is_err());
    assert!(handle.read_barrier(second).await.is_err());
    let next = cluster.leader(Some(&leader)).await;
    cluster.write(&next, 5).await;
    let term = cluster.nodes[&next].handle().status().term;
    cluster.net.heal();
    cluster.check().await;
    let now = cluster.nodes[&next].handle().status().term;
    assert_eq!(
        now, term,
        "pre-vote: a node that comes back does not unseat the leader"
    );
}

#[tokio::test(start_paused = true)]
async fn leadership_is_handed_over_on_request() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    let leader = cluster.leader(None).await;
    cluster.write(&leader, 5).await;
    let to = cluster.others(&leader).remove(0);
    let handle = cluster.nodes[&to].handle();
    assert!(
        handle.transfer_leadership(&leader).await.is_err(),
        "a follower cannot"
    );
    // On a transfer to itself, openraft would refuse writes until another node was elected.
    let own = cluster.nodes[&leader].handle();
    own.transfer_leadership(&leader).await.unwrap();
    cluster.write(&leader, 5).await;
    cluster.nodes[&leader]
        .handle()
        .transfer_leadership(&to)
        .await
        .unwrap();
    let leads = |s: &crate::RaftStatus| s.state == RaftState::Leader;
    handle
        .wait_status(DEADLINE, "the transfer", leads)
        .await
        .unwrap();
    assert_eq!(cluster.leader(None).await, to);
    cluster.write(&to, 5).await;
    assert_eq!(cluster.acked.len(), 15);
    cluster.check().await;
}

/// A wiped node has a new Raft id. It must not respond under the old one, which has voted.
#[tokio::test(start_paused = true)]
async fn a_wiped_node_does_not_respond_under_its_old_raft_id() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    let leader = cluster.leader(None).await;
    cluster.write(&leader, 5).await;
    let away = cluster.others(&leader).remove(0);
    let old = cluster.nodes[&away].voter.raft_id;
    cluster.power_loss(&away, 3).await;
    let edit = |_: &mut RaftNodeConfig, options: &mut RaftNodeOptions| {
        options.entropy = Arc::new(rivven_core_types::test_util::SeededEntropy::new(99));
    };
    let wiped = TestNode::start(&cluster.net, away.as_str(), MemVfs::new(), edit)
        .await
        .unwrap();
    assert_ne!(wiped.voter.raft_id, old);
    cluster.write(&leader, 20).await;
    assert_eq!(wiped.handle().status().state, RaftState::AwaitingMembers);
    assert_eq!(wiped.handle().status().last_log, None);
}
