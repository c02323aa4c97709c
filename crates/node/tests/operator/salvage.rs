//! The only replica of a partition is damaged or missing.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;

use rivven_harness::process::{ClusterOptions, ProcessCluster};

use crate::topics::{LIMIT, NODE, Topics, assert_fails, run, success};
use crate::transactions::served;

fn segment_of(cluster: &ProcessCluster, node: usize) -> Option<PathBuf> {
    let logs = std::fs::read_dir(cluster.node(node).data_dir().join("logs")).unwrap();
    let mut segments = logs.map(|log| log.unwrap().path().join("00000000000000000000.log"));
    segments.find(|path| path.exists())
}

fn only_segment(cluster: &ProcessCluster) -> (usize, PathBuf) {
    (0..3)
        .find_map(|node| Some((node, segment_of(cluster, node)?)))
        .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_replica_returns_without_its_damaged_batch() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.text("create orders --partitions 1 --replicas 1");
    for line in ["first\n", &("x".repeat(10_000) + "\n"), "third\n"] {
        topics.feed("produce orders", line);
    }
    let (node, segment) = only_segment(&cluster);
    let directory = format!("{}/", segment.parent().unwrap().display());
    let segment = std::fs::File::options().write(true).open(segment).unwrap();
    segment.write_all_at(b"rot", 5_000).unwrap();
    let admin = cluster.node(node).ports.admin;
    served(admin, "/api/overview", "an unclean election cannot").await;
    let election = run(&mut topics.command("elect-unclean orders --dry-run"), b"");
    assert_fails(&election, 1, "orders-0");

    let data_dir = cluster.node(node).data_dir();
    let salvage = |flags: &[&str]| {
        let mut command = Command::new(NODE);
        command.args(["log", "salvage"]).arg(&data_dir);
        run(command.args(flags), b"")
    };
    assert_fails(&salvage(&["orders-0", "--yes"]), 2, "in use");
    cluster.stop(node, LIMIT).await.unwrap();
    let mut verify = Command::new(NODE);
    verify.args(["log", "verify"]).arg(&data_dir);
    for (flags, name) in [
        (&[][..], "partition orders-0\n"),
        (&["--json"], r#""topic":"orders""#),
    ] {
        let shown = String::from_utf8(run(verify.args(flags), b"").stdout).unwrap();
        assert!(shown.contains(name), "{shown}");
    }
    assert_fails(&salvage(&["orders-7"]), 2, "no partition orders-7");
    assert_fails(&salvage(&[&directory]), 2, "loses offset 1\n");
    assert!(success(salvage(&["orders-0", "--yes", "--json"])).contains(r#""lost_offsets":1"#));
    assert!(success(salvage(&["orders-0", "--yes"])).contains("no damage"));
    cluster.spawn(node).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
    topics.feed("produce orders", "fourth\n");
    let records = topics.records("orders");
    let offsets: Vec<_> = records.iter().map(|r| r["offset"].clone()).collect();
    assert_eq!(offsets, [0, 2, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_returns_without_its_only_log_gets_a_notice() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.text("create orders --partitions 1 --replicas 1");
    topics.feed("produce orders", "first\n");
    let (node, segment) = only_segment(&cluster);
    cluster.stop(node, LIMIT).await.unwrap();
    std::fs::remove_dir_all(segment.parent().unwrap()).unwrap();
    cluster.spawn(node).unwrap();
    let admin = cluster.node(node).ports.admin;
    let overview = served(admin, "/api/overview", "unclean_recovery").await;
    let place = format!("in orders-0 (the longest log left, on node-{}", node + 1);
    assert!(overview.contains(&place), "{overview}");
    served(admin, "/metrics", r#"notice{cause="unclean_recovery""#).await;
    served(admin, "/metrics", r#"notice{cause="logs_rolled_back""#).await;
    served(admin, "/api/overview", "in orders-0 (found at the start").await;
    topics.text("delete orders --yes");
    served(admin, "/api/overview", "in a deleted topic").await;

    // A replica that has left the ISR at its shutdown gets the notice too.
    topics.text("create copied --partitions 1 --replicas 3 --set min.insync.replicas=2");
    topics.feed("produce copied", "first\n");
    cluster.wait_in_sync(LIMIT).await.unwrap();
    topics.feed("produce copied", "second\n");
    let other = (node + 1) % 3;
    cluster.stop(other, LIMIT).await.unwrap();
    std::fs::remove_dir_all(segment_of(&cluster, other).unwrap().parent().unwrap()).unwrap();
    cluster.spawn(other).unwrap();
    let series = format!(
        r#"logs_rolled_back",severity="warning",node="node-{}""#,
        other + 1
    );
    served(admin, "/metrics", &series).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn the_notices_of_lost_records_outlive_a_restart_of_all_nodes() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.text("create orders --partitions 1 --replicas 1");
    topics.feed("produce orders", "first\n");
    let (node, segment) = only_segment(&cluster);
    cluster.stop(node, LIMIT).await.unwrap();
    std::fs::remove_dir_all(segment.parent().unwrap()).unwrap();
    cluster.spawn(node).unwrap();
    let admin = cluster.node(node).ports.admin;
    served(admin, "/api/overview", "unclean_recovery").await;
    // Without the topic, no later start can find the same loss again.
    topics.text("delete orders --yes");
    served(admin, "/api/overview", "in a deleted topic").await;

    for each in 0..3 {
        cluster.stop(each, LIMIT).await.unwrap();
    }
    for each in 0..3 {
        cluster.spawn(each).unwrap();
    }
    for detail in ["found at the start", "the longest log left"] {
        let notice = format!("in a deleted topic ({detail}");
        served(admin, "/api/overview", &notice).await;
    }
    served(admin, "/metrics", r#"notice{cause="logs_rolled_back""#).await;
    served(admin, "/metrics", r#"notice{cause="unclean_recovery""#).await;
}
