//! Members and their assignments.

use super::*;

#[tokio::test(start_paused = true)]
async fn every_partition_has_a_member_and_every_member_a_partition() {
    let world = World::new().await;
    for (topic, expected) in [
        ("1", [0..1, 0..1, 0..1]),
        ("2", [0..1, 0..2, 1..2]),
        ("6", [0..2, 2..4, 4..6]),
    ] {
        let mut found = Vec::new();
        for member in ["a", "b", "c", "a", "b", "c"] {
            found.push(
                world
                    .join("g", member, topic)
                    .await
                    .unwrap()
                    .assignment
                    .remove(0)
                    .1,
            );
        }
        assert_eq!(found[3..], expected);
    }
    assert_eq!(world.join("g", "a", "absent").await.unwrap().assignment, []);
}

#[tokio::test(start_paused = true)]
async fn a_silent_member_expires_also_under_the_next_coordinator() {
    let world = World::new().await;
    let beat = |member, epoch| {
        world
            .coordinator
            .heartbeat(Heartbeat::new("g", member, epoch))
    };
    world.join("g", "silent", "2").await.unwrap();
    assert_eq!(world.join("g", "live", "2").await.unwrap().epoch, 2);
    assert_eq!(beat("live", 3).await, Err(ShareError::FencedMemberEpoch));
    world.coordinator.resign();
    assert_eq!(beat("live", 2).await, Err(ShareError::NotCoordinator));
    world.coordinator.lead(0);
    for partitions in [0..1, 0..2] {
        pass(30 * SECOND).await;
        assert_eq!(
            beat("live", 2).await.unwrap().assignment,
            [(TOPIC, partitions)]
        );
    }
    assert_eq!(beat("silent", 1).await, Err(ShareError::UnknownMember));
    assert_eq!(world.reset(5).await, Err(ShareError::NonEmptyGroup));
    assert_eq!(
        world.coordinator.delete_group("g").await,
        Err(ShareError::NonEmptyGroup)
    );
    beat("live", Heartbeat::LEAVE).await.unwrap();
    world.coordinator.delete_group("g").await.unwrap();
}
