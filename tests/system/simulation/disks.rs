//! Disks that lose or corrupt data, or hang.

use std::path::PathBuf;

use metrics_exporter_prometheus::PrometheusBuilder;
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{OpenMode, Vfs};
use rivven_segment_log::{SegmentLogConfig, SegmentLogStore};

use super::*;

async fn with_twenty_records(seed: u64) -> (SimCluster, PartitionId) {
    let (cluster, partitions) = formed(seed).await;
    for i in 0..20 {
        write(&cluster, partitions[0], i, &format!("value-{i}")).await;
    }
    (cluster, partitions[0])
}

#[tokio::test(start_paused = true)]
async fn a_broker_whose_log_directory_was_removed_does_not_lead_with_nothing() {
    let (mut cluster, partition) = with_twenty_records(4).await;
    for n in 0..3 {
        cluster.kill(n);
    }
    let dir = PathBuf::from(format!("/data/logs/{partition}"));
    cluster.nodes[0].disk.remove_dir_all(&dir).unwrap();
    // The two that start first are enough to serve, and one of them has lost everything.
    cluster.boot(0).await.unwrap();
    cluster.boot(1).await.unwrap();
    assert!(cluster.wait(LIMIT, all_active).await);
    cluster.boot(2).await.unwrap();
    write(&cluster, partition, 20, "value-20").await;
    let expected: Vec<_> = (0..=20).map(|i| format!("value-{i}")).collect();
    assert_eq!(read(&cluster, partition).await, expected);
}

fn active_segment(disk: &MemVfs, partition: PartitionId) -> PathBuf {
    let dir = PathBuf::from(format!("/data/logs/{partition}"));
    let mut segments = disk.read_dir(&dir).unwrap().into_iter();
    let last = segments.rfind(|p| p.extension().is_some_and(|e| e == "log"));
    last.unwrap()
}

/// Leaves half a batch at the end of the active segment, as a crash during an append does.
fn tear_tail(disk: &MemVfs, partition: PartitionId) {
    // The torn batch must follow the records that only the journal has, or the replay overwrites it.
    let config = SegmentLogConfig {
        journal_bytes: 64 << 10,
        ..SegmentLogConfig::default()
    };
    SegmentLogStore::open("/data/logs", std::sync::Arc::new(disk.clone()), config).unwrap();
    let segment = active_segment(disk, partition);
    let file = disk.open(&segment, OpenMode::ReadWrite).unwrap();
    file.write_all_at(&[0x5a; 100], file.len().unwrap())
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_partition_whose_holders_all_lost_a_tail_recovers_once_all_are_back() {
    let (mut cluster, partition) = with_twenty_records(3).await;
    for n in 0..3 {
        cluster.kill(n);
        tear_tail(&cluster.nodes[n].disk, partition);
    }
    // Two of three are not enough: the third might hold a record that the others lack.
    cluster.boot(0).await.unwrap();
    cluster.boot(1).await.unwrap();
    assert!(cluster.wait(LIMIT, all_active).await);
    cluster.wait(Duration::from_secs(5), |_| false).await;
    let leader_of = |c: &SimCluster| {
        let state = c.running().next().unwrap().cluster_state();
        state.partition(&partition).unwrap().leader
    };
    assert_eq!(
        leader_of(&cluster),
        None,
        "every replica has lost records, and one is down"
    );
    cluster.boot(2).await.unwrap();
    let led = cluster.wait(LIMIT, |c| leader_of(c).is_some()).await;
    assert!(led, "the longest log of the whole last ISR must lead");
    write(&cluster, partition, 20, "value-20").await;
    let expected: Vec<_> = (0..=20).map(|i| format!("value-{i}")).collect();
    assert_eq!(read(&cluster, partition).await, expected);
}

/// The election must compare logs, not take the first member of the last ISR.
#[tokio::test(start_paused = true)]
async fn an_unclean_election_takes_the_longest_sound_log_and_not_a_damaged_or_an_empty_one() {
    for [corrupt, wiped, torn] in [[0, 1, 2], [1, 2, 0], [2, 0, 1]] {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _of_all_nodes = metrics::set_default_local_recorder(&recorder);
        let (mut cluster, partition) = with_twenty_records(3).await;
        // Wait until the journal no longer holds the records, or it would repair the corruption.
        cluster.wait(Duration::from_secs(11), |_| false).await;
        (0..3).for_each(|n| cluster.kill(n));
        let disk = |n: usize| &cluster.nodes[n].disk;
        let segment = active_segment(disk(corrupt), partition);
        disk(corrupt).flip_bit(&segment, 70, 0).unwrap();
        disk(wiped).remove_dir_all("/data/logs".as_ref()).unwrap();
        tear_tail(disk(torn), partition);
        // The first node back leaves the ISR, which is still large enough without it.
        for n in [torn, wiped] {
            cluster.boot(n).await.unwrap();
        }
        assert!(cluster.wait(LIMIT, all_active).await);
        cluster.boot(corrupt).await.unwrap();
        assert!(cluster.wait(LIMIT, all_active).await);
        let record = |c: &SimCluster| {
            let state = c.running().next().unwrap().cluster_state();
            state.partition(&partition).unwrap().clone()
        };
        let led = cluster.wait(Duration::from_secs(5), |c| record(c).leader.is_some());
        assert!(!led.await, "the corrupt log may have more than the others");

        let any = cluster.running().next().unwrap();
        let elected = any.elect_unclean(partition, LIMIT).await.unwrap();
        assert_eq!(cluster.node_of(elected.leader.unwrap()), Some(torn));
        let healed = cluster.wait(LIMIT, |c| record(c).isr.len() == 3).await;
        assert!(healed, "{:?}", record(&cluster));
        let again = any.elect_unclean(partition, LIMIT).await;
        assert!(again.is_err(), "it has a leader");
        let counted = recorder.handle().render();
        assert!(counted.contains("\nrivven_unclean_elections_total 1\n"));
        write(&cluster, partition, 20, "value-20").await;
        let expected: Vec<_> = (0..=20).map(|i| format!("value-{i}")).collect();
        assert_eq!(read(&cluster, partition).await, expected);
    }
}

/// The first node to register leaves the ISR, which is still large enough, and so also leaves the
/// last known ISR.
#[tokio::test(start_paused = true)]
async fn a_recovery_takes_the_longest_log_though_it_has_left_the_last_in_sync_set() {
    for [torn, second, third] in [[0, 1, 2], [1, 2, 0], [2, 0, 1], [1, 0, 2], [2, 1, 0]] {
        let (mut cluster, partition) = with_twenty_records(3).await;
        (0..3).for_each(|n| cluster.kill(n));
        tear_tail(&cluster.nodes[torn].disk, partition);
        let dir = PathBuf::from(format!("/data/logs/{partition}"));
        for n in [second, third] {
            cluster.nodes[n].disk.remove_dir_all(&dir).unwrap();
        }
        for n in [torn, second, third] {
            cluster.boot(n).await.unwrap();
        }
        let is_fully_replicated = |c: &SimCluster| {
            let state = c.running().next().unwrap().cluster_state();
            all_active(c) && state.partition(&partition).unwrap().isr.len() == 3
        };
        assert!(cluster.wait(LIMIT, is_fully_replicated).await);
        cluster.wait(Duration::from_secs(1), |_| false).await;
        assert_eq!(read(&cluster, partition).await.len(), 20, "node {torn}");
    }
}

/// No I/O call fails, so no log goes offline, and the heartbeats continue.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_hangs_is_fenced() {
    for index in 0..3 {
        let (cluster, partitions) = formed(6).await;
        let partition = partitions[index];
        write(&cluster, partition, 0, "before").await;
        let leader_at = |node: &ClusterCoordinator| {
            let state = node.cluster_state();
            state.partition(&partition).unwrap().leader
        };
        let old = leader_at(cluster.running().next().unwrap());
        let hanging = cluster.node_of(old.unwrap()).unwrap();
        cluster.nodes[hanging].slow_disk(u64::from(u32::MAX));
        let other = cluster.running().nth((hanging + 1) % 3).unwrap();
        let has_moved = |_: &SimCluster| leader_at(other).is_some_and(|new| Some(new) != old);
        assert!(cluster.wait(LIMIT, has_moved).await, "partition {index}");
        assert_eq!(write(&cluster, partition, 1, "after").await.get(), 1);
    }
}

/// No client reads the corrupt batch, and no restart scans it.
#[tokio::test(start_paused = true)]
async fn damage_in_the_active_segment_of_a_running_node_is_found_and_healed() {
    for n in 0..3 {
        let (cluster, partition) = with_twenty_records(7).await;
        // Another log of the same shard, slightly longer than one scrub step, must not starve this
        // one.
        let neighbour = PartitionId::new(partition.topic, 2);
        for i in 0..5 {
            write(&cluster, neighbour, i, &"x".repeat(900_000)).await;
        }
        cluster.wait(Duration::from_secs(11), |_| false).await;
        let disk = &cluster.nodes[n].disk;
        disk.flip_bit(&active_segment(disk, partition), 70, 0)
            .unwrap();
        let is_healed = |c: &SimCluster| {
            let state = c.running().next().unwrap().cluster_state();
            let in_sync = state.partition(&partition).unwrap().isr.len();
            !disk.is_damaged("/data/logs".as_ref()) && in_sync == 3
        };
        assert!(cluster.wait(LIMIT, is_healed).await, "node {n}");
        write(&cluster, partition, 20, "value-20").await;
        assert_eq!(read(&cluster, partition).await.len(), 21);
    }
}

/// Writes to open files still succeed, so no log fails by itself.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_directory_is_deleted_stops_and_another_leads() {
    for deleted in ["/data", "/data/logs", "/data/raft"] {
        let (mut cluster, partition) = with_twenty_records(5).await;
        let state = cluster.running().next().unwrap().cluster_state();
        let leader = state.partition(&partition).unwrap().leader.unwrap();
        let n = cluster.node_of(leader).unwrap();
        let node = cluster.nodes[n].coordinator.clone().unwrap();
        let disk = &cluster.nodes[n].disk;
        disk.remove_dir_all(deleted.as_ref()).unwrap();
        let has_failed = |_: &SimCluster| node.watch_failure().borrow().is_some();
        let is_noticed = cluster.wait(Duration::from_secs(5), has_failed).await;
        assert!(is_noticed, "{deleted}");
        cluster.kill(n);
        write(&cluster, partition, 20, "value-20").await;
        assert_eq!(read(&cluster, partition).await.len(), 21, "{deleted}");
    }
}
