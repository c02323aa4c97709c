//! The benchmark cases, with their targets and etcd's recorded figures on a machine of this size
//! (etcd 3.4.23, three processes on loopback, 256-byte values, gRPC clients on the same two cores).

use std::array::from_fn;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rivven_core_types::test_util::{Figure, Target as Goal};
use rivven_core_types::test_util::{median, percentile};
use rivven_core_types::{NodeName, PeerRpc, RpcKind};
use rivven_harness::{Failure, wait};

use crate::Options;
use crate::catchup::catchup;
use crate::cluster::{Cluster, request};
use crate::load::{Load, Measurements, Operation, Target, command};
use crate::node::runtime;
use crate::peer;
use crate::soak::soak;

/// The number of log entries in the restart and join cases.
pub(crate) const ENTRIES: u64 = 100_000;
pub(crate) const FOREVER: Duration = Duration::from_secs(600);
/// Pause between two attempts at the first write.
pub(crate) const RETRY: Duration = Duration::from_millis(5);
/// Each figure is the median of this many clusters, which alternate with etcd's.
const TURNS: usize = 3;
const LIMIT: Duration = Duration::from_secs(60);

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    runtime("load", 2)?.block_on(async {
        if let Some(program) = &options.sharded_store {
            return crate::sharded_store::test(program).await;
        }
        let wanted = |case: &str| options.only.as_deref().is_none_or(|only| only == case);
        if wanted("single") {
            single(options).await?;
        }
        if wanted("three") {
            three(options).await?;
        }
        if options.only.as_deref() == Some("journal") {
            journal(options).await?;
        }
        if options.only.as_deref() == Some("soak") {
            soak(options).await?;
        }
        if options.only.as_deref() == Some("groups") {
            crate::groups::groups().await?;
        }
        if options.only.as_deref() == Some("large-state") {
            crate::large_state::large_state()?;
        }
        if options.only.as_deref() == Some("shards") {
            crate::shards::shards(options).await?;
        }
        if wanted("reads") {
            reads(options).await?;
        }
        if wanted("failover") {
            let peer = peer::failover(options).await?.unwrap_or(374.0);
            failover(options, "default", 650.0, peer).await?;
            failover(options, "fast", peer, peer).await?;
        }
        if wanted("restart") {
            restart(options).await?;
        }
        if wanted("catchup") {
            catchup(options).await?;
        }
        Ok(())
    })
}

pub(crate) fn load(
    cluster: &Cluster,
    targets: &[usize],
    operation: Operation,
    clients: usize,
    time: Duration,
) -> Load {
    let target = |at: &usize| {
        let name = cluster.nodes[*at].name.clone();
        Target::Node(cluster.transport.clone(), name)
    };
    Load {
        targets: targets.iter().map(target).collect(),
        operation,
        clients,
        time,
        requests: u64::MAX,
        pace: None,
        stop: Arc::default(),
    }
}

/// Runs `turn` repeatedly. Each run measures a table of values; returns the median of each cell.
async fn medians<const ROWS: usize, const VALUES: usize>(
    turn: impl AsyncFn() -> Result<[[f64; VALUES]; ROWS], Failure>,
) -> Result<[[f64; VALUES]; ROWS], Failure> {
    let mut turns = Vec::new();
    for _ in 0..TURNS {
        let rows = turn().await?;
        eprintln!("  {rows:.2?}");
        turns.push(rows);
    }
    let of = |row: usize, at: usize| {
        let mut values: Vec<f64> = turns.iter().map(|rows| rows[row][at]).collect();
        median(&mut values).unwrap_or_default()
    };
    Ok(from_fn(|row| from_fn(|at| of(row, at))))
}

/// Runs a load, and fails if any request fails.
async fn measure(load: Load) -> Result<Measurements, Failure> {
    let seen = load.run().await?;
    check(&seen).map(|()| seen)
}

pub(crate) fn check(seen: &Measurements) -> Result<(), Failure> {
    if seen.errors > 0 {
        return Err(Failure::new(format!("{} requests failed", seen.errors)));
    }
    Ok(())
}

async fn single(options: &Options) -> Result<(), Failure> {
    eprintln!("one node, 64 clients");
    let [[value]] = medians(async || {
        let cluster = Cluster::start(1, "default").await?;
        let writes = load(&cluster, &[0], Operation::Write, 64, options.seconds);
        Ok([[measure(writes).await?.per_second()]])
    })
    .await?;
    Figure {
        case: "one node, 64 clients",
        metric: "durable proposals",
        value,
        unit: "1/s",
        target: Some(Goal::AtLeast(20_000.0)),
        baseline: Some(2_222.0),
    }
    .print();
    Ok(())
}

/// One write load and its targets.
struct Row {
    clients: usize,
    /// Minimum throughput as a multiple of etcd's.
    times: f64,
    /// A latency percentile and its maximum in milliseconds.
    latency: (u32, f64),
    /// etcd's throughput and latency as recorded; `--compare` measures them.
    recorded: (f64, f64),
}

const ROWS: [Row; 4] = [
    Row {
        clients: 1,
        times: 1.5,
        latency: (50, 0.8),
        recorded: (849.0, 1.07),
    },
    Row {
        clients: 16,
        times: 1.0,
        latency: (99, 11.4),
        recorded: (3_334.0, 11.4),
    },
    Row {
        clients: 64,
        times: 3.0,
        latency: (99, 12.0),
        recorded: (6_640.0, 22.7),
    },
    Row {
        clients: 256,
        times: 3.0,
        latency: (99, 30.0),
        recorded: (8_792.0, 63.5),
    },
];

/// For each row the rate and the latency, then those of etcd.
async fn turn_of_three(options: &Options) -> Result<[[f64; 4]; ROWS.len()], Failure> {
    let peers = peer::writes(options, &ROWS.map(|row| row.clients)).await?;
    let cluster = Cluster::start(3, "default").await?;
    let leader = [cluster.leader().await?];
    let mut values = [[0.0; 4]; ROWS.len()];
    for (at, row) in ROWS.iter().enumerate() {
        eprintln!("three nodes, {} clients", row.clients);
        let of = |seen: &Measurements| (seen.per_second(), seen.millis(row.latency.0));
        let writes = load(
            &cluster,
            &leader,
            Operation::Write,
            row.clients,
            options.seconds,
        );
        let (rate, millis) = of(&measure(writes).await?);
        let (peer, peer_millis) = peers.get(at).map_or(row.recorded, of);
        values[at] = [rate, millis, peer, peer_millis];
    }
    Ok(values)
}

async fn three(options: &Options) -> Result<(), Failure> {
    let values = medians(async || turn_of_three(options).await).await?;
    for (row, [rate, millis, peer, peer_millis]) in ROWS.iter().zip(values) {
        let (clients, (percent, most)) = (row.clients, row.latency);
        let case = format!("three nodes, {clients} clients");
        Figure {
            case: &case,
            metric: "durable proposals",
            value: rate,
            unit: "1/s",
            target: Some(Goal::AtLeast(row.times * peer)),
            baseline: Some(peer),
        }
        .print();
        Figure {
            case: &case,
            metric: &format!("latency p{percent}"),
            value: millis,
            unit: "ms",
            target: Some(Goal::AtMost(most)),
            baseline: Some(peer_millis),
        }
        .print();
    }
    Ok(())
}

/// Compares writes through the journal with writes directly to the database, in alternating runs.
async fn journal(options: &Options) -> Result<(), Failure> {
    for (nodes, clients) in [(1, 1), (1, 64), (3, 1), (3, 64)] {
        let mut rates = [Vec::new(), Vec::new()];
        for _ in 0..3 {
            for (preset, rates) in ["no-journal", "default"].into_iter().zip(&mut rates) {
                let cluster = Cluster::start(nodes, preset).await?;
                let leader = cluster.leader().await?;
                let run = load(
                    &cluster,
                    &[leader],
                    Operation::Write,
                    clients,
                    options.seconds,
                );
                rates.push(measure(run).await?.per_second());
            }
        }
        let [without, with] = rates.map(|mut rates| median(&mut rates).unwrap_or_default());
        Figure {
            case: &format!("{nodes} nodes, {clients} clients, with the journal against without"),
            metric: "durable proposals",
            value: with,
            unit: "1/s",
            target: Some(Goal::AtLeast(without)),
            baseline: Some(without),
        }
        .print();
    }
    Ok(())
}

async fn reads(options: &Options) -> Result<(), Failure> {
    let values = medians(async || {
        let peer = peer::reads(options, 64).await?;
        let peer = peer.map_or([9_742.0; 2], |both| both.map(|seen| seen.per_second()));
        eprintln!("linearizable reads, 64 clients");
        let cluster = Cluster::start(3, "default").await?;
        let leader = cluster.leader().await?;
        fill(&cluster, leader, 10_000).await?;
        let followers: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
        let at = |nodes: &[usize]| load(&cluster, nodes, Operation::Read, 64, options.seconds);
        Ok([
            [measure(at(&[leader])).await?.per_second(), peer[0]],
            [measure(at(&followers)).await?.per_second(), peer[1]],
        ])
    })
    .await?;
    for (nodes, [value, peer]) in ["leader", "followers"].into_iter().zip(values) {
        Figure {
            case: &format!("linearizable reads at the {nodes}, 64 clients"),
            metric: "reads",
            value,
            unit: "1/s",
            target: Some(Goal::AtLeast(3.0 * peer)),
            baseline: Some(peer),
        }
        .print();
    }
    Ok(())
}

async fn fill(cluster: &Cluster, leader: usize, entries: u64) -> Result<(), Failure> {
    let mut fill = load(cluster, &[leader], Operation::Write, 256, FOREVER);
    fill.requests = entries;
    check(&fill.run().await?)
}

/// Tries the nodes until one accepts a write. Each attempt is short, since the leader is unknown.
async fn first_write(cluster: &Cluster) -> Result<Duration, Failure> {
    let started = Instant::now();
    let (nodes, transport) = (cluster.running(), &cluster.transport);
    let limit = started + LIMIT;
    while Instant::now() < limit {
        let mut attempts = tokio::task::JoinSet::new();
        for at in &nodes {
            let (name, transport): (NodeName, _) =
                (cluster.nodes[*at].name.clone(), transport.clone());
            let write = request(RpcKind::PROPOSE, command(1)?, Duration::from_secs(2));
            attempts.spawn(async move { transport.call(&name, write).await });
        }
        while let Some(done) = attempts.join_next().await {
            if matches!(done, Ok(Ok(_))) {
                return Ok(started.elapsed());
            }
        }
        wait::pause(RETRY).await;
    }
    Err(Failure::new("nobody takes a write"))
}

async fn failover(
    options: &Options,
    preset: &'static str,
    target: f64,
    peer: f64,
) -> Result<(), Failure> {
    let mut cluster = Cluster::start(3, preset).await?;
    let mut millis = Vec::new();
    for kill in 1..=options.kills {
        let leader = cluster.leader().await?;
        fill(&cluster, leader, 200).await?;
        let applied = cluster.status(leader).await?.applied;
        for node in cluster.running() {
            cluster.applied(node, applied).await?;
        }
        cluster.nodes[leader].kill();
        let took = first_write(&cluster).await?;
        eprintln!("{preset} settings, kill {kill}: {took:?}");
        millis.push(took.as_secs_f64() * 1000.0);
        cluster.spawn(leader)?;
        cluster.applied(leader, applied).await?;
    }
    let median = median(&mut millis).unwrap_or_default();
    let longest = percentile(&mut millis, 100.0).unwrap_or_default();
    let case = format!("failover after kill -9, {preset} settings");
    for (metric, value, target) in [
        ("median of the time to the next write", median, target),
        ("longest", longest, target * 2.0),
    ] {
        Figure {
            case: &case,
            metric,
            value,
            unit: "ms",
            target: Some(Goal::AtMost(target)),
            baseline: Some(peer),
        }
        .print();
    }
    Ok(())
}

/// Milliseconds from restarting all three nodes after `kill -9` to the first write.
async fn restart_once() -> Result<f64, Failure> {
    eprintln!("restart of all three with {ENTRIES} entries");
    let mut cluster = Cluster::start(3, "default").await?;
    let leader = cluster.leader().await?;
    fill(&cluster, leader, ENTRIES).await?;
    for node in &mut cluster.nodes[..3] {
        node.kill();
    }
    let started = Instant::now();
    for node in 0..3 {
        cluster.spawn(node)?;
    }
    first_write(&cluster).await?;
    Ok(started.elapsed().as_secs_f64() * 1000.0)
}

async fn restart(options: &Options) -> Result<(), Failure> {
    let [[peer, value]] = medians(async || {
        let peer = peer::restart(options).await?.unwrap_or(2_431.0);
        Ok([[peer, restart_once().await?]])
    })
    .await?;
    Figure {
        case: "restart of three nodes with 100,000 entries",
        metric: "time to the first write",
        value,
        unit: "ms",
        target: Some(Goal::AtMost(1_000.0)),
        baseline: Some(peer),
    }
    .print();
    Ok(())
}
