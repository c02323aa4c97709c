//! Start offsets that a group has not reached by reading, in logs that lose their tail.

use super::*;

/// The group `g` is reset to offset 6 in leader epoch 2.
async fn after_a_reset() -> World {
    let world = World::new().await;
    *world.cluster.epoch.lock().unwrap() = Some(LeaderEpoch::new(2));
    world.reset(6).await.unwrap();
    world
}

#[tokio::test(start_paused = true)]
async fn a_reset_follows_a_truncation_that_precedes_the_first_fetch() {
    for (log, first_new) in [
        (&[1, 1, 4, 4][..], 2),
        (&[1, 1, 2, 3, 3, 4, 4, 4][..], 3),
        (&[4; 8][..], 0),
    ] {
        let session = after_a_reset().await.leader(4, log).0.session("g");
        let end = i64::try_from(log.len()).unwrap();
        assert_eq!(fetch(&session, 9).await, [(first_new, end, 1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reset_holds_through_leader_changes_that_lose_nothing() {
    for log in [[1, 1, 2, 2, 2, 2, 2, 4], [1, 1, 1, 1, 1, 1, 3, 4], [1; 8]] {
        let session = after_a_reset().await.leader(4, &log).0.session("g");
        assert_eq!(fetch(&session, 9).await, [(6, 8, 1)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reset_follows_a_truncation_after_a_leader_has_opened_it() {
    let world = after_a_reset().await;
    let first = world.leader(3, &[1, 1, 2, 2, 2, 2]).0.session("g");
    assert_eq!(fetch(&first, 9).await, []);
    let second = world.leader(4, &[1, 1, 4, 4]).0.session("g");
    assert_eq!(fetch(&second, 9).await, [(2, 4, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_from_before_a_reset_does_not_move_the_group_back() {
    let world = after_a_reset().await;
    let deposed = world.leader(1, &[1, 1]).0.session("g");
    assert_eq!((fetch(&deposed, 9).await, world.start()), (vec![], Some(6)));
}

#[tokio::test(start_paused = true)]
async fn a_start_by_default_follows_a_truncation() {
    let world = World::new().await;
    world.join("new", "m", "1").await.unwrap();
    let first = world.leader(2, &[1, 1, 2, 2]).0.session("new");
    assert_eq!(fetch(&first, 9).await, []);
    let second = world.leader(3, &[1, 1, 3, 3, 3]).0.session("new");
    assert_eq!(fetch(&second, 9).await, [(2, 5, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_partition_that_is_added_after_the_subscription_starts_at_its_first_record() {
    let world = World::new().await;
    world.cluster.is_upgraded.store(true, Relaxed);
    world.join("new", "m", "2").await.unwrap();
    world.restart();
    world.join("new", "other", "3").await.unwrap();
    let session = world.leader(1, &[1; 4]).0.session("new");
    let all = (0..3).map(|index| PartitionId::new(TOPIC, index)).collect();
    let request = ShareFetch::new(all, Demand::at_most(99), SECOND);
    let deliveries = session.fetch(request).await.deliveries;
    let shown = |d: &Delivery| (d.partition.index.get(), show(&d.acquired));
    let deliveries: Vec<_> = deliveries.iter().map(shown).collect();
    assert_eq!(deliveries, [(2, vec![(0, 4, 1)])]);
}

#[tokio::test(start_paused = true)]
async fn a_topic_that_is_created_just_before_its_subscriber_leaves_is_read_from_its_beginning() {
    let world = World::new().await;
    world.cluster.is_upgraded.store(true, Relaxed);
    world.cluster.is_deleted.store(true, Relaxed);
    world.join("new", "m", "1").await.unwrap();
    world.cluster.is_deleted.store(false, Relaxed);
    let leave = Heartbeat::new("new", "m", Heartbeat::LEAVE);
    world.coordinator.heartbeat(leave).await.unwrap();
    world.join("new", "next", "1").await.unwrap();
    let session = world.leader(1, &[1; 4]).0.session("new");
    assert_eq!(fetch(&session, 9).await, [(0, 4, 1)]);
}

#[tokio::test(start_paused = true)]
async fn a_group_forgets_single_partitions_and_keeps_the_others_of_their_topic() {
    let world = World::new().await;
    world.cluster.is_upgraded.store(true, Relaxed);
    let id = |index| PartitionId::new(TOPIC, index);
    let coordinator = &world.coordinator;
    let offsets = vec![(id(0), 3), (id(1), 5)];
    coordinator.reset_offsets("g", offsets).await.unwrap();
    let forget = async || {
        let partitions = [id(1)].into();
        coordinator.delete_partition_offsets("g", &partitions).await
    };
    let group = || coordinator.state().group("g").unwrap().clone();
    let starts = || Vec::from_iter(group().partitions().map(|(id, it)| (id, it.start())));

    world.join("g", "m", "2").await.unwrap();
    assert_eq!(forget().await, Err(ShareError::NonEmptyGroup));
    assert_eq!(starts(), [(id(0), 3), (id(1), 5)]);
    let leave = Heartbeat::new("g", "m", Heartbeat::LEAVE);
    coordinator.heartbeat(leave).await.unwrap();
    coordinator.set_state_limit(1, 0);
    assert_eq!(forget().await, Err(ShareError::OverBudget));
    assert_eq!(starts(), [(id(0), 3), (id(1), 5)]);
    coordinator.set_state_limit(1 << 20, 0);
    forget().await.unwrap();
    assert_eq!(starts(), [(id(0), 3)]);
    let group = group();
    let positions = group.positions(|_| 3).into_iter();
    assert_eq!(
        Vec::from_iter(positions.map(|(id, it)| (id, it.start()))),
        [(id(0), 3), (id(2), 0)]
    );
}

#[tokio::test(start_paused = true)]
async fn copied_offsets_that_are_older_than_a_partition_leave_it_to_be_read_from_its_beginning() {
    let world = World::new().await;
    world.cluster.is_upgraded.store(true, Relaxed);
    world.cluster.name.set("3").unwrap();
    let offsets = || vec![(PartitionId::new(TOPIC, 1), 5)];
    let coordinator = &world.coordinator;
    let copied = coordinator.copy_offsets("copied", offsets(), |_| false);
    copied.await.unwrap();
    coordinator.reset_offsets("reset", offsets()).await.unwrap();
    let starts = |name| {
        let state = coordinator.state();
        let positions = state.group(name).unwrap().positions(|_| 3).into_iter();
        Vec::from_iter(positions.map(|(id, it)| (id.index.get(), it.start())))
    };
    assert_eq!(starts("copied"), [(1, 5), (2, 0)]);
    assert_eq!(starts("reset"), [(1, 5)]);
}
