//! Stages faults on real processes. `rivven-node status`, the page and the alerts must each name the
//! cause.

#[path = "faults/older_node.rs"]
mod older_node;
#[path = "faults/witness.rs"]
mod witness;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rivven_cluster::coordinator::{Client, NewRecord};
use rivven_harness::flights::InputRecord;
use rivven_harness::kafka::{KafkaClient, Producer, ProducerOptions};
use rivven_harness::process::{ClusterOptions, NodeProcess, Ports, ProcessCluster, Site};
use rivven_harness::{Failure, http, wait};
use serde_json::Value;

use crate::tools::has_tool;
use witness::{Witness, node_command, status};

const LIMIT: Duration = Duration::from_secs(120);
/// Runs a node with its data directory on a small file system of its own. The script's arguments are
/// the binary, `--config` and the file.
pub(crate) const SMALL_DISK: [&str; 6] = [
    "unshare",
    "--map-root-user",
    "--mount",
    "sh",
    "-c",
    r#"d="${2%/*}/data"; mkdir -p "$d" && mount -t tmpfs -o size=200m disk "$d" && exec "$0" "$@""#,
];

/// Leaves `percent` of the node's small disk free, until the result is dropped.
pub(crate) fn fill_disk(node: &NodeProcess, percent: u64) -> std::fs::File {
    let (pid, data) = (node.pid().unwrap(), node.data_dir());
    let data = format!("/proc/{pid}/root{}", data.display());
    let disk = rustix::fs::statvfs(&data).unwrap();
    assert_eq!(disk.f_blocks * disk.f_frsize, 200 << 20, "another disk");
    let bytes = (disk.f_bavail - disk.f_blocks * percent / 100) * disk.f_frsize;
    let filler = tempfile::tempfile_in(Path::new(&data)).unwrap();
    rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, bytes).unwrap();
    filler
}

async fn json(node: &NodeProcess, path: &str) -> Value {
    let response = http::get(node.ports.admin, path).await.unwrap();
    serde_json::from_str(&response.body).unwrap()
}

/// The node must admit in every way that its view is stale.
async fn admits_staleness(node: &NodeProcess) {
    let (code, text) = status(&[node.ports.admin], &[]).await;
    let headline = format!("UNHEALTHY  The view of {} is stale", node.name);
    assert!(code == 1 && text.starts_with(&headline), "{text}");
    assert!(!text.contains("leader"), "{text}");
    assert_eq!(json(node, "/status").await["health"], "unhealthy");
    assert!(json(node, "/status").await["stale"]["reason"].is_string());
}

async fn make_first_node_controller(cluster: &mut ProcessCluster) {
    let moved = cluster.until("node-1 is the controller", LIMIT, async |cluster| {
        let controller = cluster.controller(LIMIT).await?;
        if controller == 0 {
            return Ok(());
        }
        let admin = cluster.node(controller).ports.admin.to_string();
        let outcome = node_command(&["cluster", "transfer", "node-1", "--admin", &admin]).await;
        Err(Failure::new(format!("{outcome:?}")))
    });
    moved.await.unwrap();
}

/// Writes to a topic that needs all three replicas, until the overview shows the traffic.
async fn write_orders(cluster: &mut ProcessCluster) {
    let client = KafkaClient::new(cluster.bootstrap());
    let topic = client.create_topic("orders", 1, 3, 3, LIMIT).await.unwrap();
    let producer = Producer::start(&client, &topic, &ProducerOptions::default()).await;
    let mut producer = producer.unwrap();
    let (key, value) = (None, "an order".to_owned());
    let record = InputRecord { key, value };
    let shown = cluster.until("the traffic is shown", LIMIT, async |cluster| {
        producer.send(producer.sent(), &record).await?;
        let totals = json(cluster.node(0), "/api/overview").await["totals"].take();
        let fields = ["records_per_second", "bytes_in_per_second", "size_bytes"];
        let is_shown = fields.iter().all(|key| totals[key].as_f64() > Some(0.0));
        is_shown
            .then_some(())
            .ok_or_else(|| Failure::new(totals.to_string()))
    });
    shown.await.unwrap();
    producer.finish().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn outages_are_named_by_status_page_and_alerts() {
    let has_small_disk = has_tool("unshare");
    let mut options = ClusterOptions::with_long_timeouts();
    if has_small_disk {
        options.sites = vec![Site {
            prefix: SMALL_DISK.map(Into::into).into(),
            ..Site::plain(Ports::free().unwrap())
        }];
    }
    let mut cluster = ProcessCluster::prepare(options).await.unwrap();
    cluster.spawn(0).unwrap();
    let witness = Witness::new();
    witness.status_says(&cluster, 0, &["not_joined"]).await;
    admits_staleness(cluster.node(0)).await;
    (1..3).for_each(|node| cluster.spawn(node).unwrap());
    cluster.wait_ready(LIMIT).await.unwrap();
    make_first_node_controller(&mut cluster).await;
    write_orders(&mut cluster).await;
    witness.is_healthy(&cluster, 1).await;

    if has_small_disk {
        let filler = fill_disk(cluster.node(0), 3);
        witness.names(&cluster, 1, "disk_full", "node-1").await;
        drop(filler);
        witness.is_healthy(&cluster, 1).await;
    }

    cluster.node(2).freeze().unwrap();
    witness.names(&cluster, 0, "node_paused", "node-3").await;
    witness
        .names(&cluster, 0, "under_min_isr", "orders-0")
        .await;
    cluster.kill(2).unwrap();
    witness.names(&cluster, 0, "node_down", "node-3").await;

    cluster
        .node(2)
        .set_secret("another secret than the others have")
        .unwrap();
    cluster.spawn(2).unwrap();
    witness.names(&cluster, 0, "wrong_secret", "node-3").await;
    witness
        .status_says(&cluster, 2, &["node-3 has the wrong secret"])
        .await;
    admits_staleness(cluster.node(2)).await;
    let admins = [2, 0].map(|node| cluster.node(node).ports.admin);
    let (_, text) = status(&admins, &[]).await;
    assert!(text.contains("as node-1 sees it"), "{text}");

    (1..3).for_each(|node| cluster.kill(node).unwrap());
    witness.names(&cluster, 0, "quorum_lost", "node-1").await;
    witness
        .status_says(&cluster, 0, &["reaches 1 of 3 voters"])
        .await;
    admits_staleness(cluster.node(0)).await;
    cluster.check_no_panic().unwrap();
}

/// Gives node-1 a certificate for five days.
async fn shorten_certificate(cluster: &ProcessCluster) {
    let dir = cluster.certificates();
    for file in ["node-1.pem", "node-1.key"] {
        std::fs::remove_file(dir.join(file)).unwrap();
    }
    let mut arguments = vec!["certs", "--cluster", "tests", "--node", "node-1"];
    arguments.extend(["--days", "5", "--out", dir.to_str().unwrap()]);
    assert_eq!(node_command(&arguments).await.0, 0);
}

/// Lets the group `billing` commit once, and then writes without end.
async fn outrun_billing(client: Client) {
    client.create_topic("invoices", 3).await.unwrap();
    let records = || [0, 1, 2].map(|n| NewRecord::new("an invoice").partition(n));
    client.produce_batch("invoices", records()).await.unwrap();
    let mut consumer = client.consumer("billing", ["invoices"]).await.unwrap();
    for _ in 0..3 {
        consumer.next().await.unwrap();
    }
    consumer.commit().await.unwrap();
    consumer.close().await.unwrap();
    loop {
        client.produce_batch("invoices", records()).await.unwrap();
        wait::pause(Duration::from_millis(500)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn creeping_faults_are_named_by_status_page_and_alerts() {
    let options = ClusterOptions {
        mutual_tls: true,
        ..ClusterOptions::with_long_timeouts()
    };
    let mut cluster = ProcessCluster::prepare(options).await.unwrap();
    shorten_certificate(&cluster).await;
    let elsewhere = TcpListener::bind("127.0.0.1:0").unwrap();
    let wrong = elsewhere.local_addr().unwrap();
    let advertised = format!("cluster:\n  advertised_client_addr: {wrong}\n");
    let yaml = cluster.yaml(cluster.node(1));
    let yaml = yaml.replacen("cluster:\n", &advertised, 1);
    cluster.node(1).configure(&yaml).unwrap();
    (0..2).for_each(|node| cluster.spawn(node).unwrap());
    let older = older_node::start(&cluster.node(2).config_path()).await;
    older.wait_for_brokers(3, LIMIT).await.unwrap();
    let writer = tokio::spawn(outrun_billing(older.client().with_timeout(LIMIT)));

    let witness = Witness::new();
    witness
        .names(&cluster, 1, "certificate_expiring", "node-1")
        .await;
    witness
        .names(&cluster, 0, "wrong_advertised_address", "node-2")
        .await;
    witness.names(&cluster, 0, "version_skew", "node-3").await;
    witness
        .names(&cluster, 0, "consumer_lag_growing", "billing")
        .await;
    let details = ["DEGRADED", "expires in 5 days", &wrong.to_string()];
    witness.status_says(&cluster, 0, &details).await;
    writer.abort();
    cluster.check_no_panic().unwrap();
    older.shutdown().await;
}

/// An admin port of the released build, on a node with the wrong secret.
fn older_admin_port() -> std::net::SocketAddr {
    const STATUS: &str = r#"{"node":"old","health":"healthy","controller":"other","fenced":true,
        "brokers":3,"active_brokers":3,"partitions":4,"offline_partitions":0,
        "under_replicated_partitions":0,"under_min_isr_partitions":0}"#;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let (code, body) = match head.starts_with("GET /status ") {
                true => ("200 OK", STATUS),
                false => ("404 Not Found", "try /status"),
            };
            let length = body.len();
            drop(write!(
                stream,
                "HTTP/1.1 {code}\r\nContent-Length: {length}\r\n\r\n{body}"
            ));
        }
    });
    address
}

#[tokio::test]
async fn status_distrusts_an_older_node_and_gives_up_on_a_silent_one() {
    let older = older_admin_port();
    let (code, text) = status(&[older], &[]).await;
    assert!(code == 1 && text.starts_with("UNHEALTHY"), "{text}");
    assert!(
        text.contains("older build") && text.contains("stale"),
        "{text}"
    );

    let mut watch = Command::new(env!("CARGO_BIN_EXE_rivven-node"));
    watch.args(["status", "--watch", "--json", "--admin", &older.to_string()]);
    let mut watch = watch.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    let frames: Vec<Value> = lines.take(2).map(|l| l.unwrap().parse().unwrap()).collect();
    assert_eq!(frames[1]["verdict"], "unhealthy");

    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = silent.local_addr().unwrap();
    let (code, text) = status(&[address], &[]).await;
    let expected = format!("no response from the admin port {address}");
    assert!(code == 1 && text.contains(&expected), "{text}");
    assert!(watch.wait().unwrap().success(), "it ends with its reader");
}
