//! The time of one plan of the balancer in a very large cluster, against the planner that only counts.

use std::time::Duration;

use rivven_core_types::Rng;
use rivven_core_types::test_util::{Figure, Target};
use rivven_placement::balancer::{
    Balancer, Cluster, Condition, Disk, Node, Partition, Rules, Settings,
};
use rivven_placement::{Goals, plan};

use super::{median_time, settled, timed, view};

const NODES: usize = 1_000;
const PARTITIONS: usize = 200_000;
const MIB: u64 = 1 << 20;
const CAPACITY: u64 = 1 << 40;

/// What has happened to the cluster.
type Event = fn(&mut Cluster);

const EVENTS: [(&str, Event); 7] = [
    ("at rest", |_| {}),
    ("1 node lost", |cluster| lose(cluster, 1)),
    ("100 nodes lost", |cluster| lose(cluster, 100)),
    ("100 nodes lost, all disks full", |cluster| {
        lose(cluster, 100);
        fill(cluster, NODES);
    }),
    ("100 nodes added", |cluster| {
        let added = view(NODES + 100).nodes.into_iter().skip(NODES);
        cluster.nodes.extend(added.map(|added| node(added, 0)));
    }),
    ("100 disks full", |cluster| fill(cluster, 100)),
    ("100 nodes hot", |cluster| {
        let led = cluster.partitions.iter_mut();
        (led.filter(|p| p.replicas[0].get() < 100)).for_each(|p| p.rate_in *= 3);
    }),
];

fn node(known: rivven_placement::ViewNode, used: u64) -> Node {
    let mut node = Node::new(known.id);
    (node.rack, node.disk) = (known.rack, Some(Disk::new(used, CAPACITY)));
    node
}

fn lose(cluster: &mut Cluster, count: usize) {
    (cluster.nodes[..count].iter_mut()).for_each(|node| node.condition = Condition::Down);
    for partition in &mut cluster.partitions {
        partition.in_sync.retain(|id| id.get() >= count as i32);
    }
}

fn fill(cluster: &mut Cluster, count: usize) {
    let full = Some(Disk::new(CAPACITY / 100 * 91, CAPACITY));
    (cluster.nodes[..count].iter_mut()).for_each(|node| node.disk = full);
}

pub(crate) fn run() {
    measure(Rules::First, "");
    measure(Rules::Second, ", second rules");
}

fn measure(rules: Rules, suffix: &str) {
    let (current, mut rng) = (settled(NODES, PARTITIONS), Rng::new(1));
    let by_counts = median_time(|| timed(|| plan(&current, &view(NODES), &Goals::default())).0);
    let partitions = current.partitions.iter().map(|placed| {
        let bytes = rng.below(1_000 * MIB);
        let mut partition = Partition::new(placed.id, placed.replicas.clone(), bytes);
        partition.rate_in = rng.below(MIB);
        partition
    });
    let nodes = view(NODES).nodes.into_iter();
    let healthy = Cluster::new(nodes.map(|known| node(known, CAPACITY / 3)), partitions);
    let mut settings = Settings::default();
    settings.rules = rules;
    for (name, happen) in EVENTS {
        let (mut cluster, mut waiting, mut moves) = (healthy.clone(), Balancer::default(), 0);
        happen(&mut cluster);
        waiting.plan(Duration::ZERO, &cluster, &settings);
        let time = median_time(|| {
            let (mut balancer, later) = (waiting.clone(), Duration::from_secs(3_600));
            let (time, proposal) = timed(|| balancer.plan(later, &cluster, &settings));
            moves = proposal.copies.len() + proposal.leaders.len();
            time
        });
        let case = &format!("{NODES} nodes x {PARTITIONS}, {name}{suffix}");
        Figure {
            case,
            metric: "balancer: plan",
            value: time.as_secs_f64() * 1_000.0,
            unit: "ms",
            target: Some(Target::AtMost(1_000.0)),
            baseline: Some(by_counts.as_secs_f64() * 1_000.0),
        }
        .print();
        Figure::new(case, "balancer: moves", moves as f64, "count", None).print();
    }
}
