//! Scenarios in which a node runs, but has a slow disk or bad links.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::RaftState;
use rivven_core_types::{BrokerId, PartitionState, Rng};
use tokio::time::{Instant, sleep};

use super::ending::come_to_rest;
use super::loads::{led_by_one, load};
use super::run::{NODES, Run, SPARE, any_of, shuffled, up_to};
use super::watch::nothing_has_moved;
use crate::sim::state::context::RunContext;

/// How soon a node with a slow disk must be out of the way.
const DISK_LIMIT: Duration = Duration::from_secs(10);
/// The same for bad links. A lost message shows only after its timeout.
const LINK_LIMIT: Duration = Duration::from_secs(30);
/// The longest write once a slow node is out of the way. A link takes up to 20 ms each way.
const FAST: Duration = Duration::from_millis(250);

/// A leader with a slow disk learns only seconds later that another has replaced it.
fn leads_raft(run: &Run, n: usize) -> bool {
    let mut leaders = [None, None];
    for (index, node) in run.ctx.cluster().nodes.iter().enumerate() {
        let Some(node) = &node.coordinator else {
            continue;
        };
        for (leader, status) in leaders
            .iter_mut()
            .zip([node.raft_status(), node.groups().raft_status()])
        {
            if status.state == RaftState::Leader {
                *leader = (*leader).max(Some((status.term, index)));
            }
        }
    }
    leaders.iter().flatten().any(|(_, index)| *index == n)
}

/// Whether node `n` leads nothing, and is only in the ISRs that need it.
pub(super) fn is_avoided(run: &Run, n: usize) -> bool {
    let (Some(state), Some(broker)) = (run.state(), run.broker(n)) else {
        return false;
    };
    let is_spared = |p: &PartitionState| {
        p.leader != Some(broker) && (p.isr.len() <= 2 || !p.isr.contains(&broker))
    };
    !leads_raft(run, n) && state.partitions().all(is_spared)
}

pub(super) fn only_demoted(run: &Run, sick: &[usize]) -> Option<()> {
    let sick: Vec<BrokerId> = sick.iter().filter_map(|n| run.broker(*n)).collect();
    let demoted = run.seen().demotions.clone();
    let is_just = demoted.iter().all(|broker| sick.contains(broker));
    run.require("only a sick node is blamed", is_just, || {
        format!("{demoted:?}, not {sick:?}")
    })
}

/// The slow node also has one of the two replicas of a partition with a min ISR of 2.
pub(super) async fn slow_disk(run: &Run, rng: &mut Rng) -> Option<()> {
    let [slow, other, ..] = shuffled(rng);
    let pair = run.create("pair", Some(vec![vec![slow, other]])).await?[0];
    let busy = run.producer(pair, 300, 40).run(Arc::clone(&run.ctx));
    drop(tokio::spawn(busy));
    run.pass(Duration::from_secs(3) + up_to(rng, 3)).await?;
    run.ctx
        .log(format!("the disk of node {} is slow", slow + 1));
    run.ctx.cluster().nodes[slow].slow_disk(2_000 + rng.below(1_000));
    run.expect("a slow node is avoided in time", DISK_LIMIT, |run| {
        is_avoided(run, slow)
    })
    .await?;
    // Its old leaderships may take a moment to settle.
    run.pass(Duration::from_secs(3)).await?;
    let state = run.state()?;
    for partition in state.partitions().filter(|p| p.id != pair) {
        let mut probe = run.producer(partition.id, 1, 40);
        probe.writes_once = true;
        let sent = Instant::now();
        probe.run(Arc::clone(&run.ctx)).await;
        let detail = || format!("{:?} for {partition:?}", sent.elapsed());
        run.require("writes are fast again", sent.elapsed() <= FAST, detail)?;
    }
    let isr = &state.partition(&pair)?.isr;
    run.require("a demotion keeps the min ISR", isr.len() == 2, || {
        format!("{isr:?}")
    })?;
    run.pass(up_to(rng, 40)).await?;
    run.ctx.cluster().nodes[slow].slow_disk(0);
    come_to_rest(run).await?;
    only_demoted(run, &[slow])?;
    let count = run.seen().demotions.len();
    run.require("a slow node does not flap", count == 1, || {
        format!("{count} demotions")
    })?;
    nothing_has_moved(run, "a slow node keeps its replicas")
}

/// Loses `percent` of the messages from and to node `n`, for `time`.
async fn lose_messages(ctx: Arc<RunContext>, n: usize, percent: u64, time: Duration) {
    let (mut rng, until) = (ctx.fork_rng(), Instant::now() + time);
    while Instant::now() < until {
        sleep(Duration::from_millis(20)).await;
        let cluster = ctx.cluster();
        let own = cluster.nodes[n].address;
        for other in cluster
            .nodes
            .iter()
            .map(|node| node.address)
            .filter(|other| *other != own)
        {
            for (from, to) in [(own, other), (other, own)] {
                cluster.network.set_way(from, to, rng.below(100) >= percent);
            }
        }
    }
    ctx.cluster().network.restore_links();
}

pub(super) async fn lossy_node(run: &Run, rng: &mut Rng) -> Option<()> {
    let (lossy, percent) = (any_of(rng, NODES), 20 + rng.below(20));
    run.ctx.log(format!(
        "node {} loses {percent} % of its messages",
        lossy + 1
    ));
    let time = LINK_LIMIT + up_to(rng, 20);
    let losses = tokio::spawn(lose_messages(Arc::clone(&run.ctx), lossy, percent, time));
    run.expect("a lossy node is avoided in time", LINK_LIMIT, |run| {
        is_avoided(run, lossy)
    })
    .await?;
    losses.await.ok()?;
    come_to_rest(run).await?;
    only_demoted(run, &[lossy])
}

/// The messages from one node to another are lost. Nothing shows which end is at fault.
pub(super) async fn one_sided_link(run: &Run, rng: &mut Rng) -> Option<()> {
    let [from, to, ..] = shuffled(rng);
    run.ctx
        .log(format!("node {} cannot reach node {}", from + 1, to + 1));
    let [a, b] = [from, to].map(|n| run.ctx.cluster().nodes[n].address);
    run.ctx.cluster().network.set_way(a, b, false);
    let one_is_avoided = |run: &Run| is_avoided(run, from) || is_avoided(run, to);
    run.expect("a bad link is avoided in time", LINK_LIMIT, one_is_avoided)
        .await?;
    run.pass(up_to(rng, 30)).await?;
    run.ctx.cluster().network.restore_links();
    come_to_rest(run).await?;
    only_demoted(run, &[from, to])
}

/// A process gets a CPU only for moments. Longer pauses cost it its session each time.
pub(super) async fn frozen_node(run: &Run, rng: &mut Rng) -> Option<()> {
    let (frozen, pause) = (
        any_of(rng, NODES),
        Duration::from_millis(700) + up_to(rng, 4),
    );
    let (broker, until) = (run.broker(frozen)?, Instant::now() + LINK_LIMIT);
    run.ctx
        .log(format!("node {} keeps freezing for {pause:?}", frozen + 1));
    while Instant::now() < until {
        run.ctx.cluster().pause(frozen);
        run.pass(pause).await?;
        run.ctx.cluster().resume(frozen);
        run.pass(Duration::from_millis(200)).await?;
    }
    let is_demoted = run.state()?.is_slow(broker);
    run.require("a starved node is demoted", is_demoted, || {
        format!("pauses of {pause:?}")
    })?;
    come_to_rest(run).await?;
    only_demoted(run, &[frozen])
}

/// A lost node, a new node, a slow disk, a lossy node, a small disk and skewed traffic, in any order.
pub(super) async fn mixture(run: &Arc<Run>, rng: &mut Rng) -> Option<()> {
    let busy = led_by_one(run, rng, 3).await?;
    load(run, &busy, 1, Duration::from_secs(60)).detach_all();
    let [lost, slow, lossy, small, _] = shuffled(rng);
    for event in shuffled(rng) {
        match event {
            0 => run.lose(lost),
            1 => run.start(SPARE).await,
            2 => run.ctx.cluster().nodes[slow].slow_disk(500 + rng.below(2_000)),
            3 => run.resize_disk(small, 60 + rng.below(20)),
            _ => lose_messages(Arc::clone(&run.ctx), lossy, 25, up_to(rng, 20)).await,
        }
        run.pass(up_to(rng, 12)).await?;
    }
    run.ctx.cluster().nodes[slow].slow_disk(0);
    Some(())
}
