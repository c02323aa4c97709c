//! A coordinator that follows Raft leadership, with a scripted Raft node on a paused clock.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rivven_core_types::{
    BoxFuture, CommittedEntry, LogIndex, ProposeError, Proposed, Proposer, RaftGroupId,
    StateMachine, Term,
};
use tokio::time::sleep;

use crate::{ConsumerCoordinator, ConsumerCoordinatorBuilder, GroupsStateMachine, StaticCatalog};

const MOMENT: Duration = Duration::from_millis(100);

/// Serves Raft group 0, and takes half a moment to commit.
#[derive(Clone)]
struct Node {
    machine: Arc<Mutex<GroupsStateMachine>>,
    /// The term in which the node leads; 0 for none.
    term: Arc<AtomicU64>,
    /// Whether proposals hang for lack of a quorum.
    partitioned: Arc<AtomicBool>,
}

impl Node {
    fn leading(builder: &ConsumerCoordinatorBuilder) -> Self {
        Self {
            machine: Arc::new(Mutex::new(builder.state_machine())),
            term: Arc::new(AtomicU64::new(1)),
            partitioned: Arc::default(),
        }
    }

    fn start(&self, builder: ConsumerCoordinatorBuilder, group: u32) -> ConsumerCoordinator {
        let term = Arc::clone(&self.term);
        builder.start_on_raft(self.clone(), RaftGroupId::new(group), move || {
            let term = term.load(Ordering::SeqCst);
            (term > 0).then(|| Term::new(term))
        })
    }
}

impl Proposer for Node {
    fn propose(
        &self,
        group: RaftGroupId,
        command: Bytes,
        _: Duration,
    ) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
        if self.partitioned.load(Ordering::SeqCst) {
            return Box::pin(std::future::pending());
        }
        let machine = Arc::clone(&self.machine);
        Box::pin(async move {
            if group.get() != 0 {
                let reason = format!("Raft group {group} is not served here");
                return Err(ProposeError::Unavailable { reason });
            }
            sleep(MOMENT / 2).await;
            let mut machine = machine.lock().unwrap();
            let index = LogIndex::new(machine.state().applied().get() + 1);
            let term = Term::new(1);
            let entry = CommittedEntry {
                index,
                term,
                command,
            };
            let result = machine.apply(&[entry]).unwrap().remove(0);
            Ok(Proposed { index, result })
        })
    }
}

fn builder() -> ConsumerCoordinatorBuilder {
    ConsumerCoordinator::builder(StaticCatalog::new([("orders", 2)]))
}

#[tokio::test(start_paused = true)]
async fn the_coordinator_leads_and_resigns_with_raft_leadership() {
    let builder = builder();
    let node = Node::leading(&builder);
    let coordinator = node.start(builder, 0);
    let member = coordinator.join("g", ["orders"]).await.unwrap();
    let held = member.assignment();

    node.term.store(0, Ordering::SeqCst);
    sleep(MOMENT).await;
    assert!(!coordinator.is_leading());
    node.term.store(2, Ordering::SeqCst);
    member.commit(&held[0], 1).await.unwrap();

    // Another node may have led between two checks, so a new term needs a new takeover.
    node.term.store(4, Ordering::SeqCst);
    sleep(MOMENT * 2 / 5).await;
    assert!(!coordinator.is_leading());
    sleep(MOMENT).await;
    assert!(coordinator.is_leading() && held.is_current());

    coordinator.shutdown();
    sleep(MOMENT).await;
    assert!(!coordinator.is_leading());
}

#[tokio::test(start_paused = true)]
async fn a_partitioned_leader_resigns_before_its_successor_can_expire_a_session() {
    let builder = builder();
    let node = Node::leading(&builder);
    let coordinator = node.start(builder, 0);
    let member = coordinator.join("g", ["orders"]).await.unwrap();
    let held = member.assignment();
    let session = crate::GroupConfig::default().consumer_session_timeout;
    sleep(session).await;
    assert!(held.is_current());

    node.partitioned.store(true, Ordering::SeqCst);
    sleep(session).await;
    assert!(!coordinator.is_leading() && held.is_lost());
    node.partitioned.store(false, Ordering::SeqCst);
    drop(held);
    member.wait_for(session, |p| p.len() == 2).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_task_ends_with_the_last_clone_of_the_coordinator() {
    let builder = builder();
    let node = Node::leading(&builder);
    let coordinator = node.start(builder, 0);
    let member = coordinator.join("g", ["orders"]).await.unwrap();
    drop(coordinator);
    member.leave().await.unwrap();
    sleep(MOMENT).await;
    assert_eq!(Arc::strong_count(&node.machine), 1);
}

#[tokio::test(start_paused = true)]
async fn a_wrong_raft_group_or_state_machine_is_named_in_the_error() {
    let first = builder();
    let node = Node::leading(&first);
    let wrong_group = node.start(first, 1);
    let wrong_machine = node.start(builder(), 0);
    for (coordinator, expected) in [
        (wrong_group, "Raft group 1 is not served here"),
        (wrong_machine, "state machine from this coordinator"),
    ] {
        let error = coordinator.join("g", ["orders"]).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(coordinator.last_proposal_error().is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn a_coordinator_that_is_driven_by_hand_reports_why_it_cannot_commit() {
    let builder = builder();
    let ports = crate::GroupPorts {
        proposer: Arc::new(Node::leading(&builder)),
        state: crate::GroupsWatch::default(),
        topics: Arc::new(StaticCatalog::new([("orders", 2)])),
        clock: Arc::new(rivven_core_types::SystemClock::default()),
    };
    let coordinator = ConsumerCoordinator::new(crate::GroupConfig::default(), ports);
    coordinator.lead();
    let error = tokio::select! {
        () = coordinator.run() => unreachable!(),
        joined = coordinator.join("g", ["orders"]) => joined.unwrap_err().to_string(),
    };
    assert!(error.contains("Raft group 1 is not served here"), "{error}");
}
