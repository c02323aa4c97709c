//! The whole cluster loses power, is restored from backups, or loses its quorum.

use rivven_core_types::Durability;
use rivven_core_types::test_util::MemVfs;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_power_loss_of_all_nodes_keeps_output_and_offsets_together_on_a_replicated_topic() {
    for (seed, protocol) in (7..).zip(PROTOCOLS) {
        let mut fixture = Fixture::empty(seed, &[("durability", "replicated")]).await;
        let state = fixture.node(0).cluster_state();
        assert!(
            state
                .partitions()
                .all(|p| p.durability == Durability::Replicated)
        );
        let mut writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
        let mut open = Writer::init(&fixture, "open", protocol, NEVER).await;
        writer.transact(&fixture, "aborted", Outcome::Abort).await;
        open.write(&fixture, "open").await;
        writer
            .transact(&fixture, "committed", Outcome::Commit)
            .await;
        (0..3).for_each(|n| fixture.cluster.lose_power(n));
        for n in 0..3 {
            fixture.cluster.boot(n).await.unwrap();
        }
        fixture.wait_healthy().await;
        open.end(&fixture, Outcome::Commit).await.unwrap();
        fixture.assert_committed(&["open", "committed"]).await;
        assert_eq!(fixture.committed_offset().await.unwrap(), "committed");
    }
}

/// Asserts that the id `writer` commits again, after the first transaction and whatever survived.
async fn assert_works_again(fixture: &Fixture, protocol: Protocol) {
    let mut writer = Writer::init(fixture, "writer", protocol, NEVER).await;
    writer.transact(fixture, "aborted", Outcome::Abort).await;
    writer.transact(fixture, "after", Outcome::Commit).await;
    for partition in &fixture.partitions {
        let mut values = fixture.committed(*partition).await;
        values.retain(|value| value != "may be lost");
        assert_eq!(values, ["before", "after"]);
    }
    assert_eq!(fixture.committed_offset().await.unwrap(), "after");
}

#[tokio::test(start_paused = true)]
async fn nothing_hangs_after_all_nodes_are_restored_from_backups_of_different_ages() {
    for (protocol, order) in PROTOCOLS.into_iter().zip([[0, 1, 2], [2, 1, 0]]) {
        let mut fixture = Fixture::empty(9, &[]).await;
        let mut writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
        writer.transact(&fixture, "before", Outcome::Commit).await;
        let mut backups = Vec::new();
        for n in order {
            let id = format!("gone-{n}");
            let mut gone = Writer::init(&fixture, &id, protocol, Duration::from_secs(8)).await;
            gone.write(&fixture, "abandoned").await;
            writer.write(&fixture, "may be lost").await;
            backups.push((n, fixture.back_up(n)));
            writer.end(&fixture, Outcome::Commit).await.unwrap();
            writer.transact(&fixture, "aborted", Outcome::Abort).await;
            fixture.pass(3).await;
        }
        fixture.kill_all();
        for (n, backup) in backups {
            fixture.restore(n, backup).await;
        }
        fixture.wait_healthy().await;
        assert_works_again(&fixture, protocol).await;
    }
}

/// The survivor's Raft log is older than its partitions, as a lagging voter's is. They hold higher
/// epochs than the coordinator knows, and a transaction that it has never heard of.
#[tokio::test(start_paused = true)]
async fn nothing_hangs_after_a_quorum_is_recovered_from_a_node_that_missed_decisions() {
    for protocol in PROTOCOLS {
        let mut fixture = Fixture::empty(10, &[]).await;
        let mut writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
        writer.transact(&fixture, "before", Outcome::Commit).await;
        writer.write(&fixture, "may be lost").await;
        let older = fixture.back_up(0);
        writer.end(&fixture, Outcome::Commit).await.unwrap();
        for _ in 0..4 {
            writer = Writer::init(&fixture, "writer", protocol, NEVER).await;
            writer
                .transact(&fixture, "may be lost", Outcome::Commit)
                .await;
        }
        writer.write(&fixture, "open").await;
        let mut orphan = Writer::init(&fixture, "orphan", protocol, NEVER).await;
        orphan.write(&fixture, "orphan").await;
        fixture.kill_all();
        let disk = &fixture.cluster.nodes[0].disk;
        disk.restore_directory("/data/raft".as_ref(), &older);
        fixture.plan(0, &[]).apply(false).unwrap();
        fixture.cluster.boot(0).await.unwrap();
        fixture.wait_led(0).await;
        fixture.replace(0, &[1, 2]).await;
        fixture.wait_healthy().await;
        let forgotten = orphan.end(&fixture, Outcome::Commit).await;
        assert_eq!(forgotten, Err(TransactionError::UnknownProducer));
        writer.end(&fixture, Outcome::Commit).await.unwrap_err();
        assert_works_again(&fixture, protocol).await;
    }
}

/// Recovers the quorum from node `n`, after one of its directories has gone back to `older`.
async fn recover_with_older(fixture: &mut Fixture, n: usize, directory: &str, older: &MemVfs) {
    fixture.kill_all();
    let disk = &fixture.cluster.nodes[n].disk;
    disk.restore_directory(directory.as_ref(), older);
    fixture.plan(n, &[]).apply(false).unwrap();
    fixture.cluster.boot(n).await.unwrap();
    fixture.wait_led(n).await;
    fixture.replace(n, &[(n + 1) % 3, (n + 2) % 3]).await;
    fixture.wait_healthy().await;
}

fn assert_marker_is_pending(fixture: &Fixture, coordinator: usize) {
    let state = fixture.node(coordinator).transactions().applied_state();
    assert_eq!(state.get("writer").unwrap().decided.len(), 1);
}

/// The marker has the epoch after that of the aborted records, as their V2 commit would.
#[tokio::test(start_paused = true)]
async fn the_commit_of_the_next_producer_takes_over_no_records_whose_abort_marker_is_lost() {
    let mut fixture = Fixture::empty(11, &[]).await;
    let n = fixture.coordinator().unwrap();
    let mut writer = Writer::init(&fixture, "writer", Protocol::V1, NEVER).await;
    writer.transact(&fixture, "before", Outcome::Commit).await;
    writer.write(&fixture, "aborted").await;
    let older = fixture.back_up(n);
    writer.end(&fixture, Outcome::Abort).await.unwrap();
    let mut next = Writer::init(&fixture, "writer", Protocol::V1, NEVER).await;
    next.transact(&fixture, "lost", Outcome::Commit).await;
    assert_marker_is_pending(&fixture, n);
    recover_with_older(&mut fixture, n, "/data/logs", &older).await;
    fixture.assert_committed(&["before"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_repeated_commit_ends_no_later_transaction_in_a_log_that_has_forgotten_the_first() {
    let mut fixture = Fixture::empty(12, &[]).await;
    let n = fixture.coordinator().unwrap();
    let mut writer = Writer::init(&fixture, "writer", Protocol::V1, NEVER).await;
    writer.transact(&fixture, "deleted", Outcome::Commit).await;
    assert_marker_is_pending(&fixture, n);
    let older = fixture.back_up(n);
    fixture.assert_committed(&["deleted"]).await;
    for partition in &fixture.partitions {
        let leader = fixture.node(fixture.leader(*partition).unwrap());
        let replication = leader.replication().unwrap();
        let deleted = replication.delete_records(*partition, None, LIMIT);
        deleted.await.unwrap();
    }
    // An empty log forgets its producers when it is opened.
    fixture.pass(12).await;
    fixture.kill_all();
    for n in 0..3 {
        fixture.cluster.boot(n).await.unwrap();
    }
    fixture.wait_healthy().await;
    for partition in &fixture.partitions {
        let leader = fixture.node(fixture.leader(*partition).unwrap());
        let replication = leader.replication().unwrap();
        assert_eq!(replication.active_producers(*partition).await, Ok(vec![]));
    }
    writer.write(&fixture, "never committed").await;
    recover_with_older(&mut fixture, n, "/data/raft", &older).await;
    fixture.assert_committed(&[]).await;
}

/// No earlier marker in its leader epoch shows which transaction is open, so only its anchor does.
#[tokio::test(start_paused = true)]
async fn a_pending_commit_survives_a_recovery_although_the_leaders_had_changed() {
    for begins_earlier in [false, true] {
        let mut fixture = Fixture::empty(13, &[]).await;
        let mut writer = Writer::init(&fixture, "writer", Protocol::V1, NEVER).await;
        let mut expected = Vec::new();
        if begins_earlier {
            writer.write(&fixture, "earlier").await;
            expected.push("earlier");
        }
        fixture.kill_all();
        for n in 0..3 {
            fixture.cluster.boot(n).await.unwrap();
        }
        fixture.wait_healthy().await;
        writer.write(&fixture, "later").await;
        expected.push("later");
        let n = fixture.coordinator().unwrap();
        let without_marker = fixture.back_up(n);
        writer.end(&fixture, Outcome::Commit).await.unwrap();
        assert_marker_is_pending(&fixture, n);
        recover_with_older(&mut fixture, n, "/data/logs", &without_marker).await;
        fixture.assert_committed(&expected).await;
    }
}
