//! Scenarios with six nodes in three racks.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::Balancing;
use rivven_core_types::{NodeName, Rng};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::ailments::{is_avoided, only_demoted};
use super::ending::come_to_rest;
use super::run::{MOVING, REPAIR_DELAY, Run, SPARE, any_of, up_to};
use super::watch::{is_whole, nothing_has_moved};
use crate::sim::checks::health::diagnose;

const NODES: usize = SPARE + 1;
const RACKS: [&str; 3] = ["a", "b", "c"];
/// A voter that is down for this long loses its vote.
const LONG_ABSENCE: Duration = Duration::from_secs(70);
const FAILOVER: Duration = Duration::from_secs(20);
const DEADLINE: Duration = Duration::from_secs(5);

/// The first three nodes vote, and may share a rack.
pub(super) fn assign_racks(run: &Run) {
    let mut racks = RACKS.repeat(NODES / RACKS.len());
    run.ctx.fork_rng().shuffle(&mut racks);
    for (node, rack) in run.ctx.cluster().nodes.iter_mut().zip(racks) {
        node.rack = Some(rack);
        node.in_service = true;
    }
}

fn nodes_in(run: &Run, rack: &str) -> Vec<usize> {
    let cluster = run.ctx.cluster();
    (0..NODES)
        .filter(|n| cluster.nodes[*n].rack == Some(rack))
        .collect()
}

fn name_of(n: usize) -> Option<NodeName> {
    format!("node-{}", n + 1).parse().ok()
}

async fn rest_again(run: &Run) -> Option<()> {
    come_to_rest(run).await?;
    run.seen().rested = None;
    Some(())
}

/// Requires that every partition takes a few large writes in time, and that the groups have a coordinator.
async fn writes_resume(run: &Run, invariant: &'static str) -> Option<()> {
    let mut writes = JoinSet::new();
    for partition in run.state()?.partitions() {
        let mut producer = run.producer(partition.id, 1, 8 << 10);
        producer.writes_once = true;
        producer.in_flight = 4;
        writes.spawn(producer.run(Arc::clone(&run.ctx)));
    }
    let is_written = timeout(FAILOVER, writes.join_all()).await.is_ok();
    run.require(invariant, is_written, || diagnose(&run.ctx))?;
    let has_coordinator = |run: &Run| {
        run.ctx
            .running()
            .iter()
            .any(|node| node.coordinator.groups().is_coordinator())
    };
    run.expect(invariant, FAILOVER, has_coordinator).await
}

/// After a lost node, a slow disk and a crash of the controller, each rack is lost in turn.
pub(super) async fn lost_racks(run: &Run, rng: &mut Rng) -> Option<()> {
    let absent = any_of(rng, NODES);
    let slow = any_of(rng, NODES);
    run.lose(absent);
    run.ctx.cluster().nodes[slow].slow_disk(rng.below(1_000));
    run.pass(up_to(rng, 15)).await?;
    run.ctx.cluster().nodes[slow].slow_disk(0);
    run.pass(LONG_ABSENCE).await?;
    run.start(absent).await;
    // A vote may be moving back at this time.
    run.pass(Duration::from_secs(9) + up_to(rng, 4)).await?;
    let controller = run.ctx.cluster().controller().unwrap_or(absent);
    run.lose(controller);
    run.start(controller).await;

    let longest = RACKS[any_of(rng, RACKS.len())];
    for rack in RACKS {
        rest_again(run).await?;
        let nodes = nodes_in(run, rack);
        nodes.iter().for_each(|n| run.lose(*n));
        writes_resume(run, "the cluster survives the loss of a rack").await?;
        run.pass(if rack == longest {
            LONG_ABSENCE
        } else {
            up_to(rng, 10)
        })
        .await?;
        for n in nodes {
            run.start(n).await;
        }
    }
    Some(())
}

/// Sets a maintenance through any node, and returns what keeps node `n` from stopping a little later.
async fn maintain(
    run: &Run,
    rng: &mut Rng,
    n: usize,
    limit: Option<Duration>,
) -> Option<Option<String>> {
    let mut running = run.ctx.running();
    let asked = running.swap_remove(any_of(rng, running.len())).coordinator;
    let name = name_of(n)?;
    let set = Balancing::of(&asked)
        .set_maintenance(&name, limit, DEADLINE)
        .await;
    run.require("a maintenance can be set", set.is_ok(), || {
        format!("{set:?}")
    })?;
    run.pass(DEADLINE).await?;
    Some(Balancing::of(&asked).stop_obstacle(&name).await)
}

/// A node stays down beyond its maintenance, during which the controller crashes.
pub(super) async fn maintenance(run: &Run, rng: &mut Rng) -> Option<()> {
    let own = nodes_in(run, "a")[any_of(rng, 2)];
    let other = nodes_in(run, "b")[0];
    let replicas = vec![own, other, nodes_in(run, "c")[0]];
    run.write(run.create("shared", Some(vec![replicas])).await?[0]);
    let limit = Some(4 * REPAIR_DELAY);
    let obstacle = maintain(run, rng, own, limit).await?;
    let broker = run.broker(own)?;
    let leads = run.state()?.partitions().any(|p| p.leader == Some(broker))
        || run.ctx.cluster().controller() == Some(own);
    run.require(
        "a node in maintenance leads nothing",
        obstacle.is_none() && !leads,
        || format!("{obstacle:?}"),
    )?;
    let obstacle = maintain(run, rng, other, limit).await?;
    run.require(
        "two replicas may not stop together",
        obstacle.is_some(),
        String::new,
    )?;
    maintain(run, rng, other, None).await?;

    run.lose(own);
    run.pass(up_to(rng, 10)).await?;
    let controller = run.ctx.cluster().controller().unwrap_or(other);
    run.lose(controller);
    run.start(controller).await;
    run.pass(2 * REPAIR_DELAY).await?;
    nothing_has_moved(run, "a node in maintenance is not repaired")?;
    run.expect("a maintenance ends by itself", MOVING, is_whole)
        .await
}

/// Small messages leave one leader, and records do not.
pub(super) async fn starved_followers(run: &Run, rng: &mut Rng) -> Option<()> {
    let mode = ["auto", "advise", "off"][any_of(rng, 3)];
    run.configure(&[("balancer.mode", mode.to_owned())]).await?;
    let leader = run.state()?.partitions().nth(any_of(rng, NODES))?.leader?;
    let sick = run.ctx.cluster().node_of(leader)?;
    run.ctx.cluster().network.set_narrow(name_of(sick));
    // The fetches that were under way end meanwhile.
    run.pass(DEADLINE).await?;
    writes_resume(run, "a leader that cannot feed its followers gives way").await?;
    run.pass(LONG_ABSENCE).await?;
    let stays_out = is_avoided(run, sick) && run.seen().demotions.len() == 1;
    run.require("it returns only once it is mended", stays_out, || {
        diagnose(&run.ctx)
    })?;
    run.ctx.cluster().network.set_narrow(None);
    come_to_rest(run).await?;
    only_demoted(run, &[sick])
}
