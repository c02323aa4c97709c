//! A topic is compacted, deleted or short of replicas while a transaction needs it.

use rivven_core_types::split_stored_batches;
use rivven_isr::CleanerConfig;
use rivven_tests::sim::stored_batches;

use super::*;

/// The number of markers in the files of node `n`.
fn markers(fixture: &Fixture, n: usize, partition: PartitionId) -> u64 {
    let status = fixture
        .node(n)
        .replication()
        .unwrap()
        .status(partition)
        .unwrap();
    let disk = fixture.cluster.nodes[n].disk.copy();
    let bytes = stored_batches(
        &disk,
        "/data/logs".as_ref(),
        partition,
        status.high_watermark,
    );
    let batches = split_stored_batches(bytes.unwrap().into()).unwrap();
    let control = batches.iter().filter(|batch| batch.header().is_control());
    control.map(RecordBatch::record_count).sum()
}

/// The absent replica has the first transaction's record, and the only marker left is the second's.
#[tokio::test(start_paused = true)]
async fn a_replica_that_was_away_while_a_marker_was_compacted_leads_with_the_same_outcome() {
    let configs = [
        ("cleanup.policy", "compact"),
        ("segment.ms", "1000"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let mut cleaner = CleanerConfig::default();
    cleaner.backoff = Duration::from_millis(200);
    for (first, second, visible) in [
        (Outcome::Abort, Outcome::Commit, "second"),
        (Outcome::Commit, Outcome::Abort, "first"),
    ] {
        let mut fixture = Fixture::empty(4, &configs).await;
        for node in fixture.cluster.running() {
            node.replication()
                .unwrap()
                .set_cleaner(cleaner.clone())
                .unwrap();
        }
        let mut writer = Writer::init(&fixture, "writer", Protocol::V1, NEVER).await;
        writer.write(&fixture, "first").await;
        let partition = fixture.partitions[0];
        let absent = fixture.leader(partition).unwrap();
        fixture.stop(absent).await;
        writer.end(&fixture, first).await.unwrap();
        writer.transact(&fixture, "second", second).await;
        fixture.assert_committed(&[visible]).await;
        let is_dropped =
            |_: &SimCluster| (0..3).all(|n| n == absent || markers(&fixture, n, partition) == 1);
        assert!(fixture.cluster.wait(LIMIT, is_dropped).await);

        fixture.cluster.boot(absent).await.unwrap();
        fixture.wait_healthy().await;
        fixture.node(absent).elect_preferred(LIMIT).await.unwrap();
        let leads = |_: &SimCluster| fixture.leader(partition) == Some(absent);
        assert!(fixture.cluster.wait(LIMIT, leads).await);
        writer.transact(&fixture, "third", Outcome::Commit).await;
        fixture.assert_committed(&[visible, "third"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_commits_although_an_enlisted_topic_is_deleted_and_recreated() {
    for protocol in PROTOCOLS {
        let fixture = Fixture::empty(5, &[]).await;
        let old = fixture.create("recreated", &[]).await[0];
        let mut writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
        writer.write(&fixture, "first").await;
        writer.send(&fixture, old, "deleted").await.unwrap();
        let topic = "recreated".parse().unwrap();
        fixture
            .node(0)
            .delete_topic(&topic, old.topic, LIMIT)
            .await
            .unwrap();
        let new = fixture.create("recreated", &[]).await[0];
        writer.end(&fixture, Outcome::Commit).await.unwrap();

        // This waits until the first transaction is complete.
        let mut writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
        writer.send(&fixture, new, "second").await.unwrap();
        writer.transact(&fixture, "second", Outcome::Commit).await;
        fixture.assert_committed(&["first", "second"]).await;
        assert_eq!(fixture.committed(new).await, ["second"]);
        assert_eq!(markers(&fixture, fixture.leader(new).unwrap(), new), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_marker_waits_for_min_isr_without_holding_back_other_partitions() {
    let mut fixture = Fixture::empty(6, &[]).await;
    let strict = fixture
        .create("strict", &[("min.insync.replicas", "3")])
        .await[0];
    let timeout = Duration::from_secs(5);
    let mut writer = Writer::init(&fixture, "writer", Protocol::V2, timeout).await;
    writer.write(&fixture, "decided").await;
    writer.send(&fixture, strict, "decided").await.unwrap();
    let leader = fixture.leader(strict).unwrap();
    let follower = (leader + 1) % 3;
    fixture.cluster.kill(follower);
    writer.end(&fixture, Outcome::Commit).await.unwrap();
    fixture.assert_committed(&["decided"]).await;
    fixture.pass(timeout.as_secs()).await;
    let replication = fixture.node(leader).replication().unwrap();
    assert_eq!(replication.last_stable_offset(strict), Some(Offset::ZERO));

    fixture.cluster.boot(follower).await.unwrap();
    assert_eq!(fixture.committed(strict).await, ["decided"]);
    assert_eq!(markers(&fixture, leader, strict), 1);
}
