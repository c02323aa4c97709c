//! Producers that are faster than a disk.

use std::time::Duration;

use rivven_core_types::Durability;

use super::pacing::burst;
use super::support::*;
use crate::core::Acks;

#[tokio::test(start_paused = true)]
async fn a_late_disk_slows_its_replica_and_bounds_what_is_not_synced() {
    for id in [1, 2] {
        let cluster = Cluster::start(Durability::Replicated, 2).await;
        let hanging = cluster.net.0.lock().unwrap().hanging_disks.clone();
        hanging.send_replace([broker(id)].into());
        let mut writes = burst(&cluster, cluster.partition, 120, Acks::All);
        let mut stored = Vec::new();
        for _ in 0..3 {
            tokio::time::timeout(Duration::from_millis(250), &mut writes)
                .await
                .unwrap_err();
            stored.push(cluster.contents(id).len());
        }
        assert!(
            stored[0] < stored[2] && stored[2] < 48 << 20,
            "{id}: {stored:?}"
        );
        hanging.send_replace([].into());
        for (offset, result) in (0..).zip(writes.await.unwrap()) {
            assert_eq!(result.unwrap().base_offset, at(offset));
        }
        assert_eq!(
            cluster.record().partition_epoch.get(),
            0,
            "the ISR stays whole"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_holds_up_replicated_writes_counts_as_stalled() {
    let cluster = Cluster::start(Durability::Replicated, 2).await;
    let hanging = cluster.net.0.lock().unwrap().hanging_disks.clone();
    hanging.send_replace([broker(1)].into());
    burst(&cluster, cluster.partition, 20, Acks::All)
        .await
        .unwrap();
    let leader = cluster.node(1);
    until("it is stalled", || leader.is_disk_stalled()).await;
    hanging.send_replace([].into());
    until("it has recovered", || !leader.is_disk_stalled()).await;
}
