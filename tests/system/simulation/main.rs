//! Three whole nodes on a paused clock, with an in-memory network and disks: scenarios for every
//! injected interface, and a few random seeds. Simulated seconds cost real milliseconds.
#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod abandoned_histories;
mod addresses;
mod backups;
mod changed_voters;
mod clones;
mod deposed_leaders;
mod disks;
mod failed_syncs;
mod isolation;
mod jepsen;
mod latest_offsets;
mod lost_quorum;
mod restores;
mod slow_links;
mod timestamps;
mod topics;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use rivven_coordinator::{ClusterCoordinator, NewTopic};
use rivven_core_types::{
    BatchBuilder, FencedState, Offset, PartitionId, ProducerEpoch, ProducerId, RecordBatch,
};
use rivven_isr::{Acks, FetchPartition, Produce, ReadRequest};
use rivven_metadata::BrokerRecord;
use rivven_tests::sim::{SimCluster, SwarmOptions, Weather, run_swarm};

const LIMIT: Duration = Duration::from_secs(30);

fn all_active(cluster: &SimCluster) -> bool {
    cluster.running().all(|c| {
        let health = c.health();
        health.is_active && health.healthy_nodes == cluster.running().count()
    })
}

/// A batch of one idempotent record.
fn batch(sequence: i32, value: &str) -> RecordBatch {
    BatchBuilder::new(0)
        .producer(ProducerId::new(7_000), ProducerEpoch::new(0), sequence)
        .record(0, None, Some(value.as_bytes()))
        .build()
        .unwrap()
}

/// Writes one idempotent record, trying every running node until one acknowledges it. Returns its
/// offset.
async fn write(cluster: &SimCluster, partition: PartitionId, sequence: i32, value: &str) -> Offset {
    write_batch(cluster, partition, batch(sequence, value)).await
}

async fn write_batch(cluster: &SimCluster, partition: PartitionId, batch: RecordBatch) -> Offset {
    for _ in 0..2_000 {
        for node in cluster.running() {
            let Some(replication) = node.replication() else {
                continue;
            };
            let timeout = Duration::from_secs(1);
            let produce = Produce {
                partition,
                batch: batch.clone(),
                acks: Acks::All,
                timeout,
            };
            if let Ok(produced) = replication.produce(produce).await {
                return produced.base_offset;
            }
        }
        tokio::task::yield_now().await;
        // A client's retry backoff, in simulated time.
        cluster.wait(Duration::from_millis(10), |_| false).await;
    }
    panic!("{:?} was never acknowledged", batch.header());
}

/// Reads everything below the high watermark from the leader.
async fn read(cluster: &SimCluster, partition: PartitionId) -> Vec<String> {
    let mut values = Vec::new();
    let leader = cluster.running().find_map(|node| {
        let leader = node.cluster_state().partition(&partition)?.leader?;
        (node.session().local?.id == leader).then(|| node.replication())?
    });
    let leader = leader.expect("a leader is running");
    let mut offset = Offset::ZERO;
    loop {
        let fetch = ReadRequest::new(
            vec![FetchPartition {
                partition,
                offset,
                current_leader_epoch: None,
                max_bytes: 1 << 20,
            }],
            1 << 20,
        )
        .with_wait(1, Duration::from_millis(100));
        let fetched = leader.read_batches(&fetch, None).await.remove(0).unwrap();
        if fetched.bytes.is_empty() {
            return values;
        }
        for batch in rivven_core_types::split_batches(fetched.bytes).unwrap() {
            for record in batch.records() {
                values.push(String::from_utf8(record.unwrap().value.unwrap().to_vec()).unwrap());
            }
            offset = batch.header().end_offset().unwrap();
        }
    }
}

async fn formed(seed: u64) -> (SimCluster, Vec<PartitionId>) {
    with_topic(SimCluster::start(3, seed).await.unwrap()).await
}

async fn with_topic(cluster: SimCluster) -> (SimCluster, Vec<PartitionId>) {
    assert!(
        cluster.wait(LIMIT, all_active).await,
        "the nodes must form a cluster"
    );
    let topic = SimCluster::topic("smoke", 3).unwrap();
    let any = cluster.running().next().unwrap();
    let id = any
        .create_topic_with_configs(&topic, [].into(), Duration::from_secs(10))
        .await
        .unwrap();
    (
        cluster,
        (0..3).map(|index| PartitionId::new(id, index)).collect(),
    )
}

/// A firewall drops all datagrams, so the members probe each other over their connections.
#[tokio::test(start_paused = true)]
async fn without_a_single_datagram_no_running_member_is_taken_for_dead() {
    let (mut cluster, _) = formed(3).await;
    let firewall = Weather {
        lost_datagrams: 1_000,
        ..Weather::default()
    };
    cluster.network.set_weather(firewall);
    let accused = |cluster: &SimCluster| {
        let memberships = cluster.running().filter_map(ClusterCoordinator::membership);
        let mut views = memberships.map(|membership| membership.view());
        views.any(|view| view.live().count() < view.members.len())
    };
    let ten_seconds = Duration::from_secs(10);
    assert!(!cluster.wait(ten_seconds, accused).await, "false alarm");
    // A crashed member is still detected.
    cluster.kill(2);
    assert!(cluster.wait(ten_seconds, accused).await, "not noticed");
}

#[tokio::test(start_paused = true)]
async fn three_whole_nodes_survive_losing_their_controller_on_a_paused_clock() {
    let (mut cluster, partitions) = formed(1).await;
    let mut written: BTreeMap<PartitionId, Vec<String>> = BTreeMap::new();
    for (round, victim) in [None, Some(()), None].into_iter().enumerate() {
        for (n, partition) in partitions.iter().enumerate() {
            for i in 0..10 {
                let list = written.entry(*partition).or_default();
                let value = format!("{round}-{n}-{i}");
                let sequence = i32::try_from(list.len()).unwrap();
                write(&cluster, *partition, sequence, &value).await;
                list.push(value);
            }
        }
        if victim.is_some() {
            let controller = cluster.controller().expect("a controller");
            cluster.kill(controller);
            let elected = cluster.wait(LIMIT, |c| c.controller().is_some()).await;
            assert!(elected, "the survivors must elect a controller");
        }
    }
    for (partition, values) in &written {
        assert_eq!(
            read(&cluster, *partition).await,
            *values,
            "exactly once and in order"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn power_loss_of_every_node_loses_no_acknowledged_record() {
    let (mut cluster, partitions) = formed(2).await;
    let partition = partitions[0];
    for i in 0..20 {
        write(&cluster, partition, i, &format!("value-{i}")).await;
    }
    for n in 0..3 {
        cluster.lose_power(n);
    }
    for n in 0..3 {
        cluster.boot(n).await.unwrap();
    }
    assert!(
        cluster.wait(LIMIT, all_active).await,
        "the cluster must come back by itself"
    );
    write(&cluster, partition, 20, "value-20").await;
    let expected: Vec<_> = (0..=20).map(|i| format!("value-{i}")).collect();
    assert_eq!(read(&cluster, partition).await, expected);
    let hashes: Vec<_> = cluster.running().map(|c| c.metadata_hash()).collect();
    let agreed = cluster
        .wait(LIMIT, |c| {
            let mut all = c
                .running()
                .map(|c| (c.cluster_state().applied(), c.metadata_hash()));
            let first = all.next();
            all.all(|other| Some(other) == first)
        })
        .await;
    assert!(agreed, "the metadata of all nodes must agree: {hashes:?}");
}

#[tokio::test(start_paused = true)]
async fn partitions_that_were_never_written_are_led_as_soon_as_two_of_three_are_back() {
    let (mut cluster, partitions) = formed(5).await;
    write(&cluster, partitions[0], 0, "value").await;
    // A second start, too, must know what was written before the first.
    for _ in 0..2 {
        for n in 0..3 {
            cluster.lose_power(n);
        }
        cluster.boot(0).await.unwrap();
        cluster.boot(1).await.unwrap();
        let led = cluster
            .wait(LIMIT, |c| {
                let state = c.running().next().unwrap().cluster_state();
                let leader = |id| state.partition(id).and_then(|p| p.leader);
                all_active(c) && partitions.iter().all(|id| leader(id).is_some())
            })
            .await;
        assert!(led, "what was never written cannot have been lost");
        cluster.boot(2).await.unwrap();
        assert!(cluster.wait(LIMIT, all_active).await);
    }
    write(&cluster, partitions[1], 0, "first").await;
    assert_eq!(read(&cluster, partitions[1]).await, ["first"]);
    assert_eq!(read(&cluster, partitions[0]).await, ["value"]);
}

/// The voters of the consumer groups' Raft group follow those of the metadata group with a delay.
/// An operator may still stop the next node as soon as a removal has returned.
#[tokio::test(start_paused = true)]
async fn two_voters_removed_one_right_after_the_other_leave_the_consumer_groups_a_majority() {
    let mut cluster = SimCluster::start(5, 6).await.unwrap();
    // The voters of the consumer groups, once they have followed the metadata to three of the five.
    let voters = |cluster: &SimCluster| {
        let mut running = cluster.running();
        let coordinator = running.find(|node| node.groups().is_coordinator())?;
        let voters = coordinator.groups().raft_status().voters;
        (voters.len() == 3 && coordinator.raft_status().voters.len() == 3).then_some(voters)
    };
    let settled = |cluster: &SimCluster| all_active(cluster) && voters(cluster).is_some();
    assert!(cluster.wait(LIMIT, settled).await, "three of five vote");
    for voter in voters(&cluster).unwrap().into_iter().take(2) {
        let named = |node: &ClusterCoordinator| node.config().node.name == voter.name;
        let mut nodes = cluster.nodes.iter();
        let victim = nodes.position(|node| node.coordinator.as_ref().is_some_and(named));
        cluster.kill(victim.unwrap());
        let other = cluster.running().next().unwrap();
        other.remove_node(voter.name, false, LIMIT).await.unwrap();
    }
    let coordinated = |cluster: &SimCluster| {
        let mut running = cluster.running();
        running.any(|node| node.groups().is_coordinator())
    };
    assert!(
        cluster.wait(LIMIT, coordinated).await,
        "no node coordinates"
    );
}

/// If the removed node stopped while the other one is still a learner, no leader could ever be
/// elected.
#[tokio::test(start_paused = true)]
async fn a_removed_node_that_alone_votes_goes_only_once_another_does() {
    let cluster = SimCluster::start_and_join(1, 1, 14).await.unwrap();
    assert!(cluster.wait(LIMIT, all_active).await);
    let leads = |node: &&ClusterCoordinator| node.health().is_leader;
    let voter = cluster.running().find(leads).unwrap();
    let learner = cluster.running().find(|node| !leads(node)).unwrap();
    assert_eq!(voter.raft_status().voters.len(), 1);
    let [a, b] = [0, 1].map(|n| cluster.nodes[n].address);
    cluster.network.set_link(a, b, false);
    let name = voter.config().node.name.clone();
    let short = Duration::from_secs(1);
    drop(voter.remove_node(name, true, short).await);
    let is_removed = |record: &BrokerRecord| record.state == FencedState::Removed;
    assert!(voter.cluster_state().brokers().any(is_removed));
    let has_ended = |node: &ClusterCoordinator| node.watch_failure().borrow().is_some();
    assert!(!cluster.wait(LIMIT, |_| has_ended(voter)).await);
    cluster.network.restore_links();
    let handed_over = |_: &SimCluster| leads(&learner) && has_ended(voter);
    assert!(cluster.wait(LIMIT, handed_over).await);
}

/// Otherwise it would keep acknowledging heartbeats while the next coordinator expires those
/// members and reassigns their partitions.
#[tokio::test(start_paused = true)]
async fn a_group_coordinator_that_is_cut_off_answers_for_no_group_any_more() {
    let (cluster, _) = formed(8).await;
    let coordinators = |cluster: &SimCluster| {
        let coordinates = |n: &usize| {
            let node = cluster.nodes[*n].coordinator.as_ref();
            node.is_some_and(|node| node.groups().is_coordinator())
        };
        (0..3).filter(coordinates).collect::<Vec<_>>()
    };
    assert!(cluster.wait(LIMIT, |c| coordinators(c).len() == 1).await);
    let old = coordinators(&cluster)[0];
    let others = (0..3).filter(|n| *n != old);
    for other in others {
        let [here, there] = [old, other].map(|n| cluster.nodes[n].address);
        cluster.network.set_link(here, there, false);
    }
    let moved = |c: &SimCluster| !coordinators(c).contains(&old) && coordinators(c).len() == 1;
    let within = Duration::from_secs(10);
    assert!(
        cluster.wait(within, moved).await,
        "{:?}",
        coordinators(&cluster)
    );
    for (n, node) in cluster.running().enumerate() {
        assert_eq!(node.read_groups().await.is_ok(), n != old, "node {n}");
    }
    // Coordination also resumes after every node was isolated.
    cluster.network.restore_links();
    assert!(cluster.wait(LIMIT, |c| coordinators(c).len() == 1).await);
    let leader = coordinators(&cluster)[0];
    let others = (0..3).filter(|n| *n != leader);
    let others: Vec<_> = others.map(|n| cluster.nodes[n].address).collect();
    for other in &others {
        let here = cluster.nodes[leader].address;
        cluster.network.set_link(here, *other, false);
    }
    cluster.network.set_link(others[0], others[1], false);
    let no_coordinator = |c: &SimCluster| coordinators(c).is_empty();
    assert!(cluster.wait(within, no_coordinator).await);
    cluster.network.restore_links();
    assert!(cluster.wait(LIMIT, |c| coordinators(c).len() == 1).await);
}

/// openraft's leader does not step down. Its own broker's session must still expire, or it would
/// accept records for partitions that other nodes lead by then.
#[tokio::test(start_paused = true)]
async fn a_controller_that_is_cut_off_leads_no_partition_for_longer_than_a_session_lasts() {
    let (cluster, partitions) = formed(9).await;
    let controller = (0..3).find(|n| {
        let node = cluster.nodes[*n].coordinator.as_ref().unwrap();
        node.raft_status().state == rivven_raft_store::RaftState::Leader
    });
    let controller = controller.unwrap();
    let node = cluster.nodes[controller].coordinator.as_ref().unwrap();
    let own = node.session().local.unwrap().id;
    let state = node.cluster_state();
    let leads = |p: &&PartitionId| state.partition(p).unwrap().leader == Some(own);
    let led = *partitions.iter().find(leads).unwrap();
    let batch = BatchBuilder::new(0).record(0, None, Some(b"value"));
    let batch = batch.build().unwrap();
    let produce = || Produce {
        partition: led,
        batch: batch.clone(),
        acks: Acks::Leader,
        timeout: Duration::from_secs(1),
    };
    let replication = node.replication().unwrap();
    replication.produce(produce()).await.unwrap();
    for other in (0..3).filter(|n| *n != controller) {
        let [here, there] = [controller, other].map(|n| cluster.nodes[n].address);
        cluster.network.set_link(here, there, false);
    }
    // Half a session to notice that it has no quorum, plus the session that it held then.
    let session = node.config().session.timeout;
    cluster.wait(session * 2, |_| false).await;
    assert!(replication.produce(produce()).await.is_err());
    let elsewhere = |cluster: &SimCluster| {
        cluster.running().any(|n| {
            let leader = n.cluster_state().partition(&led).unwrap().leader;
            leader.is_some_and(|leader| leader != own)
        })
    };
    assert!(cluster.wait(LIMIT, elsewhere).await);
    cluster.network.restore_links();
    assert!(cluster.wait(LIMIT, all_active).await);
}

/// The controller refuses heartbeats while it has no quorum. If it fenced those brokers on
/// regaining it, every partition would lose its leader.
#[tokio::test(start_paused = true)]
async fn a_controller_that_finds_its_majority_again_fences_nobody_who_was_there() {
    let mut cluster = SimCluster::start(5, 10).await.unwrap();
    let votes = |node: &ClusterCoordinator| {
        let voters = node.raft_status().voters;
        voters.len() == 3 && voters.iter().any(|v| v.name == node.config().node.name)
    };
    let settled = |c: &SimCluster| all_active(c) && c.running().filter(|n| votes(n)).count() == 3;
    assert!(cluster.wait(LIMIT, settled).await, "three of five vote");
    let topic = SimCluster::topic("smoke", 10).unwrap();
    let any = cluster.running().next().unwrap();
    let id = any
        .create_topic_with_configs(&topic, [].into(), LIMIT)
        .await
        .unwrap();
    // Both other voters are down for three sessions. The remaining nodes keep running.
    let leads = |node: &ClusterCoordinator| {
        let state = node.raft_status().state;
        state == rivven_raft_store::RaftState::Leader
    };
    let falls = |n: &usize| {
        let node = cluster.nodes[*n].coordinator.as_ref().unwrap();
        votes(node) && !leads(node)
    };
    let fallen: Vec<usize> = (0..5).filter(falls).collect();
    fallen.iter().for_each(|n| cluster.kill(*n));
    let controller = |cluster: &SimCluster| {
        let controller = cluster.running().find(|node| leads(node)).unwrap();
        (controller.raft_status().term, controller.cluster_state())
    };
    let (term, before) = controller(&cluster);
    let running = cluster.running().map(|n| n.session().local.unwrap().id);
    let running: Vec<_> = running.collect();
    let session = cluster.running().next().unwrap().config().session.timeout;
    cluster.wait(session * 3, |_| false).await;
    for n in fallen {
        cluster.boot(n).await.unwrap();
    }
    assert!(cluster.wait(LIMIT, all_active).await);
    let (same_term, after) = controller(&cluster);
    assert_eq!(same_term, term, "the same controller");
    let mut led = 0;
    for old in before.partitions_of_topic(id) {
        if old.leader.is_some_and(|leader| running.contains(&leader)) {
            led += 1;
            assert_eq!(
                after.partition(&old.id).unwrap().leader_epoch,
                old.leader_epoch
            );
        }
    }
    assert!(led > 0);
}

/// A switch fails for a while, so each node considers all others dead, even once the links are
/// back. SWIM revives them one by one: of six, some are still dead when a majority is back. The
/// controller must not fence brokers on that evidence.
#[tokio::test(start_paused = true)]
async fn nobody_is_fenced_because_all_links_were_gone_for_a_while() {
    for seed in [1, 2, 3, 9] {
        let six = SimCluster::start_and_join(3, 3, seed).await.unwrap();
        let (cluster, partitions) = with_topic(six).await;
        let epochs = || {
            let state = cluster.running().next().unwrap().cluster_state();
            let leader_epoch = |p: &PartitionId| state.partition(p).unwrap().leader_epoch;
            partitions.iter().map(leader_epoch).collect::<Vec<_>>()
        };
        let before = epochs();
        let addresses: Vec<_> = cluster.nodes.iter().map(|n| n.address).collect();
        for (n, a) in addresses.iter().enumerate() {
            for b in &addresses[n + 1..] {
                cluster.network.set_link(*a, *b, false);
            }
        }
        cluster.wait(Duration::from_secs(20), |_| false).await;
        assert!(cluster.running().all(|n| !n.health().has_controller));
        cluster.network.restore_links();
        cluster.wait(Duration::from_secs(20), |_| false).await;
        assert!(all_active(&cluster));
        assert_eq!(epochs(), before);
    }
}

/// A machine that was frozen finds all timers due at once.
#[tokio::test(start_paused = true)]
async fn a_single_node_that_was_paused_does_not_fence_itself() {
    let cluster = SimCluster::start(1, 13).await.unwrap();
    assert!(cluster.wait(LIMIT, all_active).await);
    let topic = NewTopic {
        replication_factor: Some(1),
        min_isr: Some(1),
        ..SimCluster::topic("smoke", 1).unwrap()
    };
    let node = cluster.running().next().unwrap();
    let id = node
        .create_topic_with_configs(&topic, [].into(), LIMIT)
        .await
        .unwrap();
    let partition = PartitionId::new(id, 0);
    let epoch = || {
        let state = node.cluster_state();
        state.partition(&partition).unwrap().leader_epoch
    };
    let before = epoch();
    for _ in 0..20 {
        tokio::time::advance(Duration::from_secs(10)).await;
        cluster.wait(Duration::from_millis(700), |_| false).await;
    }
    assert_eq!(epoch(), before);
}

/// The seeds that always run. Each has its own mix of faults.
const SWARM_SEEDS: std::ops::Range<u64> = 1..16;

#[test]
#[ignore = "runs in cargo xtask soak end-to-end"]
fn no_seed_of_the_swarm_breaks_an_invariant() {
    let options = SwarmOptions {
        seconds: 10,
        ..SwarmOptions::default()
    };
    let (mut acked, mut faults, mut leader_changes, mut disturbed) = (0, 0, 0, 0);
    for seed in SWARM_SEEDS {
        let report = run_swarm(seed, &options).unwrap();
        assert_eq!(
            report.violation, None,
            "seed {seed}: see `sim --replay {seed} --secs 10 --plain`"
        );
        assert!(report.acked > 0, "seed {seed} has written nothing");
        acked += report.acked;
        faults += report.faults();
        leader_changes += report.leader_changes;
        disturbed += report.disturbed;
    }
    // Runs in which nothing happens prove nothing.
    assert!(acked > 2_000, "{acked} records acknowledged");
    assert!(faults > 100, "{faults} faults");
    assert!(leader_changes > 50, "{leader_changes} leader changes");
    assert!(disturbed > 1_000, "{disturbed} messages disturbed");
}
