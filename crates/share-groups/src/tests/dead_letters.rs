//! Dead letters, and the counts of records that are delivered again or given up.

use super::*;

/// Each letter's offsets, delivery count and reason, and whether its record was there.
type Letter = (Range<i64>, i16, ArchiveReason, bool);

#[derive(Default)]
struct Sink {
    letters: Mutex<Vec<Letter>>,
    is_down: AtomicBool,
    is_disabled: AtomicBool,
}

impl DeadLetters for Sink {
    fn is_enabled(&self, _: &str, _: TopicId) -> bool {
        !self.is_disabled.load(Relaxed)
    }

    fn store<'a>(
        &'a self,
        _: &'a str,
        records: Delivery,
        reason: ArchiveReason,
    ) -> BoxFuture<'a, Result<(), String>> {
        if self.is_down.load(Relaxed) {
            return Box::pin(async { Err("down".to_owned()) });
        }
        let has_records = !records.batches.is_empty();
        let letter = |a: Acquired| (a.offsets, a.delivery_count, reason, has_records);
        (self.letters.lock().unwrap()).extend(records.acquired.into_iter().map(letter));
        Box::pin(async { Ok(()) })
    }
}

impl World {
    fn leader_with(&self, epoch: i32, sink: &Arc<Sink>) -> (ShareSession, Arc<Broker>) {
        let (leader, broker) = self.idle_leader(epoch, &[1; 3]);
        tokio::spawn(leader.run_with(sink.clone()));
        (leader.session("g"), broker)
    }

    /// The records that are delivered again, rejected, exhausted and dead-lettered.
    fn counts(&self) -> [u64; 4] {
        let c = self.coordinator.state().group("g").unwrap().counts();
        [c.redelivered, c.rejected, c.exhausted, c.dead_lettered]
    }
}

/// Rejects record 0, releases record 1 up to the limit, and accepts record 2. The sink is down.
async fn given_up() -> (World, Arc<Sink>, Arc<Broker>) {
    let (world, sink) = (World::new().await, Arc::<Sink>::default());
    world.cluster.is_upgraded.store(true, Relaxed);
    sink.is_down.store(true, Relaxed);
    let (session, broker) = world.leader_with(1, &sink);
    assert_eq!(fetch(&session, 3).await, [(0, 3, 1)]);
    let verdicts = [(0..1, Reject), (1..2, Release), (2..3, Accept)];
    session.acknowledge(partition(), &verdicts).await.unwrap();
    for delivery in 2..=5 {
        assert_eq!(fetch(&session, 3).await, [(1, 2, delivery)]);
        say(&session, 1..2, Release).await.unwrap();
    }
    pass(100 * SECOND).await;
    assert_eq!((world.start(), world.counts()), (Some(0), [4, 1, 1, 0]));
    (world, sink, broker)
}

#[tokio::test(start_paused = true)]
async fn a_record_is_archived_only_after_its_dead_letter_is_stored_also_by_the_next_leader() {
    let (world, ..) = given_up().await;
    world.restart();
    let sink = Arc::default();
    let (session, _) = world.leader_with(2, &sink);
    assert_eq!(fetch(&session, 3).await, [], "neither is delivered again");
    let expected = [
        (0..1, 1, ArchiveReason::Rejected, true),
        (1..2, 5, ArchiveReason::Exhausted, true),
    ];
    assert_eq!(*sink.letters.lock().unwrap(), expected);
    world.restart();
    assert_eq!((world.start(), world.counts()), (Some(3), [4, 1, 1, 2]));
    world.reset(0).await.unwrap();
    assert_eq!(world.counts(), [0; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_record_that_is_deleted_meanwhile_gets_a_letter_without_it() {
    let (world, sink, broker) = given_up().await;
    *broker.start.lock().unwrap() = Offset::new(1).unwrap();
    sink.is_down.store(false, Relaxed);
    pass(5 * SECOND).await;
    let letters = sink.letters.lock().unwrap().clone();
    let has_records: Vec<_> = letters.iter().map(|letter| letter.3).collect();
    assert_eq!((has_records, world.start()), (vec![false, true], Some(3)));
    assert_eq!(world.counts(), [4, 1, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_stores_waiting_letters_without_a_fetch() {
    let (world, ..) = given_up().await;
    let waits = || {
        let state = world.coordinator.state();
        let mut all = state.group("g").unwrap().partitions();
        all.any(|(_, progress)| progress.awaits_dead_letters())
    };
    assert!(waits());
    let (leader, _) = world.idle_leader(2, &[1; 3]);
    tokio::spawn(leader.run_with(Arc::<Sink>::default()));
    leader.resume("g", partition());
    pass(5 * SECOND).await;
    assert_eq!((waits(), world.counts()), (false, [4, 1, 1, 2]));
}

#[tokio::test(start_paused = true)]
async fn waiting_records_are_archived_when_the_group_stops_keeping_dead_letters() {
    let (world, sink, _) = given_up().await;
    sink.is_disabled.store(true, Relaxed);
    pass(5 * SECOND).await;
    assert_eq!((world.start(), world.counts()), (Some(3), [4, 1, 1, 0]));
}

#[tokio::test(start_paused = true)]
async fn a_reset_ends_the_wait_for_dead_letters() {
    let (world, sink, _) = given_up().await;
    world.reset(2).await.unwrap();
    pass(5 * SECOND).await;
    sink.is_down.store(false, Relaxed);
    pass(5 * SECOND).await;
    assert_eq!(
        (sink.letters.lock().unwrap().len(), world.start()),
        (0, Some(2))
    );
}
