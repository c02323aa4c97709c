//! Random histories of one partition, on the real coordinator and leaders, against a list of records.

use proptest::prelude::*;

use super::*;
use crate::command::{self, Action, Op};

const MEMBERS: usize = 3;
const LOCK: Duration = Duration::from_secs(30);
const DELIVERY_LIMIT: i16 = 5;
/// The first delivery after half the limit.
const FIRST_SUSPECT_DELIVERY: i16 = 4;
/// No step takes longer, except [`Step::Pass`].
const LONGEST_STEP: Duration = Duration::from_secs(7);

#[derive(Debug, Clone)]
enum Step {
    Append(usize),
    Fetch(usize, u32),
    /// Acknowledges `length` offsets from the `nth` locked one on. The holder does, unless `by` is set.
    Say {
        nth: usize,
        length: usize,
        by: Option<usize>,
        kind: Acknowledgement,
        is_budget_full: bool,
    },
    /// The member gives back whatever it holds of these offsets.
    GiveBack(usize, Range<usize>),
    Close(usize),
    Pass(u32),
    /// Another leader takes over, and its log lacks so many records.
    Failover(usize),
    /// A member turns to the previous leader.
    AskDeposed(usize),
    FetchInOutage(usize),
    RestartCoordinator,
    /// An earlier write arrives again.
    Replay(usize),
    /// Retention removes so many records.
    Trim(usize),
    Reset(usize),
}

fn step() -> impl Strategy<Value = Step> {
    let kind = prop::sample::select(vec![Accept, Reject, Renew, Release, Release, Release]);
    let by = prop::option::weighted(0.2, 0..MEMBERS);
    let say = (0..9_usize, 1..4_usize, by, kind, prop::bool::weighted(0.1));
    prop_oneof![
        4 => (1..4_usize).prop_map(Step::Append),
        12 => (0..MEMBERS, 1..6_u32).prop_map(|(member, most)| Step::Fetch(member, most)),
        10 => say.prop_map(|(nth, length, by, kind, is_budget_full)| {
            Step::Say { nth, length, by, kind, is_budget_full }
        }),
        1 => (0..MEMBERS, 0..12_usize).prop_map(|(m, from)| Step::GiveBack(m, from..from + 6)),
        2 => (0..MEMBERS).prop_map(Step::Close),
        3 => (1..40_u32).prop_map(Step::Pass),
        2 => prop::sample::select(vec![0, 0, 1, 4]).prop_map(Step::Failover),
        1 => (0..MEMBERS).prop_map(Step::AskDeposed),
        1 => (0..MEMBERS).prop_map(Step::FetchInOutage),
        1 => Just(Step::RestartCoordinator),
        2 => (0..99_usize).prop_map(Step::Replay),
        1 => (1..3_usize).prop_map(Step::Trim),
        1 => (0..20_usize).prop_map(Step::Reset),
    ]
}

/// One record of the model.
#[derive(Debug, Clone, Copy, Default)]
struct Job {
    is_finished: bool,
    /// The deliveries that have ended without a result.
    failures: i16,
    /// The holder, and when its lock ends.
    lock: Option<(usize, Instant)>,
}

impl Job {
    fn is_held_by(&self, member: usize) -> bool {
        self.lock.is_some_and(|(holder, _)| holder == member)
    }

    fn fail(&mut self) {
        (self.lock, self.failures) = (None, self.failures + 1);
        self.is_finished = self.failures == DELIVERY_LIMIT;
    }
}

fn offset(index: usize) -> i64 {
    index.try_into().unwrap()
}

fn offsets(range: &Range<usize>) -> Range<i64> {
    offset(range.start)..offset(range.end)
}

struct Run {
    world: World,
    leader: ShareLeader,
    broker: Arc<Broker>,
    sessions: Vec<ShareSession>,
    deposed: Vec<ShareSession>,
    /// The requests of the earlier leaders.
    sent: Vec<Bytes>,
    jobs: Vec<Job>,
    log_start: usize,
}

impl Run {
    async fn new() -> Self {
        let world = World::new().await;
        let (leader, broker) = world.leader(1, &[1; 3]);
        Self {
            sessions: (0..MEMBERS).map(|_| leader.session("g")).collect(),
            world,
            leader,
            broker,
            deposed: Vec::new(),
            sent: Vec::new(),
            jobs: vec![Job::default(); 3],
            log_start: 0,
        }
    }

    async fn take(&mut self, step: Step) {
        match step {
            Step::Append(count) => {
                let records = vec![self.broker.epoch.get(); count];
                self.broker.log.lock().unwrap().extend(records);
                self.jobs.extend(vec![Job::default(); count]);
            }
            Step::Fetch(member, most) => self.fetch(member, most).await,
            Step::Say {
                nth,
                length,
                by,
                kind,
                is_budget_full,
            } => {
                let locks = self.jobs.iter().enumerate();
                let locks: Vec<_> = locks.filter_map(|(at, j)| Some((at, j.lock?.0))).collect();
                let (first, holder) = *locks.get(nth % locks.len().max(1)).unwrap_or(&(nth, 0));
                let (coordinator, member) = (self.world.coordinator.clone(), by.unwrap_or(holder));
                coordinator.set_state_limit(if is_budget_full { 1 } else { 1 << 20 }, 0);
                self.say(member, first..first + length, kind).await;
                coordinator.set_state_limit(1 << 20, 0);
                // With this write, the leader learns that there is room again.
                drop(self.sessions[member].acknowledge(partition(), &[]).await);
            }
            Step::GiveBack(member, range) => {
                self.sessions[member].give_back(partition(), offsets(&range));
                let jobs = self.jobs.iter_mut().take(range.end).skip(range.start);
                (jobs.filter(|job| job.is_held_by(member))).for_each(|job| job.lock = None);
            }
            Step::Close(member) => {
                self.sessions[member] = self.leader.session("g");
                let held = self.jobs.iter_mut().filter(|job| job.is_held_by(member));
                held.for_each(Job::fail);
            }
            Step::Pass(seconds) => pass(seconds * SECOND).await,
            Step::Failover(lost) => self.fail_over(lost).await,
            Step::AskDeposed(member) => {
                if let Some(session) = self.deposed.get(member) {
                    for at in 0..offset(self.jobs.len()) {
                        say(session, at..at + 1, Accept).await.unwrap_err();
                    }
                    assert_eq!(fetch(session, 9).await, []);
                }
            }
            Step::FetchInOutage(member) => {
                // The window is open from here on, and has followed the log's start.
                self.fetch(member, 1).await;
                self.avoid_expiries().await;
                self.world.cluster.is_down.store(true, Relaxed);
                assert_eq!(fetch(&self.sessions[member], 9).await, []);
                self.world.cluster.is_down.store(false, Relaxed);
                self.follow_log_start();
            }
            Step::RestartCoordinator => self.world.restart(),
            Step::Replay(nth) => self.replay(nth).await,
            Step::Trim(count) => {
                self.log_start = self.jobs.len().min(self.log_start + count);
                *self.broker.start.lock().unwrap() = Offset::new(offset(self.log_start)).unwrap();
            }
            Step::Reset(start) => {
                let start = start.min(self.jobs.len());
                *self.world.cluster.epoch.lock().unwrap() = Some(self.broker.epoch);
                self.world.reset(offset(start)).await.unwrap();
                for (at, job) in self.jobs.iter_mut().enumerate() {
                    *job = Job::default();
                    job.is_finished = at < start;
                }
                self.fail_over(start % 3).await;
            }
        }
    }

    fn follow_log_start(&mut self) {
        let deleted = self.jobs[..self.log_start].iter_mut();
        (deleted.filter(|job| job.lock.is_none())).for_each(|job| job.is_finished = true);
    }

    /// A fetch gets the first available records. One that has failed often goes out alone.
    async fn fetch(&mut self, member: usize, most: u32) {
        let ranges = fetch(&self.sessions[member], most).await.into_iter();
        let got = ranges.flat_map(|(from, to, count)| (from..to).map(move |at| (at, count)));
        let got: Vec<_> = got.collect();
        self.follow_log_start();
        let available = (0..).zip(&self.jobs);
        let available = available.filter(|(_, job)| !job.is_finished && job.lock.is_none());
        let available = available.map(|(at, job)| (at, job.failures + 1));
        let mut expected: Vec<_> = available.collect();
        let is_suspect = |(_, count): &(i64, i16)| *count >= FIRST_SUSPECT_DELIVERY;
        if expected.first().is_some_and(is_suspect) {
            expected.truncate(1);
        } else {
            expected.retain(|delivery| !is_suspect(delivery));
            expected.truncate(most as usize);
        }
        assert_eq!(got, expected);
        for (at, _) in &got {
            self.jobs[usize::try_from(*at).unwrap()].lock = Some((member, Instant::now() + LOCK));
        }
    }

    /// An acknowledgement changes all its records if the member holds them all, and otherwise none.
    async fn say(&mut self, member: usize, range: Range<usize>, kind: Acknowledgement) {
        let outcome = say(&self.sessions[member], offsets(&range), kind).await;
        let jobs = self.jobs.get_mut(range);
        let Some(jobs) = jobs.filter(|jobs| jobs.iter().all(|job| job.is_held_by(member))) else {
            return assert!(
                matches!(outcome, Err(ShareError::NotAcquired(_))),
                "{outcome:?}"
            );
        };
        outcome.unwrap();
        for job in jobs {
            match kind {
                Release => job.fail(),
                Renew => job.lock = Some((member, Instant::now() + LOCK)),
                _ => (job.is_finished, job.lock) = (true, None),
            }
        }
        self.compare_stored();
    }

    async fn fail_over(&mut self, lost: usize) {
        let kept = self.jobs.len().saturating_sub(lost).max(self.log_start);
        let log = self.broker.log.lock().unwrap()[..kept].to_vec();
        let (leader, broker) = self.world.leader(self.broker.epoch.get() + 1, &log);
        *broker.start.lock().unwrap() = *self.broker.start.lock().unwrap();
        self.sent.append(&mut self.broker.sent.lock().unwrap());
        // New records take the lost offsets before the group looks.
        broker
            .log
            .lock()
            .unwrap()
            .extend(vec![broker.epoch.get(); lost]);
        self.jobs.truncate(kept);
        self.jobs.extend(vec![Job::default(); lost]);
        self.jobs.iter_mut().for_each(|job| job.lock = None);
        let sessions = (0..MEMBERS).map(|_| leader.session("g")).collect();
        self.deposed = std::mem::replace(&mut self.sessions, sessions);
        (self.leader, self.broker) = (leader, broker);
        self.fetch(0, 1).await;
    }

    async fn replay(&self, nth: usize) {
        let mut writes = [&self.sent[..], &self.broker.sent.lock().unwrap()].concat();
        writes.retain(|request| {
            let ops: Vec<Op> = command::decode(request).unwrap();
            ops.iter().all(|op| matches!(op.1, Action::Write { .. }))
        });
        if let Some(write) = writes.iter().rev().cycle().nth(nth) {
            self.world.coordinator.call(write.clone()).await.unwrap();
        }
    }

    /// Lets the locks expire that would otherwise do so during the next step.
    async fn avoid_expiries(&mut self) {
        loop {
            pass(SECOND / 2).await;
            let ends = self.jobs.iter().filter_map(|job| Some(job.lock?.1));
            let Some(first) = ends.min().filter(|at| *at < Instant::now() + LONGEST_STEP) else {
                return;
            };
            pass(first.saturating_duration_since(Instant::now())).await;
            let has_expired = |job: &&mut Job| job.lock.is_some_and(|(_, until)| until <= first);
            self.jobs.iter_mut().filter(has_expired).for_each(Job::fail);
        }
    }

    /// The replicated state has each record's outcome and failed deliveries.
    fn compare_stored(&self) {
        let state = self.world.coordinator.state();
        let (progress, _) = state.group("g").unwrap().partition(partition()).unwrap();
        let mut stored = vec![None; usize::try_from(progress.start()).unwrap()];
        for run in &progress.runs {
            stored.extend((0..run.length).map(|_| run.deliveries));
        }
        stored.resize(stored.len().max(self.jobs.len()), Some(0));
        let expected = self.jobs.iter();
        let expected = expected.map(|job| (!job.is_finished).then_some(job.failures));
        assert_eq!(stored, expected.collect::<Vec<_>>());
        let finished = self.jobs.iter().take_while(|job| job.is_finished);
        assert_eq!(progress.start(), offset(finished.count()));
    }
}

proptest! {
    #[test]
    fn a_partition_behaves_like_a_list_of_records(steps in prop::collection::vec(step(), 1..80)) {
        run_paused(async {
            let mut run = Run::new().await;
            for step in steps {
                run.take(step).await;
                run.avoid_expiries().await;
                run.compare_stored();
            }
        });
    }
}
