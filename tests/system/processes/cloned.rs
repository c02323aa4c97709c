//! A second process on a copy of a node's data directory.

use std::process::Command;

use rivven_tests::process::{ClusterOptions, NodeProcess, Ports, ProcessCluster};

use super::{LIMIT, refuses};

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_is_refused_and_the_original_keeps_its_registration() {
    let started = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = started.unwrap();
    cluster.stop(0, LIMIT).await.unwrap();
    let (original, ports) = (cluster.node(0), Ports::free().unwrap());
    let mut clone = NodeProcess::new(&original.name, cluster.dir().join("clone"), ports);
    let mut copy = Command::new("cp");
    let copied = copy.arg("-a").arg(original.dir()).arg(clone.dir()).status();
    assert!(copied.unwrap().success());
    let mut yaml = cluster.yaml(original);
    for (old, new) in [
        (original.ports.client, ports.client),
        (original.ports.cluster, ports.cluster),
        (original.ports.admin, ports.admin),
    ] {
        yaml = yaml.replace(&old.to_string(), &new.to_string());
    }
    clone.configure(&yaml).unwrap();
    cluster.spawn(0).unwrap();
    cluster.wait_ready(LIMIT).await.unwrap();

    // Also when a service manager starts it again.
    for _ in 0..2 {
        refuses(
            &mut clone,
            &["is a clone", "node-1", "empty data directory", "keep this"],
        )
        .await;
    }
    cluster.wait_ready(LIMIT).await.unwrap();
    let log = cluster.node(0).log();
    assert!(!log.contains("does not know this registration"), "{log}");
}
