//! Leaders through failovers, outages and operators' changes.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_deposed_leader_neither_stores_nor_delivers() {
    let world = World::new().await;
    let [old, new] = [1, 2].map(|epoch| world.leader(epoch, &[1; 6]).0.session("g"));
    assert_eq!(fetch(&old, 4).await, [(0, 4, 1)]);
    old.acknowledge(partition(), &[(0..1, Release), (1..2, Reject)])
        .await
        .unwrap();
    assert_eq!(fetch(&new, 9).await, [(0, 1, 2), (2, 6, 1)]);
    say(&new, 2..6, Accept).await.unwrap();
    let (stored, delivered) = tokio::join!(say(&old, 2..4, Release), fetch(&old, 9));
    assert_eq!((stored, delivered), (Err(ShareError::NotLeader), vec![]));
    assert_eq!(fetch(&old, 9).await, [], "nor can it claim again");
    say(&new, 0..1, Accept).await.unwrap();
    assert_eq!(world.start(), Some(6));

    // After a lost quorum, the lower epoch may be the current one.
    world.coordinator.lead(1);
    assert_eq!(
        fetch(&world.leader(1, &[1; 7]).0.session("g"), 9).await,
        [(6, 7, 1)]
    );
}

#[tokio::test(start_paused = true)]
async fn an_outage_of_the_coordinator_uses_up_no_delivery() {
    let world = World::new().await;
    let session = world.leader(1, &[1; 4]).0.session("g");
    assert_eq!(fetch(&session, 2).await, [(0, 2, 1)]);
    world.cluster.is_down.store(true, Relaxed);
    assert_eq!(
        say(&session, 0..2, Accept).await,
        Err(ShareError::Unavailable)
    );
    for _ in 0..10 {
        assert_eq!(fetch(&session, 2).await, []);
        assert!(
            tokio::time::timeout(SECOND, fetch(&session, 2))
                .await
                .is_err()
        );
    }
    world.cluster.is_down.store(false, Relaxed);
    assert_eq!(fetch(&session, 9).await, [(2, 4, 1)]);
    assert_eq!(world.start(), Some(2));
}

#[tokio::test(start_paused = true)]
async fn delayed_writes_undo_no_later_write_reset_or_deletion() {
    let world = World::new().await;
    let (leader, broker) = world.leader(1, &[1; 4]);
    let session = leader.session("g");
    assert_eq!(fetch(&session, 4).await, [(0, 4, 1)]);
    say(&session, 0..4, Accept).await.unwrap();
    let sent = broker.sent.lock().unwrap().clone();
    let start_after_replay = async || {
        for request in sent[1..].iter().rev() {
            world.coordinator.call(request.clone()).await.unwrap();
        }
        world.start()
    };
    assert_eq!(start_after_replay().await, Some(4));
    world.reset(1).await.unwrap();
    assert_eq!(start_after_replay().await, Some(1));
    assert_eq!(
        fetch(&leader.session("g"), 9).await,
        [(1, 4, 1)],
        "the leader learns of the reset"
    );
    world
        .coordinator
        .delete_offsets("g", vec![TOPIC])
        .await
        .unwrap();
    assert_eq!(
        (fetch(&session, 9).await, start_after_replay().await),
        (vec![], None)
    );
    world.coordinator.delete_group("g").await.unwrap();
    assert_eq!(start_after_replay().await, None);
    assert_eq!(world.coordinator.state().size_bytes(), 0);
    world.reset(2).await.unwrap();
    world.coordinator.call(sent[0].clone()).await.unwrap();
    assert_eq!(start_after_replay().await, Some(2));
    world.cluster.is_deleted.store(true, Relaxed);
    pass(11 * SECOND).await;
    assert_eq!(start_after_replay().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_successor_does_not_choose_the_latest_offset_again() {
    let world = World::new().await;
    world.join("new", "m", "1").await.unwrap();
    assert_eq!(
        fetch(&world.leader(2, &[1; 3]).0.session("new"), 9).await,
        []
    );
    assert_eq!(
        fetch(&world.leader(3, &[1, 1, 1, 3]).0.session("new"), 9).await,
        [(3, 4, 1)]
    );
}

#[tokio::test(start_paused = true)]
async fn records_that_replace_a_lost_tail_are_delivered() {
    for (log, first_new) in [
        ([1, 1, 3, 3, 4], 4),
        ([1, 1, 3, 4, 4], 3),
        ([1, 1, 1, 1, 1], 2),
        ([1, 2, 2, 2, 4], 1),
        ([4; 5], 0),
    ] {
        let world = World::new().await;
        let old = world.leader(3, &[1, 1, 3, 3]).0.session("g");
        assert_eq!(fetch(&old, 9).await, [(0, 4, 1)]);
        say(&old, 0..4, Accept).await.unwrap();
        assert_eq!(
            fetch(&world.leader(4, &log).0.session("g"), 9).await,
            [(first_new, 5, 1)]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_partition_goes_back_without_a_fetch_and_is_checked_once_in_each_epoch() {
    let world = World::new().await;
    let group = || world.coordinator.state().group("g").unwrap().clone();
    let awaits_check = |epoch| group().awaits_check(partition(), LeaderEpoch::new(epoch));
    assert!(awaits_check(1), "the reset has stored no epoch");
    let old = world.leader(1, &[1; 4]).0.session("g");
    assert_eq!(fetch(&old, 9).await, [(0, 4, 1)]);
    say(&old, 0..4, Accept).await.unwrap();
    assert_eq!([1, 2].map(awaits_check), [false, true]);

    let (new, _) = world.leader(2, &[1, 1, 2, 2, 2]);
    new.resume("g", partition());
    pass(SECOND).await;
    assert_eq!(group().partition(partition()).unwrap().0.start(), 2);
    assert_eq!([2, 3].map(awaits_check), [false, true]);
}

#[tokio::test(start_paused = true)]
async fn waiting_members_are_served_in_turn_by_appends_closes_and_timeouts() {
    let world = World::new().await;
    let (leader, broker) = world.leader(1, &[]);
    let [a, b, c] = [(); 3].map(|()| leader.session("g"));
    let events = async {
        pass(SECOND).await;
        broker.log.lock().unwrap().extend([1, 1]);
        pass(SECOND).await;
        a.close();
    };
    let got = tokio::join!(biased; fetch(&a, 1), fetch(&b, 1), fetch(&c, 1), events);
    assert_eq!(
        [got.0, got.1, got.2].concat(),
        [(0, 1, 1), (1, 2, 1), (0, 1, 2)]
    );
    pass(27 * SECOND).await;
    assert_eq!(fetch(&c, 1).await, [(1, 2, 2)]);
    assert_eq!(say(&b, 1..2, Accept).await, Err(ShareError::NotAcquired(1)));
    drop(c);
    *broker.start.lock().unwrap() = Offset::new(1).unwrap();
    assert_eq!(fetch(&b, 9).await, [(1, 2, 3)]);
}

#[tokio::test(start_paused = true)]
async fn restored_progress_keeps_its_acknowledgements_in_a_log_with_other_epochs() {
    let (world, mut progress) = (World::new().await, Progress::at(2));
    progress.runs = [Some(2), None]
        .map(|deliveries| progress::Run {
            length: 1,
            deliveries,
        })
        .into();
    progress.anchor(LeaderEpoch::new(0));
    world
        .coordinator
        .restore_progress("g", vec![(partition(), progress)])
        .await
        .unwrap();
    let session = world.leader(9, &[9; 5]).0.session("g");
    assert_eq!(fetch(&session, 9).await, [(2, 3, 3), (4, 5, 1)]);
}

#[tokio::test(start_paused = true)]
async fn partitions_take_turns() {
    let world = World::new().await;
    let all = [0, 1, 2].map(|index| PartitionId::new(TOPIC, index));
    world
        .coordinator
        .reset_offsets("g", all.map(|p| (p, 0)).into())
        .await
        .unwrap();
    let session = world.leader(1, &[1; 9]).0.session("g");
    for expected in all.repeat(2) {
        let fetched = session
            .fetch(ShareFetch::new(all.into(), Demand::at_most(2), SECOND))
            .await;
        let [delivery] = &fetched.deliveries[..] else {
            panic!("{fetched:?}")
        };
        assert_eq!((delivery.partition, delivery.batches.len()), (expected, 2));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_budget_stops_new_deliveries_and_takes_acknowledgements() {
    let world = World::new().await;
    let session = world.leader(1, &[1; 9]).0.session("g");
    assert_eq!(fetch(&session, 3).await, [(0, 3, 1)]);
    world.coordinator.set_state_limit(1 << 20, 1 << 20);
    session
        .acknowledge(partition(), &[(0..1, Release), (1..3, Accept)])
        .await
        .unwrap();
    assert_eq!(fetch(&session, 9).await, [(0, 1, 2)]);
    assert_eq!(
        world.join("other", "m", "1").await,
        Err(ShareError::OverBudget)
    );
    world.join("g", "first", "1").await.unwrap();
    assert_eq!(
        world.join("g", "second", "1").await,
        Err(ShareError::OverBudget)
    );
    world.coordinator.set_state_limit(1 << 20, 0);
    assert_eq!(fetch(&session, 9).await, [(3, 9, 1)]);
}

#[tokio::test(start_paused = true)]
async fn holes_in_a_compacted_batch_do_not_count_as_records() {
    struct Compacted(Bytes);
    impl LogReader for Compacted {
        fn read(&self, _: LogRead) -> BoxFuture<'_, Vec<Result<Bytes, ShareError>>> {
            Box::pin(async { vec![Ok(self.0.clone())] })
        }
    }
    // Of 60 records with 7 bytes each, those at the offsets 3, 4 and 50 are left.
    let full = (0..60)
        .fold(BatchBuilder::new(0), |b, _| b.record(0, None, None))
        .build()
        .unwrap();
    let mut bytes = [
        &full.bytes()[..57],
        &3_i32.to_be_bytes(),
        &full.payload()[21..35],
        &full.payload()[350..357],
    ]
    .concat();
    let crc = crc32c::crc32c(&bytes[21..]);
    bytes[8..12].copy_from_slice(&70_i32.to_be_bytes());
    bytes[17..21].copy_from_slice(&crc.to_be_bytes());
    let (world, log) = (World::new().await, Compacted(bytes.into()));
    let session = world.leader(1, &[]).0.session("g");
    for at in [3, 4, 50] {
        let one = ShareFetch::new(vec![partition()], Demand::at_most(1), SECOND);
        let fetched = session.acquire(one, &log).await.deliver().await;
        assert_eq!(show(&fetched.deliveries[0].acquired), [(at, at + 1, 1)]);
        say(&session, at..at + 1, Accept).await.unwrap();
    }
    assert_eq!(world.start(), Some(60));
}
