//! Records that go to consumers unread, and the scrubber that finds their corruption.
#![cfg(target_os = "linux")]

use std::os::unix::fs::FileExt as _;

use rivven_harness::process::{ClusterOptions, ProcessCluster};
use rivven_harness::{Failure, wait};

use crate::topics::{LIMIT, Topics};
use crate::transactions::served;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn records_are_sent_without_a_copy_and_their_corruption_is_repaired_and_reported() {
    let options = ClusterOptions::with_long_timeouts();
    let mut cluster = ProcessCluster::prepare(options).await.unwrap();
    (0..3).for_each(|node| cluster.spawn(node).unwrap());
    cluster.wait_ready(LIMIT).await.unwrap();
    let topics = Topics::of(&cluster);
    topics.feed("create orders --partitions 1 --replicas 3", "");
    let line = |n: u8| n.to_string().repeat(100_000) + "\n";
    let input: String = (0..20).map(line).collect();
    topics.feed("produce orders", &input);
    assert!(topics.feed("consume orders --until-end", "") == input);

    let mut leader = None;
    for node in cluster.nodes() {
        let metrics = served(node.ports.admin, "/metrics", "rivven_").await;
        let mut lines = metrics.lines();
        let sent = lines.find_map(|l| l.strip_prefix("rivven_kafka_zero_copy_bytes_total "));
        if sent.is_some_and(|bytes| bytes.parse::<usize>().unwrap() >= input.len()) {
            leader = Some(node);
        }
    }
    let leader = leader.expect("one node has sent all records from the page cache");
    let logs = std::fs::read_dir(leader.data_dir().join("logs")).unwrap();
    let mut segments = logs.map(|log| log.unwrap().path().join("00000000000000000000.log"));
    let segment = segments.find(|path| path.exists()).unwrap();
    let segment = std::fs::File::options().write(true).open(segment).unwrap();
    segment.write_all_at(b"rot", 5_000).unwrap();

    let admin = leader.ports.admin;
    let overview = served(admin, "/api/overview", "corruption_found").await;
    assert!(overview.contains("in orders-0"), "{overview}");
    served(admin, "/metrics", "rivven_isr_scrub_failures_total 1").await;
    assert!(topics.feed("consume orders --until-end", "") == input);
    let is_empty = async || match std::fs::read_dir(leader.data_dir().join("logs/corrupt")) {
        Ok(mut kept) => kept
            .next()
            .map_or(Ok(()), |log| Err(Failure::new(format!("{log:?}")))),
        // A disk that is nearly full keeps nothing.
        Err(_) => Ok(()),
    };
    wait::until("the corrupt log is deleted", LIMIT, is_empty)
        .await
        .unwrap();
}
