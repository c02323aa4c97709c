//! Records that are not in memory any more.

use std::time::Duration;

use rivven_core_types::Durability;

use super::support::*;
use crate::core::Acks;

#[tokio::test(start_paused = true)]
async fn no_shard_waits_for_a_disk_to_serve_old_records() {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    cluster.net.0.lock().unwrap().isolated.insert(broker(3));
    for _ in 0..5 {
        let _done = cluster.produce(1, batch("old"), Acks::All).await.unwrap();
    }
    let log = cluster.stores[&broker(1)].log(cluster.partition).unwrap();
    log.drop_caches();
    let seen = read(&cluster.node(1), cluster.partition, 0, Duration::ZERO).await;
    assert_eq!(seen.unwrap().bytes, log.contents(), "a consumer");
    log.drop_caches();
    cluster.net.0.lock().unwrap().isolated.clear();
    cluster.until("copied", 3, |s| s.log_end == at(5)).await;
    assert_eq!(log.cold_reads(), 0);
}
