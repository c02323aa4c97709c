//! `rivven-node raft` and `log` on the data directories of real nodes, and recovery from a lost
//! majority.

use std::process::Command;
use std::sync::Arc;

use rivven_core_types::{BatchBuilder, LeaderEpoch, OsVfs, PartitionId, ReplicaLog, TopicId};
use rivven_segment_log::{SegmentLogConfig, SegmentLogStore};
use rivven_tests::kafka::KafkaClient;
use rivven_tests::process::{ClusterOptions, ProcessCluster, node_binary};
use serde_json::{Value, json};

use super::{LIMIT, pass};

/// Runs `rivven-node raft`, checks its exit status, and returns its output.
async fn raft(cluster: &ProcessCluster, node: usize, words: &str, status: i32) -> String {
    run(cluster, node, &format!("raft {words}"), status).await
}

async fn run(cluster: &ProcessCluster, node: usize, words: &str, status: i32) -> String {
    let mut command = Command::new(node_binary().await.unwrap());
    command.args(words.split(' '));
    command.arg("--data-dir").arg(cluster.node(node).data_dir());
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(status), "{words}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_of_three_is_inspected_made_the_only_voter_and_serves_again() {
    let started = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = started.unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    pass(
        &cluster,
        client.create_topic("before", 1, 3, 2, LIMIT).await,
    );
    // The group coordinator is a member of both Raft groups.
    let (broker, _) = pass(&cluster, client.group_coordinator(LIMIT).await);
    let last = cluster.node_of_broker(broker).await.unwrap();
    let client = KafkaClient::new(vec![cluster.bootstrap()[last]]);
    pass(&cluster, client.led_topic("before", LIMIT).await);
    assert!(raft(&cluster, last, "verify", 1).await.contains("in use"));
    (0..3).for_each(|node| cluster.kill(node).unwrap());

    assert!(raft(&cluster, last, "verify", 0).await.starts_with("sound"));
    let described = raft(&cluster, last, "inspect", 0).await;
    assert_eq!(described.matches("\nvoter ").count(), 3, "{described}");
    let report = parsed(&raft(&cluster, last, "inspect --json", 0).await);
    let dump = raft(&cluster, last, "dump --json", 0).await;
    assert_eq!(report["entries"], dump.lines().count());
    assert_eq!(report["last"], parsed(dump.lines().last().unwrap())["at"]);

    let lost = (last + 1) % 3;
    let journal = cluster.node(lost).data_dir().join("raft/log.journal");
    std::fs::write(journal, "what a broken disk has left").unwrap();
    let corruption = parsed(&raft(&cluster, lost, "verify --json", 3).await);
    assert!(
        corruption["problems"][0]
            .as_str()
            .unwrap()
            .contains("journal")
    );
    raft(&cluster, lost, "force-single --yes", 1).await;

    run(&cluster, lost, "recover-quorum --yes", 1).await;
    run(&cluster, last, "recover-quorum --yes --survivors typo", 2).await;
    let shown = run(&cluster, last, "recover-quorum", 0).await;
    for part in ["Raft group 1", "In sync (1)", "  before: 0\n", " UTC"] {
        assert!(shown.contains(part), "{shown}");
    }
    assert_eq!(raft(&cluster, last, "inspect", 0).await, described);
    run(&cluster, last, "recover-quorum --yes", 0).await;
    for words in ["inspect --json", "inspect --json --group 1"] {
        let report = parsed(&raft(&cluster, last, words, 0).await);
        assert_eq!(report["voters"], json!([report["node"]]));
    }

    raft(&cluster, last, "force-single", 2).await;
    raft(&cluster, last, "force-single --yes --group 1", 0).await;
    let forced = parsed(&raft(&cluster, last, "force-single --yes --json", 0).await);
    let report = parsed(&raft(&cluster, last, "verify --json", 0).await);
    assert_eq!(report["last"], forced["only_voter_from"]);
    assert_eq!(report["voters"], json!([report["node"]]));
    cluster.spawn(last).unwrap();
    // Until the lost brokers are fenced, a new topic may be placed on one of them.
    cluster.wait_ready(LIMIT).await.unwrap();
    pass(&cluster, client.create_topic("after", 1, 1, 1, LIMIT).await);
    pass(&cluster, client.led_topic("before", LIMIT).await);
    pass(&cluster, client.group_coordinator(LIMIT).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_names_the_partitions_that_the_only_survivors_backup_lacks() {
    let started = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = started.unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    let created = client.create_topic("single", 3, 1, 1, LIMIT).await;
    pass(&cluster, created);
    let (broker, _) = pass(&cluster, client.group_coordinator(LIMIT).await);
    let last = cluster.node_of_broker(broker).await.unwrap();
    let client = KafkaClient::new(vec![cluster.bootstrap()[last]]);
    pass(&cluster, client.led_topic("single", LIMIT).await);
    (0..3).for_each(|node| cluster.kill(node).unwrap());
    run(&cluster, last, "recover-quorum --yes", 0).await;

    let backup = cluster.dir().join("backup");
    let create = format!("backup create {}", backup.display());
    run(&cluster, last, &create, 0).await;
    let mut verify = Command::new(node_binary().await.unwrap());
    verify.args(["backup", "verify"]).arg(&backup);
    let output = verify.output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let report = String::from_utf8(output.stdout).unwrap();
    assert!(report.contains("have left the cluster"), "{report}");
}

#[tokio::test]
async fn log_verify_fails_for_a_flipped_bit_that_log_inspect_does_not_look_for() {
    let dir = tempfile::tempdir().unwrap();
    let logs = dir.path().join("logs");
    let store = SegmentLogStore::open(&logs, Arc::new(OsVfs), SegmentLogConfig::default());
    let partition = PartitionId::new(TopicId::from_bytes([7; 16]), 0);
    let (mut log, _) = store.unwrap().open_log(partition).unwrap();
    let batch = BatchBuilder::new(0).record(0, None, Some(b"value"));
    let batch = batch
        .build()
        .unwrap()
        .restamped(log.log_end(), LeaderEpoch::new(4));
    log.append_replicated_batch(&batch).unwrap();
    let flush = log.begin_flush().unwrap();
    log.finish_flush(flush.end, flush.generation, flush.job.run())
        .unwrap();

    let binary = node_binary().await.unwrap();
    let assert_prints = |verb, status, words| {
        let output = Command::new(&binary)
            .args(["log", verb])
            .arg(dir.path())
            .output()
            .unwrap();
        let is_printed = String::from_utf8_lossy(&output.stdout).contains(words);
        assert!(
            output.status.code() == Some(status) && is_printed,
            "{output:?}"
        );
    };
    assert_prints("verify", 0, "offsets 0..1, durable to 1");
    let mut bytes = batch.bytes().to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(logs.join(format!("{partition}/{:020}.log", 0)), bytes).unwrap();
    assert_prints("inspect", 0, "epoch 4 from 0");
    assert_prints("verify", 1, "DAMAGED");
}
