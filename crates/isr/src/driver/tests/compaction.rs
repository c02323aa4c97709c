//! The background cleaner, and the copy of a compacted log over the fetch protocol.

use std::time::Duration;

use rivven_core_types::{BatchBuilder, CleanupConfig, Durability, LogConfig, ReplicaLog};

use super::support::*;
use crate::core::Acks;
use crate::{CleanerConfig, ReplicaEvent, TruncationReason};

async fn compacted(bytes_per_second: u64) -> Cluster {
    let cluster = Cluster::start(Durability::Fsync, 2).await;
    let mut config = CleanupConfig::compacted().with_min_dirty_ratio(0.0);
    config.delete_retention_ms = 0;
    for node in (1..=3).map(|id| cluster.node(id)) {
        node.set_cleanup(cluster.partition.topic, config);
        let cleaner = CleanerConfig {
            backoff: Duration::from_millis(100),
            bytes_per_second,
            ..CleanerConfig::default()
        };
        node.set_cleaner(cleaner).unwrap();
    }
    cluster
}

async fn write(cluster: &Cluster, key: &str, value: Option<&[u8]>) {
    let batch = BatchBuilder::new(0).record(0, Some(key.as_bytes()), value);
    let produced = cluster.produce(1, batch.build().unwrap(), Acks::All);
    produced.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_was_away_does_not_bring_a_deleted_key_back_as_the_leader() {
    let cluster = compacted(1 << 20).await;
    let log = |id| cluster.stores[&broker(id)].log(cluster.partition).unwrap();
    write(&cluster, "kept", Some(b"1")).await;
    write(&cluster, "deleted", Some(b"2")).await;
    cluster.net.0.lock().unwrap().isolated.insert(broker(3));
    write(&cluster, "deleted", None).await;
    write(&cluster, "last", Some(b"3")).await;
    let mut fenced = update(broker(1), Vec::new());
    fenced.ineligible.insert(broker(3));
    cluster.node(1).apply(fenced).await.unwrap();
    until("it is dropped", || log(1).tombstone_horizon() == at(3)).await;

    cluster.net.0.lock().unwrap().isolated.clear();
    for id in 1..=3 {
        cluster.apply(broker(id)).await;
    }
    until("it is in sync", || cluster.record().isr.len() == 3).await;
    let events = cluster.node(3).take_events().events;
    let [
        ReplicaEvent::Truncated {
            reason,
            committed_records,
            ..
        },
    ] = events[..]
    else {
        panic!("{events:?}");
    };
    assert_eq!(
        (reason, committed_records),
        (TruncationReason::MissedTombstones, 0)
    );
    cluster.fail_over(1, 3).await;
    cluster
        .until("it leads", 3, |s| s.high_watermark == at(4))
        .await;
    let node = cluster.node(3);
    let records = node.read(cluster.partition, at(0), WAIT).await.unwrap();
    let offsets: Vec<_> = records.iter().map(|record| record.offset).collect();
    assert_eq!(offsets, [at(0), at(3)]);
}

#[tokio::test(start_paused = true)]
async fn every_replica_cleans_its_log_at_the_configured_rate() {
    let cluster = compacted(10_000).await;
    let began = tokio::time::Instant::now();
    for _ in 0..5 {
        write(&cluster, "key", Some(&[7; 10_000])).await;
    }
    for id in 1..=3 {
        cluster
            .until("it is clean", id, |s| s.size_bytes < 11_000)
            .await;
    }
    assert!(began.elapsed() >= Duration::from_secs(5));
}

#[tokio::test(start_paused = true)]
async fn retention_applies_only_if_the_policy_includes_delete() {
    let cluster = compacted(1 << 20).await;
    let (node, topic) = (cluster.node(1), cluster.partition.topic);
    let mut update = update(broker(1), vec![cluster.record()]);
    let config = LogConfig {
        retention_bytes: Some(0),
        ..LogConfig::default()
    };
    update.log_configs.insert(topic, config);
    node.apply(update).await.unwrap();
    write(&cluster, "key", Some(b"value")).await;
    // sleep-ok: ten retention passes, on the paused clock.
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(node.status(cluster.partition).unwrap().log_start, at(0));
    let mut both = CleanupConfig::compacted();
    both.delete = true;
    node.set_cleanup(topic, both);
    cluster
        .until("it is deleted", 1, |s| s.log_start == at(1))
        .await;
}
