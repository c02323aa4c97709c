//! Failover after a stalled disk, a panic of the Raft core or the exit of the leader's process.

use super::*;

/// A leader with a stalled disk still sends heartbeats, so no follower would start an election.
#[tokio::test(start_paused = true)]
async fn a_leader_whose_disk_stalls_hands_over_within_two_seconds_and_loses_nothing() {
    const STALL: std::time::Duration = std::time::Duration::from_secs(20);
    let mut cluster = Cluster::form(|_, _| {}).await;
    let stalled = cluster.leader(None).await;
    cluster.write(&stalled, 20).await;
    cluster.nodes[&stalled].scope.set_sync_delay(STALL);
    let handle = cluster.nodes[&stalled].handle();
    let command = KvCommand::put("while it hangs", "v").encode().unwrap();
    let started = tokio::time::Instant::now();
    let pending = tokio::spawn(handle.propose(RaftGroupId::METADATA, command, DEADLINE));
    let next = cluster.leader(Some(&stalled)).await;
    cluster.write(&next, 1).await;
    let took = started.elapsed();
    assert!(took < std::time::Duration::from_secs(2), "{took:?}");
    cluster.nodes[&stalled]
        .scope
        .set_sync_delay(std::time::Duration::ZERO);
    drop(pending.await);
    cluster.write(&next, 5).await;
    cluster.check().await;
    assert_eq!(cluster.acked.len(), 26);
}

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn a_planted_ack_of_a_core_that_has_panicked_loses_a_write() {
    let _planted = plant("raft-store.dead-core-acknowledges").unwrap();
    let lost = panics_of_leaders_before_they_have_replicated_cost_no_acknowledged_write;
    std::panic::catch_unwind(lost).unwrap_err();
}

#[test]
#[ignore = "runs in cargo xtask soak planted"]
fn a_planted_supervisor_that_trusts_the_running_state_leaves_the_node_without_a_core() {
    let _planted = plant("raft-store.core-death-not-noticed").unwrap();
    let dead = panics_of_leaders_before_they_have_replicated_cost_no_acknowledged_write;
    std::panic::catch_unwind(dead).unwrap_err();
}

/// A bug in openraft can panic the core of a busy leader, as its issue 2116 did.
/// Each panic must cost less than a second and no acknowledged write.
#[tokio::test(start_paused = true)]
async fn ticket_2116_twenty_panics_of_leaders_under_load_cost_less_than_a_second_each_and_no_write()
{
    twenty_panics(async |core| core.store.log.panic_at_next_commit()).await;
}

#[tokio::test(start_paused = true)]
async fn panics_of_leaders_before_they_have_replicated_cost_no_acknowledged_write() {
    twenty_panics(async |core| drop(core.raft.external_request(|_| panic!("injected")).await))
        .await;
}

async fn twenty_panics(inject: impl AsyncFn(&crate::consensus::instance::Instance)) {
    const ROUNDS: u32 = 20;
    let mut cluster = Cluster::form(|config, options| {
        config.snapshot_threshold = 20;
        options.limits.snapshot_min_log_bytes = 0;
        options.limits.logs_kept_behind_snapshot = 5;
        options.limits.purge_batch_entries = 1;
        options.limits.max_restarts_per_minute = ROUNDS;
    })
    .await;
    for round in 0..ROUNDS {
        let leader = cluster.leader(None).await;
        cluster.write(&leader, 25).await;
        let handle = cluster.nodes[&leader].handle();
        let shared = cluster.nodes[&leader].node.shared_for_tests();
        let instance = shared.instance.load_full().unwrap();
        let load = (0..50u32).map(|n| {
            let key = (1_000_000 + round * 50 + n).to_le_bytes().to_vec();
            let command = KvCommand::put(key, n.to_le_bytes().to_vec());
            handle.propose(RaftGroupId::METADATA, command.encode().unwrap(), DEADLINE)
        });
        let started = tokio::time::Instant::now();
        let panic = inject(&instance);
        let (outcomes, ()) = tokio::join!(futures_util::future::join_all(load), panic);
        drop(instance);
        for (n, outcome) in (0..50u32).zip(outcomes) {
            if outcome.is_ok() {
                cluster.acked.insert(1_000_000 + round * 50 + n, n);
            }
        }
        let leader = cluster.leader(None).await;
        cluster.write(&leader, 1).await;
        let took = started.elapsed();
        assert!(
            took < std::time::Duration::from_secs(1),
            "round {round}: {took:?}"
        );
    }
    cluster.check().await;
    let restarts: u64 = cluster
        .nodes
        .values()
        .map(|n| n.handle().status().restarts)
        .sum();
    assert_eq!(restarts, u64::from(ROUNDS));
}

/// The election timeouts alone would take 450 ms at least.
#[tokio::test(start_paused = true)]
async fn when_the_leaders_process_ends_another_leads_as_soon_as_its_lease_is_over() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    for _ in 0..5 {
        let leader = cluster.leader(None).await;
        cluster.write(&leader, 5).await;
        let started = tokio::time::Instant::now();
        cluster.kill(&leader);
        let next = cluster.leader(Some(&leader)).await;
        cluster.write(&next, 1).await;
        let took = started.elapsed();
        assert!(took.as_millis() < 400, "{took:?}");
        cluster.restart_killed(&leader).await;
        cluster.check().await;
    }
}

/// A broken connection does not depose a leader whose lease holds.
#[tokio::test(start_paused = true)]
async fn a_leader_that_lives_goes_on_however_often_connections_to_it_break() {
    let mut cluster = Cluster::form(|_, _| {}).await;
    let leader = cluster.leader(None).await;
    let term = cluster.nodes[&leader].handle().status().term;
    cluster.net.lose_watches.store(true, Ordering::Relaxed);
    for _ in 0..20 {
        cluster.write(&leader, 1).await;
        // sleep-ok: on a paused clock, to let elections happen.
        tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    }
    assert_eq!(cluster.acked.len(), 20);
    for node in cluster.nodes.values() {
        assert_eq!(node.handle().status().term, term, "{}", node.name);
    }
    cluster.check().await;
}
