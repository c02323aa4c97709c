//! Transactions on whole nodes: a producer and a reader for the scenarios in this folder.

mod failover;
mod recovery;
mod topics;

use rivven_coordinator::consumer_groups::{
    Committer, Epoch, GroupId, GroupOffsets, OffsetToCommit,
};
use rivven_core_types::transaction::{
    Outcome, Producer, Protocol, TransactionError, TransactionalId,
};
use rivven_isr::{ProduceOptions, ReplicationError};
use rivven_tests::sim::CommittedRead;
use tokio::time::{Instant, sleep};

use super::backups::Fixture;
use super::*;

const GROUP: &str = "readers";
const BACKOFF: Duration = Duration::from_millis(20);
const PROTOCOLS: [Protocol; 2] = [Protocol::V1, Protocol::V2];
/// A transaction timeout that no test reaches.
const NEVER: Duration = Duration::from_secs(900);

/// Repeats `attempt` until it succeeds.
async fn retry<T, E: std::fmt::Debug>(attempt: impl AsyncFn() -> Result<T, E>) -> T {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(result) => return result,
            Err(error) => assert!(began.elapsed() < LIMIT, "{error:?}"),
        }
        // sleep-ok: a client's backoff, in simulated time.
        sleep(BACKOFF).await;
    }
}

impl Fixture {
    /// Three nodes and an empty topic of three partitions.
    async fn empty(seed: u64, configs: &[(&str, &str)]) -> Self {
        let mut cluster = SimCluster::stopped(3, seed);
        cluster.synchronise_wall_clocks();
        for n in 0..3 {
            cluster.boot(n).await.unwrap();
        }
        assert!(cluster.wait(LIMIT, all_active).await);
        let mut fixture = Self {
            cluster,
            partitions: Vec::new(),
            written: 0,
        };
        fixture.partitions = fixture.create("kept", configs).await;
        let is_ready = |c: &SimCluster| c.running().all(|node| node.transactions().is_enabled());
        assert!(fixture.cluster.wait(LIMIT, is_ready).await);
        fixture.assert_three_voters(0).await;
        fixture
    }

    async fn create(&self, name: &str, configs: &[(&str, &str)]) -> Vec<PartitionId> {
        let topic = SimCluster::topic(name, 3).unwrap();
        let configs = configs
            .iter()
            .map(|&(key, value)| (key.into(), value.into()));
        let created = self
            .node(0)
            .create_topic_with_configs(&topic, configs.collect(), LIMIT);
        let id = created.await.unwrap();
        (0..3).map(|index| PartitionId::new(id, index)).collect()
    }

    fn coordinator(&self) -> Option<usize> {
        let coordinates = |node: &ClusterCoordinator| node.transactions().is_coordinator();
        let mut nodes = self.cluster.nodes.iter();
        nodes.position(|node| node.coordinator.as_ref().is_some_and(coordinates))
    }

    fn leader(&self, partition: PartitionId) -> Option<usize> {
        let state = self.cluster.running().next()?.cluster_state();
        self.cluster.node_of(state.partition(&partition)?.leader?)
    }

    /// Repeats a request at the coordinator until its answer is final.
    async fn ask<T>(
        &self,
        request: impl AsyncFn(&ClusterCoordinator) -> Result<T, TransactionError>,
    ) -> Result<T, TransactionError> {
        retry(async || {
            let n = self.coordinator().ok_or(TransactionError::NotCoordinator)?;
            match request(self.node(n)).await {
                Err(error) if error.is_retriable() => Err(error),
                answer => Ok(answer),
            }
        })
        .await
    }

    /// Waits until no transaction is open on any running node. Returns the values that a
    /// `read_committed` consumer gets, which must be the same on all.
    async fn committed(&self, partition: PartitionId) -> Vec<String> {
        let mut replicas = Vec::new();
        for node in self.cluster.running() {
            let read = retry(async || CommittedRead::of_replica(node, partition).await).await;
            let values = read.records.into_values().filter_map(|(_, value)| value);
            replicas.push(values.collect::<Vec<_>>());
        }
        replicas.dedup();
        assert_eq!(replicas.len(), 1, "{replicas:?}");
        replicas.remove(0)
    }

    async fn assert_committed(&self, values: &[&str]) {
        for partition in &self.partitions {
            assert_eq!(self.committed(*partition).await, values, "{partition}");
        }
    }

    /// The value that the last committed transaction has stored with its offset.
    async fn committed_offset(&self) -> Option<String> {
        let read = self.ask(async |node| {
            node.groups()
                .read()
                .await
                .map_err(|_| TransactionError::Unavailable)
        });
        let state = read.await.unwrap();
        assert_eq!(state.staged_offset_count(), 0);
        let group = state.group(&GroupId::new(GROUP).unwrap())?;
        Some(group.offset(&self.partitions[0])?.metadata.to_string())
    }
}

/// A transactional producer. Each record's key is its value.
#[derive(Clone)]
struct Writer {
    id: TransactionalId,
    protocol: Protocol,
    producer: Producer,
    sequences: BTreeMap<PartitionId, i32>,
}

impl Writer {
    async fn init(fixture: &Fixture, id: &str, protocol: Protocol, timeout: Duration) -> Self {
        let id = TransactionalId::new(id).unwrap();
        let producer =
            fixture.ask(async |node| node.transactions().init_producer(&id, timeout, None).await);
        let producer = producer.await.unwrap();
        Self {
            id,
            protocol,
            producer,
            sequences: BTreeMap::new(),
        }
    }

    async fn send(
        &mut self,
        fixture: &Fixture,
        partition: PartitionId,
        value: &str,
    ) -> Result<(), ReplicationError> {
        let (id, producer) = (&self.id, self.producer);
        if self.protocol == Protocol::V1 {
            fixture
                .ask(async |node| {
                    node.transactions()
                        .add_partitions(id, producer, vec![partition])
                        .await
                })
                .await?;
        }
        let (now, sequence) = (
            fixture.cluster.wall().unwrap().0,
            self.sequences.entry(partition).or_default(),
        );
        let batch = BatchBuilder::new(now)
            .producer(producer.id, producer.epoch, *sequence)
            .transactional()
            .record(now, Some(value.as_bytes()), Some(value.as_bytes()));
        *sequence += 1;
        let produce = Produce {
            partition,
            batch: batch.build().unwrap(),
            acks: Acks::All,
            timeout: LIMIT,
        };
        let mut options = ProduceOptions::default();
        options.transaction = Some((id, self.protocol));
        // Its earlier batches may have been deleted.
        options.may_resume = self.protocol == Protocol::V1;
        retry(async || {
            let leader = fixture
                .leader(partition)
                .and_then(|n| fixture.node(n).replication());
            match leader
                .ok_or("no leader")?
                .produce_with(produce.clone(), options)
                .await
            {
                Err(error) if error.is_retriable() => Err(error.to_string()),
                answer => Ok(answer.map(drop)),
            }
        })
        .await
    }

    /// Stages an offset with `value` as its metadata.
    async fn stage(&self, fixture: &Fixture, value: &str) {
        let by = Committer {
            member: None,
            instance: None,
            epoch: Epoch::new(-1),
        };
        let offset = OffsetToCommit {
            partition: fixture.partitions[0],
            offset: 0,
            leader_epoch: -1,
            metadata: value.into(),
        };
        let offsets = GroupOffsets::new(GroupId::new(GROUP).unwrap(), by, vec![offset]);
        let staged = fixture.ask(async |node| {
            let service = node.transactions();
            if self.protocol == Protocol::V1 {
                service.add_group(&self.id, self.producer, GROUP).await?;
            }
            service
                .stage_offsets(&self.id, self.producer, self.protocol, offsets.clone())
                .await
        });
        assert_eq!(staged.await.unwrap(), [Ok(())]);
    }

    /// Writes `value` to every partition of the fixture, and stages it.
    async fn write(&mut self, fixture: &Fixture, value: &str) {
        for partition in &fixture.partitions {
            self.send(fixture, *partition, value).await.unwrap();
        }
        self.stage(fixture, value).await;
    }

    async fn end(&mut self, fixture: &Fixture, outcome: Outcome) -> Result<(), TransactionError> {
        let next = fixture.ask(async |node| {
            let service = node.transactions();
            service
                .end(&self.id, self.producer, self.protocol, outcome)
                .await
        });
        let next = next.await?;
        if next != self.producer {
            (self.producer, self.sequences) = (next, BTreeMap::new());
        }
        Ok(())
    }

    async fn transact(&mut self, fixture: &Fixture, value: &str, outcome: Outcome) {
        self.write(fixture, value).await;
        self.end(fixture, outcome).await.unwrap();
    }
}
