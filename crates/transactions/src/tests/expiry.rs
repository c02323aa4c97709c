//! Ids that are removed before their expiration time.

use rivven_core_types::transaction::TransactionError::{Concurrent, Fenced, UnknownProducer};

use super::*;

async fn pass(seconds: u64) {
    // sleep-ok: the clock is paused.
    sleep(Duration::from_secs(seconds)).await;
}

impl Rig {
    /// A coordinator with room for about 100 ids.
    async fn small() -> Self {
        let rig = Self::new();
        rig.coordinator.track_starts().await.unwrap();
        rig.coordinator.set_max_state_bytes(65_000);
        rig
    }

    /// Takes a new id every so many seconds, as Flink does for each checkpoint.
    async fn checkpoints(&self, count: usize, seconds: u64) {
        for n in 0..count {
            let id = TransactionalId::new(&format!("sink-0-{n}")).unwrap();
            let init = self.coordinator.init_producer(&id, TIMEOUT, None);
            init.await.unwrap();
            pass(seconds).await;
        }
    }

    fn has(&self, id: &str) -> bool {
        self.coordinator.state().get(id).is_some()
    }
}

#[tokio::test(start_paused = true)]
async fn the_oldest_idle_ids_make_room_and_their_zombies_stay_fenced() {
    let rig = Rig::small().await;
    let zombie = rig.init(None).await.unwrap();
    rig.init(None).await.unwrap();
    rig.checkpoints(300, 60).await;
    assert_eq!(
        ["t", "sink-0-0", "sink-0-250"].map(|id| rig.has(id)),
        [false, false, true]
    );
    assert_eq!(rig.add(zombie, 0).await, Err(UnknownProducer));
    assert_eq!(rig.init(Some(zombie)).await, Err(Fenced));
    pass(8 * 24 * 3_600).await;
    rig.init(Some(zombie)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_ids_displaces_only_its_own() {
    let rig = Rig::small().await;
    let other = rig.init(None).await.unwrap();
    rig.checkpoints(300, 1).await;
    assert!(!rig.has("sink-0-0"));
    assert_eq!(rig.add(other, 0).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn an_operator_deletes_only_an_idle_id_and_fences_its_producer() {
    let rig = Rig::small().await;
    let producer = rig.init(None).await.unwrap();
    rig.add(producer, 0).await.unwrap();
    assert_eq!(rig.coordinator.delete(&rig.id).await, Err(Concurrent));
    rig.end(producer, V1, Commit).await.unwrap();
    pass(1).await;
    assert_eq!(rig.coordinator.delete(&rig.id).await, Ok(()));
    assert_eq!(rig.coordinator.delete(&rig.id).await, Err(UnknownProducer));
    assert_eq!(rig.init(Some(producer)).await, Err(Fenced));
    assert_ne!(rig.init(None).await.unwrap().id, producer.id);
}
