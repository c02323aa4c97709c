//! Users, ACLs and quotas through `kill -9` and snapshots, on a node that has missed changes.

use std::time::Duration;

use rivven_cluster::transport::TransportRuntimes;
use rivven_coordinator::{ClusterCoordinator, CoordinatorPorts, SocketNetwork};
use rivven_harness::{Failure, wait};
use serde_json::Value;
use tokio::runtime::Handle;

use super::secure_cluster::{LIMIT, SecureCluster};
use super::secure_probe::{Answer, PASSWORD, Probe, TOPIC};

/// The node that is down during the changes.
const STALE: usize = 2;
const OTHERS: [usize; 2] = [0, 1];
/// The user with a quota, which a record of [`LARGE`] bytes exceeds for some seconds.
const SLOW: &str = "slow";
const LARGE: usize = 150_000;
/// Three times the longest backoff of a leader after a failed attempt to replicate.
const REPLICATION_RETRIES: Duration = Duration::from_secs(3);

fn probe(cluster: &SecureCluster, index: usize) -> Probe {
    Probe::new(&cluster.ca(), cluster.kafka(index), cluster.admin(index))
}

async fn first_answer(ask: impl AsyncFnMut() -> Result<Answer, Failure>) -> Answer {
    wait::until("the node answers", LIMIT, ask).await.unwrap()
}

/// The first answers that `user` gets on the Kafka port and on the admin port.
async fn first_answers(probe: &Probe, user: &str) -> [Answer; 2] {
    tokio::join!(
        first_answer(async || probe.produce(user, 1).await),
        first_answer(async || probe.status(user).await)
    )
    .into()
}

/// Starts the nodes, and checks that from its first answer on, each denies one user and does not
/// know the other. The stale node starts first, and so has only its outdated metadata for a while.
async fn restart_all(cluster: &mut SecureCluster, [denied, deleted]: [&str; 2]) {
    let probes = [0, 1, 2].map(|index| probe(cluster, index));
    let check = async |probe| {
        let answers = tokio::join!(first_answers(probe, denied), first_answers(probe, deleted));
        assert_eq!(answers, ([Answer::Denied; 2], [Answer::LoginRefused; 2]));
    };
    let start = async {
        cluster.spawn(STALE, &[]);
        let is_waiting = async || match probes[STALE].status(denied).await {
            Err(failure) if failure.to_string().contains("HTTP/1.1 503") => Ok(()),
            other => Err(Failure::new(format!("{other:?}"))),
        };
        let waiting = wait::until("the node waits for a quorum", LIMIT, is_waiting);
        waiting.await.unwrap();
        for index in OTHERS {
            cluster.spawn(index, &[]);
        }
    };
    tokio::join!(start, check(&probes[STALE]));
    for index in OTHERS {
        check(&probes[index]).await;
    }
    for probe in &probes {
        assert_eq!(probe.status(SLOW).await.unwrap(), Answer::Allowed);
        assert_eq!(probe.produce(SLOW, LARGE).await.unwrap(), Answer::Throttled);
    }
}

/// Kills the stale node, takes the access of both users away, and kills the other nodes.
async fn revoke_behind_its_back(cluster: &mut SecureCluster, [denied, deleted]: [&str; 2]) {
    let stale = probe(cluster, STALE);
    for user in [denied, deleted] {
        assert_eq!(first_answers(&stale, user).await, [Answer::Allowed; 2]);
    }
    cluster.kill(STALE);
    let node = format!("--bootstrap {}", cluster.kafka(OTHERS[0]));
    let everything = format!("--operation all --topic {TOPIC} --cluster");
    cluster.run(&format!(
        "acl add --deny --principal {denied} {everything} {node}"
    ));
    cluster.run(&format!("user delete {deleted} --yes {node}"));
    for index in OTHERS {
        cluster.kill(index);
    }
}

/// Runs a stopped node's coordinator in this process, with limits that snapshot and purge at once. No
/// configuration key does that: a node takes its first snapshot after 64 MiB of metadata changes.
async fn start_purging(cluster: &SecureCluster, index: usize) -> ClusterCoordinator {
    let name = format!("node-{}/node.yaml", index + 1);
    let text = cluster.read(&name);
    let (start, end) = (text.find("  listeners:"), text.find("  security:"));
    let (before, after) = (&text[..start.unwrap()], &text[end.unwrap()..]);
    let open = format!("{before}  client_addr: {}\n{after}", cluster.kafka(index));
    let mut options = rivven_node::config::parse(&open, &cluster.path(&name)).unwrap();
    let raft = &mut options.coordinator.raft;
    raft.snapshot_threshold = 1;
    (raft.election_timeout_min_ms, raft.election_timeout_max_ms) = (500, 1_000);
    raft.limits.snapshot_min_log_bytes = 0;
    raft.limits.logs_kept_behind_snapshot = 0;
    raft.limits.purge_batch_entries = 1;
    let runtimes = TransportRuntimes {
        control: Handle::current(),
        data: Handle::current(),
    };
    let listen = options.cluster_listen.to_string().parse().unwrap();
    let network = SocketNetwork::new(listen, options.security, runtimes);
    let ports = CoordinatorPorts::production(network, Handle::current(), Handle::current());
    let started = ClusterCoordinator::start(options.coordinator, ports).await;
    started.unwrap()
}

/// Leaves the other nodes with their users and ACLs only in a snapshot.
async fn purge_the_logs(cluster: &SecureCluster) -> Result<(), Failure> {
    let mut nodes = Vec::new();
    for index in OTHERS {
        nodes.push(start_purging(cluster, index).await);
    }
    let ends = nodes.iter().map(|node| node.raft_status().last_log);
    let end = ends.max().unwrap();
    for node in &nodes {
        let is_covered = async || match node.raft_status() {
            status if status.snapshot > end => Ok(()),
            status => Err(Failure::new(format!("{status:?}"))),
        };
        let covered = wait::until("a snapshot covers the log", LIMIT, is_covered);
        covered.await.unwrap();
    }
    // A leader puts off a purge until its attempt to send those entries to the stale node has
    // failed. Only a stopped node shows what it has purged, so there is nothing to poll.
    wait::pause(REPLICATION_RETRIES).await;
    for node in nodes {
        node.abandon().await;
    }
    for index in OTHERS {
        let line = format!("raft verify --json --data-dir node-{}/data", index + 1);
        let report: Value = serde_json::from_str(&cluster.run(&line)).unwrap();
        if report["purged"]["index"].as_u64() < end.map(|end| end.get()) {
            return Err(Failure::new(report.to_string()));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "runs in cargo xtask soak end-to-end"]
async fn a_restarted_node_never_serves_with_outdated_users_or_acls() {
    let (from_log, from_snapshot) = (["ann", "bob"], ["cyd", "dan"]);
    let mut cluster = SecureCluster::write(3);
    (0..3).for_each(|index| cluster.spawn(index, &[]));
    cluster.wait_ready().await;
    std::fs::write(cluster.path("password"), PASSWORD).unwrap();
    // The stale node takes these changes, and so has applied them when a command returns.
    let run = |line: &str| cluster.run(&format!("{line} --bootstrap {}", cluster.kafka(STALE)));
    run(&format!("topic create {TOPIC} --partitions 1"));
    for user in from_log.into_iter().chain(from_snapshot).chain([SLOW]) {
        run(&format!(
            "user create {user} --scram scram-sha-256 --new-password-file password"
        ));
    }
    run(&format!("acl add --principal * --producer --topic {TOPIC}"));
    run("acl add --principal * --admin-read");
    run(&format!("quota set --for-user {SLOW} --produce 10KB"));

    revoke_behind_its_back(&mut cluster, from_log).await;
    restart_all(&mut cluster, from_log).await;
    assert!(!cluster.log(STALE).contains("received a snapshot"));

    revoke_behind_its_back(&mut cluster, from_snapshot).await;
    let purge = async || purge_the_logs(&cluster).await;
    wait::until("the logs are purged", LIMIT, purge)
        .await
        .unwrap();
    restart_all(&mut cluster, from_snapshot).await;
    let log = cluster.log(STALE);
    assert!(log.contains("received a snapshot"), "{log}");
    let users: Value = serde_json::from_str(&cluster.run("user list --json")).unwrap();
    let names = users["users"]
        .as_array()
        .unwrap()
        .iter()
        .map(|user| &user["name"]);
    assert_eq!(names.collect::<Vec<_>>(), ["admin", "ann", "cyd", SLOW]);
}
