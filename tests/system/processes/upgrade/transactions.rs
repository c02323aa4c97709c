//! Transactions during and after the upgrade, on the topics and the group that the release wrote.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{ApiVersionsRequest, FindCoordinatorRequest};
use rivven_core_types::transaction::Outcome;
use rivven_tests::Failure;
use rivven_tests::kafka::{
    KafkaClient, ReadPartition, TransactionalProducer, describe, read_committed,
};
use rivven_tests::process::ProcessCluster;

use super::{GROUP, LIMIT, TOPICS};

const ID: &str = "upgraded";
const TRANSACTION_KEY: i8 = 1;
const REFUSAL: i16 = ResponseError::UnsupportedVersion.code();

/// The finalized `transaction.version` of each node.
pub(super) async fn versions(cluster: &ProcessCluster) -> Result<Vec<i16>, Failure> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name("rivven-tests".into())
        .with_client_software_version("1".into());
    let mut versions = Vec::new();
    for broker in cluster.bootstrap() {
        let features = KafkaClient::call(broker, &request, 3)
            .await?
            .finalized_features;
        let found = features.iter().find(|f| &*f.name == "transaction.version");
        versions.push(found.map_or(0, |feature| feature.max_version_level));
    }
    Ok(versions)
}

/// The first `upgraded` nodes refuse with an error that clients do not retry, and give the reason.
pub(super) async fn are_refused(cluster: &ProcessCluster, upgraded: usize) -> Result<(), Failure> {
    assert_eq!(versions(cluster).await?, [0; 3]);
    let find = FindCoordinatorRequest::default()
        .with_key_type(TRANSACTION_KEY)
        .with_coordinator_keys(vec![ID.into()]);
    for broker in cluster.bootstrap().into_iter().take(upgraded) {
        let found = KafkaClient::call(broker, &find, 4)
            .await?
            .coordinators
            .remove(0);
        let message = found.error_message.unwrap_or_default();
        assert_eq!(found.error_code, REFUSAL, "{message}");
        assert!(message.contains("upgrade"), "{message}");
        let client = KafkaClient::new(vec![broker]);
        let refused = TransactionalProducer::init(&client, ID, LIMIT).await;
        let refused = refused.unwrap_err().to_string();
        assert!(refused.contains(&describe(REFUSAL)), "{refused}");
    }
    Ok(())
}

/// Writes `value` to every partition, with an offset of the group.
async fn write(
    producer: &mut TransactionalProducer,
    value: &str,
    offset: i64,
) -> Result<(), Failure> {
    for topic in TOPICS {
        for index in 0..3 {
            producer.send((topic, index), value).await?;
        }
    }
    producer.send_offset(GROUP, (TOPICS[0], 0), offset).await
}

/// Every replica serves the `old` records, and then exactly the `new` ones.
async fn read(
    cluster: &ProcessCluster,
    old: &[ReadPartition],
    new: &[&str],
) -> Result<Vec<ReadPartition>, Failure> {
    let mut read = Vec::new();
    for topic in TOPICS {
        read.extend(read_committed(&cluster.bootstrap(), topic, LIMIT).await?);
    }
    assert_eq!(read.len(), old.len());
    for (read, old) in read.iter().zip(old) {
        let added = read.records.strip_prefix(&old.records[..]);
        let added = added.unwrap_or_else(|| panic!("the old records of {} differ", old.id));
        assert_eq!(Vec::from_iter(added.iter().map(|r| &*r.value)), new);
    }
    Ok(read)
}

/// Commits and aborts, and keeps a transaction open while all nodes restart. Returns the partitions
/// as they are afterwards.
pub(super) async fn work(
    cluster: &mut ProcessCluster,
    old: &[ReadPartition],
) -> Result<Vec<ReadPartition>, Failure> {
    assert_eq!(versions(cluster).await?, [2; 3]);
    let client = KafkaClient::new(cluster.bootstrap());
    let offset =
        async || Ok::<_, Failure>(client.committed_offsets(GROUP, LIMIT).await?["fsync-0"].0);
    let before = offset().await?;
    let mut producer = TransactionalProducer::init(&client, ID, 5 * LIMIT).await?;
    write(&mut producer, "aborted", before + 1).await?;
    producer.end(Outcome::Abort).await?;
    assert_eq!(offset().await?, before);
    write(&mut producer, "committed", before + 2).await?;
    producer.end(Outcome::Commit).await?;
    assert_eq!(offset().await?, before + 2);
    read(cluster, old, &["committed"]).await?;

    write(&mut producer, "restarted", before + 3).await?;
    // One node recovers its logs, and the others load what they stored when they stopped.
    cluster.stop(0, LIMIT).await?;
    cluster.stop(1, LIMIT).await?;
    cluster.kill(2)?;
    (0..3).try_for_each(|node| cluster.spawn(node))?;
    cluster.wait_in_sync(LIMIT).await?;
    producer.end(Outcome::Commit).await?;
    write(&mut producer, "fenced", before + 4).await?;
    TransactionalProducer::init(&client, ID, LIMIT).await?;
    assert_eq!(offset().await?, before + 3);
    read(cluster, old, &["committed", "restarted"]).await
}
