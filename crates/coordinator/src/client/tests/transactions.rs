//! Transactions through the in-process client, on whole nodes.

use std::time::Duration;

use futures_util::FutureExt as _;
use rivven_consumer_groups::{GroupId, MemberError};
use rivven_core_types::{LogIndex, PartitionId, ProducerEpoch};
use rivven_transactions::TransactionError::{self, Fenced};
use rivven_transactions::{Marker, Outcome, Producer, TransactionNumber, TransactionalId};

use super::cluster::{Cluster, DEADLINE};
use super::{read, values};
use crate::{
    Client, ClientError, ClusterCoordinator, IsolationLevel, NewRecord, StateLimits,
    TransactionalProducer,
};

const SECOND: Duration = Duration::from_secs(1);
const FENCED: ClientError = ClientError::Transaction(Fenced);

fn committed(node: &ClusterCoordinator) -> Client {
    node.client().with_isolation(IsolationLevel::ReadCommitted)
}

async fn start(client: &Client, id: &str) -> TransactionalProducer {
    let timeout = DEADLINE * 10;
    client.transactional_producer(id, timeout).await.unwrap()
}

async fn visible(client: &Client, partition: u32) -> Vec<String> {
    let (mut all, mut offset) = (Vec::new(), 0);
    loop {
        let read = client.fetch("out", partition, offset, SECOND).await;
        let read = read.unwrap();
        if read.next_offset == offset {
            return all;
        }
        offset = read.next_offset;
        all.extend(values(&read.records));
    }
}

fn to_all(value: &str) -> [NewRecord; 3] {
    [0, 1, 2].map(|n| NewRecord::new(value).partition(n))
}

#[tokio::test(start_paused = true)]
async fn every_node_reads_the_committed_records_after_the_coordinator_has_died() {
    let mut cluster = Cluster::start(3).await;
    let coordinator = cluster.index_of(cluster.nodes[0].group_coordinator().await.unwrap());
    let client = cluster.nodes[(coordinator + 1) % 3].client();
    client.create_topic("out", 3).await.unwrap();
    let mut producer = start(&client, "a").await;
    producer.produce_batch("out", to_all("no")).await.unwrap();
    assert_eq!(producer.abort().await, Ok(Outcome::Abort));
    producer.produce_batch("out", to_all("yes")).await.unwrap();
    cluster.crash(coordinator).await;
    producer.commit().await.unwrap();
    producer.produce_batch("out", to_all("open")).await.unwrap();
    client.produce_batch("out", to_all("plain")).await.unwrap();
    cluster.restart(coordinator).await;
    for node in &cluster.nodes {
        for partition in 0..3 {
            assert_eq!(visible(&committed(node), partition).await, ["yes"]);
            let all = visible(&node.client(), partition).await;
            assert_eq!(all, ["no", "yes", "open", "plain"]);
        }
    }

    let (node, id) = (
        &cluster.nodes[coordinator],
        TransactionalId::new("a").unwrap(),
    );
    assert_eq!(node.transactions().abort(&id).await, Ok(true));
    assert_eq!(node.transactions().abort(&id).await, Ok(false));
    assert_eq!(visible(&committed(node), 0).await, ["yes", "plain"]);
    assert_eq!(producer.commit().await, Err(FENCED));
}

#[tokio::test(start_paused = true)]
async fn offsets_follow_their_transaction_and_pass_the_markers() {
    let cluster = Cluster::start(1).await;
    let (node, client) = (&cluster.nodes[0], committed(&cluster.nodes[0]));
    let input = PartitionId::new(client.create_topic("in", 1).await.unwrap(), 0);
    client.create_topic("out", 1).await.unwrap();
    let mut producer = start(&client, "a").await;
    let mut consumer = client.consumer("g", ["in"]).await.unwrap();
    for value in ["1", "2"] {
        producer.produce("in", "", value).await.unwrap();
        producer.commit().await.unwrap();
        assert_eq!(read(&mut consumer, 1).await, [value]);
        producer.produce("out", "", value).await.unwrap();
        producer.abort().await.unwrap();
        consumer.rewind();
        assert_eq!(read(&mut consumer, 1).await, [value]);
        producer.produce("out", "", value).await.unwrap();
        producer.commit_with(&mut consumer).await.unwrap();
    }
    assert_eq!(visible(&client, 0).await, ["1", "2"]);
    let groups = node.groups().applied_state();
    let group = groups.group(&GroupId::new("g").unwrap()).unwrap();
    assert_eq!(group.offset(&input).unwrap().offset, 4);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_whose_input_has_moved_to_another_consumer_cannot_commit() {
    let cluster = Cluster::start(1).await;
    let client = committed(&cluster.nodes[0]);
    client.create_topic("in", 3).await.unwrap();
    client.produce_batch("in", to_all("x")).await.unwrap();
    let mut producer = start(&client, "a").await;
    let mut first = client.consumer("g", ["in"]).await.unwrap();
    read(&mut first, 3).await;
    let _second = client.consumer("g", ["in"]).await.unwrap();
    assert_eq!(first.poll(DEADLINE).await, Ok(vec![]));
    let refused = producer.commit_with(&mut first).await.unwrap_err();
    assert!(matches!(
        refused,
        ClientError::Group(MemberError::NotOwned(_))
    ));
    assert!(producer.commit().await.is_err());
    producer.abort().await.unwrap();
    first.rewind();
    assert_eq!(read(&mut first, 1).await, ["x"]);
    producer.commit_with(&mut first).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_abort_recovers_from_a_timeout_and_from_cancelled_calls() {
    let cluster = Cluster::start(1).await;
    let client = committed(&cluster.nodes[0]);
    client.create_topic("out", 1).await.unwrap();
    let mut producer = client.transactional_producer("a", SECOND).await.unwrap();
    producer.produce("out", "", "timed out").await.unwrap();
    let stable = client.fetch("out", 0, 0, SECOND * 2).await.unwrap();
    assert_eq!((stable.next_offset, stable.records), (2, vec![]));
    assert_eq!(producer.produce("out", "", "late").await, Err(FENCED));
    assert_eq!(producer.abort().await, Ok(Outcome::Abort));

    assert_eq!(
        producer.produce("out", "", "cancelled").now_or_never(),
        None
    );
    assert!(matches!(
        producer.commit().await,
        Err(ClientError::Rejected { .. })
    ));
    assert_eq!(producer.abort().await, Ok(Outcome::Abort));

    producer.produce("out", "", "kept").await.unwrap();
    assert_eq!(producer.commit().now_or_never(), None);
    assert_eq!(producer.abort().await, Ok(Outcome::Commit));
    assert_eq!(visible(&client, 0).await, ["kept"]);

    start(&client, "a").await;
    assert_eq!(producer.abort().await, Err(FENCED));
}

/// As after a restore in which a learner has the newest backup.
#[tokio::test(start_paused = true)]
async fn an_id_gets_a_new_producer_id_if_a_partition_knows_a_later_epoch() {
    let cluster = Cluster::start(1).await;
    let (node, client) = (&cluster.nodes[0], committed(&cluster.nodes[0]));
    let partition = PartitionId::new(client.create_topic("out", 1).await.unwrap(), 0);
    let mut producer = start(&client, "a").await;
    let id = node
        .transactions()
        .applied_state()
        .get("a")
        .unwrap()
        .producer
        .id;
    let later = Producer::new(id, ProducerEpoch::new(500));
    let marker = Marker::new(later, TransactionNumber::new(500), Outcome::Commit);
    let replication = node.replication().unwrap();
    replication
        .write_markers([(partition, marker)], DEADLINE)
        .remove(0)
        .await
        .unwrap();
    assert_eq!(producer.produce("out", "", "refused").await, Err(FENCED));
    producer.abort().await.unwrap();
    producer.produce("out", "", "taken").await.unwrap();
    producer.commit().await.unwrap();
    assert_eq!(visible(&client, 0).await, ["taken"]);
}

#[tokio::test(start_paused = true)]
async fn groups_and_transactions_share_one_budget() {
    let mut cluster = Cluster::start(1).await;
    cluster.crash(0).await;
    let limits = StateLimits {
        max_group_state_bytes: 40_000,
        ..StateLimits::default()
    };
    cluster.restart_with_limits(0, None, limits).await.unwrap();
    let client = committed(&cluster.nodes[0]);
    client.create_topic("out", 1).await.unwrap();
    let mut producer = start(&client, &"a".repeat(20_000)).await;
    let _small = client.consumer(&"g".repeat(2_000), ["out"]).await.unwrap();
    // Each would fit without the other kind of state.
    let full = client
        .transactional_producer(&"b".repeat(13_000), SECOND)
        .await;
    assert_eq!(full.unwrap_err(), TransactionError::OverBudget.into());
    let full = client
        .consumer(&"h".repeat(9_000), ["out"])
        .await
        .unwrap_err();
    assert!(full.to_string().contains("40000"), "{full}");
    producer.produce("out", "", "goes on").await.unwrap();
    producer.commit().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_transaction_reaches_the_raft_log_while_an_older_node_is_registered() {
    let node = super::old_levels::node_at(7).await;
    let refused = node.client().transactional_producer("a", SECOND).await;
    assert_eq!(refused.unwrap_err(), TransactionError::NotEnabled.into());
    let (service, id) = (node.transactions(), TransactionalId::new("a").unwrap());
    let refused = service.init_producer(&id, SECOND, None).await;
    assert_eq!(refused, Err(TransactionError::NotEnabled));
    assert_eq!(service.applied_state().applied(), LogIndex::default());
}

/// Whether a transaction that commits during the pause for a backup becomes visible before that ends.
#[cfg(feature = "tiered-log")]
async fn commits_during_a_pause() -> bool {
    let cluster = Cluster::start(1).await;
    let client = committed(&cluster.nodes[0]);
    client.create_topic("out", 1).await.unwrap();
    let mut producer = start(&client, "a").await;
    producer.produce("out", "", "late").await.unwrap();

    let pause = cluster.nodes[0].transactions().pause().await.unwrap();
    let watch = async {
        tokio::time::sleep(SECOND).await;
        let read = client.fetch("out", 0, 0, SECOND).await.unwrap();
        pause.end();
        !read.records.is_empty()
    };
    let (commit, was_visible) = tokio::join!(producer.commit(), watch);
    commit.unwrap();
    assert_eq!(visible(&client, 0).await, ["late"]);
    was_visible
}

/// The backup has already taken the offsets, so it would hold the transaction's output without them.
#[cfg(feature = "tiered-log")]
#[tokio::test(start_paused = true)]
async fn the_pause_for_a_backup_holds_back_the_markers() {
    assert!(!commits_during_a_pause().await);
}

#[cfg(feature = "tiered-log")]
#[tokio::test(start_paused = true)]
#[ignore = "runs in cargo xtask soak planted"]
async fn the_planted_marker_that_passes_a_backup_is_found() {
    let _planted = rivven_core_types::plant("tiered-log.backup-lets-markers-pass").unwrap();
    assert!(commits_during_a_pause().await);
}
