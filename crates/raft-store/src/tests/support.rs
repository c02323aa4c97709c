//! Shared fixtures: simulated nodes and the network between them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::test_util::{MemVfs, SeededEntropy};
use rivven_core_types::{
    Address, BoxFuture, Incarnation, NodeName, PeerIdentity, PeerRpc, Reply, Rng, RpcError,
    RpcHandler, RpcKind, RpcRequest, RpcResponse, StateMachine,
};
use tokio::time::Instant;

use crate::network::messages::{AppendMessage, SnapshotReply, decode_reply, decode_request};
use crate::runtime::guard;
use crate::{
    Identity, InlineExecutor, KvReader, KvStateMachine, NodeScope, RaftHandle, RaftLimits,
    RaftNode, RaftNodeConfig, RaftNodeOptions, RaftStoreError, RuntimeHooks, Voter,
};

pub(super) const NAMES: [&str; 3] = ["node-1", "node-2", "node-3"];
pub(super) const DEADLINE: Duration = Duration::from_secs(30);

pub(super) fn name(text: &str) -> NodeName {
    NodeName::new(text).unwrap()
}

pub(super) fn config(node: &str) -> RaftNodeConfig {
    RaftNodeConfig {
        node_id: node.to_owned(),
        data_dir: PathBuf::from("/data"),
        ..RaftNodeConfig::default()
    }
}

pub(super) fn options(vfs: &MemVfs, seed: u64) -> RaftNodeOptions {
    RaftNodeOptions {
        vfs: Arc::new(vfs.clone()),
        entropy: Arc::new(SeededEntropy::new(seed)),
        io: Arc::new(InlineExecutor),
        limits: RaftLimits {
            snapshot_min_log_bytes: 0,
            ..RaftLimits::default()
        },
        ..RaftNodeOptions::default()
    }
}

type Key = (NodeName, NodeName);

/// An in-memory network with each node's handler and the blocked links.
#[derive(Clone, Default)]
pub(super) struct Net {
    handlers: Arc<Mutex<BTreeMap<NodeName, (RaftHandle, NodeScope)>>>,
    blocked_links: Arc<Mutex<std::collections::BTreeSet<Key>>>,
    seed: u64,
    installed: Arc<AtomicU64>,
    /// Drops every n-th snapshot message, counting chunks and responses; 0 drops none.
    pub(super) lose_chunks: Arc<AtomicU64>,
    /// Whether every leader watch request fails with a lost connection.
    pub(super) lose_watches: Arc<AtomicBool>,
    chunks: Arc<AtomicU64>,
    /// The number of requests that were sent to each node.
    pub(super) requests: Arc<Mutex<BTreeMap<NodeName, u64>>>,
    chaos: Option<Arc<Mutex<Chaos>>>,
    distance: Option<Arc<Mutex<Links>>>,
}

/// The properties of long links. Each delivers its messages in order, as a connection does.
#[derive(Clone, Copy, Default)]
pub(super) struct Distance {
    pub(super) round_trip_ms: u64,
    /// The most that is added to the delay of each message.
    pub(super) jitter_ms: u64,
    /// 0 means unlimited.
    pub(super) bytes_per_ms: u64,
    /// The only node with long links. With `None`, all links are long.
    pub(super) only: Option<&'static str>,
}

struct Links {
    distance: Distance,
    rng: Rng,
    /// For each link, when it has transmitted its last message and when that arrives.
    busy: BTreeMap<Key, (Instant, Instant)>,
}

impl Links {
    fn latency(&mut self, from: &NodeName, to: &NodeName, bytes: usize) -> Duration {
        let (distance, millis) = (self.distance, Duration::from_millis);
        let is_far = |node| from.as_str() == node || to.as_str() == node;
        if !distance.only.is_none_or(is_far) {
            return millis(1);
        }
        let now = Instant::now();
        let link = self.busy.entry((from.clone(), to.clone()));
        let (sent, arrives) = link.or_insert((now, now));
        let sending = (bytes as u64).checked_div(distance.bytes_per_ms);
        *sent = now.max(*sent) + millis(sending.unwrap_or(0));
        let delay = distance.round_trip_ms / 2 + self.rng.below(distance.jitter_ms + 1);
        *arrives = (*sent + millis(delay)).max(*arrives + millis(1));
        *arrives - now
    }
}

/// The random faults of a network, and its trace.
struct Chaos {
    rng: Rng,
    start: Instant,
    calm: bool,
    /// The running hash after each event.
    trace: Vec<u64>,
    leaders: BTreeMap<u64, u64>,
}

impl Chaos {
    /// Latency of the next message; `None` when it is lost.
    fn latency(&mut self) -> Option<Duration> {
        let lost = self.rng.below(100) < 4;
        let millis = match self.rng.below(10) {
            0 => self.rng.below(60),
            _ => 1 + self.rng.below(3),
        };
        if self.calm {
            Some(Duration::from_millis(1))
        } else {
            (!lost).then(|| Duration::from_millis(millis))
        }
    }

    fn record(&mut self, kind: u64, from: &NodeName, to: &NodeName, parts: [&[u8]; 2]) {
        let nanos = u64::try_from(self.start.elapsed().as_nanos()).unwrap();
        let digest = parts.iter().fold(0, |crc, p| crc32c::crc32c_append(crc, p));
        let names = crc32c::crc32c(format!("{from}>{to}").as_bytes());
        let mut hash = self.trace.last().copied().unwrap_or_default();
        for word in [nanos, kind, u64::from(names), u64::from(digest)] {
            hash = Rng::new(hash ^ word).next_u64();
        }
        self.trace.push(hash);
    }

    /// Checks on every AppendEntries request that its term has only one leader.
    fn check_leader(&mut self, request: &RpcRequest) {
        if request.kind == RpcKind::RAFT_APPEND {
            let vote = decode_request::<AppendMessage>(request).unwrap().vote;
            let leader = *self.leaders.entry(vote.term).or_insert(vote.node);
            assert_eq!(leader, vote.node, "two leaders in term {}", vote.term);
        }
    }
}

impl Net {
    /// A network that delays, reorders and drops messages according to `seed`, and records them.
    pub(super) fn disturbed(seed: u64) -> Self {
        let chaos = Chaos {
            rng: Rng::new(seed),
            start: Instant::now(),
            calm: false,
            trace: Vec::new(),
            leaders: BTreeMap::new(),
        };
        Self {
            seed,
            chaos: Some(Arc::new(Mutex::new(chaos))),
            ..Self::default()
        }
    }

    /// A network with long links that lose nothing.
    pub(super) fn distant(distance: Distance, seed: u64) -> Self {
        let links = Links {
            distance,
            rng: Rng::new(seed),
            busy: BTreeMap::new(),
        };
        Self {
            seed,
            distance: Some(Arc::new(Mutex::new(links))),
            ..Self::default()
        }
    }

    /// How many snapshots were transferred completely and installed.
    pub(super) fn installed(&self) -> u64 {
        self.installed.load(Ordering::Relaxed)
    }

    /// How many snapshot chunks and responses to them were sent.
    pub(super) fn chunks(&self) -> u64 {
        self.chunks.load(Ordering::Relaxed)
    }

    /// Stops dropping messages and heals all partitions.
    pub(super) fn calm(&self) {
        guard(self.chaos.as_ref().unwrap()).calm = true;
        self.heal();
    }

    /// The running hash after each event, and the number of terms that had a leader.
    pub(super) fn trace(&self) -> (Vec<u64>, usize) {
        let chaos = guard(self.chaos.as_ref().unwrap());
        (chaos.trace.clone(), chaos.leaders.len())
    }

    fn attach(&self, node: &NodeName, handle: RaftHandle, scope: NodeScope) {
        guard(&self.handlers).insert(node.clone(), (handle, scope));
    }

    fn blocked(&self, from: &NodeName, to: &NodeName) -> bool {
        guard(&self.blocked_links).contains(&(from.clone(), to.clone()))
    }

    /// Waits for the latency of one message. Returns `None` if the message is lost.
    async fn hop(&self, kind: u64, way: (&NodeName, &NodeName), parts: [&[u8]; 2]) -> Option<()> {
        let (from, to) = way;
        let snapshot = u64::from(RpcKind::RAFT_SNAPSHOT.0);
        let lose = self.lose_chunks.load(Ordering::Relaxed);
        if kind == snapshot || kind == !snapshot {
            let number = self.chunks.fetch_add(1, Ordering::Relaxed);
            if lose > 0 && number % lose == lose - 1 {
                return None;
            }
        }
        let latency = match (&self.chaos, &self.distance) {
            (Some(chaos), _) => guard(chaos).latency(),
            (None, Some(links)) => Some(guard(links).latency(from, to, parts[1].len())),
            (None, None) => Some(Duration::from_millis(1)),
        };
        // sleep-ok: the simulated one-way latency, on a paused clock.
        tokio::time::sleep(latency?).await;
        if self.blocked(from, to) {
            return None;
        }
        if let Some(chaos) = &self.chaos {
            guard(chaos).record(kind, from, to, parts);
        }
        Some(())
    }

    pub(super) fn detach(&self, node: &NodeName) {
        guard(&self.handlers).remove(node);
    }

    pub(super) fn isolate(&self, node: &NodeName, others: &[NodeName]) {
        let both = others
            .iter()
            .flat_map(|o| [(node.clone(), o.clone()), (o.clone(), node.clone())]);
        guard(&self.blocked_links).extend(both);
    }

    /// Drops the messages from `node` to `others`, but not those in the other direction.
    pub(super) fn mute(&self, node: &NodeName, others: &[NodeName]) {
        guard(&self.blocked_links).extend(others.iter().map(|o| (node.clone(), o.clone())));
    }

    pub(super) fn heal(&self) {
        guard(&self.blocked_links).clear();
    }

    pub(super) fn from(&self, node: &NodeName) -> Arc<dyn PeerRpc> {
        Arc::new(NodeRpc {
            net: self.clone(),
            from: node.clone(),
        })
    }
}

struct NodeRpc {
    net: Net,
    from: NodeName,
}

impl PeerRpc for NodeRpc {
    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        let (net, from, peer) = (self.net.clone(), self.from.clone(), peer.clone());
        Box::pin(async move {
            if let Some(chaos) = &net.chaos {
                guard(chaos).check_leader(&request);
            }
            *guard(&net.requests).entry(peer.clone()).or_default() += 1;
            let kind = u64::from(request.kind.0);
            let parts = [&request.meta[..], &request.body[..]];
            let sent = net.hop(kind, (&from, &peer), parts).await;
            let target = guard(&net.handlers).get(&peer).cloned();
            let target = target.filter(|_| guard(&net.handlers).contains_key(&from));
            let Some((handler, scope)) = target.filter(|_| sent.is_some()) else {
                let reason = "cut".to_owned();
                return Err(RpcError::Unreachable { peer, reason });
            };
            let incarnation = Incarnation::from_bytes([0; 16]);
            let identity = PeerIdentity {
                name: from.clone(),
                incarnation,
                cluster: None,
            };
            let lost = || RpcError::ConnectionLost { peer: peer.clone() };
            let is_watch = request.kind == RpcKind::RAFT_WATCH_LEADER;
            if is_watch && net.lose_watches.load(Ordering::Relaxed) {
                return Err(lost());
            }
            let waited = request.deadline;
            // The request keeps running if its sender dies, and stops if its receiver dies.
            let reply = scope.spawn(async move {
                match handler.handle(&identity, request) {
                    Reply::Now(reply) => reply,
                    Reply::Later(reply) => reply.await,
                }
            });
            let peer_died = || RpcError::Timeout {
                peer: peer.clone(),
                waited,
            };
            // The kernel closes the connections of a killed process. After a power loss nothing
            // closes them.
            let reply = reply.await.map_err(|_| {
                if guard(&net.handlers).contains_key(&peer) {
                    lost()
                } else {
                    peer_died()
                }
            })??;
            if kind == u64::from(RpcKind::RAFT_SNAPSHOT.0)
                && let Ok(SnapshotReply::Installed(_)) = decode_reply(&reply)
            {
                net.installed.fetch_add(1, Ordering::Relaxed);
            }
            let parts = [&reply.meta[..], &reply.body[..]];
            let back = net.hop(!kind, (&peer, &from), parts).await;
            back.ok_or_else(peer_died).map(|()| reply)
        })
    }
}

/// One node of a simulated cluster.
pub(super) struct TestNode {
    pub(super) name: NodeName,
    pub(super) vfs: MemVfs,
    pub(super) node: RaftNode,
    pub(super) kv: KvReader,
    pub(super) voter: Voter,
    pub(super) scope: NodeScope,
}

impl TestNode {
    pub(super) async fn start(
        net: &Net,
        node: &str,
        vfs: MemVfs,
        edit: impl Fn(&mut RaftNodeConfig, &mut RaftNodeOptions),
    ) -> Result<Self, RaftStoreError> {
        let seed = net.seed * 1000 + u64::from(node.bytes().last().unwrap());
        Self::start_as(net, node, vfs, NodeScope::new(seed), edit).await
    }

    /// Starts a node in the given process instance.
    pub(super) async fn start_as(
        net: &Net,
        node: &str,
        vfs: MemVfs,
        scope: NodeScope,
        edit: impl Fn(&mut RaftNodeConfig, &mut RaftNodeOptions),
    ) -> Result<Self, RaftStoreError> {
        Self::start_machine(net, node, vfs, scope, edit, |kv| Box::new(kv)).await
    }

    /// Starts a node whose state machine wraps the built-in one.
    pub(super) async fn start_machine(
        net: &Net,
        node: &str,
        vfs: MemVfs,
        scope: NodeScope,
        edit: impl Fn(&mut RaftNodeConfig, &mut RaftNodeOptions),
        wrap: impl FnOnce(KvStateMachine) -> Box<dyn StateMachine>,
    ) -> Result<Self, RaftStoreError> {
        let name = name(node);
        let seed = net.seed * 1000 + u64::from(node.bytes().last().unwrap());
        let (mut config, mut options) = (config(node), options(&vfs, seed));
        options.runtime = RuntimeHooks::Simulated(scope.clone());
        edit(&mut config, &mut options);
        let identity =
            Identity::load_or_create(&options.vfs, &config.data_dir, &name, &*options.entropy)?;
        let address = Address::new(node, 1).unwrap();
        let voter = Voter {
            raft_id: identity.raft_id,
            name: name.clone(),
            address,
        };
        let machine = KvStateMachine::new();
        let kv = machine.reader();
        let rpc = net.from(&name);
        let mut node = RaftNode::open(config, identity, options, wrap(machine), rpc).await?;
        node.start().await?;
        net.attach(&name, node.handle(), scope.clone());
        Ok(Self {
            name,
            vfs,
            node,
            kv,
            voter,
            scope,
        })
    }

    pub(super) fn handle(&self) -> RaftHandle {
        self.node.handle()
    }
}

/// Starts the nodes of [`NAMES`], and has the first form a group of all three.
pub(super) async fn form_three(
    net: &Net,
    edit: fn(&mut RaftNodeConfig, &mut RaftNodeOptions),
) -> BTreeMap<NodeName, TestNode> {
    let mut nodes = BTreeMap::new();
    for name in NAMES {
        let node = TestNode::start(net, name, MemVfs::new(), edit)
            .await
            .unwrap();
        nodes.insert(node.name.clone(), node);
    }
    let voters = nodes.values().map(|n| n.voter.clone()).collect();
    let first = nodes.values().next().unwrap().handle();
    first.initialize(voters).await.unwrap();
    nodes
}
