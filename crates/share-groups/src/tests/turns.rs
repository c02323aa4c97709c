//! The coordinator beside other users of its Raft log.

use super::*;

const COMMIT_TIME: Duration = Duration::from_millis(2);

/// The time for 100 commands in a row, with `others` entries of other users before each.
async fn time_of_commands(world: &World, others: u64) -> Duration {
    let began = Instant::now();
    for start in 0..100 {
        world.cluster.machine.lock().unwrap().1 += others;
        world.reset(start).await.unwrap();
    }
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn the_coordinator_rests_only_while_others_use_the_log() {
    let world = World::new().await;
    *world.cluster.commit_time.lock().unwrap() = COMMIT_TIME;
    let shared = time_of_commands(&world, 1).await;
    assert!(
        (450 * COMMIT_TIME..=500 * COMMIT_TIME).contains(&shared),
        "{shared:?}"
    );
    pass(SECOND).await;
    assert_eq!(time_of_commands(&world, 0).await, 100 * COMMIT_TIME);
}
