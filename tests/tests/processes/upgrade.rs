//! A rolling upgrade from a released node to this build, while clients write.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use rivven_tests::check::compare_records;
use rivven_tests::flights::{InputRecord, flights};
use rivven_tests::kafka::{KafkaClient, Producer, ProducerOptions, Progress, read_all};
use rivven_tests::process::{ClusterOptions, ProcessCluster};
use rivven_tests::{Failure, wait};
use tokio::task::JoinHandle;

use super::membership::done;
use super::{LIMIT, pass};

/// Each topic is named after its durability.
const TOPICS: [&str; 2] = ["fsync", "replicated"];
const GROUP: &str = "readers";
/// Records that each topic must acknowledge between two restarts.
const RECORDS_PER_STAGE: usize = 1_000;

/// A producer that writes flights to one topic until it is stopped.
struct Writer {
    progress: Arc<Progress>,
    task: JoinHandle<Result<Vec<InputRecord>, Failure>>,
}

impl Writer {
    async fn start(cluster: &ProcessCluster, name: &'static str, stop: Arc<AtomicBool>) -> Self {
        let client = KafkaClient::new(cluster.bootstrap());
        let topic = pass(cluster, client.create_topic(name, 3, 3, 2, LIMIT).await);
        let durability = AlterableConfig::default()
            .with_name("durability".into())
            .with_value(Some(name.into()));
        let resource = AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(name.into())
            .with_configs(vec![durability]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let altered = KafkaClient::call(cluster.bootstrap()[0], &request, 1).await;
        assert_eq!(pass(cluster, altered).responses[0].error_code, 0);
        let producer = Producer::start(&client, &topic, &ProducerOptions::default()).await;
        let mut producer = pass(cluster, producer);
        let progress = producer.progress();
        let task = tokio::spawn(async move {
            let mut sent = Vec::new();
            for mut record in flights()?.into_iter().cycle() {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
                record.value = format!("{},{}", sent.len(), record.value);
                producer.send(sent.len(), &record).await?;
                sent.push(record);
                wait::pause(Duration::from_millis(1)).await;
            }
            producer.finish().await.map(|_| sent)
        });
        Self { progress, task }
    }
}

/// Commits 1, 2, 3... until it is stopped, and reads each commit back.
async fn commit_offsets(
    client: &KafkaClient,
    stop: &AtomicBool,
    committed: &AtomicUsize,
) -> Result<(), Failure> {
    for offset in 1.. {
        let partition = (TOPICS[0], 0);
        client
            .commit_offset(GROUP, partition, offset, LIMIT)
            .await?;
        committed.fetch_add(1, Ordering::Relaxed);
        wait::pause(Duration::from_millis(20)).await;
        let is_last = stop.load(Ordering::Relaxed);
        let found = client.committed_offsets(GROUP, LIMIT).await?;
        assert_eq!(found.get("fsync-0").map(|found| found.0), Some(offset));
        if is_last {
            break;
        }
    }
    Ok(())
}

/// Waits until the cluster is in sync and every client has made progress.
async fn serves(cluster: &mut ProcessCluster, writers: &[Writer], committed: &AtomicUsize) {
    cluster.wait_in_sync(LIMIT).await.unwrap();
    let commits = committed.load(Ordering::Relaxed);
    for writer in writers {
        let wanted = writer.progress.acked() + RECORDS_PER_STAGE;
        let progress = cluster.until("the clients make progress", LIMIT, async |_| {
            let (acked, now) = (writer.progress.acked(), committed.load(Ordering::Relaxed));
            let behind = || Failure::new(format!("{acked} of {wanted} records, {now} commits"));
            let enough = acked >= wanted && now > commits;
            enough.then_some(()).ok_or_else(behind)
        });
        progress.await.unwrap();
    }
}

/// Restarts the nodes one by one with this build.
async fn upgrade(cluster: &mut ProcessCluster, writers: &[Writer], committed: &AtomicUsize) {
    serves(cluster, writers, committed).await;
    for node in 0..3 {
        cluster.stop(node, LIMIT).await.unwrap();
        cluster.spawn(node).unwrap();
        serves(cluster, writers, committed).await;
        // While the versions are mixed, a new node must also be able to lead old ones.
        let controller = cluster.controller(LIMIT).await.unwrap();
        if controller > node {
            done(cluster, controller, &["transfer", &cluster.node(node).name]).await;
            serves(cluster, writers, committed).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released node: cargo xtask soak upgrade"]
async fn rolling_upgrade_under_load_loses_nothing() {
    let released = std::env::var_os("RIVVEN_RELEASED_NODE").map(PathBuf::from);
    let released = released.expect("RIVVEN_RELEASED_NODE names the binary to upgrade from");
    let cluster = ProcessCluster::prepare(ClusterOptions::with_long_timeouts()).await;
    let mut cluster = cluster.unwrap();
    (0..3).for_each(|node| cluster.node_mut(node).spawn(&released, false).unwrap());
    cluster.wait_ready(LIMIT).await.unwrap();

    let client = KafkaClient::new(cluster.bootstrap());
    let (stop, committed) = (Arc::<AtomicBool>::default(), AtomicUsize::new(0));
    let mut writers = Vec::new();
    for topic in TOPICS {
        writers.push(Writer::start(&cluster, topic, Arc::clone(&stop)).await);
    }
    let upgrade = async {
        upgrade(&mut cluster, &writers, &committed).await;
        stop.store(true, Ordering::Relaxed);
    };
    let ((), commits) = tokio::join!(upgrade, commit_offsets(&client, &stop, &committed));
    pass(&cluster, commits);

    let mut partitions = Vec::new();
    for (topic, writer) in TOPICS.into_iter().zip(writers) {
        let sent = pass(&cluster, writer.task.await.unwrap());
        let read = read_all(&client, topic, &writer.progress.highest_offsets(), LIMIT).await;
        let read = pass(&cluster, read);
        let verdict = compare_records(&sent, &read);
        println!("{topic}: {} records, {verdict:?}", sent.len());
        assert!(verdict.is_clean(), "{topic}: {verdict:?}");
        partitions.extend(read);
    }
    cluster.stop_and_compare(&partitions, LIMIT).await.unwrap();
    cluster.check_no_panic().unwrap();
}
