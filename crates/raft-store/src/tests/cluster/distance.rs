//! Groups whose round trip exceeds the heartbeat interval.

use std::time::Duration;

use tokio::time::Instant;

use super::*;
use crate::Member;
use crate::tests::support::Distance;

type Edit = fn(&mut RaftNodeConfig, &mut RaftNodeOptions);

fn apart(round_trip_ms: u64, jitter_ms: u64) -> Distance {
    Distance {
        round_trip_ms,
        jitter_ms,
        ..Distance::default()
    }
}

fn with_early_snapshots(config: &mut RaftNodeConfig, options: &mut RaftNodeOptions) {
    config.snapshot_threshold = 10;
    options.limits.logs_kept_behind_snapshot = 2;
    options.limits.purge_batch_entries = 1;
    options.limits.snapshot_chunk_bytes = 200;
}

impl Cluster {
    fn term(&self, node: &NodeName) -> u64 {
        self.nodes[node].handle().status().term.get()
    }

    /// Writes through `leader`, and requires that every write is acknowledged.
    async fn write_all(&mut self, leader: &NodeName, count: u32) {
        let before = self.acked.len();
        self.write(leader, count).await;
        assert_eq!(self.acked.len() - before, count as usize);
    }
}

/// Proposals, reads on every member, an idle period, a new voter that needs a snapshot, a removal
/// and two failovers.
async fn lives_through_everything(distance: Distance, edit: Edit) {
    for seed in 0..2 {
        let mut cluster = Cluster::form_on(Net::distant(distance, seed), edit).await;
        let leader = cluster.leader(None).await;
        let term = cluster.term(&leader);
        for _ in 0..5 {
            cluster.write_all(&leader, 6).await;
            for node in cluster.nodes.values() {
                node.handle().read_barrier(DEADLINE).await.unwrap();
                assert!(node.kv.get(&(cluster.next - 1).to_le_bytes()).is_some());
            }
            // sleep-ok: on a paused clock, so that only heartbeats keep the lease.
            tokio::time::sleep(Duration::from_secs(2)).await;
        }

        let handle = cluster.nodes[&leader].handle();
        let new = crate::tests::support::name("node-4");
        cluster.restart(&new, MemVfs::new()).await;
        let voter = cluster.nodes[&new].voter.clone();
        let (raft_id, name, address) = (voter.raft_id, voter.name, voter.address);
        let learner = Member {
            raft_id,
            name,
            address,
        };
        handle.add_learner(learner, DEADLINE).await.unwrap();
        handle.promote(raft_id, DEADLINE).await.unwrap();
        cluster.check().await;
        assert!(cluster.net.installed() > 0);
        let old = cluster.others(&leader).remove(0);
        let id = cluster.nodes[&old].voter.raft_id;
        handle.remove_member(id, DEADLINE).await.unwrap();
        cluster.power_loss(&old, seed).await;
        cluster.write_all(&leader, 3).await;
        assert_eq!(cluster.term(&leader), term, "a needless election");

        cluster.kill(&leader);
        let next = cluster.leader(Some(&leader)).await;
        cluster.write_all(&next, 3).await;
        cluster.restart_killed(&leader).await;
        cluster.check().await;
        let vfs = cluster.power_loss(&next, seed).await;
        let last = cluster.leader(None).await;
        cluster.write_all(&last, 3).await;
        cluster.restart(&next, vfs).await;
        cluster.check().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_default_settings_work_at_a_round_trip_of_80_ms() {
    lives_through_everything(apart(80, 15), with_early_snapshots).await;
}

#[tokio::test(start_paused = true)]
async fn a_longer_election_timeout_suffices_at_a_round_trip_of_300_ms() {
    lives_through_everything(apart(300, 30), |config, options| {
        with_early_snapshots(config, options);
        config.election_timeout_min_ms = 500;
        config.election_timeout_max_ms = 1000;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_wan_preset_works_at_a_round_trip_of_300_ms_with_much_jitter() {
    lives_through_everything(apart(300, 150), |config, options| {
        with_early_snapshots(config, options);
        *config = config.clone().wan();
    })
    .await;
}

/// Its responses are always older than the lease, and later requests are always on the way.
#[tokio::test(start_paused = true)]
async fn a_member_beyond_the_election_timeout_keeps_up_and_disturbs_nobody() {
    let distance = Distance {
        only: Some("node-3"),
        ..apart(400, 20)
    };
    let mut cluster = Cluster::form_on(Net::distant(distance, 0), |_, _| {}).await;
    let leader = cluster.leader(None).await;
    let term = cluster.term(&leader);
    let far = cluster.nodes[&crate::tests::support::name("node-3")]
        .voter
        .raft_id;
    let handle = cluster.nodes[&leader].handle();
    let mut earlier = None;
    for _ in 0..4 {
        let (began, committed) = (Instant::now(), handle.status().committed);
        while began.elapsed() < Duration::from_secs(1) {
            cluster.write_all(&leader, 1).await;
            // sleep-ok: on a paused clock, to pace the writes.
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
        let matched = handle.membership().unwrap().matched.get(&far).copied();
        assert!(matched >= earlier, "{matched:?} is behind {earlier:?}");
        earlier = committed;
    }
    cluster.check().await;
    assert_eq!(cluster.term(&leader), term);
}

/// Each request takes longer than the election timeout to cross the link.
#[tokio::test(start_paused = true)]
async fn a_member_behind_a_narrow_link_gets_large_entries() {
    let distance = Distance {
        only: Some("node-3"),
        bytes_per_ms: 500,
        ..apart(80, 0)
    };
    let cluster = Cluster::form_on(Net::distant(distance, 0), |_, _| {}).await;
    let handle = cluster.nodes[&cluster.leader(None).await].handle();
    for key in ["a", "b", "c"] {
        let command = KvCommand::put(key, vec![7; 512 * 1024]);
        let proposal = handle.propose(RaftGroupId::METADATA, command.encode().unwrap(), DEADLINE);
        proposal.await.unwrap();
    }
    cluster.check().await;
}
