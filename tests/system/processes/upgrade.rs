//! A rolling upgrade from a released node to this build, while clients write.

mod ledger;
mod queue;
mod transactions;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::{BatchBuilder, Clock as _, ProducerEpoch, ProducerId, Rng, SystemClock};
use rivven_metadata::{LevelRange, MetadataLevel};
use rivven_tests::check::compare_records;
use rivven_tests::compacted::{Codecs, CompactedLog, Removable, compressed, draw_write};
use rivven_tests::flights::{InputRecord, flights};
use rivven_tests::kafka::{
    ClientError, KafkaClient, Producer, ProducerOptions, Progress, ShareMember, Tail, read_all,
};
use rivven_tests::process::{ClusterOptions, NodeProcess, ProcessCluster};
use rivven_tests::{Doing as _, Failure, http, wait};
use tokio::task::JoinHandle;

use self::ledger::Ledger;
use self::queue::Queue;
use super::membership::done;
use super::{LIMIT, pass};

/// Each topic is named after its durability.
const TOPICS: [&str; 2] = ["fsync", "replicated"];
const GROUP: &str = "readers";
/// Records that each topic must acknowledge between two restarts.
const RECORDS_PER_STAGE: usize = 1_000;
/// The topic that the released nodes write, and that is compacted after the upgrade.
const KEYED: &str = "keyed";
const KEYED_BATCHES: usize = 20;
const RECORDS_PER_BATCH: usize = 10;
const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;

/// Sets configs at the first node. Returns the error code and its message.
async fn alter(
    cluster: &ProcessCluster,
    (kind, name): (i8, &'static str),
    configs: &[(&'static str, &'static str)],
) -> (i16, String) {
    let config = |&(name, value): &(&'static str, &'static str)| {
        AlterableConfig::default()
            .with_name(StrBytes::from_static_str(name))
            .with_value(Some(StrBytes::from_static_str(value)))
    };
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(name.into())
        .with_configs(configs.iter().map(config).collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let altered = KafkaClient::call(cluster.bootstrap()[0], &request, 1).await;
    let response = pass(cluster, altered).responses.remove(0);
    let message = response.error_message.unwrap_or_default();
    (response.error_code, message.to_string())
}

/// A node's active metadata level, and the highest that its build supports.
async fn levels(node: &NodeProcess) -> Result<(MetadataLevel, MetadataLevel), Failure> {
    let status = http::get(node.ports.admin, "/status").await?.body;
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let level = |value: &serde_json::Value| serde_json::from_value(value.clone()).unwrap();
    Ok((
        level(&status["metadata_level"]),
        level(&status["levels"][1]),
    ))
}

async fn reaches_level(cluster: &mut ProcessCluster, wanted: MetadataLevel) {
    let what = format!("every node is at level {wanted}");
    let reached = cluster.until(&what, LIMIT, async |cluster| {
        for node in cluster.nodes() {
            let (active, _) = levels(node).await?;
            if active != wanted {
                return Err(Failure::new(format!("{} is at {active}", node.name)));
            }
        }
        Ok(())
    });
    reached.await.unwrap();
}

/// While builds are mixed, the cluster stays at the release's level and offers what that level has.
async fn keeps_level(cluster: &mut ProcessCluster, released: MetadataLevel) {
    reaches_level(cluster, released).await;
    if released < MetadataLevel::FOURTH {
        return refuses_level_4(cluster).await;
    }
    let size = [("max.message.bytes", "2000000")];
    let (code, message) = alter(cluster, (TOPIC_RESOURCE, KEYED), &size).await;
    assert_eq!(code, 0, "{message}");
}

/// The first node runs this build, and refuses what the released nodes could not apply.
async fn refuses_level_4(cluster: &ProcessCluster) {
    const REASON: &str = "finish the upgrade";
    let client = KafkaClient::new(vec![cluster.bootstrap()[0]]);
    let throttle = ("leader.replication.throttled.rate", "1000000");
    let (created, policy, size, throttle) = tokio::join!(
        client.create_topic_with("compacted", 1, 3, &[COMPACT], LIMIT),
        alter(cluster, (TOPIC_RESOURCE, KEYED), &[COMPACT]),
        alter(
            cluster,
            (TOPIC_RESOURCE, KEYED),
            &[("max.message.bytes", "2000000")]
        ),
        async { alter(cluster, (BROKER_RESOURCE, ""), &[throttle]).await },
    );
    let failure = created.unwrap_err().to_string();
    assert!(failure.contains(REASON), "{failure}");
    for (code, message) in [policy, size, throttle] {
        assert_eq!(code, ResponseError::UnsupportedVersion.code(), "{message}");
        assert!(message.contains(REASON), "{message}");
    }
}

async fn join_share_group(cluster: &ProcessCluster) -> Result<ShareMember, ClientError> {
    ShareMember::join(
        &KafkaClient::new(cluster.bootstrap()),
        ("workers", "one"),
        (TOPICS[0], 0),
    )
    .await
}

/// Writes values and tombstones in every codec to a topic that is not compacted.
async fn write_keys(client: &KafkaClient) -> Result<CompactedLog, Failure> {
    client.create_topic(KEYED, 1, 3, 2, LIMIT).await?;
    let (id, epoch) = client.init_producer_id(LIMIT).await?;
    let (id, epoch) = (ProducerId::new(id), ProducerEpoch::new(epoch));
    let (mut log, mut rng) = (CompactedLog::default(), Rng::new(1));
    for (n, codec) in (0..KEYED_BATCHES).zip(Codecs::ALL.into_iter().cycle()) {
        let (now, first) = (SystemClock::default().wall().0, n * RECORDS_PER_BATCH);
        let mut batch = BatchBuilder::new(now).producer(id, epoch, first.try_into().unwrap());
        for sent in first..first + RECORDS_PER_BATCH {
            let value = sent.to_string();
            let (key, value) = draw_write(&mut rng, sent, value.as_bytes());
            batch = batch.record(now, Some(key.as_bytes()), value);
        }
        let batch = compressed(&batch.build().unwrap(), codec).unwrap();
        let base = client.produce_batch(KEYED, 0, &batch, LIMIT).await?;
        log.on_ack(base, &batch).unwrap();
    }
    Ok(log)
}

/// The balancer acts by default only in a cluster that has had one from its beginning.
async fn has_default_balancer_mode(cluster: &ProcessCluster, released: MetadataLevel) {
    let wanted = if released >= MetadataLevel::ELEVENTH {
        "auto"
    } else {
        "advise"
    };
    let what = format!("the balancer's mode is {wanted}");
    let shown = wait::until(&what, LIMIT, async || {
        let status = http::get(cluster.node(0).ports.admin, "/balancer")
            .await?
            .body;
        let mode = serde_json::from_str(&status).map(|s: serde_json::Value| s["mode"].clone());
        let is_wanted = mode.is_ok_and(|mode| mode == wanted);
        is_wanted.then_some(()).ok_or_else(|| Failure::new(status))
    });
    pass(cluster, shown.await);
}

/// The old topic is compacted, and keeps each key's latest record.
async fn compacts_old_topic(cluster: &ProcessCluster, mut log: CompactedLog) {
    let client = KafkaClient::new(cluster.bootstrap());
    let created = client.create_topic_with("compacted", 1, 3, &[COMPACT], LIMIT);
    pass(cluster, created.await);
    let configs = [COMPACT, ("segment.ms", "1000")];
    let (code, message) = alter(cluster, (TOPIC_RESOURCE, KEYED), &configs).await;
    assert_eq!(code, 0, "{message}");
    let no_tombstone = Removable {
        expired_at: i64::MIN,
        ..Removable::ALL
    };
    let cleaned = wait::until("the old topic is cleaned", LIMIT, async || {
        let mut tail = Tail::new(client.clone(), KEYED, 0, 0);
        while tail.next() < log.end() {
            let (batches, _) = tail.poll_batches().await.doing(|| "a fetch".to_owned())?;
            if batches.is_empty() {
                return Err(Failure::new(format!("nothing at {}", tail.next())));
            }
            let next = log.on_fetch(tail.next(), &batches, no_tombstone).unwrap();
            assert!(next > tail.next(), "no record from {next} on");
            tail.seek(next);
        }
        let nothing = || Failure::new("no record was removed");
        log.has_holes().then_some(()).ok_or_else(nothing)
    });
    pass(cluster, cleaned.await);
    println!("{KEYED}: {}", log.check().unwrap());
}

/// A producer that writes flights to one topic until it is stopped.
struct Writer {
    progress: Arc<Progress>,
    task: JoinHandle<Result<Vec<InputRecord>, Failure>>,
}

impl Writer {
    async fn start(cluster: &ProcessCluster, name: &'static str, stop: Arc<AtomicBool>) -> Self {
        let client = KafkaClient::new(cluster.bootstrap());
        let topic = pass(cluster, client.create_topic(name, 3, 3, 2, LIMIT).await);
        let (code, message) = alter(cluster, (TOPIC_RESOURCE, name), &[("durability", name)]).await;
        assert_eq!(code, 0, "{message}");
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

/// The clients that only later releases serve. Each is `None` if the release's level lacks it.
struct LaterClients {
    ledger: Option<Ledger>,
    queue: Option<Queue>,
}

impl LaterClients {
    async fn start(cluster: &ProcessCluster, released: MetadataLevel) -> Self {
        let (mut ledger, mut queue) = (None, None);
        if released >= MetadataLevel::EIGHTH {
            ledger = Some(pass(cluster, Ledger::start(cluster).await));
        }
        if released >= MetadataLevel::NINTH {
            queue = Some(pass(cluster, Queue::start(cluster).await));
        }
        Self { ledger, queue }
    }

    /// Each client takes up what it had left unfinished, and leaves something for the next stage.
    async fn advance(&mut self, cluster: &ProcessCluster) {
        if let Some(ledger) = &mut self.ledger {
            pass(cluster, ledger.advance(cluster).await);
        }
        if let Some(queue) = &mut self.queue {
            pass(cluster, queue.advance().await);
        }
    }

    /// While only `upgraded` nodes run this build, the cluster refuses what the release lacks.
    async fn others_are_refused(&self, cluster: &ProcessCluster, upgraded: usize) {
        if self.ledger.is_none() {
            pass(cluster, transactions::are_refused(cluster, upgraded).await);
        }
        if self.queue.is_none() {
            // An older coordinator closes the connection, and a newer one refuses.
            assert!(join_share_group(cluster).await.is_err());
        }
    }

    /// Runs a last stage, and leaves no transaction open.
    async fn finish(mut self, cluster: &ProcessCluster) {
        self.advance(cluster).await;
        if let Some(ledger) = &mut self.ledger {
            pass(cluster, ledger.settle(cluster).await);
        }
    }
}

/// Restarts the nodes one by one with this build. The level then rises, unless the release has the
/// highest one already.
async fn upgrade(
    cluster: &mut ProcessCluster,
    writers: &[Writer],
    committed: &AtomicUsize,
) -> LaterClients {
    let asked = wait::until("a status", LIMIT, async || levels(cluster.node(0)).await);
    let (_, released) = pass(cluster, asked.await);
    reaches_level(cluster, released).await;
    serves(cluster, writers, committed).await;
    let mut later = LaterClients::start(cluster, released).await;
    for node in 0..3 {
        cluster.stop(node, LIMIT).await.unwrap();
        cluster.spawn(node).unwrap();
        serves(cluster, writers, committed).await;
        later.advance(cluster).await;
        if node < 2 {
            keeps_level(cluster, released).await;
            later.others_are_refused(cluster, node + 1).await;
        }
        // While the versions are mixed, a new node must also be able to lead old ones.
        let controller = cluster.controller(LIMIT).await.unwrap();
        if controller > node {
            done(cluster, controller, &["transfer", &cluster.node(node).name]).await;
            serves(cluster, writers, committed).await;
            later.advance(cluster).await;
        }
    }
    reaches_level(cluster, LevelRange::SUPPORTED.max).await;
    has_default_balancer_mode(cluster, released).await;
    later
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
    let keyed = pass(&cluster, write_keys(&client).await);
    let (stop, committed) = (Arc::<AtomicBool>::default(), AtomicUsize::new(0));
    let mut writers = Vec::new();
    for topic in TOPICS {
        writers.push(Writer::start(&cluster, topic, Arc::clone(&stop)).await);
    }
    let upgrade = async {
        let later = upgrade(&mut cluster, &writers, &committed).await;
        stop.store(true, Ordering::Relaxed);
        later
    };
    let (later, commits) = tokio::join!(upgrade, commit_offsets(&client, &stop, &committed));
    pass(&cluster, commits);
    compacts_old_topic(&cluster, keyed).await;
    later.finish(&cluster).await;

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
    let earliest = [("share.auto.offset.reset", "earliest")];
    for broker in cluster.bootstrap() {
        KafkaClient::new(vec![broker])
            .configure_group("workers", &earliest)
            .await
            .unwrap();
    }
    let mut member = join_share_group(&cluster).await.unwrap();
    let delivered = wait::until("the share group gets a record", LIMIT, async || {
        let held = member.fetch().await.doing(|| "a share fetch".to_owned())?;
        held.into_iter().next().ok_or_else(|| Failure::new("none"))
    });
    assert_eq!(
        delivered.await.unwrap(),
        (partitions[0].records[0].clone(), 1)
    );
    let partitions = transactions::work(&mut cluster, &partitions).await;
    let partitions = pass(&cluster, partitions);
    cluster.stop_and_compare(&partitions, LIMIT).await.unwrap();
    cluster.check_no_panic().unwrap();
}
