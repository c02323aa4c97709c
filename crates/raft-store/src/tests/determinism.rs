//! The same seed gives the same run: every message has the same simulated time, order and bytes.
//! Safety does not depend on clocks.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{LogIndex, NodeName, Proposer, RaftGroupId, Rng};

use super::support::{DEADLINE, Net, TestNode, form_three};
use crate::{KvCommand, NodeScope, RaftHandle, RaftNodeConfig, RaftNodeOptions, RaftStatus};

const STEPS: usize = 12;
/// Deadline of a write or a read.
const REQUEST_DEADLINE: Duration = Duration::from_millis(400);

/// The result of a run.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    trace: Vec<u64>,
    acked: usize,
    terms: usize,
    power_losses: u64,
    installed: u64,
}

struct World {
    net: Net,
    nodes: BTreeMap<NodeName, TestNode>,
    rng: Rng,
    acked: BTreeMap<u64, u64>,
    acked_index: LogIndex,
    next: u64,
    power_losses: u64,
    bad_clocks: bool,
}

fn edit(config: &mut RaftNodeConfig, options: &mut RaftNodeOptions) {
    config.snapshot_threshold = 25;
    options.limits.logs_kept_behind_snapshot = 5;
    // Use few chunks, so that a transfer completes on a network that drops messages.
    options.limits.snapshot_chunk_bytes = 8000;
    options.limits.tail_cache_bytes = 1000;
}

impl World {
    async fn form(seed: u64, bad_clocks: bool) -> Self {
        let net = Net::disturbed(seed);
        let nodes = form_three(&net, edit).await;
        // The group depends on the first node alone until the others have the membership.
        for node in nodes.values() {
            let knows = |s: &RaftStatus| !s.voters.is_empty();
            let handle = node.handle();
            handle
                .wait_status(DEADLINE, "members", knows)
                .await
                .unwrap();
        }
        Self {
            net,
            nodes,
            rng: Rng::new(seed),
            acked: BTreeMap::new(),
            acked_index: LogIndex::new(0),
            next: 0,
            power_losses: 0,
            bad_clocks,
        }
    }

    fn any(&mut self) -> NodeName {
        let n = usize::try_from(self.rng.below(self.nodes.len() as u64)).unwrap();
        self.nodes.keys().nth(n).unwrap().clone()
    }

    /// Waits for a leader that passes a read barrier, and checks that its read index covers every
    /// acknowledged write.
    async fn leader(&self) -> NodeName {
        let find = async {
            loop {
                for (name, node) in &self.nodes {
                    if node.handle().is_leader()
                        && let Ok(index) = node.handle().read_barrier(REQUEST_DEADLINE).await
                    {
                        assert!(index >= self.acked_index, "a stale read on {name}");
                        return name.clone();
                    }
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let found = tokio::time::timeout(DEADLINE, find).await;
        found.unwrap_or_else(|_| {
            let known: Vec<_> = self.nodes.values().map(|n| n.handle().status()).collect();
            panic!("no leader within the deadline: {known:#?}")
        })
    }

    fn proposal(
        &mut self,
        handle: &RaftHandle,
    ) -> (u64, impl Future<Output = Option<LogIndex>> + use<>) {
        let key = self.next;
        self.next += 1;
        let command = KvCommand::put(key.to_le_bytes().to_vec(), (key * 7).to_le_bytes().to_vec());
        let command = command.encode().unwrap();
        let proposal = handle.propose(RaftGroupId::METADATA, command, REQUEST_DEADLINE);
        (key, async { proposal.await.ok().map(|done| done.index) })
    }

    fn acknowledged(&mut self, key: u64, index: Option<LogIndex>) {
        if let Some(index) = index {
            self.acked.insert(key, key * 7);
            self.acked_index = self.acked_index.max(index);
        }
    }

    async fn write(&mut self, count: u64) {
        let leader = self.leader().await;
        let handle = self.nodes[&leader].handle();
        for _ in 0..count {
            let (key, proposal) = self.proposal(&handle);
            let index = proposal.await;
            self.acknowledged(key, index);
        }
    }

    fn power_loss(&mut self, name: &NodeName) -> (MemVfs, NodeScope) {
        self.power_losses += 1;
        self.net.detach(name);
        let node = self.nodes.remove(name).unwrap();
        node.scope.crash();
        let vfs = node.vfs.lose_power(&mut self.rng);
        (vfs, node.scope.next_life())
    }

    async fn restart(&mut self, name: &NodeName, (vfs, scope): (MemVfs, NodeScope)) {
        let node = TestNode::start_as(&self.net, name.as_str(), vfs, scope, edit)
            .await
            .unwrap_or_else(|e| panic!("{name} does not start: {e}"));
        self.nodes.insert(name.clone(), node);
    }

    /// The leader loses power with a write in flight.
    async fn crash_leader(&mut self) {
        let leader = self.leader().await;
        let handle = self.nodes[&leader].handle();
        let (key, proposal) = self.proposal(&handle);
        let in_flight = tokio::spawn(proposal);
        tokio::time::sleep(Duration::from_millis(self.rng.below(12))).await;
        let machine = self.power_loss(&leader);
        let index = in_flight.await.unwrap();
        self.acknowledged(key, index);
        self.write(3).await;
        self.restart(&leader, machine).await;
    }

    async fn crash_any_for_long(&mut self) {
        let name = self.any();
        let machine = self.power_loss(&name);
        // Write more entries than openraft keeps, so that the node needs a snapshot.
        self.write(300).await;
        self.restart(&name, machine).await;
    }

    async fn crash_all(&mut self) {
        let names: Vec<_> = self.nodes.keys().cloned().collect();
        let mut machines = Vec::new();
        for name in &names {
            machines.push(self.power_loss(name));
        }
        for (name, machine) in names.iter().zip(machines) {
            self.restart(name, machine).await;
        }
    }

    async fn partition(&mut self) {
        let name = self.any();
        let others: Vec<_> = self.nodes.keys().filter(|n| **n != name).cloned().collect();
        self.net.isolate(&name, &others);
        let pause = 100 + self.rng.below(1500);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        self.write(5).await;
        self.net.heal();
    }

    fn disturb_clocks(&mut self) {
        for node in self.nodes.values() {
            let spread = i32::try_from(self.rng.below(20_001)).unwrap();
            node.scope.set_clock_rate_ppm(spread - 10_000);
            let by = Duration::from_millis(self.rng.below(501));
            match self.rng.below(3) {
                0 => node.scope.jump_clock(by),
                1 => node.scope.stall_clock(by),
                _ => {}
            }
        }
    }

    async fn step(&mut self) {
        for node in self.nodes.values() {
            let delay = Duration::from_millis(self.rng.below(4));
            node.scope.set_sync_delay(delay);
        }
        if self.bad_clocks {
            self.disturb_clocks();
        }
        match self.rng.below(6) {
            0 | 1 => self.crash_leader().await,
            2 => self.crash_any_for_long().await,
            3 => self.crash_all().await,
            _ => self.partition().await,
        }
        self.write(5).await;
    }

    /// Checks that every node has every acknowledged write, and that all states are equal.
    async fn check(&mut self) {
        self.net.calm();
        self.write(3).await;
        let leader = self.leader().await;
        let index = self.nodes[&leader].handle().read_barrier(DEADLINE).await;
        let index = index.unwrap();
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

fn run(seed: u64, bad_clocks: bool) -> Outcome {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(async {
        let mut world = World::form(seed, bad_clocks).await;
        for _ in 0..STEPS {
            world.step().await;
        }
        world.check().await;
        let (trace, terms) = world.net.trace();
        Outcome {
            trace,
            acked: world.acked.len(),
            terms,
            power_losses: world.power_losses,
            installed: world.net.installed(),
        }
    })
}

/// Runs each seed twice and compares the traces; prints them, so that processes can be compared too.
fn replay(seeds: std::ops::Range<u64>, bad_clocks: bool) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for seed in seeds {
        let (first, second) = (run(seed, bad_clocks), run(seed, bad_clocks));
        let same = first.trace.iter().zip(&second.trace);
        let parted = same.take_while(|(a, b)| a == b).count();
        assert_eq!(first, second, "seed {seed} parts at event {parted}");
        let hash = first.trace.last().unwrap();
        println!(
            "seed {seed}: {} events, {} acked, {} terms, {} power losses, {} installed, hash {hash:016x}",
            first.trace.len(),
            first.acked,
            first.terms,
            first.power_losses,
            first.installed,
        );
        outcomes.push(first);
    }
    let hashes: std::collections::BTreeSet<_> =
        outcomes.iter().filter_map(|o| o.trace.last()).collect();
    assert_eq!(hashes.len(), outcomes.len(), "two seeds gave the same run");
    // A run in which nothing happens proves nothing.
    assert!(outcomes.iter().all(|o| o.acked > 50 && o.terms > 1));
    assert!(outcomes.iter().any(|o| o.installed > 0));
    outcomes
}

/// The number of seeds of each test.
fn seeds() -> u64 {
    std::env::var("RIVVEN_RAFT_SEEDS").map_or(5, |count| count.parse().unwrap())
}

#[test]
fn the_same_seed_gives_the_same_run_and_another_seed_another() {
    replay(0..seeds(), false);
}

#[test]
fn clocks_that_drift_jump_and_stall_cost_no_safety_and_no_determinism() {
    replay(100..100 + seeds(), true);
}
