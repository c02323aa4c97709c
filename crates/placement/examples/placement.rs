//! Places six partitions with three replicas each on three racks.
use rivven_placement::{PartitionPlacer, PlacementError};

fn main() -> Result<(), PlacementError> {
    let mut placer = PartitionPlacer::default();
    for (node, rack) in [("n1", "a"), ("n2", "a"), ("n3", "b"), ("n4", "c")] {
        placer.add_named(node, rack)?;
    }
    for partition in 0..6 {
        let replicas = placer.assign_partition("orders", partition, 3)?;
        assert!(replicas.iter().any(|node| node.as_str() == "n4")); // alone in its rack
        println!("orders-{partition}: leader {} of {replicas:?}", replicas[0]);
    }
    Ok(())
}
