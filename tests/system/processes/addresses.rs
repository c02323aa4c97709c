//! Nodes that come back on other addresses, and seeds that name the node itself.

use rivven_tests::process::{ClusterOptions, Ports, ProcessCluster};

use super::LIMIT;
use super::membership::Load;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn nodes_come_back_on_new_addresses_or_on_each_others() {
    let started = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = started.unwrap();
    let mut load = Load::new(&cluster).await;
    load.write(&cluster).await;

    let fresh = |node| (node, Ports::free().unwrap());
    let one = vec![fresh(cluster.controller(LIMIT).await.unwrap())];
    let all: Vec<_> = (0..3).map(fresh).collect();
    let rotated = (0..3).map(|node| (node, all[(node + 1) % 3].1)).collect();
    for moves in [one, all, rotated] {
        for (node, _) in &moves {
            cluster.kill(*node).unwrap();
        }
        cluster.move_nodes(&moves).unwrap();
        for (node, _) in &moves {
            cluster.spawn(*node).unwrap();
        }
        cluster.wait_in_sync(LIMIT).await.unwrap();
        load.write(&cluster).await;
        load.check(&cluster).await;
    }
    cluster.check_no_panic().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_that_is_the_node_itself_under_another_name_is_ignored() {
    let prepared = ProcessCluster::prepare(ClusterOptions::with_long_timeouts()).await;
    let mut cluster = prepared.unwrap();
    let ports = cluster.nodes().iter().map(|node| node.ports.cluster.port());
    let seeds: Vec<String> = ports.map(|port| format!("localhost:{port}")).collect();
    for node in 0..3 {
        let yaml = cluster.yaml(cluster.node(node));
        let (common, _) = yaml.split_once("  initial_members:").unwrap();
        let yaml = format!(
            "{common}  seeds: {seeds:?}\n{}",
            ClusterOptions::with_long_timeouts().extra
        );
        cluster.node(node).configure(&yaml).unwrap();
        cluster.spawn(node).unwrap();
    }
    cluster.wait_ready(LIMIT).await.unwrap();
}
