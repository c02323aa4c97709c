//! One node is restored from a backup, and the voters have changed since, or change meanwhile.

use std::path::Path;

use rivven_coordinator::RaftState;
use rivven_coordinator::restore::proceed_without;
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{NodeName, Vfs as _};

use super::restores::{DATA, any, create, marked};
use super::*;

fn name(n: usize) -> NodeName {
    NodeName::new(format!("node-{}", n + 1)).unwrap()
}

fn back_up(cluster: &SimCluster, n: usize) -> MemVfs {
    marked(cluster.nodes[n].disk.copy().restart_process())
}

async fn boot(cluster: &mut SimCluster, nodes: &[usize]) {
    for n in nodes {
        cluster.boot(*n).await.unwrap();
    }
}

async fn pass(cluster: &SimCluster, time: Duration) {
    cluster.wait(time, |_| false).await;
}

fn cut_link(cluster: &SimCluster, a: usize, b: usize) {
    let [a, b] = [a, b].map(|n| cluster.nodes[n].address);
    cluster.network.set_link(a, b, false);
    cluster.network.set_link(b, a, false);
}

async fn wait_for_voters(cluster: &SimCluster, voters: &[usize]) {
    let has_them = |cluster: &SimCluster| {
        let found = any(cluster).raft_status().voters;
        let votes = |n: &usize| found.iter().any(|voter| voter.name == name(*n));
        found.len() == voters.len() && voters.iter().all(votes)
    };
    assert!(cluster.wait(LIMIT * 4, has_them).await);
    // The group of the offsets follows the metadata group.
    pass(cluster, Duration::from_secs(5)).await;
}

/// A cluster of `running` nodes, which may grow to `all`. The first node is the only seed.
async fn growing(running: usize, all: u16) -> SimCluster {
    let mut cluster = SimCluster::start_and_join(1, all - 1, 1).await.unwrap();
    for n in 0..cluster.nodes.len() {
        cluster.kill(n);
        cluster.enlist(n);
    }
    boot(&mut cluster, &Vec::from_iter(0..running)).await;
    assert!(cluster.wait(LIMIT, all_active).await);
    cluster
}

async fn assert_all_have_the_late_topic(cluster: &SimCluster) {
    assert!(cluster.wait(LIMIT, all_active).await);
    for node in cluster.running() {
        let state = node.cluster_state();
        assert!(state.topics().any(|topic| topic.name.as_str() == "late"));
        assert!(node.watch_failure().borrow().is_none());
    }
}

/// The voters that the backup names are up, and both lack what the new voter has.
#[tokio::test(start_paused = true)]
async fn a_restored_node_votes_for_the_log_of_a_voter_that_its_backup_lacks() {
    let mut cluster = SimCluster::start_and_join(3, 1, 1).await.unwrap();
    assert!(cluster.wait(LIMIT, all_active).await);
    wait_for_voters(&cluster, &[0, 1, 2]).await;
    let backup = back_up(&cluster, 0);
    cluster.kill(2);
    pass(&cluster, Duration::from_secs(10)).await;
    let removal = any(&cluster).remove_node(name(2), false, LIMIT);
    removal.await.unwrap();
    wait_for_voters(&cluster, &[0, 1, 3]).await;
    cluster.enlist(2);
    boot(&mut cluster, &[2]).await;
    assert!(cluster.wait(LIMIT, all_active).await);

    for n in [2, 1] {
        cluster.kill(n);
        pass(&cluster, Duration::from_secs(10)).await;
    }
    create(&cluster, "late").await;
    cluster.kill(0);
    cluster.kill(3);
    cluster.nodes[0].disk = backup;
    boot(&mut cluster, &[0, 1, 2]).await;
    pass(&cluster, Duration::from_secs(4)).await;
    // Otherwise the new voter could win without the restored node.
    cut_link(&cluster, 1, 3);
    boot(&mut cluster, &[3]).await;
    pass(&cluster, Duration::from_secs(10)).await;
    cluster.network.restore_links();
    assert_all_have_the_late_topic(&cluster).await;
}

/// The restored node has no seeds, so it learns of the others only when they announce themselves.
#[tokio::test(start_paused = true)]
async fn a_backup_of_the_only_node_catches_up_with_the_voters_that_joined_later() {
    // The node also restarts at several moments of its restore.
    for millis in (0..2_500).step_by(500) {
        let mut cluster = growing(1, 3).await;
        let backup = back_up(&cluster, 0);
        boot(&mut cluster, &[1, 2]).await;
        wait_for_voters(&cluster, &[0, 1, 2]).await;
        create(&cluster, "late").await;

        cluster.kill(0);
        cluster.nodes[0].disk = backup;
        boot(&mut cluster, &[0]).await;
        pass(&cluster, Duration::from_millis(millis)).await;
        cluster.kill(0);
        boot(&mut cluster, &[0]).await;
        assert_all_have_the_late_topic(&cluster).await;
        assert!(any(&cluster).raft_status().term.get() < 1_000);

        // The restored node votes again.
        cluster.kill(1);
        pass(&cluster, Duration::from_secs(10)).await;
        create(&cluster, "later").await;
    }
}

/// Lets the cluster grow to four nodes. Then kills the first one, and waits until it has lost its vote.
async fn grow_and_demote(cluster: &mut SimCluster) {
    for n in cluster.running().count()..4 {
        boot(cluster, &[n]).await;
        assert!(cluster.wait(LIMIT, all_active).await);
        pass(cluster, Duration::from_secs(10)).await;
    }
    create(cluster, "late").await;
    cluster.kill(0);
    wait_for_voters(cluster, &[1, 2, 3]).await;
}

/// Nobody replicates the group of the offsets to a learner, so its old log stays.
#[tokio::test(start_paused = true)]
async fn a_former_only_voter_that_is_now_a_learner_never_leads_the_groups() {
    let mut cluster = growing(2, 4).await;
    wait_for_voters(&cluster, &[0]).await;
    let backup = back_up(&cluster, 0);
    grow_and_demote(&mut cluster).await;

    cluster.nodes[0].disk = backup;
    let groups = |cluster: &SimCluster| any(cluster).groups().raft_status();
    let leads = |cluster: &SimCluster| groups(cluster).state == RaftState::Leader;
    for _ in 0..2 {
        cluster.kill(0);
        boot(&mut cluster, &[0]).await;
        assert!(!cluster.wait(LIMIT / 3, leads).await);
        assert_all_have_the_late_topic(&cluster).await;
    }

    // As a voter, it gets the log and no longer needs the mark.
    cluster.kill(3);
    wait_for_voters(&cluster, &[0, 1, 2]).await;
    assert_eq!(groups(&cluster).voters.len(), 3);
    let mark = Path::new(DATA).join("RESTORE");
    assert!(!cluster.nodes[0].disk.exists(&mark).unwrap());
}

/// No voter announces itself to a learner, and this one has no seeds.
#[tokio::test(start_paused = true)]
async fn a_restored_node_does_not_go_on_alone_while_a_leader_calls_it() {
    let mut cluster = growing(1, 4).await;
    let backup = back_up(&cluster, 0);
    grow_and_demote(&mut cluster).await;
    cluster.nodes[0].disk = backup;
    boot(&mut cluster, &[0]).await;
    let leads = |cluster: &SimCluster| any(cluster).health().is_leader;
    assert!(!cluster.wait(LIMIT, leads).await);
}

/// Two former voters are a majority of the voters that their logs name.
#[tokio::test(start_paused = true)]
async fn former_voters_elect_no_second_leader_of_the_groups() {
    let mut cluster = SimCluster::start_and_join(3, 2, 1).await.unwrap();
    assert!(cluster.wait(LIMIT, all_active).await);
    wait_for_voters(&cluster, &[0, 1, 2]).await;
    let backup = back_up(&cluster, 1);
    let votes = |cluster: &SimCluster, n: usize| {
        let voters = any(cluster).groups().raft_status().voters;
        voters.iter().any(|voter| voter.name == name(n))
    };
    cluster.kill(2);
    assert!(cluster.wait(LIMIT * 4, |it| !votes(it, 2)).await);
    cluster.kill(1);
    wait_for_voters(&cluster, &[0, 3, 4]).await;

    // The one voter that could tell them is out of their reach.
    cut_link(&cluster, 0, 1);
    cut_link(&cluster, 0, 2);
    cluster.nodes[1].disk = backup;
    boot(&mut cluster, &[1, 2]).await;
    let leads = |cluster: &SimCluster| {
        let former = cluster.nodes[1..3].iter().flat_map(|it| &it.coordinator);
        former.into_iter().any(|it| it.groups().is_coordinator())
    };
    assert!(!cluster.wait(LIMIT, leads).await);
    cluster.network.restore_links();
    assert!(cluster.wait(LIMIT, all_active).await);
    cut_link(&cluster, 0, 1);
    cut_link(&cluster, 0, 2);
    assert!(!cluster.wait(LIMIT, leads).await);
}

#[tokio::test(start_paused = true)]
async fn the_restored_nodes_of_a_smaller_cluster_continue_from_a_later_node() {
    let mut cluster = growing(2, 3).await;
    let backups = [0, 1].map(|n| back_up(&cluster, n));
    boot(&mut cluster, &[2]).await;
    wait_for_voters(&cluster, &[0, 1, 2]).await;
    create(&cluster, "late").await;
    pass(&cluster, Duration::from_secs(1)).await;
    for (n, backup) in backups.into_iter().enumerate() {
        cluster.kill(n);
        cluster.nodes[n].disk = backup;
    }
    // The later node needs a while to get through.
    cut_link(&cluster, 0, 2);
    cut_link(&cluster, 1, 2);
    boot(&mut cluster, &[0, 1]).await;
    pass(&cluster, Duration::from_secs(3)).await;
    cluster.network.restore_links();
    assert_all_have_the_late_topic(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_restore_can_go_on_without_a_voter_that_is_lost_during_the_catch_up() {
    let mut cluster = SimCluster::start(3, 1).await.unwrap();
    assert!(cluster.wait(LIMIT, all_active).await);
    let backup = back_up(&cluster, 0);
    create(&cluster, "late").await;
    pass(&cluster, Duration::from_secs(1)).await;
    (0..3).for_each(|n| cluster.kill(n));
    cluster.nodes[0].disk = backup;
    // The others can elect a leader only with the vote of the restored node.
    cut_link(&cluster, 1, 2);
    boot(&mut cluster, &[0, 1, 2]).await;
    let term = any(&cluster).raft_status().term;
    let has_voted = |cluster: &SimCluster| any(cluster).raft_status().term > term;
    assert!(cluster.wait(LIMIT, has_voted).await);
    cluster.kill(2);
    assert!(!cluster.wait(LIMIT / 3, all_active).await);

    cluster.kill(0);
    proceed_without(&cluster.nodes[0].disk, DATA.as_ref(), &[name(2)]).unwrap();
    boot(&mut cluster, &[0]).await;
    assert_all_have_the_late_topic(&cluster).await;
}
