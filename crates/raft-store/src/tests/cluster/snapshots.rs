//! Snapshot transfer to a lagging follower, and purging of the log.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_node_that_was_away_too_long_gets_a_snapshot_in_chunks() {
    let mut cluster = Cluster::form(|config, options| {
        config.snapshot_threshold = 20;
        options.limits.logs_kept_behind_snapshot = 5;
        options.limits.snapshot_chunk_bytes = 100;
        // One chunk per 20 ms.
        options.limits.snapshot_bytes_per_second = 5_000;
        options.limits.purge_batch_entries = 10;
    })
    .await;
    let leader = cluster.leader(None).await;
    let away = cluster.others(&leader).remove(0);
    let vfs = cluster.power_loss(&away, 3).await;
    // Write enough that the entries which the stopped node needs are purged. A leader that
    // replicates to that node delays its own purge, so the other follower must become the leader.
    cluster.write(&leader, 700).await;
    let other = cluster
        .nodes
        .keys()
        .find(|n| **n != leader && **n != away)
        .unwrap()
        .clone();
    let snapshot = |s: &crate::RaftStatus| s.snapshot.is_some_and(|i| i.get() > 600);
    let handle = cluster.nodes[&other].handle();
    handle
        .wait_status(DEADLINE, "a snapshot", snapshot)
        .await
        .unwrap();
    let old_leader = cluster.power_loss(&leader, 5).await;
    cluster.restart(&away, vfs).await;
    let leads = handle.wait_status(DEADLINE, "it leads", |s| s.state == RaftState::Leader);
    leads.await.unwrap();
    let (began, before) = (tokio::time::Instant::now(), cluster.net.chunks());
    assert_eq!(
        cluster.leader(None).await,
        other,
        "the node that was away has too short a log"
    );
    cluster.write(&other, 5).await;
    assert!(cluster.net.installed() > 0, "it was not sent a snapshot");
    // The counter includes each chunk's response.
    let chunks = u128::from(cluster.net.chunks() - before) / 2;
    let took = began.elapsed();
    assert!(
        chunks > 5 && took.as_millis() >= 20 * (chunks - 2),
        "{chunks} in {took:?}"
    );
    cluster.restart(&leader, old_leader).await;
    cluster.check().await;
    // The received snapshot is durable.
    let vfs = cluster.power_loss(&away, 4).await;
    cluster.restart(&away, vfs).await;
    cluster.check().await;
}

/// The log is purged while a follower is unreachable, or it would grow without bound. In the
/// transfer that follows, a lost chunk is resent without restarting the transfer.
#[tokio::test(start_paused = true)]
async fn the_log_is_purged_while_a_follower_is_away_and_a_lossy_transfer_brings_it_back() {
    let mut cluster = Cluster::form(|config, options| {
        config.snapshot_threshold = 20;
        options.limits.logs_kept_behind_snapshot = 5;
        options.limits.snapshot_min_log_bytes = 0;
        options.limits.snapshot_chunk_bytes = 100;
        options.limits.purge_batch_entries = 10;
    })
    .await;
    let leader = cluster.leader(None).await;
    let away = cluster.others(&leader).remove(0);
    let others = cluster.others(&away);
    cluster.write(&leader, 5).await;
    cluster.net.isolate(&away, &others);
    for _ in 0..6 {
        cluster.write(&leader, 100).await;
        cluster.wait_for_purge(&leader, 150).await;
    }
    cluster.net.lose_chunks.store(4, Ordering::Relaxed);
    cluster.net.heal();
    cluster.check().await;
    assert!(cluster.net.installed() > 0, "it was not sent a snapshot");
    let bytes = cluster.acked.len() as u64 * 8;
    let chunks = bytes / 100;
    assert!(
        cluster.net.chunks() < chunks * 40,
        "{} messages for about {chunks} chunks",
        cluster.net.chunks()
    );
}

/// The receiver detects the corruption. If the leader kept sending the same file, no follower that
/// needs a snapshot could catch up.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_snapshot_is_damaged_writes_another_one() {
    let mut cluster = Cluster::form(|config, options| {
        config.snapshot_threshold = 20;
        options.limits.logs_kept_behind_snapshot = 5;
        options.limits.purge_batch_entries = 10;
    })
    .await;
    let leader = cluster.leader(None).await;
    let names: Vec<_> = cluster.nodes.keys().cloned().collect();
    let away = names.iter().find(|n| **n != leader).unwrap();
    let others: Vec<_> = names.iter().filter(|n| *n != away).cloned().collect();
    cluster.net.isolate(away, &others);
    for _ in 0..6 {
        cluster.write(&leader, 100).await;
        cluster.wait_for_purge(&leader, 150).await;
    }
    let vfs = &cluster.nodes[&leader].vfs;
    for path in vfs.read_dir("/data/raft/snapshots".as_ref()).unwrap() {
        vfs.flip_bit(&path, 2_000, 1).unwrap();
    }
    cluster.net.heal();
    cluster.check().await;
    assert!(cluster.net.installed() > 0, "it was not sent a snapshot");
}

/// The default of 100,000 kept entries could take gigabytes.
#[tokio::test(start_paused = true)]
async fn fewer_entries_are_kept_behind_a_snapshot_when_they_are_large() {
    let mut cluster = Cluster::form(|config, options| {
        config.snapshot_threshold = 20;
        options.limits.log_bytes_kept_behind_snapshot = 2_000;
    })
    .await;
    let leader = cluster.leader(None).await;
    cluster.write(&leader, 600).await;
    cluster.wait_for_purge(&leader, 150).await;
    cluster.check().await;
}
