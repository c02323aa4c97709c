//! Data directories written by a release open without loss. `tests/data/released/README.md`
//! describes them.

mod bucket;
mod links;
mod queue;
mod raft_groups;
mod settings;
mod transactions;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Command, Stdio};

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{FetchRequest, MetadataRequest, TopicName};
use kafka_protocol::protocol::StrBytes;
use rivven_core_types::{Offset, PartitionId, RecordBatch, split_stored_batches};
use rivven_segment_log::dump_bytes;
use rivven_tests::compacted::decompressed;
use rivven_tests::flights::InputRecord;
use rivven_tests::kafka::{KafkaClient, Producer, ProducerOptions, ReadPartition};
use rivven_tests::process::{
    ClusterOptions, Ports, ProcessCluster, Site, node_binary, workspace_root,
};
use rivven_tests::{Doing as _, Failure, wait};
use serde_json::{Value, json};

use super::{LIMIT, pass};

/// An archive. Its Raft membership has node n at `port` plus n. The port itself serves as a lock.
#[derive(Clone, Copy)]
struct Release {
    commit: &'static str,
    port: u16,
    has_bucket: bool,
}

impl Release {
    /// The places at which the nodes have their stored addresses.
    fn sites(self) -> Vec<Site> {
        let site = |n| {
            Site::plain(Ports {
                cluster: loopback(self.port + n),
                ..Ports::free().unwrap()
            })
        };
        (1..=3).map(site).collect()
    }
}

const FIRST: Release = Release {
    commit: "5c6055e",
    port: 10_200,
    has_bucket: false,
};
const SECOND: Release = Release {
    commit: "65995fb3",
    port: 10_204,
    has_bucket: false,
};
const THIRD: Release = Release {
    commit: "b5c6a058",
    port: 10_214,
    has_bucket: false,
};
const FOURTH: Release = Release {
    commit: "f6558830",
    port: 10_224,
    has_bucket: true,
};

/// The members of an archive with the nodes' data directories.
const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// The longest retention of committed offsets, ten years. By default they expire after a week.
const KEEP_OFFSETS: &str = "  groups:\n    offsets_retention_minutes: 5256000\n";

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Puts these members of an archive into `dir`, and returns its `contents.json`.
fn extract(archive: &str, dir: &Path, members: &[&str]) -> Value {
    let archive = workspace_root().join(format!("tests/data/released/{archive}.tar.zst"));
    let mut tar = Command::new("tar");
    tar.args(["-xf", "-", "-C"]).arg(dir);
    tar.arg("contents.json").args(members);
    let mut tar = tar.stdin(Stdio::piped()).spawn().unwrap();
    let archive = std::fs::File::open(archive).unwrap();
    zstd::stream::copy_decode(archive, tar.stdin.take().unwrap()).unwrap();
    assert!(tar.wait().unwrap().success());
    let contents = std::fs::read(dir.join("contents.json")).unwrap();
    serde_json::from_slice(&contents).unwrap()
}

/// A stopped cluster with these members of the archive and its bucket in its directory, and what the
/// clients of `release` had written.
async fn unpack(release: Release, sites: Vec<Site>, members: &[&str]) -> (ProcessCluster, Value) {
    let mut options = ClusterOptions {
        sites,
        ..ClusterOptions::with_long_timeouts()
    };
    options.extra.push_str(KEEP_OFFSETS);
    let mut members = members.to_vec();
    if release.has_bucket {
        options.extra.push_str(bucket::CONFIG);
        members.extend(bucket::MEMBERS);
    }
    let cluster = ProcessCluster::prepare(options).await.unwrap();
    let contents = extract(release.commit, cluster.dir(), &members);
    (cluster, contents)
}

/// Runs a command against the first node, and returns its JSON output.
async fn online(cluster: &ProcessCluster, words: &str) -> Result<Value, Failure> {
    let ports = cluster.node(0).ports;
    let mut command = tokio::process::Command::new(node_binary().await?);
    command.env_clear().kill_on_drop(true);
    command.env("RIVVEN_ADMIN", ports.admin.to_string());
    command.env("RIVVEN_BOOTSTRAP", ports.client.to_string());
    let output = command.args(words.split(' ')).arg("--json").output();
    let output = tokio::time::timeout(LIMIT * 2, output).await;
    let output = output.doing(|| words.to_owned())??;
    if !output.status.success() {
        return Err(Failure::new(format!("{words}: {output:?}")));
    }
    serde_json::from_slice(&output.stdout).doing(|| words.to_owned())
}

/// Runs an offline command in a directory. It must succeed.
pub(super) async fn offline(words: &str, dir: &Path) -> String {
    let mut command = Command::new(node_binary().await.unwrap());
    command.current_dir(dir);
    let output = command.args(words.split(' ')).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The offline tools find no corruption, and both Raft groups need their snapshots.
async fn verify_files(cluster: &ProcessCluster) {
    for node in cluster.nodes() {
        offline("log verify data", node.dir()).await;
        for group in [0, 1] {
            let words = format!("raft verify --json --group {group} --data-dir data");
            let report = offline(&words, node.dir()).await;
            let report: Value = serde_json::from_str(&report).unwrap();
            assert!(report["snapshots"].as_u64().unwrap() > 0, "{report}");
            assert!(!report["purged"].is_null(), "{report}");
        }
    }
}

/// The records of a batch from offset `start` on, as `contents.json` lists them.
fn records(batch: &RecordBatch, start: i64) -> Vec<Value> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let codec = format!("{:?}", batch.header().compression()).to_lowercase();
    let plain = decompressed(batch).unwrap();
    let records = batch.records_of(&plain).map(Result::unwrap);
    let describe = |record: rivven_core_types::Record<'_>| {
        let headers = record.headers();
        let headers = headers.map(|(key, value)| format!("{}={}", text(key), text(value.unwrap())));
        json!({
            "offset": record.offset,
            "timestamp": record.timestamp,
            "key": record.key.map(text),
            "value": record.value.map(text),
            "header": Vec::from_iter(headers).join(","),
            "codec": codec,
        })
    };
    let records = records.filter(|record| record.offset >= start);
    records.map(describe).collect()
}

/// Reads a partition from its leader, as `contents.json` lists it: with aborted records, and without
/// the markers of transactions.
async fn read_partition(
    client: &KafkaClient,
    topic: &str,
    index: usize,
    start: i64,
) -> Result<Value, Failure> {
    let info = client.led_topic(topic, LIMIT).await?;
    let info = &info.partitions[index];
    let (mut read, mut next) = (Vec::new(), start);
    loop {
        let partition = FetchPartition::default()
            .with_partition(index.try_into().unwrap())
            .with_fetch_offset(next)
            .with_partition_max_bytes(1 << 20);
        let wanted = FetchTopic::default()
            .with_topic(TopicName(StrBytes::from_string(topic.to_owned())))
            .with_partitions(vec![partition]);
        let request = FetchRequest::default().with_topics(vec![wanted]);
        let response = KafkaClient::call(info.leader.unwrap().1, &request, 12).await?;
        let response = &response.responses[0].partitions[0];
        if response.error_code != 0 {
            return Err(Failure::new(format!("{topic}-{index}: {response:?}")));
        }
        let batches = split_stored_batches(response.records.clone().unwrap_or_default()).unwrap();
        let Some(last) = batches.last() else {
            let start = response.log_start_offset;
            return Ok(json!({"replicas": info.replicas, "start": start, "records": read}));
        };
        let data = batches.iter().filter(|batch| !batch.header().is_control());
        read.extend(data.flat_map(|batch| records(batch, next)));
        next = last.header().end_offset().unwrap().get();
    }
}

/// The replicas are compared only if `expected` lists them.
async fn check_topic(cluster: &ProcessCluster, name: &str, expected: &Value) {
    let client = KafkaClient::new(cluster.bootstrap());
    settings::check_configs(cluster, (settings::TOPIC, name), &expected["configs"]).await;
    let partitions = expected["partitions"].as_array().unwrap();
    let info = pass(cluster, client.led_topic(name, LIMIT).await);
    assert_eq!(info.partitions.len(), partitions.len(), "{name}");
    for (index, expected) in partitions.iter().enumerate() {
        // A new leader serves the last records only once its high watermark has caught up.
        let what = format!("{name}-{index} is complete");
        let read = wait::until(&what, LIMIT, async || {
            let start = expected["start"].as_i64().unwrap();
            let mut found = read_partition(&client, name, index, start).await?;
            if expected["replicas"].is_null() {
                found.as_object_mut().unwrap().remove("replicas");
            }
            let differs = || Failure::new(format!("found {found}\nexpected {expected}"));
            (found == *expected).then_some(()).ok_or_else(differs)
        });
        pass(cluster, read.await);
    }
}

fn is_compacted(topic: &Value) -> bool {
    topic["configs"]["cleanup.policy"] == "compact"
}

/// Each replica cleans by itself, so those of a compacted partition are compared by their records.
fn check_replicas(cluster: &ProcessCluster, id: PartitionId, end: i64, expected: &Value) {
    for node in cluster.nodes() {
        let logs = node.data_dir().join("logs");
        let bytes = dump_bytes(&logs, id, Offset::new(end).unwrap()).unwrap();
        let batches = split_stored_batches(bytes.into()).unwrap();
        let found: Vec<_> = batches.iter().flat_map(|b| records(b, 0)).collect();
        assert_eq!(json!(found), expected["records"], "{}", node.name);
    }
}

/// Appends one record to each partition, which must directly follow the old ones. Returns the new
/// ends.
async fn append(cluster: &ProcessCluster, name: &str, old: &Value) -> Vec<ReadPartition> {
    let client = KafkaClient::new(cluster.bootstrap());
    let topic = pass(cluster, client.led_topic(name, LIMIT).await);
    let producer = Producer::start(&client, &topic, &ProducerOptions::default()).await;
    let mut producer = pass(cluster, producer);
    // Only a record without a key goes to the partition of its number.
    let record = InputRecord {
        key: is_compacted(old).then(|| "a new key".to_owned()),
        value: "written by this build".to_owned(),
    };
    for number in 0..topic.partitions.len() {
        pass(cluster, producer.send(number, &record).await);
    }
    let offsets = pass(cluster, producer.finish().await).highest_offsets();
    let old = old["partitions"].as_array().unwrap();
    let ends = topic.partitions.iter().zip(old).map(|(partition, old)| {
        let last = old["records"].as_array().unwrap().last();
        let old_end = last.map_or(0, |last| last["offset"].as_i64().unwrap() + 1);
        assert_eq!(offsets[&partition.id.index.get()], old_end, "{name}");
        ReadPartition {
            id: partition.id,
            end: old_end + 1,
            records: Vec::new(),
        }
    });
    ends.collect()
}

/// No node has concluded from the stored high watermarks, catch-ups and truncations that one of its
/// logs is an older copy.
fn check_no_rollback(cluster: &ProcessCluster) {
    const ROLLBACK: &str = "logs lack committed records";
    for node in cluster.nodes() {
        let log = node.log();
        let found = log.lines().find(|line| line.contains(ROLLBACK));
        assert_eq!(found, None, "{}", node.name);
    }
}

async fn lock_port(port: u16) -> TcpListener {
    let lock = async || Ok(TcpListener::bind(loopback(port))?);
    let locked = wait::until("the fixed ports are free", LIMIT * 3, lock);
    locked.await.unwrap()
}

async fn opens_without_loss(release: Release) {
    let _lock = lock_port(release.port).await;
    let (cluster, contents) = unpack(release, release.sites(), &NODES).await;
    serves_all(cluster, &contents).await;
}

/// Starts all nodes. Returns the addresses for logins, if `contents` has users.
async fn start(cluster: &mut ProcessCluster, contents: &Value) -> Option<Vec<SocketAddr>> {
    let has_users = !contents["users"].is_null();
    let sasl = has_users.then(|| settings::add_sasl_listeners(cluster));
    (0..3).for_each(|node| cluster.spawn(node).unwrap());
    cluster.wait_in_sync(LIMIT).await.unwrap();
    sasl
}

/// Compares everything that the cluster serves with `contents`. Returns the partitions of the
/// transactions, to which it has written.
async fn compare(
    cluster: &ProcessCluster,
    sasl: Option<&[SocketAddr]>,
    contents: &Value,
) -> Vec<ReadPartition> {
    let topics = contents["topics"].as_object().unwrap();
    for node in cluster.nodes() {
        let request = MetadataRequest::default().with_topics(None);
        let listed = KafkaClient::call(node.ports.client, &request, 12).await;
        let listed = pass(cluster, listed).topics.into_iter();
        let listed = listed.filter(|topic| !topic.is_internal);
        let mut names: Vec<String> = listed.map(|t| t.name.unwrap().to_string()).collect();
        names.sort();
        assert!(names.iter().eq(topics.keys()), "{names:?}");
    }
    for (name, expected) in topics {
        check_topic(cluster, name, expected).await;
    }
    // This comes before the groups, so that they show any offset of an aborted transaction.
    let mut ends = Vec::new();
    if !contents["transactions"].is_null() {
        ends = pass(cluster, transactions::check(cluster, contents).await);
    }
    if !contents["queue"].is_null() {
        pass(cluster, queue::check(cluster, contents).await);
    }
    let client = KafkaClient::new(cluster.bootstrap());
    let mut groups = BTreeMap::new();
    for group in contents["groups"].as_object().unwrap().keys() {
        let offsets = client.committed_offsets(group, LIMIT).await;
        groups.insert(group, pass(cluster, offsets));
    }
    assert_eq!(json!(groups), contents["groups"]);
    if let Some(sasl) = sasl {
        settings::check(cluster, sasl, contents).await;
    }
    if !contents["bucket"].is_null() {
        pass(cluster, bucket::check(cluster, &contents["bucket"]).await);
    }
    if !contents["links"].is_null() {
        pass(cluster, links::check(cluster, &contents["links"]).await);
    }
    ends
}

/// Starts the cluster on its old data, compares it with `contents`, and writes to it.
async fn serves_all(mut cluster: ProcessCluster, contents: &Value) {
    verify_files(&cluster).await;
    if !contents["bucket"].is_null() {
        bucket::check_history_is_remote(&cluster, contents);
    }
    let sasl = start(&mut cluster, contents).await;
    for node in cluster.nodes() {
        let status = pass(&cluster, node.status().await);
        assert_eq!(status.cluster.as_deref(), contents["cluster"].as_str());
    }
    let mut ends = compare(&cluster, sasl.as_deref(), contents).await;

    // The cluster takes new records, and the node that was killed ends up with the same bytes.
    let mut compacted = Vec::new();
    for (name, old) in contents["topics"].as_object().unwrap() {
        if contents["transactions"]["topic"] == *name || links::is_read_only(contents, name) {
            continue;
        }
        let appended = append(&cluster, name, old).await;
        if is_compacted(old) {
            compacted.extend(
                appended
                    .into_iter()
                    .zip(old["partitions"].as_array().unwrap()),
            );
        } else if !bucket::is_tiered(old) {
            // Each replica of a tiered partition deletes its uploaded segments at its own time.
            ends.extend(appended);
        }
    }
    cluster.wait_in_sync(LIMIT).await.unwrap();
    cluster.stop_and_compare(&ends, LIMIT).await.unwrap();
    for (new, old) in compacted {
        check_replicas(&cluster, new.id, new.end - 1, old);
    }
    verify_files(&cluster).await;
    check_no_rollback(&cluster);
    cluster.check_no_panic().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_5c6055e_opens_whole() {
    opens_without_loss(FIRST).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_65995fb3_opens_whole() {
    opens_without_loss(SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_b5c6a058_opens_whole() {
    opens_without_loss(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_f6558830_opens_whole() {
    opens_without_loss(FOURTH).await;
}

/// The restored nodes have new addresses.
async fn restores_without_loss(release: Release) {
    let (cluster, contents) = unpack(release, Vec::new(), &["backups"]).await;
    let verify = "backup verify backups/node-1 backups/node-2 backups/node-3";
    offline(verify, cluster.dir()).await;
    for node in cluster.nodes() {
        let restore = format!("backup restore ../backups/{} --config node.yaml", node.name);
        offline(&restore, node.dir()).await;
    }
    // They first try the stored addresses, where no other copy of this cluster may run.
    let _lock = lock_port(release.port).await;
    serves_all(cluster, &contents["backup"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_65995fb3_restores_whole() {
    restores_without_loss(SECOND).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_b5c6a058_restores_whole() {
    restores_without_loss(THIRD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn backup_of_f6558830_restores_whole() {
    restores_without_loss(FOURTH).await;
}
