//! A backup of all nodes is taken while transactions are committed, aborted and open.

use std::time::Duration;

use rivven_core_types::transaction::Outcome;
use rivven_tests::Failure;
use rivven_tests::kafka::{KafkaClient, TransactionalProducer, read_committed};
use rivven_tests::process::{ClusterOptions, ProcessCluster};

use super::released_data::offline;
use super::{LIMIT, pass};

const TOPIC: &str = "orders";
const PARTITIONS: i32 = 3;
const GROUP: &str = "billing";
/// Timeouts of transactions: one that the test waits for, and one that it never reaches.
const SHORT: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(600);

/// Opens a transaction that writes its id to every partition, and has an offset of the group.
async fn open(
    client: &KafkaClient,
    id: &str,
    timeout: Duration,
    offset: i64,
) -> Result<TransactionalProducer, Failure> {
    let mut producer = TransactionalProducer::init(client, id, timeout).await?;
    for index in 0..PARTITIONS {
        producer.send((TOPIC, index), id).await?;
    }
    producer.send_offset(GROUP, (TOPIC, 0), offset).await?;
    Ok(producer)
}

/// Waits until nothing is open. Every replica must then serve the records of just these ids.
async fn shows(cluster: &ProcessCluster, ids: &[&str], offset: i64) -> Result<(), Failure> {
    for partition in read_committed(&cluster.bootstrap(), TOPIC, LIMIT).await? {
        let values = Vec::from_iter(partition.records.iter().map(|record| &*record.value));
        assert_eq!(values, ids, "{}", partition.id);
    }
    let client = KafkaClient::new(cluster.bootstrap());
    let offsets = client.committed_offsets(GROUP, LIMIT).await?;
    assert_eq!(offsets["orders-0"].0, offset);
    Ok(())
}

async fn back_up_and_restore(cluster: &mut ProcessCluster) -> Result<(), Failure> {
    let client = KafkaClient::new(cluster.bootstrap());
    client.create_topic(TOPIC, PARTITIONS, 3, 2, LIMIT).await?;
    open(&client, "returning", LONG, 1).await?;
    let mut committed = open(&client, "committed", LONG, 2).await?;
    let mut aborted = open(&client, "aborted", LONG, 3).await?;
    open(&client, "abandoned", SHORT, 4).await?;
    aborted.end(Outcome::Abort).await?;
    committed.end(Outcome::Commit).await?;

    // As in snapshots of the file systems, the last markers may be missing.
    (0..3).try_for_each(|node| cluster.kill(node))?;
    for node in 0..3 {
        let dir = cluster.node(node).dir().to_owned();
        offline("backup create backup --config node.yaml", &dir).await;
        offline("backup verify backup", &dir).await;
        cluster.wipe(node)?;
        offline("backup restore backup --config node.yaml", &dir).await;
    }
    (0..3).try_for_each(|node| cluster.spawn(node))?;
    cluster.wait_in_sync(LIMIT).await?;

    TransactionalProducer::init(&client, "returning", LONG).await?;
    shows(cluster, &["committed"], 2).await?;
    // A new commit of an id must not take along the records that the id has in the backup.
    let again = ["committed", "returning", "aborted", "abandoned"];
    for id in again {
        open(&client, id, LONG, 5)
            .await?
            .end(Outcome::Commit)
            .await?;
    }
    shows(cluster, &[&["committed"], &again[..]].concat(), 5).await?;
    cluster.check_no_panic()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_outcomes_and_ends_open_transactions() {
    let cluster = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = cluster.unwrap();
    let outcome = back_up_and_restore(&mut cluster).await;
    pass(&cluster, outcome);
}
