//! Nodes that come back on other addresses.

use rivven_core_types::Address;

use super::backups::Fixture;
use super::*;

#[tokio::test(start_paused = true)]
async fn nodes_on_new_addresses_or_on_each_others_are_healthy_within_five_seconds() {
    let mut fixture = Fixture::new(3, 3, 2).await;
    let controller = fixture.cluster.controller().unwrap();
    for (nodes, swaps) in [
        (vec![controller], false),
        (vec![0, 1, 2], false),
        (vec![0, 1], true),
        (vec![0, 1, 2], true),
    ] {
        let cluster = &mut fixture.cluster;
        let mut addresses = Vec::new();
        for &n in &nodes {
            cluster.kill(n);
            let old = cluster.nodes[n].address;
            addresses.push(if swaps { old } else { cluster.new_address() });
        }
        addresses.rotate_left(1);
        for (&n, address) in nodes.iter().zip(addresses) {
            cluster.move_node(n, address);
        }
        for &n in &nodes {
            cluster.boot(n).await.unwrap();
        }
        let is_healthy = cluster.wait(Duration::from_secs(5), all_active).await;
        assert!(is_healthy, "{nodes:?}, swapped: {swaps}");
        fixture.assert_nothing_lost().await;
        let state = fixture.cluster.running().next().unwrap().cluster_state();
        for node in &fixture.cluster.nodes {
            let name = &node.coordinator.as_ref().unwrap().config().node.name;
            let registered = &state.broker_by_name(name).unwrap().info.cluster_addr;
            assert_eq!(*registered, Address::from(node.address));
        }
    }
}

/// The only seed is a follower. The leader and the learners know only each other's old addresses.
#[tokio::test(start_paused = true)]
async fn moved_learners_meet_a_moved_leader_that_is_no_seed() {
    let mut cluster = SimCluster::start_and_join(1, 4, 1).await.unwrap();
    let seed = |cluster: &SimCluster| cluster.nodes[0].coordinator.clone().unwrap();
    let is_settled = |cluster: &SimCluster| {
        all_active(cluster) && cluster.running().all(|n| n.raft_status().voters.len() == 3)
    };
    assert!(cluster.wait(LIMIT, is_settled).await);
    let is_voter = |n: &usize| {
        let node = cluster.nodes[*n].coordinator.as_ref().unwrap();
        let voters = node.raft_status().voters;
        voters.iter().any(|v| v.name == node.config().node.name)
    };
    let (voters, learners): (Vec<usize>, Vec<usize>) = (0..5).partition(is_voter);
    for n in 0..5 {
        cluster.kill(n);
        let address = cluster.new_address();
        cluster.move_node(n, address);
    }
    for &n in &voters {
        cluster.boot(n).await.unwrap();
    }
    assert!(cluster.wait(LIMIT, all_active).await);
    if cluster.controller() == Some(0) {
        let successor = cluster.nodes[voters[1]].coordinator.clone().unwrap();
        let name = &successor.config().node.name;
        seed(&cluster).transfer_controller(name).await.unwrap();
    }
    for &n in &learners {
        cluster.boot(n).await.unwrap();
    }
    assert!(cluster.wait(Duration::from_secs(10), all_active).await);
    assert_ne!(cluster.controller(), Some(0));
}

/// The copy asks its only seed for the voters before that has heard of their new addresses.
#[tokio::test(start_paused = true)]
async fn a_copy_without_a_raft_log_finds_voters_that_come_back_elsewhere() {
    let mut cluster = SimCluster::start_and_join(1, 3, 1).await.unwrap();
    let early = cluster.nodes[3].disk.copy().restart_process();
    assert!(cluster.wait(LIMIT, all_active).await);
    let seed = cluster.nodes[0].coordinator.clone().unwrap();
    let has_three_voters = |_: &SimCluster| seed.raft_status().voters.len() == 3;
    assert!(cluster.wait(LIMIT, has_three_voters).await);
    cluster.wait(Duration::from_secs(3), |_| false).await;
    for n in 0..4 {
        cluster.kill(n);
        let address = cluster.new_address();
        cluster.move_node(n, address);
    }
    cluster.nodes[3].disk = early;
    for n in [0, 3] {
        cluster.boot(n).await.unwrap();
    }
    cluster.wait(Duration::from_secs(3), |_| false).await;
    for n in [1, 2] {
        cluster.boot(n).await.unwrap();
    }
    assert!(cluster.wait(LIMIT, all_active).await);
}

/// The first seed that responds knows only the old addresses of the others, and then moves again.
#[tokio::test(start_paused = true)]
async fn a_node_without_a_raft_log_asks_the_seeds_that_respond_later() {
    let mut cluster = SimCluster::start_and_join(3, 1, 1).await.unwrap();
    let early = cluster.nodes[3].disk.copy().restart_process();
    assert!(cluster.wait(LIMIT, all_active).await);
    cluster.wait(Duration::from_secs(3), |_| false).await;
    cluster.kill(3);
    cluster.nodes[3].disk = early;
    for (moved, started) in [(0..3, vec![0, 3]), (0..1, vec![0, 1, 2])] {
        for n in moved {
            cluster.kill(n);
            let address = cluster.new_address();
            cluster.move_node(n, address);
        }
        for n in started {
            cluster.boot(n).await.unwrap();
        }
        cluster.wait(Duration::from_secs(3), |_| false).await;
    }
    assert!(cluster.wait(LIMIT, all_active).await);
}
