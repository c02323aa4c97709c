//! Balances the shards of an application: fills a new server, and then repairs a lost one.

use std::time::Duration;

use rivven_placement::balancer::{Balancer, Cluster, Condition, Disk, Node, Partition, Settings};
use rivven_placement::{BrokerId, PartitionId, TopicId};

const GIB: u64 = 1 << 30;

fn main() {
    // 24 shards of 1 to 6 GiB have two replicas each, on three of four servers.
    let server = |n: u32| BrokerId::new(n.cast_signed());
    let shards = (0..24).map(|n| {
        let id = PartitionId::new(TopicId::from_bytes([1; 16]), n);
        Partition::new(
            id,
            [server(n % 3), server((n + 1) % 3)],
            u64::from(1 + n % 6) * GIB,
        )
    });
    let mut cluster = Cluster::new((0..4).map(server).map(Node::new), shards);
    let (mut balancer, settings) = (Balancer::default(), Settings::default());

    for minute in 0..120 {
        if minute == 60 {
            cluster.nodes[0].condition = Condition::Down;
            (cluster.partitions.iter_mut())
                .for_each(|shard| shard.in_sync.retain(|id| *id != server(0)));
        }
        // A real program takes these figures from its servers' reports.
        for node in &mut cluster.nodes {
            let held = cluster
                .partitions
                .iter()
                .filter(|shard| shard.replicas.contains(&node.id));
            node.disk = Some(Disk::new(
                held.filter_map(|shard| shard.bytes).sum(),
                100 * GIB,
            ));
        }
        if minute % 59 == 0 {
            let used = cluster
                .nodes
                .iter()
                .filter_map(|node| Some(node.disk?.used / GIB));
            println!(
                "minute {minute}: GiB per server {:?}",
                used.collect::<Vec<_>>()
            );
        }

        let now = Duration::from_secs(minute * 60);
        let proposal = balancer.plan(now, &cluster, &settings);
        for step in proposal.start.iter().chain(&proposal.leaders) {
            // A copy takes no time here. List one that is still running in `cluster.transfers`.
            let shard = &mut cluster.partitions[step.partition.index.get() as usize];
            shard.replicas = step.apply(&shard.replicas);
            shard.in_sync.clone_from(&shard.replicas);
            balancer.note_started(now, step);
        }
    }
}
