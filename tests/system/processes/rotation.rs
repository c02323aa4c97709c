//! The secret of a running cluster is rotated. No process restarts, no member is declared dead, and
//! afterwards the old secret is refused.

use std::time::Duration;

use rivven_tests::process::{ClusterOptions, ProcessCluster};
use rivven_tests::{Failure, http};

use super::{LIMIT, pass, wait_for_log};

const NEW: &str = "the secret that comes after it";

const RELOADS: &str = "rivven_secret_reloads_total{outcome=\"ok\"}";

/// The value of one of a node's metrics.
async fn metric(cluster: &ProcessCluster, node: usize, name: &str) -> Result<f64, Failure> {
    let response = http::get(cluster.node(node).ports.admin, "/metrics").await?;
    let mut lines = response.body.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.ok_or_else(|| Failure::new(format!("no {name}")))
}

/// Gives every node these secrets, and waits until each has loaded them and knows that all members
/// have.
async fn give_all(cluster: &mut ProcessCluster, secret: &str, previous: &str, times: u32) {
    for node in 0..3 {
        cluster.node(node).set_secrets(secret, previous).unwrap();
    }
    let what = format!("all nodes use their files for the {times}. time");
    let used = cluster.until(&what, LIMIT, async |cluster| {
        for node in 0..3 {
            let reloads = metric(cluster, node, RELOADS);
            let lacking = metric(cluster, node, "rivven_swim_members_without_primary_key");
            let (reloads, lacking) = (reloads.await?, lacking.await?);
            if reloads < f64::from(times) || lacking > 0.0 {
                let text = format!("node {node}: {reloads} reloads, {lacking} without the key");
                return Err(Failure::new(text));
            }
        }
        Ok(())
    });
    used.await.unwrap();
}

/// Offers a node new secrets until it takes one. One in 255 has the same key id as the old one, and is refused.
async fn choose_secret(cluster: &mut ProcessCluster, previous: &str) -> String {
    let mut secret = NEW.to_owned();
    loop {
        let from = cluster.node(0).log().len();
        cluster.node(0).set_secrets(&secret, previous).unwrap();
        let is_taken = cluster.until("the node has read the secret", LIMIT, async |cluster| {
            if cluster.node(0).log()[from..].contains("generate another secret") {
                return Ok(false);
            }
            if metric(cluster, 0, RELOADS).await? > 0.0 {
                return Ok(true);
            }
            Err(Failure::new("it has not reloaded"))
        });
        if is_taken.await.unwrap() {
            return secret;
        }
        secret.push('!');
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secret_is_rotated_on_running_nodes_without_a_flap() {
    // Nodes only stop cleanly here. With a suspicion timeout longer than any stall of a busy
    // machine, a death is a real flap.
    let with_long_timeouts = ClusterOptions::with_long_timeouts();
    let options = ClusterOptions {
        extra: with_long_timeouts
            .extra
            .replace("multiplier: 10", "multiplier: 60"),
        ..with_long_timeouts
    };
    let cluster = ProcessCluster::start(options.clone(), LIMIT).await;
    let mut cluster = cluster.unwrap_or_else(|failure| panic!("{failure}"));
    let processes: Vec<_> = (0..3).map(|node| cluster.node(node).pid()).collect();

    // An invalid secret is refused and changes nothing.
    let from = cluster.node(0).log().len();
    cluster.node(0).set_secrets("short", "").unwrap();
    wait_for_log(&cluster, 0, from, &["not used", "has 5"]).await;

    let new = choose_secret(&mut cluster, &options.secret).await;
    give_all(&mut cluster, &new, &options.secret, 1).await;
    give_all(&mut cluster, &new, "", 2).await;

    // A restarted node and its new connections use only the new secret.
    cluster.stop(2, Duration::from_secs(20)).await.unwrap();
    let from = cluster.node(0).log().len();
    cluster.spawn(2).unwrap();
    cluster.wait_ready(LIMIT).await.unwrap();
    assert!(!cluster.node(0).log()[from..].contains("refused"));
    for (node, process) in processes.iter().enumerate().take(2) {
        assert_eq!(
            cluster.node(node).pid(),
            *process,
            "the process must not restart"
        );
        let log = cluster.node(node).log();
        let deaths = log.lines().filter(|line| line.contains("state=dead"));
        assert_eq!(deaths.count(), 0, "{log}");
    }

    // A node that has only the old secret is refused.
    cluster.stop(2, Duration::from_secs(20)).await.unwrap();
    let from = cluster.node(2).log().len();
    cluster.node(2).set_secret(&options.secret).unwrap();
    cluster.spawn(2).unwrap();
    wait_for_log(&cluster, 2, from, &["secret"]).await;
    assert!(cluster.node(2).ready().await.is_err());
    cluster.stop(2, Duration::from_secs(20)).await.unwrap();
    for node in 0..2 {
        let stopped = cluster.stop(node, Duration::from_secs(20)).await;
        pass(&cluster, stopped);
    }
    cluster.check_no_panic().unwrap();
}
