//! A coordinator on a log that commits at once, and partition leaders in memory.

mod backoff;
mod dead_letters;
mod formats;
mod groups;
mod leaders;
mod model;
mod model_of_members;
mod starts;
mod turns;
mod window;

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use rivven_core_types::{
    Clock, CommittedEntry, FrozenState, LogIndex, ProposeError, Proposed, Proposer, RaftGroupId,
    StateMachine, Term, UnixMillis,
};
use tokio::time::Instant;

use crate::Acknowledgement::{Accept, Gap, Reject, Release, Renew};
use crate::*;

const TOPIC: TopicId = TopicId::from_bytes([1; 16]);
const SECOND: Duration = Duration::from_secs(1);

fn partition() -> PartitionId {
    PartitionId::new(TOPIC, 0)
}

/// Each range as its first offset, its end and its delivery count.
fn show(acquired: &[Acquired]) -> Vec<(i64, i64, i16)> {
    acquired
        .iter()
        .map(|a| (a.offsets.start, a.offsets.end, a.delivery_count))
        .collect()
}

async fn pass(time: Duration) {
    // sleep-ok: the clock is paused
    tokio::time::sleep(time).await;
}

/// Runs one case of a property test on a paused clock.
fn run_paused(case: impl Future<Output = ()>) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build();
    runtime.unwrap().block_on(case);
}

struct Cluster {
    started: Instant,
    machine: Mutex<(Box<dyn StateMachine>, u64)>,
    commit_time: Mutex<Duration>,
    is_down: AtomicBool,
    is_deleted: AtomicBool,
    is_upgraded: AtomicBool,
    /// The name that the topic's id leads to, if it has one.
    name: OnceLock<&'static str>,
    settings: Mutex<ShareSettings>,
    /// The leader epoch that the catalog reports for all partitions.
    epoch: Mutex<Option<LeaderEpoch>>,
}

impl Clock for Cluster {
    fn now(&self) -> MonoTime {
        MonoTime::from_origin(self.started.elapsed())
    }

    fn wall(&self) -> UnixMillis {
        UnixMillis(0)
    }
}

impl Proposer for Cluster {
    fn propose(
        &self,
        _: RaftGroupId,
        command: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        if self.is_down.load(Relaxed) {
            return Box::pin(async { Err(ProposeError::Overloaded) });
        }
        let (machine, last) = &mut *self.machine.lock().unwrap();
        *last += 1;
        let (index, term) = (LogIndex::new(*last), Term::default());
        let result = machine
            .apply(&[CommittedEntry {
                index,
                term,
                command,
            }])
            .unwrap()
            .remove(0);
        let commit_time = *self.commit_time.lock().unwrap();
        Box::pin(async move {
            if !commit_time.is_zero() {
                pass(commit_time).await;
            }
            Ok(Proposed { index, result })
        })
    }
}

impl ShareCatalog for Cluster {
    fn topic(&self, name: &str) -> Option<(TopicId, u32)> {
        let count = name.parse().ok()?;
        self.has_topic(TOPIC).then_some((TOPIC, count))
    }

    fn topic_name(&self, id: TopicId) -> String {
        let name = self.name.get();
        name.map_or_else(|| id.to_string(), ToString::to_string)
    }

    fn settings(&self, _: &str) -> ShareSettings {
        *self.settings.lock().unwrap()
    }

    fn is_upgraded(&self) -> bool {
        self.is_upgraded.load(Relaxed)
    }

    fn has_topic(&self, _: TopicId) -> bool {
        !self.is_deleted.load(Relaxed)
    }

    fn leader_epochs(
        &self,
        partitions: Vec<PartitionId>,
    ) -> BoxFuture<'_, Result<BTreeMap<PartitionId, LeaderEpoch>, ShareError>> {
        let epoch = *self.epoch.lock().unwrap();
        let epochs = partitions.into_iter().filter_map(|p| Some((p, epoch?)));
        Box::pin(std::future::ready(Ok(epochs.collect())))
    }
}

/// A leader in one epoch. Its log has the leader epoch of each record.
struct Broker {
    epoch: LeaderEpoch,
    log: Mutex<Vec<i32>>,
    start: Mutex<Offset>,
    coordinator: ShareCoordinator,
    sent: Mutex<Vec<Bytes>>,
}

impl LogReader for Broker {
    fn read(&self, read: LogRead) -> BoxFuture<'_, Vec<Result<Bytes, ShareError>>> {
        let from = |&(_, _, from): &(_, _, Offset)| {
            let (mut bytes, batch) = (
                Vec::new(),
                BatchBuilder::new(0).record(0, None, None).build().unwrap(),
            );
            for (at, epoch) in (0..)
                .zip(&*self.log.lock().unwrap())
                .filter(|(at, _)| *at >= from.get())
            {
                bytes.extend(
                    batch
                        .restamped(Offset::new(at).unwrap(), LeaderEpoch::new(*epoch))
                        .bytes(),
                );
            }
            (from >= *self.start.lock().unwrap())
                .then(|| bytes.into())
                .ok_or(ShareError::OffsetOutOfRange)
        };
        Box::pin(std::future::ready(
            read.partitions.iter().map(from).collect(),
        ))
    }
}

impl Broker {
    fn end_of(&self, asked: LeaderEpoch) -> EpochEnd {
        let log = self.log.lock().unwrap();
        let last = (1..)
            .zip(&*log)
            .filter(|(_, epoch)| **epoch <= asked.get())
            .last();
        let (end, epoch) = last.map_or((0, asked), |(end, epoch)| (end, LeaderEpoch::new(*epoch)));
        EpochEnd {
            epoch,
            end: Offset::new(end).unwrap(),
        }
    }
}

impl PartitionLogs for Broker {
    fn leader_epoch(&self, _: PartitionId) -> Result<LeaderEpoch, ShareError> {
        Ok(self.epoch)
    }

    fn offset(
        &self,
        _: PartitionId,
        epoch: LeaderEpoch,
        position: Position,
    ) -> BoxFuture<'_, Result<Offset, ShareError>> {
        let start = *self.start.lock().unwrap();
        Box::pin(async move {
            Ok(if position == Position::Start {
                start
            } else {
                self.end_of(epoch).end
            })
        })
    }

    fn epoch_end(
        &self,
        _: PartitionId,
        _: LeaderEpoch,
        asked: LeaderEpoch,
    ) -> BoxFuture<'_, Result<Option<EpochEnd>, ShareError>> {
        Box::pin(async move { Ok(Some(self.end_of(asked))) })
    }
}

impl ShareStore for Broker {
    fn call(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, ShareError>> {
        self.sent.lock().unwrap().push(request.clone());
        self.coordinator.call(request)
    }
}

struct World {
    cluster: Arc<Cluster>,
    coordinator: ShareCoordinator,
}

impl World {
    /// The group `g` has no members, and starts at offset 0.
    async fn new() -> Self {
        let state = ShareWatch::default();
        let cluster = Arc::new(Cluster {
            started: Instant::now(),
            machine: Mutex::new((Box::new(ShareStateMachine::new(state.clone())), 0)),
            commit_time: Mutex::default(),
            is_down: false.into(),
            is_deleted: false.into(),
            is_upgraded: false.into(),
            name: OnceLock::new(),
            settings: Mutex::default(),
            epoch: Mutex::default(),
        });
        let coordinator = ShareCoordinator::new(
            cluster.clone(),
            RaftGroupId::GROUPS,
            state,
            cluster.clone(),
            cluster.clone(),
        );
        coordinator.lead(0);
        let running = coordinator.clone();
        tokio::spawn(async move { running.run().await });
        let world = Self {
            cluster,
            coordinator,
        };
        world.reset(0).await.unwrap();
        world
    }

    async fn reset(&self, start: i64) -> Result<(), ShareError> {
        self.coordinator
            .reset_offsets("g", vec![(partition(), start)])
            .await
    }

    /// The topic's name is the number of its partitions.
    async fn join(
        &self,
        group: &str,
        member: &str,
        topic: &str,
    ) -> Result<HeartbeatResponse, ShareError> {
        self.coordinator
            .heartbeat(Heartbeat::new(group, member, Heartbeat::JOIN).subscribe([topic]))
            .await
    }

    fn leader(&self, epoch: i32, log: &[i32]) -> (ShareLeader, Arc<Broker>) {
        let (leader, broker) = self.idle_leader(epoch, log);
        tokio::spawn(leader.run());
        (leader, broker)
    }

    /// A leader that does not run yet.
    fn idle_leader(&self, epoch: i32, log: &[i32]) -> (ShareLeader, Arc<Broker>) {
        let broker = Arc::new(Broker {
            epoch: LeaderEpoch::new(epoch),
            log: log.to_vec().into(),
            start: Mutex::default(),
            coordinator: self.coordinator.clone(),
            sent: Mutex::default(),
        });
        let leader = ShareLeader::new(
            broker.clone(),
            broker.clone(),
            self.cluster.clone(),
            self.cluster.clone(),
        );
        (leader, broker)
    }

    /// Restarts the coordinator from a snapshot of its state.
    fn restart(&self) {
        self.coordinator.resign();
        let (before, mut image) = (self.coordinator.state(), Vec::new());
        before.write_to(&mut image).unwrap();
        let (machine, _) = &mut *self.cluster.machine.lock().unwrap();
        *machine = machine.restore(&mut &image[..]).unwrap();
        machine.installed();
        assert_eq!(self.coordinator.state().size_bytes(), before.size_bytes());
        self.coordinator.lead(0);
    }

    fn start(&self) -> Option<i64> {
        Some(
            self.coordinator
                .state()
                .group("g")?
                .partition(partition())?
                .0
                .start(),
        )
    }
}

async fn fetch(session: &ShareSession, records: u32) -> Vec<(i64, i64, i16)> {
    let fetched = session
        .fetch(ShareFetch::new(
            vec![partition()],
            Demand::at_most(records),
            3 * SECOND,
        ))
        .await;
    fetched
        .deliveries
        .iter()
        .flat_map(|d| show(&d.acquired))
        .collect()
}

async fn say(
    session: &ShareSession,
    offsets: Range<i64>,
    kind: Acknowledgement,
) -> Result<(), ShareError> {
    session.acknowledge(partition(), &[(offsets, kind)]).await
}
