//! Three managers in one process, over a network that can be partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    AlterPartitionError, AlterPartitionOutcome, AlterPartitionProposal, BatchBuilder, BoxFuture,
    BrokerId, Clock, Durability, Incarnation, IsrMember, LeaderEpoch, LogError, MonoTime,
    NodeEpoch, NodeName, Offset, PartitionEpoch, PartitionId, PartitionState, PeerIdentity,
    PeerRpc, ProducerEpoch, ProducerId, RecordBatch, RecoveryState, Reply, RpcError, RpcRequest,
    RpcResponse, TopicId, UnixMillis,
};

use crate::config::ReplicationConfig;
use crate::core::{
    Acks, FetchPartition, PartitionStatus, ReadRequest, ReadResult, UncleanElections,
};
use crate::driver::api::defaults::TokioExecutor;
use crate::driver::api::{
    ControllerError, LocalBroker, MetadataUpdate, PartitionController, Produce, Produced,
    ReplicationPorts,
};
use crate::driver::manager::ReplicationManager;
use crate::error::ReplicationError;
use crate::mem_log::MemLogStore;

pub(super) const WAIT: Duration = Duration::from_secs(30);

pub(super) struct TokioClock(pub(super) tokio::time::Instant);

impl Clock for TokioClock {
    fn now(&self) -> MonoTime {
        MonoTime::from_origin(self.0.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }
}

#[derive(Default)]
pub(super) struct World {
    pub(super) nodes: BTreeMap<BrokerId, ReplicationManager>,
    pub(super) isolated: BTreeSet<BrokerId>,
    pub(super) records: BTreeMap<PartitionId, PartitionState>,
    pub(super) fetches: u64,
    /// Total bytes of the partition tables in fetches.
    pub(super) fetch_bytes: usize,
    /// The controller is unreachable.
    pub(super) no_controller: bool,
    /// The recorded unclean elections; `None` if the controller does not record them.
    pub(super) unclean: Option<UncleanElections>,
    /// How many further responses the network drops after the leader has sent them.
    pub(super) lose_responses: u32,
    /// How often each broker has registered again.
    pub(super) node_epochs: BTreeMap<BrokerId, i64>,
    /// Bytes per second, and latency, of the responses to a follower. Without an entry they take no time.
    pub(super) links: BTreeMap<BrokerId, (u32, Duration)>,
    /// The fetches of further fetchers, and whether leaders refuse them as older ones do.
    pub(super) further_fetches: u64,
    pub(super) knows_one_fetcher: bool,
    /// The pipelined polls, and whether leaders refuse them as older ones do.
    pub(super) pipelined_fetches: u64,
    pub(super) knows_no_pipelining: bool,
    /// For each follower whose responses queue on its link, when that link is free again.
    pub(super) busy_until: BTreeMap<BrokerId, tokio::time::Instant>,
    /// How many further responses with many records arrive with a damaged batch.
    pub(super) damage_responses: u32,
    /// How long a request is on its way.
    pub(super) request_delay: Option<Duration>,
    /// Whether a corrupt log cannot be moved aside.
    pub(super) cannot_keep: bool,
    /// The brokers whose syncs hang.
    pub(super) hanging_disks: tokio::sync::watch::Sender<BTreeSet<BrokerId>>,
}

#[derive(Clone, Default)]
pub(super) struct Net(pub(super) Arc<Mutex<World>>);

#[derive(Clone)]
pub(super) struct Side {
    pub(super) net: Net,
    pub(super) me: BrokerId,
}

pub(super) fn name(id: BrokerId) -> NodeName {
    NodeName::new(format!("node-{id}")).unwrap()
}

pub(super) fn broker(id: i32) -> BrokerId {
    BrokerId::new(id)
}

pub(crate) fn epoch_of(id: BrokerId) -> NodeEpoch {
    NodeEpoch::new(100 + i64::from(id.get()))
}

impl PeerRpc for Side {
    fn call_on(
        &self,
        peer: &NodeName,
        connection: u8,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        let mut world = self.net.0.lock().unwrap();
        world.further_fetches += u64::from(connection > 0);
        let version = request.meta[0];
        world.pipelined_fetches += u64::from(version == 6);
        if world.knows_one_fetcher && version == 5 || world.knows_no_pipelining && version == 6 {
            return Box::pin(async { Err(RpcError::Malformed("unknown version".to_owned())) });
        }
        self.call(peer, request)
    }

    fn call(
        &self,
        peer: &NodeName,
        request: RpcRequest,
    ) -> BoxFuture<'static, Result<RpcResponse, RpcError>> {
        let side = self.clone();
        let peer = peer.clone();
        Box::pin(async move {
            let delay = side.net.0.lock().unwrap().request_delay;
            if let Some(delay) = delay {
                // sleep-ok: on the paused clock.
                tokio::time::sleep(delay).await;
            }
            let target = {
                let mut world = side.net.0.lock().unwrap();
                world.fetches += 1;
                world.fetch_bytes += request.body.len();
                let found = world.nodes.iter().find(|(id, _)| name(**id) == peer);
                found
                    .filter(|(id, _)| {
                        !world.isolated.contains(id) && !world.isolated.contains(&side.me)
                    })
                    .map(|(_, node)| node.clone())
            };
            let Some(target) = target else {
                let reason = "cut".to_owned();
                return Err(RpcError::Unreachable { peer, reason });
            };
            let identity = PeerIdentity {
                name: name(side.me),
                incarnation: Incarnation::from_bytes([0; 16]),
                cluster: None,
            };
            let deadline = request.deadline;
            let expiry = tokio::time::Instant::now() + deadline;
            let mut response = match target.handle_rpc(&identity, request) {
                Reply::Now(response) => response,
                Reply::Later(response) => {
                    let waited = deadline;
                    let peer = peer.clone();
                    tokio::time::timeout(deadline, response)
                        .await
                        .unwrap_or(Err(RpcError::Timeout { peer, waited }))
                }
            };
            let length = response.as_ref().map_or(0, |r| r.meta.len() + r.body.len());
            assert!(length < rivven_core_types::limits::MAX_BULK_FRAME_BYTES);
            let link = side.net.0.lock().unwrap().links.get(&side.me).copied();
            if let (Some((rate, latency)), Ok(response)) = (link, &response) {
                let bytes = u32::try_from(response.body.len()).unwrap();
                let transfer = Duration::from_secs(1) * bytes / rate;
                let mut sent = tokio::time::Instant::now() + transfer;
                if let Some(busy_until) = side.net.0.lock().unwrap().busy_until.get_mut(&side.me) {
                    sent = sent.max(*busy_until + transfer);
                    *busy_until = sent;
                }
                // sleep-ok: the transfer time, on the paused clock.
                tokio::time::sleep_until(expiry.min(sent + latency)).await;
                if expiry < sent + latency {
                    let waited = deadline;
                    return Err(RpcError::Timeout { peer, waited });
                }
            }
            // A network partition also drops responses in flight.
            let mut world = side.net.0.lock().unwrap();
            if world.lose_responses > 0 {
                world.lose_responses -= 1;
                return Err(RpcError::ConnectionLost { peer });
            }
            if let Ok(response) = &mut response
                && world.damage_responses > 0
                && response.body.len() > 100_000
            {
                world.damage_responses -= 1;
                let mut body = response.body.to_vec();
                body[99_999] ^= 1;
                response.body = body.into();
            }
            let isolated = world
                .isolated
                .iter()
                .any(|id| name(*id) == peer || *id == side.me);
            if isolated {
                Err(RpcError::ConnectionLost { peer })
            } else {
                response
            }
        })
    }
}

impl rivven_core_types::IoExecutor for Side {
    fn spawn(&self, name: &str, mut task: BoxFuture<'static, ()>) {
        let (me, syncs) = (self.me, name == "isr-sync");
        let mut hanging = self.net.0.lock().unwrap().hanging_disks.subscribe();
        tokio::spawn(async move {
            loop {
                let hangs = hanging.borrow_and_update().contains(&me) && syncs;
                tokio::select! {
                    biased;
                    Ok(()) = hanging.changed() => {}
                    () = &mut task, if !hangs => return,
                    else => return,
                }
            }
        });
    }
}

impl PartitionController for Side {
    fn before_repair(&self, _partition: PartitionId) -> Result<(), LogError> {
        match self.net.0.lock().unwrap().cannot_keep {
            true => Err(LogError::NoSpace(std::io::ErrorKind::StorageFull.into())),
            false => Ok(()),
        }
    }

    fn unclean_elections(&self, _partition: PartitionId) -> UncleanElections {
        let recorded = self.net.0.lock().unwrap().unclean;
        recorded.unwrap_or(UncleanElections::Unknown)
    }

    fn alter_partitions(
        &self,
        proposals: Vec<AlterPartitionProposal>,
    ) -> BoxFuture<'static, Result<Vec<AlterPartitionOutcome>, ControllerError>> {
        let side = self.clone();
        Box::pin(async move {
            let mut world = side.net.0.lock().unwrap();
            if world.no_controller || world.isolated.contains(&side.me) {
                return Err(ControllerError {
                    reason: "cut".to_owned(),
                });
            }
            Ok(proposals
                .into_iter()
                .map(|proposal| AlterPartitionOutcome {
                    partition: proposal.partition,
                    result: world.alter(side.me, &proposal),
                })
                .collect())
        })
    }
}

impl World {
    pub(super) fn epoch_of(&self, id: BrokerId) -> NodeEpoch {
        let node_epochs = self.node_epochs.get(&id).copied().unwrap_or_default();
        NodeEpoch::new(epoch_of(id).get() + 1_000 * node_epochs)
    }

    pub(super) fn alter(
        &mut self,
        from: BrokerId,
        proposal: &AlterPartitionProposal,
    ) -> Result<PartitionState, AlterPartitionError> {
        let known = |m: &IsrMember| m.node_epoch == self.epoch_of(m.broker);
        let eligible = proposal.new_isr.iter().all(known);
        let record = self.records.get_mut(&proposal.partition).unwrap();
        if proposal.leader_epoch < record.leader_epoch || record.leader != Some(from) {
            return Err(AlterPartitionError::FencedLeaderEpoch);
        }
        if proposal.partition_epoch != record.partition_epoch {
            return Err(AlterPartitionError::InvalidUpdateVersion);
        }
        if !eligible {
            return Err(AlterPartitionError::IneligibleReplica);
        }
        record.isr = proposal.new_isr.iter().map(|m| m.broker).collect();
        record.partition_epoch = record.partition_epoch.next().unwrap();
        Ok(record.clone())
    }
}

pub(super) struct Cluster {
    pub(super) net: Net,
    pub(super) stores: BTreeMap<BrokerId, MemLogStore>,
    pub(super) clock: Arc<TokioClock>,
    pub(super) partition: PartitionId,
}

pub(super) fn config() -> ReplicationConfig {
    ReplicationConfig {
        replica_lag_max_time: Duration::from_secs(2),
        retention_interval: Duration::from_millis(100),
        ..ReplicationConfig::default()
    }
}

impl Cluster {
    pub(super) async fn start(durability: Durability, min_isr: u32) -> Self {
        let net = Net::default();
        let clock = Arc::new(TokioClock(tokio::time::Instant::now()));
        let partition = PartitionId::new(TopicId::from_bytes([7; 16]), 0);
        let mut cluster = Self {
            net,
            stores: BTreeMap::new(),
            clock,
            partition,
        };
        let ids: Vec<BrokerId> = (1..=3).map(broker).collect();
        for id in &ids {
            cluster.boot(*id);
        }
        let record = PartitionState {
            id: partition,
            replicas: ids.clone(),
            isr: ids.clone(),
            elr: Vec::new(),
            last_known_isr: ids.clone(),
            leader: Some(broker(1)),
            leader_epoch: LeaderEpoch::new(0),
            partition_epoch: PartitionEpoch::new(0),
            recovery: RecoveryState::Recovered,
            min_isr,
            durability,
        };
        cluster
            .net
            .0
            .lock()
            .unwrap()
            .records
            .insert(partition, record);
        for id in ids {
            cluster.apply(id).await;
        }
        cluster
    }

    pub(super) fn boot(&mut self, id: BrokerId) {
        self.boot_with(id, config());
    }

    pub(super) fn boot_with(&mut self, id: BrokerId, config: ReplicationConfig) {
        let side = Side {
            net: self.net.clone(),
            me: id,
        };
        let executor = Arc::new(TokioExecutor::current());
        let store = self.stores.entry(id).or_default().clone();
        let ports = ReplicationPorts {
            logs: Arc::new(store),
            rpc: Arc::new(side.clone()),
            controller: Arc::new(side.clone()),
            clock: self.clock.clone(),
            shards: executor,
            disk: Arc::new(side),
        };
        let node = ReplicationManager::with_ports(id, config, ports);
        node.controller_contact(MonoTime::from_origin(Duration::MAX));
        self.net.0.lock().unwrap().nodes.insert(id, node);
    }

    pub(super) fn node(&self, id: i32) -> ReplicationManager {
        self.net.0.lock().unwrap().nodes[&broker(id)].clone()
    }

    pub(super) fn record(&self) -> PartitionState {
        self.net.0.lock().unwrap().records[&self.partition].clone()
    }

    pub(super) async fn apply(&self, id: BrokerId) {
        let mut update = update(id, vec![self.record()]);
        {
            let world = self.net.0.lock().unwrap();
            update.local.node_epoch = world.epoch_of(id);
            for (broker, (_, epoch)) in &mut update.brokers {
                *epoch = world.epoch_of(*broker);
            }
        }
        self.node(id.get()).apply(update).await.unwrap();
    }

    /// Registers a broker again, and applies the metadata on every node.
    pub(super) async fn register_again(&self, id: i32) {
        {
            let mut world = self.net.0.lock().unwrap();
            *world.node_epochs.entry(broker(id)).or_default() += 1;
            let record = world.records.get_mut(&self.partition).unwrap();
            if record.isr.contains(&broker(id)) {
                record.isr.retain(|b| *b != broker(id));
                record.partition_epoch = record.partition_epoch.next().unwrap();
            }
        }
        for id in 1..=3 {
            self.apply(broker(id)).await;
        }
    }

    /// Isolates a node, and makes another the leader with the remaining ISR.
    pub(super) async fn fail_over(&self, dead: i32, to: i32) {
        {
            let mut world = self.net.0.lock().unwrap();
            let _new = world.isolated.insert(broker(dead));
            let record = world.records.get_mut(&self.partition).unwrap();
            assert!(record.isr.contains(&broker(to)), "not electable");
            record.isr.retain(|b| *b != broker(dead));
            record.leader = Some(broker(to));
            record.leader_epoch = record.leader_epoch.next().unwrap();
            record.partition_epoch = record.partition_epoch.next().unwrap();
        }
        for id in (1..=3).filter(|id| *id != dead) {
            self.apply(broker(id)).await;
        }
    }

    /// Re-elects the leader in a new leader epoch.
    pub(super) async fn fail_over_to_itself(&self) {
        {
            let mut world = self.net.0.lock().unwrap();
            let record = world.records.get_mut(&self.partition).unwrap();
            record.leader_epoch = record.leader_epoch.next().unwrap();
            record.partition_epoch = record.partition_epoch.next().unwrap();
        }
        for id in 1..=3 {
            self.apply(broker(id)).await;
        }
    }

    pub(super) async fn produce(
        &self,
        id: i32,
        batch: RecordBatch,
        acks: Acks,
    ) -> Result<Produced, ReplicationError> {
        self.produce_within(id, batch, acks, WAIT).await
    }

    pub(super) async fn produce_within(
        &self,
        id: i32,
        batch: RecordBatch,
        acks: Acks,
        timeout: Duration,
    ) -> Result<Produced, ReplicationError> {
        let partition = self.partition;
        let node = self.node(id);
        node.produce(Produce {
            partition,
            batch,
            acks,
            timeout,
        })
        .await
    }

    pub(super) fn contents(&self, id: i32) -> Bytes {
        let log = self.stores[&broker(id)].log(self.partition);
        log.map(|log| log.contents()).unwrap_or_default()
    }

    pub(super) async fn until(
        &self,
        what: &str,
        id: i32,
        holds: impl Fn(&PartitionStatus) -> bool,
    ) {
        let node = self.node(id);
        until(what, || {
            node.status(self.partition).is_some_and(|s| holds(&s))
        })
        .await;
    }
}

/// A partition whose only replica is broker 1.
pub(super) fn alone() -> PartitionState {
    PartitionState {
        id: PartitionId::new(TopicId::from_bytes([8; 16]), 0),
        replicas: vec![broker(1)],
        isr: vec![broker(1)],
        elr: Vec::new(),
        last_known_isr: Vec::new(),
        leader: Some(broker(1)),
        leader_epoch: LeaderEpoch::new(0),
        partition_epoch: PartitionEpoch::new(0),
        recovery: RecoveryState::Recovered,
        min_isr: 1,
        durability: Durability::Fsync,
    }
}

pub(super) fn update(id: BrokerId, changed: Vec<PartitionState>) -> MetadataUpdate {
    MetadataUpdate {
        local: LocalBroker {
            id,
            node_epoch: epoch_of(id),
        },
        brokers: (1..=3)
            .map(broker)
            .map(|b| (b, (name(b), epoch_of(b))))
            .collect(),
        ineligible: BTreeSet::new(),
        log_configs: BTreeMap::new(),
        changed: changed.into_iter().map(Arc::new).collect(),
        removed: Vec::new(),
    }
}

pub(super) async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            // sleep-ok: polls a condition, with a deadline around it.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    assert!(
        tokio::time::timeout(WAIT, waiting).await.is_ok(),
        "never: {what}"
    );
}

/// A write that may take [`WAIT`].
pub(crate) const fn write_of(partition: PartitionId, batch: RecordBatch, acks: Acks) -> Produce {
    Produce {
        partition,
        batch,
        acks,
        timeout: WAIT,
    }
}

pub(crate) fn batch(value: &str) -> RecordBatch {
    BatchBuilder::new(0)
        .record(0, None, Some(value.as_bytes()))
        .build()
        .unwrap()
}

pub(super) fn idempotent(sequence: i32) -> RecordBatch {
    BatchBuilder::new(0)
        .producer(ProducerId::new(9), ProducerEpoch::new(0), sequence)
        .record(0, None, Some(b"idempotent"))
        .build()
        .unwrap()
}

pub(crate) fn at(offset: i64) -> Offset {
    Offset::new(offset).unwrap()
}

pub(super) async fn read(
    node: &ReplicationManager,
    partition: PartitionId,
    from: i64,
    wait: Duration,
) -> Result<ReadResult, ReplicationError> {
    read_near(node, partition, from, wait, &[]).await
}

/// The read of a consumer that has these brokers in its rack.
pub(super) async fn read_near(
    node: &ReplicationManager,
    partition: PartitionId,
    from: i64,
    wait: Duration,
    rack_brokers: &[BrokerId],
) -> Result<ReadResult, ReplicationError> {
    let request = ReadRequest::new(
        vec![FetchPartition {
            partition,
            offset: at(from),
            current_leader_epoch: node.status(partition).map(|s| s.leader_epoch),
            max_bytes: 1 << 20,
        }],
        1 << 20,
    )
    .with_wait(1, wait)
    .with_rack_brokers(rack_brokers);
    node.read_batches(&request, None).await.remove(0)
}
