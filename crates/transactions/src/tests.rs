//! A coordinator on an in-memory log, with partitions that can be taken offline.

mod expiry;
mod golden;
mod markers;
mod model;
mod protocol;
mod starts;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    Clock, CommittedEntry, FrozenState, LogIndex, MonoTime, ProducerEpoch, ProposeError, Proposed,
    Proposer, RaftGroupId, Term, UnixMillis,
};
use tokio::time::{Instant, sleep};

use crate::Outcome::{Abort, Commit};
use crate::Protocol::{V1, V2};
use crate::*;

const TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
struct World {
    state: TransactionsState,
    /// The participant's calls, with the index of the entry that made them.
    resolved: Vec<(u64, String, Outcome)>,
    markers: Vec<(PartitionId, Marker)>,
    offline: BTreeSet<PartitionId>,
    /// Applies the next command, but reports an unknown outcome.
    loses_result: bool,
    producer_ids: i64,
}

struct Recorder<'a>(u64, &'a mut Vec<(u64, String, Outcome)>);

impl Participant for Recorder<'_> {
    fn stage(&mut self, _: ProducerId, _: &str, data: &[u8], _: UnixMillis) -> Bytes {
        Bytes::copy_from_slice(data)
    }

    fn resolve(&mut self, _: ProducerId, key: &str, outcome: Outcome, _: UnixMillis) {
        self.1.push((self.0, key.to_owned(), outcome));
    }
}

struct Ports {
    world: Mutex<World>,
    watch: TransactionsWatch,
    origin: Instant,
}

impl Proposer for Ports {
    fn propose(
        &self,
        _: RaftGroupId,
        command: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        let world = &mut *self.world.lock().unwrap();
        let index = LogIndex::new(world.state.applied().get() + 1);
        let term = Term::default();
        let entry = CommittedEntry {
            index,
            term,
            command,
        };
        let mut recorder = Recorder(index.get(), &mut world.resolved);
        let result = world.state.apply(&entry, &mut recorder).unwrap();
        // Every state must survive a snapshot.
        let mut image = Vec::new();
        world.state.write_to(&mut image).unwrap();
        let restored = TransactionsState::read_from(&mut &image[..]).unwrap();
        assert!(restored.records().eq(world.state.records()));
        assert_eq!(restored.size_bytes(), world.state.size_bytes());
        self.watch.publish(&world.state);
        let reason = "lost".to_owned();
        Box::pin(ready(match std::mem::take(&mut world.loses_result) {
            true => Err(ProposeError::Unknown { reason }),
            false => Ok(Proposed { index, result }),
        }))
    }
}

impl MarkerWriter for Ports {
    fn write(&self, marker: Marker, to: Vec<PartitionId>) -> BoxFuture<'static, Vec<PartitionId>> {
        let mut world = self.world.lock().unwrap();
        let (missing, done): (Vec<_>, _) = to.into_iter().partition(|p| world.offline.contains(p));
        world.markers.extend(done.into_iter().map(|p| (p, marker)));
        Box::pin(ready(missing))
    }
}

impl ProducerIds for Ports {
    fn next(&self) -> BoxFuture<'static, Option<ProducerId>> {
        let mut world = self.world.lock().unwrap();
        world.producer_ids += 1;
        Box::pin(ready(Some(ProducerId::new(world.producer_ids))))
    }
}

impl Clock for Ports {
    fn now(&self) -> MonoTime {
        MonoTime::from_origin(self.origin.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(i64::try_from(self.origin.elapsed().as_millis()).unwrap())
    }
}

struct Rig {
    ports: Arc<Ports>,
    coordinator: TransactionCoordinator,
    id: TransactionalId,
}

impl Rig {
    fn new() -> Self {
        let shared = Arc::new(Ports {
            world: Mutex::default(),
            watch: TransactionsWatch::default(),
            origin: Instant::now(),
        });
        let (group, watch) = (RaftGroupId::GROUPS, shared.watch.clone());
        let mut ports =
            TransactionPorts::new(shared.clone(), group, watch, shared.clone(), shared.clone());
        ports.clock = shared.clone();
        let coordinator = TransactionCoordinator::new(TransactionConfig::default(), ports);
        coordinator.lead();
        let running = coordinator.clone();
        tokio::spawn(async move { running.run().await });
        let id = TransactionalId::new("t").unwrap();
        Self {
            ports: shared,
            coordinator,
            id,
        }
    }

    fn world(&self) -> std::sync::MutexGuard<'_, World> {
        self.ports.world.lock().unwrap()
    }

    async fn init(&self, current: Option<Producer>) -> Result<Producer, TransactionError> {
        self.coordinator
            .init_producer(&self.id, TIMEOUT, current)
            .await
    }

    async fn add(&self, producer: Producer, index: u32) -> Result<i32, TransactionError> {
        let added = self
            .coordinator
            .add_partitions(&self.id, producer, vec![partition(index)]);
        added.await.map(TransactionNumber::get)
    }

    async fn end(
        &self,
        p: Producer,
        v: Protocol,
        o: Outcome,
    ) -> Result<Producer, TransactionError> {
        self.coordinator.end(&self.id, p, v, o).await
    }

    /// The epoch, number and outcome of a partition's markers, a moment from now.
    async fn markers(&self, index: u32) -> Vec<(i16, i32, Outcome)> {
        // sleep-ok: the clock is paused, and the tests also check that no marker comes.
        sleep(Duration::from_millis(200)).await;
        let world = self.world();
        let markers = world.markers.iter().filter(|(p, _)| *p == partition(index));
        markers
            .map(|(_, m)| (m.producer.epoch.get(), m.number.get(), m.outcome))
            .collect()
    }

    /// Starts a producer that holds the last epoch.
    async fn at_last_epoch(&self) -> Producer {
        let id = self.init(None).await.unwrap().id;
        let mut world = self.world();
        let mut record = world.state.get("t").unwrap().clone();
        record.producer = Producer::new(id, ProducerEpoch::new(32_766));
        world.state.put(record.clone());
        record.producer
    }
}

fn partition(index: u32) -> PartitionId {
    PartitionId::new(TopicId::from_bytes([7; 16]), index)
}
