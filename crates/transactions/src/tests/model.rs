//! Random histories of two transactional ids, on the real coordinator, against a model that knows
//! nothing of epochs: a producer either holds its id or does not.

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;

use super::*;
use crate::TransactionError::{Concurrent, Fenced, InvalidState, Unavailable, UnknownProducer};

const IDS: usize = 2;
const PARTITIONS: u32 = 3;
/// No step takes longer, except [`Step::Pass`].
const LONGEST_STEP: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum Request {
    /// With whether the latest producer asks for a new epoch, rather than a new one starts.
    Init(bool),
    Add(u32),
    Stage,
    End(Protocol, Outcome, Trouble),
    OperatorAbort,
    Inquire(u32),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Trouble {
    None,
    LostResult,
    FullBudget,
}

#[derive(Debug, Clone)]
enum Step {
    /// The id, and how many producers before its latest one the sender is.
    Request(usize, usize, Request),
    Pass(u64),
    SetOffline(Option<u32>),
    RestartFromSnapshot,
    Renew,
    TrackStarts,
}

fn step() -> impl Strategy<Value = Step> {
    use prop::sample::select;
    let troubles = vec![
        Trouble::None,
        Trouble::None,
        Trouble::LostResult,
        Trouble::FullBudget,
    ];
    let end = (
        select(vec![V1, V2]),
        select(vec![Commit, Abort]),
        select(troubles),
    );
    let request = prop_oneof![
        3 => any::<bool>().prop_map(Request::Init),
        8 => (0..PARTITIONS).prop_map(Request::Add),
        2 => Just(Request::Stage),
        6 => end.prop_map(|(protocol, outcome, trouble)| Request::End(protocol, outcome, trouble)),
        1 => Just(Request::OperatorAbort),
        2 => (0..PARTITIONS).prop_map(Request::Inquire),
    ];
    let request = (0..IDS, select(vec![0, 0, 0, 0, 0, 1, 1, 2]), request);
    prop_oneof![
        40 => request.prop_map(|(id, age, request)| Step::Request(id, age, request)),
        3 => (1..70_u64).prop_map(Step::Pass),
        3 => prop::option::weighted(0.4, 0..PARTITIONS).prop_map(Step::SetOffline),
        3 => Just(Step::RestartFromSnapshot),
        1 => Just(Step::Renew),
        1 => Just(Step::TrackStarts),
    ]
}

#[derive(Debug)]
struct Transaction {
    writer: Producer,
    number: i32,
    times_out_at: Instant,
    partitions: BTreeSet<u32>,
    has_offsets: bool,
}

/// What a partition needs to know of a marker.
type Mark = (ProducerId, i32, Outcome);

/// The model of one transactional id.
#[derive(Debug, Default)]
struct Model {
    /// Every producer that was handed out. Only the last can hold the id.
    producers: Vec<Producer>,
    is_held: bool,
    /// Whether the last producer may get a new epoch, although it may not hold the id.
    may_resume: bool,
    begun: BTreeMap<ProducerId, i32>,
    open: Option<Transaction>,
    /// How the last transaction has ended that each producer knows of.
    outcomes: BTreeMap<Producer, Outcome>,
    /// The decided transactions, each with the partitions that have yet to confirm its marker.
    unmarked: VecDeque<(Transaction, Outcome, BTreeSet<u32>)>,
    marks: BTreeMap<u32, Vec<Mark>>,
    resolved: Vec<Outcome>,
}

impl Model {
    fn holder(&self) -> Option<Producer> {
        self.producers.last().copied().filter(|_| self.is_held)
    }

    fn hand_out(&mut self, producer: Producer) {
        assert!(producer.epoch.get() < i16::MAX, "it could not be fenced");
        assert!(self.producers.iter().all(|earlier| *earlier < producer));
        self.producers.push(producer);
        (self.is_held, self.may_resume) = (true, true);
    }

    fn begin(&mut self, writer: Producer) -> Result<&mut Transaction, TransactionError> {
        if self.open.is_none() && self.unmarked.len() > 1 {
            return Err(Concurrent);
        }
        self.outcomes.remove(&writer);
        let begun = self.begun.entry(writer.id).or_default();
        Ok(self.open.get_or_insert_with(|| {
            *begun += 1;
            Transaction {
                writer,
                number: *begun,
                times_out_at: Instant::now() + TIMEOUT,
                partitions: BTreeSet::new(),
                has_offsets: false,
            }
        }))
    }

    fn decide(&mut self, outcome: Outcome) {
        let Some(open) = self.open.take() else { return };
        self.outcomes.insert(open.writer, outcome);
        self.resolved.extend(open.has_offsets.then_some(outcome));
        let missing = open.partitions.clone();
        if !missing.is_empty() {
            self.unmarked.push_back((open, outcome, missing));
        }
    }

    fn fence(&mut self, may_resume: bool) {
        self.decide(Abort);
        (self.is_held, self.may_resume) = (false, may_resume);
    }

    /// Markers go out for one transaction at a time.
    fn mark(&mut self, offline: Option<u32>) {
        while let Some((decided, outcome, missing)) = self.unmarked.front_mut() {
            for index in missing.iter().filter(|index| Some(**index) != offline) {
                let marks = self.marks.entry(*index).or_default();
                marks.push((decided.writer.id, decided.number, *outcome));
                marks.dedup();
            }
            missing.retain(|index| Some(*index) == offline);
            if !missing.is_empty() {
                return;
            }
            self.unmarked.pop_front();
        }
    }

    fn answer(&self, asker: Producer, index: u32) -> Option<(i32, Option<Outcome>)> {
        let decided = self.unmarked.iter().map(|(t, o, _)| (t, Some(*o)));
        let mut all = decided.chain(self.open.iter().map(|open| (open, None)));
        let found = all.find(|(t, _)| t.writer == asker && t.partitions.contains(&index));
        found.map(|(transaction, outcome)| (transaction.number, outcome))
    }
}

struct Run {
    rig: Rig,
    models: [Model; IDS],
    offline: Option<u32>,
    generation: u64,
}

fn name(id: usize) -> TransactionalId {
    TransactionalId::new(&id.to_string()).unwrap()
}

impl Run {
    /// The last id starts a few epochs before the end.
    async fn new() -> Self {
        let (rig, mut models) = (Rig::new(), <[Model; IDS]>::default());
        for (id, epoch) in [0, 32_763].into_iter().enumerate() {
            let name = name(id);
            let started = rig.coordinator.init_producer(&name, TIMEOUT, None).await;
            let producer = Producer::new(started.unwrap().id, ProducerEpoch::new(epoch));
            let mut world = rig.world();
            let mut record = world.state.get(name.as_str()).unwrap().clone();
            record.producer = producer;
            world.state.put(record);
            rig.ports.watch.publish(&world.state);
            models[id].hand_out(producer);
        }
        Self {
            rig,
            models,
            offline: None,
            generation: 0,
        }
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::Request(id, age, request) => self.request(id, age, request).await,
            // sleep-ok: the clock is paused
            Step::Pass(seconds) => sleep(Duration::from_secs(seconds)).await,
            Step::SetOffline(index) => {
                self.offline = index;
                self.rig.world().offline = index.map(partition).into_iter().collect();
            }
            Step::RestartFromSnapshot => {
                self.rig.coordinator.resign();
                let (mut world, mut image) = (self.rig.world(), Vec::new());
                world.state.write_to(&mut image).unwrap();
                world.state = TransactionsState::read_from(&mut &image[..]).unwrap();
                self.rig.ports.watch.publish(&world.state);
                drop(world);
                self.rig.coordinator.lead();
                for (decided, _, missing) in self.models.iter_mut().flat_map(|m| &mut m.unmarked) {
                    missing.clone_from(&decided.partitions);
                }
            }
            Step::Renew => {
                self.generation += 1;
                self.rig.coordinator.renew(self.generation).await.unwrap();
                self.models.iter_mut().for_each(|model| model.fence(false));
            }
            Step::TrackStarts => self.rig.coordinator.track_starts().await.unwrap(),
        }
    }

    async fn request(&mut self, id: usize, age: usize, request: Request) {
        let (coordinator, model, name) = (&self.rig.coordinator, &mut self.models[id], name(id));
        let sender = model.producers[model.producers.len().saturating_sub(1 + age)];
        let holds = model.holder() == Some(sender);
        let is_refused = |error| matches!(error, Some(Fenced | UnknownProducer));
        match request {
            Request::Init(resumes) => {
                let current = model.producers.last().copied().filter(|_| resumes);
                let result = coordinator.init_producer(&name, TIMEOUT, current).await;
                if resumes && !model.may_resume {
                    return assert_eq!(result, Err(Fenced));
                }
                model.fence(resumes);
                model.mark(self.offline);
                if model.unmarked.is_empty() {
                    model.hand_out(result.unwrap());
                } else {
                    assert_eq!(result, Err(Concurrent));
                }
            }
            Request::Add(index) => {
                let added = coordinator.add_partitions(&name, sender, vec![partition(index)]);
                let mut earlier = model.unmarked.iter();
                let must_wait = earlier.any(|(t, ..)| t.partitions.contains(&index));
                let expected = holds.then(|| {
                    let open = model.begin(sender)?;
                    open.partitions.insert(index);
                    (!must_wait).then_some(open.number).ok_or(Concurrent)
                });
                let result = added.await.map(TransactionNumber::get);
                match expected {
                    Some(expected) => assert_eq!(result, expected),
                    None => assert!(is_refused(result.err()), "{result:?}"),
                }
            }
            Request::Stage => {
                let staged = coordinator.stage(&name, sender, V2, name.as_str(), Bytes::new());
                let result = staged.await.map(drop);
                if holds {
                    assert_eq!(result, model.begin(sender).map(|t| t.has_offsets = true));
                } else {
                    assert!(is_refused(result.err()), "{result:?}");
                }
            }
            Request::End(protocol, outcome, trouble) if holds => {
                self.end(id, protocol, outcome, trouble).await;
            }
            // It may only learn what it could have known.
            Request::End(protocol, outcome, _) => {
                if let Ok(next) = coordinator.end(&name, sender, protocol, outcome).await {
                    assert_eq!(model.outcomes.get(&sender), Some(&outcome));
                    if protocol == V2 && model.holder() != Some(next) {
                        assert!(model.may_resume && !model.is_held, "{next:?} is no holder");
                        model.hand_out(next);
                        model.outcomes.insert(next, outcome);
                    }
                }
            }
            Request::OperatorAbort => {
                let aborted = coordinator.abort(&name).await;
                if aborted == Err(Concurrent) {
                    // The last epoch is not used up while one of its commits is pending.
                    let state = coordinator.state();
                    let record = state.get(name.as_str()).unwrap();
                    assert_eq!(record.producer.epoch.get(), 32_766);
                    assert!(record.decided.iter().any(|d| d.marker.outcome == Commit));
                    return;
                }
                assert_eq!(aborted, Ok(model.open.is_some()));
                if model.open.is_some() {
                    model.fence(false);
                }
            }
            Request::Inquire(index) => {
                let answer = coordinator.resolve(Inquiry::new(sender, partition(index)));
                let answer = match answer.await.unwrap() {
                    Resolution::Open { number, .. } => Some((number.get(), None)),
                    Resolution::Decided(marker) => {
                        Some((marker.number.get(), Some(marker.outcome)))
                    }
                    _ => None,
                };
                assert_eq!(answer, model.answer(sender, index));
            }
        }
    }

    /// The holder of the id ends its transaction.
    async fn end(&mut self, id: usize, protocol: Protocol, outcome: Outcome, trouble: Trouble) {
        let (coordinator, model, name) =
            (self.rig.coordinator.clone(), &mut self.models[id], name(id));
        let holder = model.holder().unwrap();
        let end = || coordinator.end(&name, holder, protocol, outcome);
        let needs_no_transaction = match protocol {
            V1 => model.outcomes.get(&holder) == Some(&outcome),
            _ => outcome == Abort,
        };
        if model.open.is_none() && !needs_no_transaction {
            return assert_eq!(end().await, Err(InvalidState));
        }
        model.decide(outcome);
        model.outcomes.insert(holder, outcome);
        if trouble == Trouble::FullBudget {
            coordinator.set_max_state_bytes(0);
        }
        // At the last epoch, the first entry only asks for a producer id.
        if trouble == Trouble::LostResult && holder.epoch.get() < i16::MAX - 1 {
            self.rig.world().loses_result = true;
            assert_eq!(end().await, Err(Unavailable));
            self.compare_offsets();
            self.rest().await;
            self.compare();
        }
        let next = end().await.unwrap();
        self.compare_offsets();
        coordinator.set_max_state_bytes(1 << 20);
        match protocol {
            V1 => assert_eq!(next, holder),
            _ => self.models[id].hand_out(next),
        }
        self.models[id].outcomes.insert(next, outcome);
    }

    /// Lets the coordinator finish, and the transactions time out that would during the next step.
    async fn rest(&mut self) {
        loop {
            // sleep-ok: the clock is paused
            sleep(Duration::from_millis(300)).await;
            self.models.iter_mut().for_each(|m| m.mark(self.offline));
            let due = |model: &Model| Some(model.open.as_ref()?.times_out_at);
            let first = self.models.iter().filter_map(due).min();
            let Some(first) = first.filter(|at| *at < Instant::now() + LONGEST_STEP) else {
                return;
            };
            // sleep-ok: the clock is paused
            tokio::time::sleep_until(first).await;
            let late = self.models.iter_mut().filter(|m| due(m) == Some(first));
            late.for_each(|model| model.fence(true));
        }
    }

    fn compare_offsets(&self) {
        let world = self.rig.world();
        for (id, model) in self.models.iter().enumerate() {
            let resolved = world.resolved.iter().filter(|r| r.1 == id.to_string());
            assert_eq!(Vec::from_iter(resolved.map(|r| r.2)), model.resolved);
        }
    }

    fn compare(&self) {
        self.compare_offsets();
        let world = self.rig.world();
        let known = |id| self.models.iter().any(|model| model.begun.contains_key(id));
        assert!(world.markers.iter().all(|(_, m)| known(&m.producer.id)));
        for (id, model) in self.models.iter().enumerate() {
            for index in 0..PARTITIONS {
                let markers = world.markers.iter().filter(|(p, _)| *p == partition(index));
                let marks = markers.map(|(_, m)| (m.producer.id, m.number.get(), m.outcome));
                let mut marks: Vec<_> = marks.filter(|m| model.begun.contains_key(&m.0)).collect();
                // A new coordinator repeats the marker that was being written.
                marks.dedup();
                assert_eq!(marks, model.marks.get(&index).cloned().unwrap_or_default());
            }
            let record = world.state.get(name(id).as_str()).unwrap();
            let open = record.open.as_ref();
            let open = open.map(|open| open.partitions().map(|p| p.index.get()).collect());
            assert_eq!(open, model.open.as_ref().map(|t| t.partitions.clone()));
            assert_eq!(record.decided.len(), model.unmarked.len());
        }
    }
}

proptest! {
    #[test]
    fn the_coordinator_behaves_like_its_model(steps in prop::collection::vec(step(), 1..60)) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            let mut run = Run::new().await;
            // Every transaction ends without its producer.
            let end = [Step::SetOffline(None), Step::Pass(TIMEOUT.as_secs())];
            for step in steps.into_iter().chain(end) {
                run.take(step).await;
                run.rest().await;
                run.compare();
            }
            assert_eq!(run.rig.coordinator.state().active().count(), 0);
        });
    }
}
