//! The balancer as an operator meets it: its advice, a repair, a pause, and the filling of a node.

use std::process::Command;

use rivven_tests::Failure;
use rivven_tests::kafka::KafkaClient;
use rivven_tests::process::{ClusterOptions, ProcessCluster, node_binary};

use super::membership::Load;
use super::released_data::offline;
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

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_retired_through_its_own_admin_port() {
    let options = ClusterOptions {
        nodes: 4,
        ..ClusterOptions::with_long_timeouts()
    };
    let cluster = ProcessCluster::start(options, LIMIT).await.unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    pass(&cluster, client.create_topic("more", 2, 3, 2, LIMIT).await);
    let said = say(&cluster, "retire node-1 --yes").await;
    assert!(said.contains("Retired node-1"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_backup_uses_maintenance_and_is_refused_if_a_partition_has_escaped_it() {
    let cluster = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = cluster.unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    pass(&cluster, client.create_topic("more", 3, 3, 2, LIMIT).await);
    pass(
        &cluster,
        client.create_topic("single", 1, 1, 1, LIMIT).await,
    );
    until_says(&mut cluster, "reassign single 0 node-2 --wait", "done").await;

    until_says(&mut cluster, "maintenance node-3", "may be stopped").await;
    until_says(&mut cluster, "status", "maintenance node-3 --stop").await;
    let second = say(&cluster, "maintenance node-2 --timeout 1s").await;
    assert!(second.contains("would keep 1 of 2"), "{second}");
    until_says(&mut cluster, "maintenance node-2 --stop", "out of").await;
    let retire = say(&cluster, "retire node-2 --yes").await;
    assert!(retire.contains("maintenance node-3 --stop"), "{retire}");
    let create = "backup create backup --config node.yaml";
    cluster.stop(2, LIMIT).await.unwrap();
    offline(create, cluster.node(2).dir()).await;
    cluster.spawn(2).unwrap();
    cluster.wait_in_sync(LIMIT).await.unwrap();
    until_says(&mut cluster, "maintenance node-3 --stop", "out of").await;

    until_says(&mut cluster, "reassign single 0 node-3 --wait", "done").await;
    for node in [1, 0] {
        cluster.stop(node, LIMIT).await.unwrap();
        offline(create, cluster.node(node).dir()).await;
    }
    let backups = cluster.nodes().iter().map(|node| node.dir().join("backup"));
    let mut verify = Command::new(node_binary().await.unwrap());
    let output = verify
        .args(["backup", "verify"])
        .args(backups)
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(text.contains("to have all of single-0,"), "{text}");
    assert_eq!(output.status.code(), Some(3));
}

/// Waits until the balancer announces a repair in at most `most` seconds, and returns that time.
async fn until_repair_within(cluster: &mut ProcessCluster, most: u64) -> u64 {
    let announced = cluster.until("a repair is announced", LIMIT, async |cluster| {
        let text = say(cluster, "balancer").await;
        let rest = text.split_once("rebuilt in ").map(|(_, rest)| rest);
        let seconds = rest.and_then(|rest| rest.split_once(" s.")?.0.parse::<u64>().ok());
        seconds
            .filter(|left| *left <= most)
            .ok_or_else(|| Failure::new(text))
    });
    announced.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_new_controller_continues_the_repair_delay() {
    let cluster = ProcessCluster::start(ClusterOptions::with_long_timeouts(), LIMIT).await;
    let mut cluster = cluster.unwrap();
    let client = KafkaClient::new(cluster.bootstrap());
    pass(&cluster, client.create_topic("more", 1, 3, 2, LIMIT).await);
    say(&cluster, "defaults set balancer.repair.delay.ms=45s").await;
    cluster.kill(2).unwrap();
    let before = until_repair_within(&mut cluster, 38).await;
    let successor = 1 - cluster.controller(LIMIT).await.unwrap();
    let transfer = format!("cluster transfer {}", cluster.node(successor).name);
    until_says(&mut cluster, &transfer, "is the controller").await;
    assert!(until_repair_within(&mut cluster, 45).await <= before);
}
