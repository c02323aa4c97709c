//! The driver on a log that commits at once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    BoxFuture, CommittedEntry, LogIndex, PartitionId, ProposeError, Proposed, Proposer,
    RaftGroupId, StateMachine, SystemClock, Term, TopicId,
};
use tokio::sync::{Semaphore, oneshot};

use super::rules::beat;
use super::world::{Topics, group, member};
use crate::{
    Committer, ConsumerCoordinator, Epoch, GroupConfig, GroupError, GroupPorts, GroupsState,
    GroupsStateMachine, GroupsWatch, OffsetToCommit, Op, Request, Response,
};

/// How long a test waits for an expected event.
const DEADLINE: Duration = Duration::from_secs(10);

/// A log that commits on this thread, as soon as it has a permit.
struct Log {
    inner: Arc<Mutex<(u64, GroupsStateMachine)>>,
    /// The number of commits that are allowed.
    permits: Arc<Semaphore>,
    /// Proposals so far.
    asked: Arc<AtomicU64>,
    /// The current and the maximum number of proposals in flight.
    in_flight: Arc<(AtomicU64, AtomicU64)>,
}

impl Proposer for Log {
    fn propose(
        &self,
        _: RaftGroupId,
        command: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        self.asked.fetch_add(1, Ordering::SeqCst);
        let (inner, permits) = (Arc::clone(&self.inner), Arc::clone(&self.permits));
        let in_flight = Arc::clone(&self.in_flight);
        let now = in_flight.0.fetch_add(1, Ordering::SeqCst) + 1;
        in_flight.1.fetch_max(now, Ordering::SeqCst);
        Box::pin(async move {
            permits.acquire().await.unwrap().forget();
            in_flight.0.fetch_sub(1, Ordering::SeqCst);
            Ok(apply(&mut inner.lock().unwrap(), command))
        })
    }
}

/// Lets the test report a proposal's outcome.
type OutcomeSender = oneshot::Sender<Result<(), ProposeError>>;

/// A log that commits at once, but reports each outcome only when the test says so.
struct ManualLog {
    machine: Mutex<(u64, GroupsStateMachine)>,
    /// In the order of the log.
    tell: Arc<Mutex<Vec<OutcomeSender>>>,
}

impl Proposer for ManualLog {
    fn propose(
        &self,
        _: RaftGroupId,
        command: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        let proposed = apply(&mut self.machine.lock().unwrap(), command);
        let (sender, told) = oneshot::channel();
        self.tell.lock().unwrap().push(sender);
        Box::pin(async move { told.await.unwrap().map(|()| proposed) })
    }
}

fn apply((last, machine): &mut (u64, GroupsStateMachine), command: Bytes) -> Proposed {
    *last += 1;
    let index = LogIndex::new(*last);
    let entry = CommittedEntry {
        index,
        term: Term::new(1),
        command,
    };
    let result = machine.apply(&[entry]).unwrap().remove(0);
    Proposed { index, result }
}

struct Driven {
    coordinator: ConsumerCoordinator,
    state: GroupsWatch,
    permits: Arc<Semaphore>,
    asked: Arc<AtomicU64>,
    in_flight: Arc<(AtomicU64, AtomicU64)>,
}

fn leading(proposer: impl Proposer + 'static, state: &GroupsWatch) -> ConsumerCoordinator {
    let topics = Topics::default();
    topics.put("t", 2);
    let ports = GroupPorts {
        proposer: Arc::new(proposer),
        state: state.clone(),
        topics: Arc::new(topics),
        clock: Arc::new(SystemClock::default()),
    };
    let coordinator = ConsumerCoordinator::new(GroupConfig::default(), ports);
    coordinator.lead();
    coordinator
}

/// Returns a leading coordinator whose log allows `permits` commits.
fn driven(permits: usize) -> Driven {
    let state = GroupsWatch::default();
    let machine = GroupsStateMachine::new(state.publisher());
    let permits = Arc::new(Semaphore::new(permits));
    let asked = Arc::new(AtomicU64::new(0));
    let in_flight: Arc<(AtomicU64, AtomicU64)> = Arc::default();
    let log = Log {
        inner: Arc::new(Mutex::new((0, machine))),
        permits: Arc::clone(&permits),
        asked: Arc::clone(&asked),
        in_flight: Arc::clone(&in_flight),
    };
    Driven {
        coordinator: leading(log, &state),
        state,
        permits,
        asked,
        in_flight,
    }
}

#[tokio::test]
async fn who_closes_before_it_hears_that_it_has_joined_is_no_member() {
    let Driven {
        coordinator, state, ..
    } = driven(Semaphore::MAX_PERMITS);
    let driver = coordinator.clone();
    let running = tokio::spawn(async move { driver.run().await });
    let join = |id| coordinator.call(Request::Heartbeat(Box::new(beat(id, Epoch::JOIN, &[]))));
    // The connection closes while the join is in flight.
    drop(join("gone"));
    let stays = tokio::time::timeout(DEADLINE, join("stays")).await.unwrap();
    assert!(matches!(stays, Response::Heartbeat(Ok(_))), "{stays:?}");
    let gone = async {
        loop {
            let now = state.current();
            let consumer = now.group(&group("g")).and_then(|g| g.consumer());
            if consumer.is_some_and(|c| {
                c.member(&member("gone")).is_none() && c.member(&member("stays")).is_some()
            }) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, gone).await.unwrap();
    running.abort();
}

/// The first join lost its connection, so its response is never delivered.
#[tokio::test]
async fn who_joins_again_while_its_first_join_is_answered_stays_a_member() {
    // Either the join is committed and the plan is in flight, or both are committed and the
    // heartbeat that grants the partitions is in flight.
    for committed in [1, 2] {
        let Driven {
            coordinator,
            state,
            permits,
            asked,
            ..
        } = driven(committed);
        let driver = coordinator.clone();
        let running = tokio::spawn(async move { driver.run().await });
        let join = |id| coordinator.call(Request::Heartbeat(Box::new(beat(id, Epoch::JOIN, &[]))));
        let proposed = async |count: usize| {
            let proposals = async {
                while asked.load(Ordering::SeqCst) < count as u64 {
                    tokio::task::yield_now().await;
                }
            };
            tokio::time::timeout(DEADLINE, proposals).await.unwrap();
        };
        drop(join("a"));
        proposed(committed + 1).await;
        let again = join("a");
        proposed(committed + 2).await;
        permits.add_permits(1_000);
        for answer in [again, join("b")] {
            let answer = tokio::time::timeout(DEADLINE, answer).await.unwrap();
            assert!(matches!(answer, Response::Heartbeat(Ok(_))), "{answer:?}");
        }
        let now = state.current();
        let consumer = now.group(&group("g")).and_then(|g| g.consumer()).unwrap();
        assert!(consumer.member(&member("a")).is_some(), "{committed}");
        running.abort();
    }
}

fn partition() -> PartitionId {
    PartitionId::new(TopicId::from_bytes([1; 16]), 0)
}

/// Returns an offset commit from a non-member.
fn commit(offset: i64) -> Request {
    let by = Committer {
        member: None,
        instance: None,
        epoch: Epoch::new(-1),
    };
    let offsets = vec![OffsetToCommit {
        partition: partition(),
        offset,
        leader_epoch: 1,
        metadata: "".into(),
    }];
    let group = group("g");
    Request::Propose(Op::Commit { group, by, offsets })
}

fn committed(state: &GroupsState) -> Option<i64> {
    let found = state.group(&group("g"))?;
    found.offset(&partition()).map(|o| o.offset)
}

/// Later proposals do not wait for the outcome of earlier ones. Several are in flight, and they are
/// committed and answered in order.
#[tokio::test]
async fn proposals_are_under_way_beside_each_other_in_their_order_and_bounded() {
    let Driven {
        coordinator,
        state,
        permits,
        asked,
        in_flight,
    } = driven(0);
    let driver = coordinator.clone();
    let running = tokio::spawn(async move { driver.run().await });
    let mut answers = Vec::new();
    for offset in 0..10 {
        answers.push(coordinator.call(commit(offset)));
        let proposals = (offset.cast_unsigned() + 1).min(4);
        let proposed = async {
            while asked.load(Ordering::SeqCst) < proposals {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(DEADLINE, proposed).await.unwrap();
    }
    assert_eq!(asked.load(Ordering::SeqCst), 4, "the rest waits together");
    permits.add_permits(1_000);
    for answer in answers {
        let answer = tokio::time::timeout(DEADLINE, answer).await.unwrap();
        assert!(matches!(answer, Response::Done(Ok(()))), "{answer:?}");
    }
    assert_eq!(asked.load(Ordering::SeqCst), 5);
    assert_eq!(in_flight.1.load(Ordering::SeqCst), 4);
    let now = state.current();
    assert_eq!(committed(&now), Some(9));
    running.abort();
}

/// Regression: requests were submitted in wake-up order, so commits from before the takeover could
/// follow later ones.
#[tokio::test]
async fn what_waits_for_a_coordinator_is_taken_up_in_its_order_and_before_what_comes_later() {
    let Driven {
        coordinator, state, ..
    } = driven(Semaphore::MAX_PERMITS);
    coordinator.resign();
    let driver = coordinator.clone();
    let running = tokio::spawn(async move { driver.run().await });
    let mut answers: Vec<_> = (0..10)
        .map(|offset| Box::pin(coordinator.call_when_leading(commit(offset))))
        .collect();
    drop(Box::pin(coordinator.call_when_leading(commit(99))));
    let refused = coordinator.call(commit(100)).await;
    assert_eq!(refused, Response::Done(Err(GroupError::NotCoordinator)));
    coordinator.lead();
    // Polling the latest requests first must not change the order.
    while let Some(answer) = answers.pop() {
        let answer = tokio::time::timeout(DEADLINE, answer).await.unwrap();
        assert_eq!(answer, Response::Done(Ok(())));
    }
    assert_eq!(committed(&state.current()), Some(9));
    let next = coordinator.call_when_leading(commit(10)).await;
    assert_eq!(next, Response::Done(Ok(())));
    assert_eq!(committed(&state.current()), Some(10));
    running.abort();
}

/// The coordinator must see outcomes in log order, so the outcome of a later proposal waits.
#[tokio::test]
async fn a_proposal_whose_outcome_is_known_first_is_settled_after_those_before_it() {
    let state = GroupsWatch::default();
    let tell = Arc::new(Mutex::new(Vec::new()));
    let log = ManualLog {
        machine: Mutex::new((0, GroupsStateMachine::new(state.publisher()))),
        tell: Arc::clone(&tell),
    };
    let coordinator = leading(log, &state);
    let driver = coordinator.clone();
    let running = tokio::spawn(async move { driver.run().await });
    let mut answers = Vec::new();
    let mut propose = async |offset: usize| {
        answers.push(Box::pin(
            coordinator.call(commit(i64::try_from(offset).unwrap())),
        ));
        let proposed = async {
            while tell.lock().unwrap().len() <= offset {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(DEADLINE, proposed).await.unwrap();
    };
    propose(0).await;
    propose(1).await;
    let tell_of = |at: usize, outcome| {
        let (dummy, _) = oneshot::channel();
        let told = std::mem::replace(&mut tell.lock().unwrap()[at], dummy);
        told.send(outcome).unwrap();
    };
    tell_of(1, Ok(()));
    // The driver has polled both by the time it proposes again.
    propose(2).await;
    assert_eq!(committed(&state.current()), Some(2));
    for answer in &mut answers {
        tokio::select! {
            biased;
            early = answer => panic!("settled before the first: {early:?}"),
            () = std::future::ready(()) => {}
        }
    }
    let reason = "the answer was lost".to_owned();
    tell_of(0, Err(ProposeError::Unknown { reason }));
    let mut answers = answers.into_iter();
    let mut next = async || {
        let answer = answers.next().unwrap();
        tokio::time::timeout(DEADLINE, answer).await.unwrap()
    };
    let lost = Response::Done(Err(GroupError::LoadInProgress));
    assert_eq!(next().await, lost);
    assert_eq!(next().await, Response::Done(Ok(())));
    tell_of(2, Ok(()));
    assert_eq!(next().await, Response::Done(Ok(())));
    running.abort();
}
