//! The commands, the admin port and the findings on a cluster with transactions.

use std::net::SocketAddr;
use std::process::{Command, Output};

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest, TopicName,
    TransactionalId,
};
use kafka_protocol::protocol::Request;
use rivven_cluster::types::{BatchBuilder, ProducerEpoch, ProducerId};
use rivven_harness::kafka::KafkaClient;
use rivven_harness::process::{ClusterOptions, ProcessCluster};
use rivven_harness::{Failure, http, wait};
use serde_json::{Value, json};

use crate::admin_http::standalone_with;
use crate::topics::{LIMIT, NODE, assert_fails, run, success};

const TOPIC: &str = "orders";
const COMMITTED: &str = "topic consume orders --until-end --isolation-level read_committed";

/// Sends a request to each node in turn until one accepts it.
async fn accepted<R: Request>(
    nodes: &[SocketAddr],
    request: &R,
    version: i16,
    code: impl Fn(&R::Response) -> i16,
) -> R::Response {
    let attempt = async || {
        let mut refusals = Vec::new();
        for node in nodes {
            match KafkaClient::call(*node, request, version).await {
                Ok(response) if code(&response) == 0 => return Ok(response),
                other => refusals.push(other.map(|response| code(&response))),
            }
        }
        Err(Failure::new(format!("{refusals:?}")))
    };
    wait::until(std::any::type_name::<R>(), LIMIT, attempt)
        .await
        .unwrap()
}

/// A transactional producer for partition 0 of [`TOPIC`].
struct Producer {
    nodes: Vec<SocketAddr>,
    name: TransactionalId,
    id: i64,
    epoch: i16,
    sequence: i32,
}

impl Producer {
    async fn start(cluster: &ProcessCluster, name: &'static str) -> Self {
        let (nodes, name) = (cluster.bootstrap(), TransactionalId(name.into()));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(name.clone()))
            .with_transaction_timeout_ms(900_000);
        let found = accepted(&nodes, &request, 4, |r| r.error_code).await;
        Self {
            nodes,
            name,
            id: found.producer_id.0,
            epoch: found.producer_epoch,
            sequence: 0,
        }
    }

    async fn enlist(&self) {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(TopicName(TOPIC.into()))
            .with_partitions(vec![0]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.name.clone())
            .with_v3_and_below_producer_id(self.id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        accepted(&self.nodes, &request, 3, |r| {
            r.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        })
        .await;
    }

    async fn write(&mut self, value: &str) {
        self.enlist().await;
        let batch = BatchBuilder::new(0)
            .producer(
                ProducerId::new(self.id),
                ProducerEpoch::new(self.epoch),
                self.sequence,
            )
            .transactional()
            .record(0, None, Some(value.as_bytes()));
        let data = PartitionProduceData::default()
            .with_records(Some(batch.build().unwrap().bytes().clone()));
        let topic = TopicProduceData::default()
            .with_name(TopicName(TOPIC.into()))
            .with_partition_data(vec![data]);
        let request = ProduceRequest::default()
            .with_transactional_id(Some(self.name.clone()))
            .with_acks(-1)
            .with_timeout_ms(10_000)
            .with_topic_data(vec![topic]);
        accepted(&self.nodes, &request, 9, |r| {
            r.responses[0].partition_responses[0].error_code
        })
        .await;
        self.sequence += 1;
    }

    fn commit_request(&self) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(self.name.clone())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(true)
    }

    async fn commit(&self) {
        accepted(&self.nodes, &self.commit_request(), 3, |r| r.error_code).await;
    }

    async fn assert_fenced(&self) {
        let response = KafkaClient::call(self.nodes[0], &self.commit_request(), 3).await;
        assert_eq!(
            response.unwrap().error_code,
            kafka_protocol::ResponseError::ProducerFenced.code()
        );
    }
}

pub(crate) fn command(cluster: &ProcessCluster, line: &str) -> Output {
    let ports: Vec<_> = cluster
        .bootstrap()
        .iter()
        .map(ToString::to_string)
        .collect();
    run(
        Command::new(NODE)
            .args(line.split(' '))
            .args(["--bootstrap", &ports.join(",")]),
        b"",
    )
}

#[track_caller]
fn json(cluster: &ProcessCluster, line: &str) -> Value {
    serde_json::from_str(&success(command(cluster, &format!("{line} --json")))).unwrap()
}

/// Waits until the admin port's response has `text`.
pub(crate) async fn served(admin: SocketAddr, path: &str, text: &str) -> String {
    let attempt = async || match http::get(admin, path).await {
        Ok(response) if response.body.contains(text) => Ok(response.body),
        other => Err(Failure::new(format!(
            "{:?}",
            other.map(|response| response.body)
        ))),
    };
    wait::until(text, LIMIT, attempt).await.unwrap()
}

pub(crate) async fn create_topic(cluster: &ProcessCluster) {
    let count = cluster.nodes().len();
    let configs = format!("--set min.insync.replicas={count} --set retention.ms=-1");
    success(command(
        cluster,
        &format!("topic create {TOPIC} --partitions 1 --replicas {count} {configs}"),
    ));
    KafkaClient::new(cluster.bootstrap())
        .led_topic(TOPIC, LIMIT)
        .await
        .unwrap();
}

#[tokio::test]
async fn an_open_transaction_is_found_and_aborted_and_consumers_skip_it() {
    let cluster = &standalone_with("admin: { records: true }").await;
    let (admin, text) = (cluster.node(0).ports.admin, |line: &str| {
        success(command(cluster, line))
    });
    create_topic(cluster).await;
    let mut billing = Producer::start(cluster, "billing").await;
    let mut shop = Producer::start(cluster, "shop").await;
    billing.write("first").await;
    billing.commit().await;
    billing.write("doomed").await;
    shop.write("later").await;
    shop.commit().await;
    served(
        admin,
        "/api/transactions?filter=billing",
        "\"held_offsets\":3",
    )
    .await;
    assert_eq!(
        text("topic consume orders --until-end"),
        "first\ndoomed\nlater\n"
    );
    assert_eq!(text(&format!("{COMMITTED} --group g")), "first\n");
    assert_fails(
        &command(cluster, COMMITTED),
        0,
        "last stable offset of orders-0",
    );
    let redrive = "group redrive workers --from orders --to other --dry-run";
    assert_fails(&command(cluster, redrive), 0, "the last 3 offsets");
    an_open_transaction_is_shown(cluster, &billing);

    assert_fails(&command(cluster, "transaction abort billing"), 2, "--yes");
    assert_fails(
        &command(cluster, "transaction abort shop -y"),
        1,
        "no open transaction",
    );
    assert!(text("transaction abort billing --dry-run").contains("Would abort"));
    assert!(text("transaction abort billing -y").contains("Aborted"));
    billing.assert_fenced().await;
    let records = served(
        admin,
        "/api/records?topic=orders&isolation=read_committed",
        "later",
    )
    .await;
    assert!(!records.contains("doomed"), "{records}");
    assert_eq!(text(COMMITTED), "first\nlater\n");
    assert_eq!(text(&format!("{COMMITTED} --group g")), "later\n");
    assert_eq!(json(cluster, "group list")[0]["lag"], 0);
    text("group reset g --shift-by -2 --execute");
    let before_markers = json(cluster, "group describe g").to_string();
    assert!(
        before_markers.contains("\"time_lag_ms\":0"),
        "{before_markers}"
    );

    shop.write("doomed too").await;
    let line = format!(
        "transaction abort -y --topic orders --partition 0 --producer-id {}",
        shop.id
    );
    assert_eq!(json(cluster, &line)["aborted"]["first_offset"], 6);
    assert_fails(
        &command(cluster, &line),
        1,
        "no open transaction in orders-0",
    );
    shop.assert_fenced().await;

    let without_records = Producer::start(cluster, "idle").await;
    without_records.enlist().await;
    text(&format!(
        "transaction abort -y --producer-id {}",
        without_records.id
    ));
    without_records.assert_fenced().await;
    assert_eq!(text(COMMITTED), "first\nlater\n");
}

#[tokio::test]
async fn a_marker_is_neither_lag_nor_a_missed_record() {
    let cluster = &standalone_with("").await;
    let admin = cluster.node(0).ports.admin;
    create_topic(cluster).await;
    let mut shop = Producer::start(cluster, "shop").await;
    shop.write("only").await;
    shop.commit().await;
    served(admin, "/api/partitions", r#""high_watermark":2"#).await;
    success(command(
        cluster,
        "group reset g --topic orders --to-offset 1 --execute",
    ));
    served(admin, "/api/lag?group=g", r#""high_watermark":2,"lag":0"#).await;
    success(command(cluster, "topic delete-records orders --all --yes"));
    served(
        admin,
        "/api/lag?group=g",
        r#""log_start":2,"high_watermark":2,"lag":0"#,
    )
    .await;
    let listed = &json(cluster, "group list")[0];
    assert_eq!(json!([listed["lag"], listed["skipped"]]), json!([0, 0]));
    assert!(json(cluster, "group describe g")[0]["activity"]["last_commit_ms"].is_i64());

    shop.write("next").await;
    let lags = r#""high_watermark":3,"lag":1,"time_lag_ms""#;
    served(admin, "/api/lag?group=g&times=true", lags).await;
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn idle_ids_are_deleted_and_status_names_who_fills_a_budget() {
    let cluster = &standalone_with("limits: { max_partitions: 10 }").await;
    create_topic(cluster).await;
    let mut busy = Producer::start(cluster, "sink-1").await;
    let idle = Producer::start(cluster, "sink-2").await;
    Producer::start(cluster, "shop").await;
    busy.write("open").await;
    let delete = |options: &str| command(cluster, &format!("transaction delete {options}"));
    assert_fails(&delete("--prefix sink-"), 2, "--yes");
    assert_fails(&delete("shop sink-3 --yes"), 2, "no transactional id");
    assert_fails(
        &delete("--prefix sink- --dry-run"),
        1,
        "in progress: sink-1;",
    );
    assert!(success(delete("shop --dry-run")).contains("Would delete 1"));
    assert_fails(&delete("--prefix sink- --yes"), 1, "in progress: sink-1;");
    let listed = json(cluster, "transaction list");
    let ids = [0, 1, 2].map(|index| listed[index]["transactional_id"].as_str());
    assert_eq!(ids, [Some("shop"), Some("sink-1"), None]);
    busy.commit().await;
    let revival = InitProducerIdRequest::default()
        .with_transactional_id(Some(idle.name))
        .with_transaction_timeout_ms(900_000)
        .with_producer_id(idle.id.into())
        .with_producer_epoch(idle.epoch);
    let refused = KafkaClient::call(idle.nodes[0], &revival, 4).await.unwrap();
    assert_eq!(
        refused.error_code,
        kafka_protocol::ResponseError::ProducerFenced.code()
    );

    for group in ["tmp-1", "tmp-2", "kept"] {
        success(command(
            cluster,
            &format!("group reset {group} --topic orders --to-earliest --execute"),
        ));
    }
    assert_fails(
        &command(cluster, "group delete --prefix tmp-"),
        2,
        "2 groups",
    );
    success(command(cluster, "group delete --prefix tmp- --yes"));
    let groups = json(cluster, "group list");
    assert_eq!(
        json!([groups[0]["group"], groups[1]]),
        json!(["kept", null])
    );

    let admin = cluster.node(0).ports.admin;
    for (topic, partitions, verdict) in [("log-1", 6, "healthy"), ("log-2", 2, "degraded")] {
        success(command(
            cluster,
            &format!("topic create {topic} --partitions {partitions}"),
        ));
        let used = if verdict == "healthy" { 7 } else { 9 };
        let overview = served(admin, "/api/overview", &format!("they take {used},")).await;
        assert!(
            overview.contains(&format!(r#""verdict":"{verdict}""#)),
            "{overview}"
        );
    }
    served(admin, "/api/overview", r#"\"log-*\" has 88 % of them"#).await;
}

fn an_open_transaction_is_shown(cluster: &ProcessCluster, billing: &Producer) {
    for (filter, expected) in [
        ("", &["billing", "shop"][..]),
        (" ho", &["shop"]),
        (" --state ongoing --topic orders", &["billing"]),
        (&format!(" --producer-id {}", billing.id), &["billing"]),
        (" --older-than 1h", &[]),
    ] {
        let listed = json(cluster, &format!("transaction list{filter}"));
        let ids = listed
            .as_array()
            .unwrap()
            .iter()
            .map(|t| t["transactional_id"].as_str().unwrap());
        assert_eq!(ids.collect::<Vec<_>>(), expected, "{filter}");
    }
    let place = json!({"topic": TOPIC, "partition": 0, "first_offset": 2, "last_stable_offset": 2, "end": 5});
    assert_eq!(
        json(cluster, "transaction describe billing")[0]["partitions"],
        json!([place])
    );
    assert_eq!(
        json(cluster, "transaction describe --topic orders")[0]["transactional_id"],
        "billing"
    );
    assert_fails(
        &command(cluster, "transaction describe biling"),
        2,
        "did you mean \"billing\"?",
    );
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn every_node_names_a_commit_whose_markers_wait_for_the_killed_coordinator() {
    let mut cluster = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT)
        .await
        .unwrap();
    create_topic(&cluster).await;
    let mut billing = Producer::start(&cluster, "billing").await;
    billing.write("waits").await;
    let coordinator = cluster.controller(LIMIT).await.unwrap();
    cluster.kill(coordinator).unwrap();
    billing.commit().await;
    for index in cluster.running() {
        let admin = cluster.node(index).ports.admin;
        served(
            admin,
            "/api/overview",
            "is committed, but its markers cannot be written to orders-0",
        )
        .await;
        let labels =
            r#"cause="transaction_markers_stuck",severity="critical",transaction="billing""#;
        served(admin, "/metrics", labels).await;
    }
    assert_fails(
        &command(&cluster, "transaction abort billing -y"),
        1,
        "PrepareCommit",
    );
}

#[tokio::test]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn an_orphan_that_its_leader_has_aborted_is_reported() {
    let mut cluster = standalone_with("").await;
    create_topic(&cluster).await;
    cluster.kill(0).unwrap();
    // Restoring these files makes the coordinator forget the transaction.
    let backup = ["raft/log-1.redb", "raft/log-1.journal"].map(|name| {
        let path = cluster.node(0).data_dir().join(name);
        (std::fs::read(&path).unwrap(), path)
    });
    cluster.spawn(0).unwrap();
    let mut billing = Producer::start(&cluster, "billing").await;
    billing.write("orphaned").await;
    cluster.kill(0).unwrap();
    for (bytes, path) in backup {
        std::fs::write(path, bytes).unwrap();
    }
    cluster.spawn(0).unwrap();
    let overview = served(
        cluster.node(0).ports.admin,
        "/api/overview",
        "orphan_aborted",
    )
    .await;
    let place = format!(
        "in orders-0 (producer {} in epoch {}, from offset 0)",
        billing.id, billing.epoch
    );
    assert!(overview.contains(&place), "{overview}");
    assert_eq!(
        json(&cluster, "transaction describe --topic orders"),
        json!([])
    );
    assert_eq!(success(command(&cluster, COMMITTED)), "");
}
