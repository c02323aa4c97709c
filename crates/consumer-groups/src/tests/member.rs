//! `GroupMember` against a running coordinator, on a paused clock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rivven_core_types::BoxFuture;
use tokio::time::{Instant, sleep, timeout};

use super::world::group;
use crate::member::connection::Call;
use crate::{
    ConsumerCoordinator, GroupConnection, GroupError, GroupMember, LeaveRequest, Leaving,
    MemberAssignment, MemberError, MemberRequest, MemberResponse, Request, StaticCatalog,
    TopicCatalog, TopicPartition,
};

const WAIT: Duration = Duration::from_secs(20);

fn coordinator() -> ConsumerCoordinator {
    ConsumerCoordinator::in_memory(StaticCatalog::new([("orders", 6)]))
}

async fn join(coordinator: &ConsumerCoordinator) -> GroupMember {
    coordinator.join("g", ["orders"]).await.unwrap()
}

async fn owning(member: &GroupMember, count: usize) -> MemberAssignment {
    let enough = |owned: &[TopicPartition]| owned.len() == count;
    member.wait_for(WAIT, enough).await.unwrap()
}

/// Encodes every message, and loses requests or responses on demand.
struct Network {
    coordinator: Mutex<ConsumerCoordinator>,
    loses_requests: AtomicBool,
    loses_responses: AtomicBool,
}

impl Network {
    fn to(coordinator: &ConsumerCoordinator) -> Arc<Self> {
        Arc::new(Self {
            coordinator: Mutex::new(coordinator.clone()),
            loses_requests: AtomicBool::new(false),
            loses_responses: AtomicBool::new(false),
        })
    }

    async fn join(self: &Arc<Self>, rebalance_timeout: Duration) -> GroupMember {
        let builder = GroupMember::builder("g", ["orders"]);
        let builder = builder.rebalance_timeout(rebalance_timeout);
        builder.join(Arc::clone(self)).await.unwrap()
    }
}

impl GroupConnection for Network {
    fn send(&self, request: MemberRequest) -> BoxFuture<'static, MemberResponse> {
        if self.loses_requests.load(Ordering::SeqCst) {
            return Box::pin(std::future::pending());
        }
        let loses = self.loses_responses.load(Ordering::SeqCst);
        let coordinator = self.coordinator.lock().unwrap().clone();
        Box::pin(async move {
            let request = MemberRequest::decode(&request.encode().unwrap()).unwrap();
            let response = coordinator.serve(request).await;
            if loses {
                return MemberResponse::unavailable("connection reset");
            }
            MemberResponse::decode(&response.encode().unwrap()).unwrap()
        })
    }
}

#[tokio::test(start_paused = true)]
async fn a_revoked_partition_moves_only_after_its_guard_is_dropped() {
    let coordinator = coordinator();
    let first = join(&coordinator).await;
    let all = first.assignment();
    assert_eq!(all.len(), 6);
    let second = join(&coordinator).await;
    let kept = first.changed(&all, WAIT).await.unwrap();
    let revoked = all.revoked();
    assert_eq!((kept.len(), revoked.len()), (3, 3));

    sleep(Duration::from_secs(50)).await;
    assert!(second.assignment().is_empty());
    assert!(!all.is_current() && !all.is_lost());
    let blocked = first.changed(&kept, WAIT).await.unwrap_err().to_string();
    assert!(blocked.contains("has not been dropped"), "{blocked}");
    first.commit(&revoked[0], 7).await.unwrap();
    drop(all);

    let moved = owning(&second, 3).await;
    assert_eq!(*moved, *revoked);
    let offsets = second.committed_all(&moved).await.unwrap();
    assert_eq!(offsets, [Some(7), None, None]);
    let late = first.commit(&revoked[0], 8).await;
    assert_eq!(late, Err(MemberError::NotOwned(revoked[0].clone())));
    assert!(kept.is_current());
}

#[tokio::test(start_paused = true)]
async fn the_stream_of_assignments_follows_rebalances_and_holds_no_partition() {
    let coordinator = coordinator();
    let first = join(&coordinator).await;
    let (mut read, mut unread) = (first.assignments(), first.assignments());
    assert_eq!(read.next().await.unwrap().len(), 6);
    timeout(WAIT, read.next()).await.unwrap_err();

    let second = join(&coordinator).await;
    owning(&second, 3).await;
    for stream in [&mut read, &mut unread] {
        let kept = timeout(WAIT, stream.next()).await.unwrap().unwrap();
        assert!(kept.len() == 3 && kept.is_current());
    }
    second.leave().await.unwrap();
    assert_eq!(timeout(WAIT, read.next()).await.unwrap().unwrap().len(), 6);
    first.leave().await.unwrap();
    assert!(read.next().await.is_none() && read.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn the_stream_of_assignments_reports_partitions_that_were_lost_and_regained() {
    let coordinator = coordinator();
    let network = Network::to(&coordinator);
    let member = network.join(Duration::from_secs(300)).await;
    let (mut prompt, mut slow) = (member.assignments(), member.assignments());
    for stream in [&mut prompt, &mut slow] {
        assert_eq!(stream.next().await.unwrap().len(), 6);
    }
    network.loses_requests.store(true, Ordering::SeqCst);
    let lost = timeout(WAIT * 10, prompt.next()).await.unwrap().unwrap();
    assert!(lost.is_empty());
    network.loses_requests.store(false, Ordering::SeqCst);
    owning(&member, 6).await;
    assert_eq!(timeout(WAIT, slow.next()).await.unwrap().unwrap().len(), 6);
}

#[tokio::test(start_paused = true)]
async fn leaving_or_dropping_a_member_frees_its_partitions_before_the_session_ends() {
    let coordinator = coordinator();
    let stays = join(&coordinator).await;
    let (leaves, dropped) = (join(&coordinator).await, join(&coordinator).await);
    let held = owning(&leaves, 2).await;
    leaves.leave().await.unwrap();
    assert!(held.is_lost());
    owning(&dropped, 3).await;
    drop(dropped);
    owning(&stays, 6).await;
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_member_loses_its_partitions_before_another_gets_them() {
    // First the session expires. Then a revocation that the member never learns of times out.
    for (rebalance_timeout, loses_requests) in [(300, true), (5, false)] {
        let coordinator = coordinator();
        let network = Network::to(&coordinator);
        let isolated = network.join(Duration::from_secs(rebalance_timeout)).await;
        let held = isolated.assignment();
        let fault = match loses_requests {
            true => &network.loses_requests,
            false => &network.loses_responses,
        };
        fault.store(true, Ordering::SeqCst);
        let other = join(&coordinator).await;
        let nothing = other.assignment();
        other.changed(&nothing, WAIT * 3).await.unwrap();
        assert!(held.is_lost());

        fault.store(false, Ordering::SeqCst);
        sleep(WAIT).await;
        assert!(isolated.assignment().is_empty(), "the guard is still held");
        let refused = isolated.commit(&held[0], 1).await;
        assert_eq!(refused, Err(MemberError::NotOwned(held[0].clone())));
        drop(held);
        owning(&isolated, 3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_guard_does_not_outlast_the_rebalance_timeout() {
    let coordinator = coordinator();
    let stuck = Network::to(&coordinator).join(Duration::from_secs(5)).await;
    let held = stuck.assignment();
    let other = join(&coordinator).await;
    let kept = stuck.changed(&held, WAIT).await.unwrap();
    let revoked_at = Instant::now();
    assert!(stuck.changed(&kept, WAIT).await.unwrap().is_empty());
    assert!(revoked_at.elapsed() <= Duration::from_secs(5) && held.is_lost());
    owning(&other, 6).await;
}

#[tokio::test(start_paused = true)]
async fn a_fenced_member_rejoins() {
    let coordinator = coordinator();
    let member = join(&coordinator).await;
    for notices_by_commit in [true, false] {
        let held = owning(&member, 6).await;
        let members = vec![Leaving {
            member: Some(member.id().clone()),
            instance: None,
        }];
        let group = group("g");
        let remove = Request::Leave(LeaveRequest { group, members });
        coordinator.call(remove).await;
        if notices_by_commit {
            let refused = member.commit(&held[0], 1).await;
            assert_eq!(refused, Err(MemberError::NotOwned(held[0].clone())));
        } else {
            member.changed(&held, WAIT).await.unwrap();
        }
        assert!(held.is_lost());
    }
    owning(&member, 6).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_keeps_its_partitions_and_retries_while_the_coordinator_moves() {
    let coordinator = coordinator();
    let member = join(&coordinator).await;
    let held = member.assignment();
    coordinator.resign();
    let (committed, ()) = tokio::join!(member.commit(&held[0], 9), async {
        sleep(WAIT).await;
        coordinator.lead();
    });
    committed.unwrap();
    sleep(WAIT * 3).await;
    assert!(held.is_current());
    assert_eq!(member.committed(&held[0]).await, Ok(Some(9)));
}

#[tokio::test(start_paused = true)]
async fn a_coordinator_with_an_older_state_serves_no_offsets() {
    let stale = coordinator();
    let network = Network::to(&coordinator());
    let member = network.join(WAIT).await;
    let held = member.assignment();
    member.commit(&held[0], 9).await.unwrap();
    let current = std::mem::replace(&mut *network.coordinator.lock().unwrap(), stale);
    let (offset, ()) = tokio::join!(member.committed(&held[0]), async {
        sleep(Duration::from_millis(100)).await;
        *network.coordinator.lock().unwrap() = current;
    });
    assert_eq!(offset, Ok(Some(9)));
}

#[tokio::test(start_paused = true)]
async fn a_static_member_gets_its_partitions_back() {
    let coordinator = coordinator();
    let builder = GroupMember::builder("g", ["orders"]).instance_id("host-1");
    let other = join(&coordinator).await;
    let before = builder.clone().join(coordinator.clone()).await.unwrap();
    let partitions = owning(&before, 3).await.to_vec();
    let untouched = other.assignment();
    before.leave().await.unwrap();
    sleep(WAIT).await;
    let after = builder.join(coordinator.clone()).await.unwrap();
    assert_eq!(*after.assignment(), *partitions);
    assert!(untouched.is_current());
}

#[tokio::test(start_paused = true)]
async fn errors_name_the_bad_value() {
    let coordinator = coordinator();
    let builder = |topics: &[&str]| GroupMember::builder("g", topics);
    for (builder, expected) in [
        (builder(&["a/b"]), "\"a/b\""),
        (builder(&[]), "at least one topic"),
        (builder(&["orders"]).assignor("best"), "\"best\""),
        (builder(&["orders"]).timeout(Duration::ZERO), "timeout is"),
    ] {
        let error = builder.join(coordinator.clone()).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    for (topics, expected) in [
        ([("a", 1), ("b c", 1)], "\"b c\""),
        ([("a", 1), ("b", 0)], "b has 0 partitions"),
        ([("a", 1), ("a", 2)], "a is listed twice"),
    ] {
        let coordinator = ConsumerCoordinator::in_memory(StaticCatalog::new(topics));
        let error = coordinator.join("g", ["a"]).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    let member = join(&coordinator).await;
    let error = member.commit(&member.assignment()[0], -5).await;
    assert!(error.unwrap_err().to_string().contains("offset -5"));
}

#[test]
fn static_topic_ids_and_member_messages_keep_their_encoding() {
    // The published FNV-1a test vector for "a".
    let id = StaticCatalog::new([("a", 1)]).all()[0].id;
    assert_eq!(id.to_string(), "d228cb69-6f1a-8caf-7891-2b704e4a8964");
    let fetch = MemberRequest(Call::Fetch {
        group: crate::GroupId::new("g").unwrap(),
        partitions: vec![TopicPartition::new("a", 3).unwrap()],
        seen: rivven_core_types::LogIndex::new(9),
    });
    assert_eq!(*fetch.encode().unwrap(), *b"\x01\x02\x01g\x01\x01a\x03\x09");
    let refused = MemberResponse::refused(GroupError::LoadInProgress);
    assert_eq!(*refused.encode().unwrap(), [1, 1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn a_member_can_run_in_a_spawned_task() {
    let coordinator = coordinator();
    let task = tokio::spawn(async move {
        let member = coordinator.join("g", ["orders"]).await?;
        let assignment = member.wait_for(WAIT, |owned| !owned.is_empty()).await?;
        let offsets = assignment.iter().cloned().zip(1..);
        member.commit_all(offsets).await?;
        let committed = member.committed(&assignment[5]).await?;
        member.leave().await.map(|()| committed)
    });
    assert_eq!(task.await.unwrap(), Ok(Some(6)));
}

#[tokio::test(start_paused = true)]
async fn a_pattern_subscribes_to_the_topics_whose_whole_name_matches() {
    let topics = [("jobs-a", 2), ("jobs-b", 2), ("old-jobs-a", 1), ("x", 1)];
    let coordinator = ConsumerCoordinator::in_memory(StaticCatalog::new(topics));
    let first = GroupMember::matching("g", "jobs-.").join(Network::to(&coordinator));
    let first = first.await.unwrap();
    let all = owning(&first, 4).await;
    assert!(all.iter().all(|p| p.topic.as_str().starts_with("jobs-")));
    first.commit(&all[3], 7).await.unwrap();
    let last = all[3].clone();
    drop(all);

    let second = GroupMember::builder("g", ["x"]).pattern("jobs-b");
    let second = second.join(coordinator.clone()).await.unwrap();
    first.leave().await.unwrap();
    assert!(owning(&second, 3).await.contains(&last));
    assert_eq!(second.committed(&last).await, Ok(Some(7)));

    for pattern in ["jobs-(", "", &"a".repeat(1_025)] {
        let refused = GroupMember::matching("g", pattern).join(coordinator.clone());
        let refused = refused.await.unwrap_err();
        assert!(matches!(&refused, MemberError::Invalid(text) if text.contains("pattern")));
    }
}
