//! The mirror links of a release.

use rivven_tests::kafka::KafkaClient;
use rivven_tests::process::{ClusterOptions, Ports, ProcessCluster, Site};
use rivven_tests::{Failure, wait};
use serde_json::{Value, json};

use super::{
    FOURTH, KEEP_OFFSETS, NODES, Release, append, check_topic, lock_port, loopback, online,
    read_partition, start, unpack,
};
use crate::processes::{LIMIT, pass, standalone};

/// The member of an archive with the data directory of the source, a standalone node.
const SOURCE: &str = "source";
/// The source's ports, counted from the release's. The link stores the first, and Raft the second.
const SOURCE_CLIENT_PORT: u16 = 4;
const SOURCE_CLUSTER_PORT: u16 = 5;

pub(super) fn is_read_only(contents: &Value, topic: &str) -> bool {
    !contents["links"]["source"]["topics"][topic].is_null()
}

async fn status(cluster: &ProcessCluster, link: &str) -> Result<Value, Failure> {
    let ask = async || online(cluster, &format!("mirror status {link}")).await;
    wait::until(&format!("{link} has a status"), LIMIT, ask).await
}

/// The ended links have stayed so, and the running one has its topics. The source need not run.
pub(super) async fn check(cluster: &ProcessCluster, stored: &Value) -> Result<(), Failure> {
    for (link, state) in stored["ended"].as_object().unwrap() {
        assert_eq!(status(cluster, link).await?["state"], *state, "{link}");
    }
    let running = status(cluster, stored["running"].as_str().unwrap()).await?;
    let topics = running["topics"].as_array().unwrap().iter();
    let names = topics.map(|topic| topic["name"].as_str().unwrap());
    let expected = stored["source"]["topics"].as_object().unwrap();
    assert!(names.eq(expected.keys()), "{running}");
    Ok(())
}

async fn start_source(release: Release, mirror: &ProcessCluster) -> ProcessCluster {
    let ports = Ports {
        client: loopback(release.port + SOURCE_CLIENT_PORT),
        cluster: loopback(release.port + SOURCE_CLUSTER_PORT),
        ..Ports::free().unwrap()
    };
    let options = ClusterOptions {
        nodes: 1,
        sites: vec![Site::plain(ports)],
        ..ClusterOptions::default()
    };
    let mut source = ProcessCluster::prepare(options).await.unwrap();
    let (node, yaml) = standalone(source.node(0).dir(), ports).await;
    node.configure(&format!("{yaml}{KEEP_OFFSETS}")).unwrap();
    std::fs::rename(mirror.dir().join(SOURCE), source.node(0).data_dir()).unwrap();
    source.spawn(0).unwrap();
    source
}

/// Appends to a topic of the source. Returns the topic as the source then serves it.
async fn extend(source: &ProcessCluster, name: &str, old: &Value) -> Value {
    append(source, name, old).await;
    let client = KafkaClient::new(source.bootstrap());
    let mut new = old.clone();
    let partitions = new["partitions"].as_array_mut().unwrap();
    for (index, partition) in partitions.iter_mut().enumerate() {
        let start = partition["start"].as_i64().unwrap();
        let read = pass(source, read_partition(&client, name, index, start).await);
        let before = partition["records"].as_array().unwrap().len();
        assert_eq!(read["records"].as_array().unwrap().len(), before + 1);
        partition["records"] = read["records"].clone();
    }
    new
}

async fn copies_offsets(mirror: &ProcessCluster, group: &str, expected: &Value) {
    let client = KafkaClient::new(mirror.bootstrap());
    let what = format!("the offsets of {group} are copied");
    let copied = wait::until(&what, LIMIT, async || {
        let found = json!(client.committed_offsets(group, LIMIT).await?);
        let differs = || Failure::new(format!("found {found}, expected {expected}"));
        (found == *expected).then_some(()).ok_or_else(differs)
    });
    pass(mirror, copied.await);
}

/// The link copies what the source got while the mirror was down, and then new records. After its
/// promotion, writes directly follow the copied records.
async fn continues(release: Release) {
    let _lock = lock_port(release.port).await;
    let members = [&NODES[..], &[SOURCE]].concat();
    let (mut mirror, contents) = unpack(release, release.sites(), &members).await;
    let mut source = start_source(release, &mirror).await;
    start(&mut mirror, &contents).await;
    source.wait_in_sync(LIMIT).await.unwrap();

    let stored = &contents["links"];
    let mut topics = Vec::new();
    for (name, old) in stored["source"]["topics"].as_object().unwrap() {
        check_topic(&source, name, old).await;
        check_topic(&mirror, name, old).await;
        let new = extend(&source, name, old).await;
        check_topic(&mirror, name, &new).await;
        topics.push((name, new));
    }
    for (group, expected) in stored["source"]["groups"].as_object().unwrap() {
        copies_offsets(&mirror, group, expected).await;
    }

    let link = stored["running"].as_str().unwrap();
    let promote = format!("mirror promote {link} --timeout {}s", LIMIT.as_secs());
    pass(&mirror, online(&mirror, &promote).await);
    let promoted = pass(&mirror, status(&mirror, link).await);
    assert_eq!(promoted["state"], "promoted");
    for (name, copied) in &topics {
        append(&mirror, name, copied).await;
    }
    mirror.check_no_panic().unwrap();
    source.check_no_panic().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn link_of_f6558830_continues_and_is_promoted() {
    continues(FOURTH).await;
}
