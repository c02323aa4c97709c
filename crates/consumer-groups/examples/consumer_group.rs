//! Two members share a topic. One leaves, and the other resumes from its committed offsets.

use std::time::Duration;

use rivven_consumer_groups::{ConsumerCoordinator, StaticCatalog};

const WAIT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let coordinator = ConsumerCoordinator::in_memory(StaticCatalog::new([("orders", 6)]));
    let alice = coordinator.join("billing", ["orders"]).await?;
    let bob = coordinator.join("billing", ["orders"]).await?;

    for (name, member) in [("alice", &alice), ("bob", &bob)] {
        // The member keeps these partitions until `assignment` is dropped.
        let assignment = member.wait_for(WAIT, |owned| owned.len() == 3).await?;
        println!("{name} owns {assignment:?}");
        for partition in &assignment {
            member.commit(partition, 42).await?;
        }
    }

    alice.leave().await?;
    let assignment = bob.wait_for(WAIT, |owned| owned.len() == 6).await?;
    for partition in &assignment {
        let offset = bob.committed(partition).await?;
        println!("bob resumes {partition} at {offset:?}");
        assert_eq!(offset, Some(42));
    }
    bob.leave().await?;
    Ok(())
}
