//! A coordinator with its replicated state, a second replica, and a log between them, in memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::transaction::{Outcome, Participant as _};
use rivven_core_types::{
    CommittedEntry, LogIndex, MonoTime, PartitionId, ProducerId, RackId, Rng, StateMachine, Term,
    TopicId, TopicName, UnixMillis,
};

use crate::{
    Batch, Committer, ConsumerMember, Epoch, Group, GroupConfig, GroupCoordinator, GroupError,
    GroupId, GroupOverrides, GroupsState, GroupsStateMachine, GroupsWatch, MAX_OPS, MemberId,
    OffsetToCommit, Op, Proposal, Request, Response, Ticket, TopicCatalog, TopicShape, View,
    Viewer, decode_results,
};

/// Maximum number of proposals in flight.
const MAX_IN_FLIGHT: usize = 4;

pub(super) fn to_commit(
    partition: PartitionId,
    offset: i64,
    leader_epoch: i32,
    metadata: &str,
) -> OffsetToCommit {
    OffsetToCommit {
        partition,
        offset,
        leader_epoch,
        metadata: metadata.into(),
    }
}

/// Commits one offset, as a dynamic member or from outside the group.
pub(super) fn commit_op(
    group: GroupId,
    member: Option<MemberId>,
    epoch: Epoch,
    offset: OffsetToCommit,
) -> Op {
    let by = Committer {
        member,
        instance: None,
        epoch,
    };
    let offsets = vec![offset];
    Op::Commit { group, by, offsets }
}

/// Topics that tests change at will.
#[derive(Debug, Default)]
pub(super) struct Topics(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    version: u64,
    topics: BTreeMap<TopicName, TopicShape>,
    racks: BTreeMap<TopicId, Vec<Vec<RackId>>>,
    allows_extensions: bool,
    overrides: GroupOverrides,
    mirrored_until: Option<UnixMillis>,
    /// Each user with a topic that it may not describe.
    hidden: Vec<(&'static str, &'static str)>,
    acl_version: Option<u64>,
}

impl Topics {
    pub(super) fn put(&self, name: &str, partitions: u32) -> TopicId {
        let name = TopicName::new(name).unwrap();
        let mut inner = self.0.lock().unwrap();
        inner.version += 1;
        let mut bytes = [0; 16];
        for (to, from) in bytes.iter_mut().zip(name.as_str().bytes()) {
            *to = from;
        }
        let id = TopicId::from_bytes(bytes);
        let shape = TopicShape {
            id,
            name: name.clone(),
            partitions,
        };
        inner.topics.insert(name, shape);
        id
    }

    pub(super) fn remove(&self, name: &str) {
        let mut inner = self.0.lock().unwrap();
        inner.version += 1;
        inner.topics.remove(&TopicName::new(name).unwrap());
    }

    pub(super) fn partitions(&self, name: &str) -> Vec<PartitionId> {
        let topic = self.by_name(&TopicName::new(name).unwrap()).unwrap();
        let indexes = 0..topic.partitions;
        indexes.map(|n| PartitionId::new(topic.id, n)).collect()
    }

    /// Lets every user describe every topic, apart from these pairs of user and topic.
    pub(super) fn hide(&self, hidden: &[(&'static str, &'static str)]) {
        let mut inner = self.0.lock().unwrap();
        inner.version += 1;
        inner.acl_version = Some(inner.version);
        inner.hidden = hidden.to_vec();
    }

    pub(super) fn allow_extensions(&self) {
        self.0.lock().unwrap().allows_extensions = true;
    }

    /// Sets until when all topics are mirrors.
    pub(super) fn mirror_until(&self, time: UnixMillis) {
        self.0.lock().unwrap().mirrored_until = Some(time);
    }

    /// Sets the overrides of all groups.
    pub(super) fn set_overrides(&self, overrides: GroupOverrides) {
        self.0.lock().unwrap().overrides = overrides;
    }

    /// Puts the replica of each partition into a rack.
    pub(super) fn put_racks(&self, topic: TopicId, racks: &[&str]) {
        let mut inner = self.0.lock().unwrap();
        inner.version += 1;
        let racks = racks.iter().map(|rack| vec![RackId::new(*rack).unwrap()]);
        inner.racks.insert(topic, racks.collect());
    }
}

impl TopicCatalog for Topics {
    fn version(&self) -> u64 {
        self.0.lock().unwrap().version
    }
    fn by_name(&self, name: &TopicName) -> Option<TopicShape> {
        self.0.lock().unwrap().topics.get(name).cloned()
    }
    fn by_id(&self, id: TopicId) -> Option<TopicShape> {
        let inner = self.0.lock().unwrap();
        inner.topics.values().find(|topic| topic.id == id).cloned()
    }
    fn all(&self) -> Vec<TopicShape> {
        self.0.lock().unwrap().topics.values().cloned().collect()
    }
    fn allows_extensions(&self) -> bool {
        self.0.lock().unwrap().allows_extensions
    }
    fn overrides(&self, _: &GroupId) -> GroupOverrides {
        self.0.lock().unwrap().overrides
    }
    fn mirrored_until(&self, _: TopicId) -> Option<UnixMillis> {
        self.0.lock().unwrap().mirrored_until
    }
    fn acl_version(&self) -> Option<u64> {
        self.0.lock().unwrap().acl_version
    }
    fn may_describe(&self, viewer: &Viewer, topic: &TopicName) -> bool {
        let inner = self.0.lock().unwrap();
        !inner.hidden.contains(&(viewer.user(), topic.as_str()))
    }
    fn racks_version(&self) -> u64 {
        self.version()
    }
    fn racks(&self, id: TopicId) -> Vec<Vec<RackId>> {
        let inner = self.0.lock().unwrap();
        inner.racks.get(&id).cloned().unwrap_or_default()
    }
}

pub(super) struct World {
    pub(super) now: MonoTime,
    /// How far the coordinator's time of day is ahead.
    pub(super) wall_ahead: Duration,
    pub(super) topics: Topics,
    pub(super) coordinator: GroupCoordinator,
    machine: GroupsStateMachine,
    replica: GroupsStateMachine,
    watch: GroupsWatch,
    index: u64,
    issued: u64,
    pub(super) replies: BTreeMap<Ticket, Response>,
    pub(super) proposals: usize,
}

impl World {
    pub(super) fn new() -> Self {
        let watch = GroupsWatch::default();
        let mut world = Self {
            now: MonoTime::from_origin(Duration::from_secs(1)),
            wall_ahead: Duration::ZERO,
            topics: Topics::default(),
            coordinator: GroupCoordinator::new(GroupConfig::default()),
            machine: GroupsStateMachine::new(watch.publisher()),
            replica: GroupsStateMachine::new(Arc::new(|_| {})),
            watch,
            index: 0,
            issued: 0,
            replies: BTreeMap::new(),
            proposals: 0,
        };
        world.lead();
        world
    }

    fn wall(&self) -> UnixMillis {
        let time = self.now.since_origin() + self.wall_ahead;
        UnixMillis(i64::try_from(time.as_millis()).unwrap())
    }

    pub(super) fn state(&self) -> Arc<GroupsState> {
        self.watch.current()
    }

    pub(super) fn step<T>(&mut self, step: impl FnOnce(&mut GroupCoordinator, View<'_>) -> T) -> T {
        let state = self.state();
        let view = View {
            now: self.now,
            wall: self.wall(),
            state: &state,
            topics: &self.topics,
        };
        let outcome = step(&mut self.coordinator, view);
        self.replies.extend(self.coordinator.take_replies());
        outcome
    }

    pub(super) fn lead(&mut self) {
        self.step(|c, view| c.lead(view));
    }

    /// Fails over to a node that knows only the replicated state.
    pub(super) fn fail_over(&mut self) {
        self.step(|c, _| c.resign());
        self.coordinator = GroupCoordinator::new(GroupConfig::default());
        self.lead();
    }

    /// As [`World::fail_over`] onto a node that was restored from a snapshot.
    pub(super) fn fail_over_to_snapshot(&mut self) {
        let mut image = Vec::new();
        self.machine.freeze().write_to(&mut image).unwrap();
        let mut restored = self.machine.restored(&mut image.as_slice()).unwrap();
        assert_eq!(restored.hash(), self.machine.hash());
        restored.installed();
        let mut again = Vec::new();
        restored.freeze().write_to(&mut again).unwrap();
        assert_eq!(image, again, "an image of an image is the same");
        // The replica keeps its state, so later entries show anything that the image lacks.
        self.machine = restored;
        self.fail_over();
    }

    pub(super) fn ask(&mut self, request: Request) -> Ticket {
        self.issued += 1;
        let ticket = Ticket(self.issued);
        self.step(|c, view| c.request(view, ticket, request));
        ticket
    }

    /// Sends a request and commits the resulting proposals. Returns the response, if there is one
    /// yet.
    pub(super) fn call(&mut self, request: Request) -> Option<Response> {
        let ticket = self.ask(request);
        self.settle();
        self.replies.remove(&ticket)
    }

    pub(super) fn take_batch(&mut self) -> Vec<Proposal> {
        self.coordinator.take_batch(MAX_OPS, 1 << 20)
    }

    /// Commits a batch on both replicas.
    pub(super) fn commit(&mut self, batch: Vec<Proposal>) {
        let results = self.apply(&batch);
        self.step(|c, view| c.applied(view, batch, results));
    }

    /// Applies a batch without telling the coordinator.
    pub(super) fn apply(&mut self, batch: &[Proposal]) -> Vec<crate::OpResult> {
        self.apply_ops(batch.iter().map(|p| p.op.clone()).collect())
    }

    pub(super) fn apply_ops(&mut self, ops: Vec<Op>) -> Vec<crate::OpResult> {
        self.index += 1;
        self.proposals += 1;
        let count = ops.len();
        let estimated: usize = ops.iter().map(Op::estimated_bytes).sum();
        let command = Batch {
            at: self.wall(),
            ops,
        };
        let command = command.encode().unwrap();
        assert_eq!(Batch::decode(&command).unwrap().ops.len(), count);
        assert!(estimated + 16 >= command.len(), "the estimate is too low");
        let entry = CommittedEntry {
            index: LogIndex::new(self.index),
            term: Term::new(1),
            command,
        };
        let results = self.machine.apply(std::slice::from_ref(&entry)).unwrap();
        assert_eq!(results, self.replica.apply(&[entry]).unwrap());
        assert_eq!(self.machine.hash(), self.replica.hash());
        decode_results(&results[0]).unwrap()
    }

    /// Applies an entry of a transaction coordinator on both replicas.
    fn transact(&mut self, apply: impl Fn(&mut GroupsStateMachine, UnixMillis) -> Bytes) -> Bytes {
        self.index += 1;
        let (index, now) = (LogIndex::new(self.index), self.wall());
        let [result, other] = [&mut self.machine, &mut self.replica].map(|machine| {
            let result = apply(machine, now);
            machine.advance(index);
            machine.publish();
            result
        });
        assert_eq!(
            (&result, self.machine.hash()),
            (&other, self.replica.hash())
        );
        result
    }

    pub(super) fn stage(&mut self, producer: i64, group: &GroupId, payload: &[u8]) -> Bytes {
        let producer = ProducerId::new(producer);
        self.transact(|machine, now| machine.stage(producer, group.as_str(), payload, now))
    }

    /// Ends the producer's transaction in the group `g`.
    pub(super) fn resolve(&mut self, producer: i64, outcome: Outcome) {
        self.transact(|machine, now| {
            machine.resolve(ProducerId::new(producer), "g", outcome, now);
            Bytes::new()
        });
    }

    pub(super) fn lose(&mut self, batch: Vec<Proposal>) {
        self.step(|c, view| c.failed(view, batch, &GroupError::LoadInProgress));
    }

    /// Commits until nothing is left to propose.
    pub(super) fn settle(&mut self) {
        for _ in 0..10_000 {
            let batch = self.take_batch();
            if batch.is_empty() {
                return;
            }
            self.commit(batch);
        }
        panic!("it never settles");
    }

    /// Lets time pass at once, and commits nothing.
    pub(super) fn jump(&mut self, time: Duration) {
        self.now = self.now + time;
        self.step(|c, view| c.tick(view));
    }

    /// The group `g`, which most tests are about.
    pub(super) fn group(&self) -> Group {
        self.state().group(&group("g")).unwrap().clone()
    }

    /// A member of `g` that speaks the consumer protocol.
    pub(super) fn consumer(&self, id: &str) -> Arc<ConsumerMember> {
        Arc::clone(
            self.group()
                .consumer()
                .unwrap()
                .member(&member(id))
                .unwrap(),
        )
    }

    /// Lets time pass, in steps.
    pub(super) fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            let next = self.coordinator.next_tick().unwrap_or(until);
            self.now = next.max(self.now + Duration::from_millis(1)).min(until);
            self.step(|c, view| c.tick(view));
            self.settle();
        }
    }
}

/// The proposals in flight to the log. Some of them are lost.
#[derive(Default)]
pub(super) struct Pipeline(VecDeque<PendingBatch>);

enum PendingBatch {
    Proposed(Vec<Proposal>),
    /// A proposal that commits after the coordinator was told that its outcome is unknown.
    GivenUp(Vec<Op>),
}

impl PendingBatch {
    fn commit(self, world: &mut World) {
        match self {
            Self::Proposed(batch) => world.commit(batch),
            Self::GivenUp(ops) => drop(world.apply_ops(ops)),
        }
    }

    /// Commits the proposal without notifying the coordinator.
    fn apply(self, world: &mut World) {
        let _results = match self {
            Self::Proposed(batch) => world.apply(&batch),
            Self::GivenUp(ops) => world.apply_ops(ops),
        };
    }
}

impl Pipeline {
    /// Moves what is to be proposed into the log, or loses it on the way.
    pub(super) fn carry(&mut self, world: &mut World, rng: &mut Rng) {
        if self.0.len() < MAX_IN_FLIGHT && rng.below(2) == 0 {
            let batch = world.take_batch();
            self.0
                .extend((!batch.is_empty()).then_some(PendingBatch::Proposed(batch)));
            return;
        }
        match self.0.pop_front() {
            None => {}
            Some(PendingBatch::Proposed(batch)) if rng.below(10) == 0 => {
                // Report an unknown outcome. The proposal commits now, later or never.
                let ops: Vec<Op> = batch.iter().map(|p| p.op.clone()).collect();
                match rng.below(3) {
                    0 => drop(world.apply_ops(ops)),
                    1 => self.0.push_front(PendingBatch::GivenUp(ops)),
                    _ => {}
                }
                world.lose(batch);
            }
            Some(carried) => carried.commit(world),
        }
    }

    /// Commits all proposals in flight, and all that follow from them.
    pub(super) fn settle(&mut self, world: &mut World) {
        self.0.drain(..).for_each(|carried| carried.commit(world));
        world.settle();
    }

    /// Fails over to a node that sees some of the proposals in flight. Returns whether there were
    /// none.
    pub(super) fn fail_over(&mut self, world: &mut World, rng: &mut Rng) -> bool {
        let is_quiet = self.0.is_empty();
        let seen = usize::try_from(rng.below(self.0.len() as u64 + 1)).unwrap();
        let seen = self.0.drain(..).take(seen);
        seen.for_each(|carried| carried.apply(world));
        if is_quiet && rng.below(4) == 0 {
            world.fail_over_to_snapshot();
        } else {
            world.fail_over();
        }
        is_quiet
    }
}

pub(super) fn group(name: &str) -> GroupId {
    GroupId::new(name).unwrap()
}

pub(super) fn member(name: &str) -> MemberId {
    MemberId::new(name).unwrap()
}
