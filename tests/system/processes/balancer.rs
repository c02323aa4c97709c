//! The balancer as an operator meets it: its advice, a repair, a pause, and the filling of a node.

use std::process::Command;

use rivven_tests::Failure;
use rivven_tests::kafka::KafkaClient;
use rivven_tests::process::{ClusterOptions, ProcessCluster, node_binary};

use super::membership::Load;
use super::{LIMIT, pass};

/// Runs a command against the first node, and returns its output even if it fails.
async fn say(cluster: &ProcessCluster, words: &str) -> String {
    let ports = &cluster.node(0).ports;
    let (flag, address) = match words.starts_with("defaults") {
        true => ("-yb", ports.client),
        false => ("--admin", ports.admin),
    };
    let mut command = Command::new(node_binary().await.unwrap());
    command
        .args(words.split(' '))
        .args([flag, &address.to_string()]);
    let output = command.output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

async fn until_says(cluster: &mut ProcessCluster, words: &str, wanted: &str) {
    let what = format!("`{words}` says {wanted:?}");
    let said = cluster.until(&what, LIMIT, async |cluster| {
        let text = say(cluster, words).await;
        let is_said = text.contains(wanted);
        is_said.then_some(()).ok_or_else(|| Failure::new(text))
    });
    said.await.unwrap();
}

/// The number of replicas on `broker`, and whether all replicas are in sync.
async fn replicas_on(cluster: &ProcessCluster, broker: i32) -> Result<(usize, bool), Failure> {
    let client = KafkaClient::new(vec![cluster.node(0).ports.client]);
    let (mut count, mut is_whole) = (0, true);
    for topic in ["kept", "more"] {
        for partition in client.led_topic(topic, LIMIT).await?.partitions {
            count += usize::from(partition.replicas.contains(&broker));
            is_whole &= partition.isr.len() == 3 && partition.replicas.len() == 3;
        }
    }
    Ok((count, is_whole))
}

async fn until_holds(cluster: &mut ProcessCluster, broker: i32, is_wanted: fn(usize) -> bool) {
    let held = cluster.until(
        "the replicas have moved",
        LIMIT,
        async |cluster| match replicas_on(cluster, broker).await? {
            (count, true) if is_wanted(count) => Ok(()),
            other => Err(Failure::new(format!("{other:?}"))),
        },
    );
    held.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_is_repaired_only_with_consent_and_filled_when_it_returns() {
    let cluster = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = cluster.unwrap();
    let lost = cluster.add_node().unwrap();
    cluster.spawn(lost).unwrap();
    cluster.wait_ready(LIMIT).await.unwrap();
    let broker = cluster.node(lost).status().await.unwrap().broker.unwrap();
    let mut load = Load::new(&cluster).await;
    let client = KafkaClient::new(cluster.bootstrap());
    pass(&cluster, client.create_topic("more", 9, 3, 2, LIMIT).await);
    load.write(&cluster).await;
    until_says(&mut cluster, "balancer", "Mode auto: nothing moves").await;
    until_says(&mut cluster, "balancer advise", "advise").await;
    let delays =
        "defaults set balancer.repair.delay.ms=1s balancer.fill.delay.ms=1s balancer.rest.ms=0";
    say(&cluster, delays).await;
    let (held, _) = replicas_on(&cluster, broker).await.unwrap();

    cluster.kill(lost).unwrap();
    until_says(&mut cluster, "status", "The balancer only advises").await;
    say(&cluster, "balancer pause").await;
    say(&cluster, "balancer auto").await;
    until_says(&mut cluster, "status", "The balancer is paused").await;
    assert_eq!(replicas_on(&cluster, broker).await.unwrap(), (held, false));
    say(&cluster, "balancer resume").await;
    until_holds(&mut cluster, broker, |count| count == 0).await;
    let logs: String = cluster.nodes().iter().map(|node| node.log()).collect();
    assert!(logs.contains("to repair a lost replica"), "{logs}");

    cluster.spawn(lost).unwrap();
    until_holds(&mut cluster, broker, |count| count >= 6).await;
    until_says(&mut cluster, "balancer", "nothing moves").await;
    load.write(&cluster).await;
    load.check(&cluster).await;
    cluster.check_no_panic().unwrap();
}
