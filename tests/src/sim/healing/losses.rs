//! Scenarios in which nodes go down, for a while or for good.

use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{MoveReason, Rng};

use super::ending::come_to_rest;
use super::run::{MOVING, NODES, REPAIR_DELAY, Run, SPARE, any_of, shuffled, up_to};
use super::watch::{is_whole, nothing_has_moved};
use crate::sim::state::context::RECOVERY_LIMIT;

async fn repair_begins(run: &Run) -> Option<()> {
    let has_begun = |run: &Run| !run.seen().copies.is_empty();
    run.expect(
        "a lost node is repaired",
        REPAIR_DELAY + RECOVERY_LIMIT,
        has_begun,
    )
    .await
}

/// The controller crashes during the repair.
pub(super) async fn lost_node(run: &Run, rng: &mut Rng) -> Option<()> {
    run.lose(any_of(rng, NODES));
    run.pass(REPAIR_DELAY).await?;
    nothing_has_moved(run, "a repair waits for its delay")?;
    repair_begins(run).await?;
    run.pass(up_to(rng, 4)).await?;
    let controller = run.ctx.cluster().controller()?;
    run.lose(controller);
    run.pass(up_to(rng, 6)).await?;
    run.start(controller).await;
    come_to_rest(run).await?;
    let copies = run.seen().copies.clone();
    let mut repairs = copies
        .iter()
        .filter(|copy| copy.reason == Some(MoveReason::Repair));
    let mut repaired = BTreeSet::new();
    let is_once = repairs.all(|copy| repaired.insert(copy.partition));
    run.require("no replica is repaired twice", is_once, || {
        format!("{copies:?}")
    })
}

/// The other disks are nearly full. A new node completes the repair.
pub(super) async fn lost_node_without_space(run: &Run, rng: &mut Rng) -> Option<()> {
    let [lost, others @ ..] = shuffled(rng);
    for n in others {
        run.resize_disk(n, 85 + rng.below(3));
    }
    run.lose(lost);
    run.pass(REPAIR_DELAY * 2).await?;
    let limit = RECOVERY_LIMIT;
    run.expect_status("status names the missing bytes", limit, |status| {
        let mut waits = status.waits.iter();
        waits.any(|wait| wait.is_stuck && wait.missing_bytes > Some(0))
    })
    .await?;
    let acked = run.ctx.history().acked();
    run.expect("writes go on", limit, |run| {
        run.ctx.history().acked() > acked + 20
    })
    .await?;
    run.start(SPARE).await;
    Some(())
}

/// One of the nodes is down for almost the repair delay.
pub(super) async fn rolling_restart(run: &Run, rng: &mut Rng) -> Option<()> {
    let slowest = any_of(rng, NODES);
    for n in shuffled(rng) {
        let node = run.ctx.cluster().nodes[n].coordinator.clone()?;
        if rng.below(2) == 0 {
            let _is_in_time = tokio::time::timeout(RECOVERY_LIMIT, node.shutdown()).await;
        }
        run.lose(n);
        let almost = REPAIR_DELAY.saturating_sub(Duration::from_secs(5));
        run.pass(if n == slowest { almost } else { up_to(rng, 5) })
            .await?;
        run.start(n).await;
        let is_back = |run: &Run| {
            let node = run.ctx.cluster().nodes[n].coordinator.clone();
            node.is_some_and(|node| node.health().is_active) && is_whole(run)
        };
        run.expect("a restarted node catches up", RECOVERY_LIMIT, is_back)
            .await?;
    }
    come_to_rest(run).await?;
    nothing_has_moved(run, "a rolling restart moves nothing")
}

/// Two of five nodes are cut off. One of them is a learner, so that a controller remains.
pub(super) async fn outage(run: &Run, rng: &mut Rng) -> Option<()> {
    let cut = [NODES - 1, any_of(rng, NODES - 1)];
    {
        let cluster = run.ctx.cluster();
        for (inside, other) in cut
            .iter()
            .flat_map(|n| (0..NODES).map(move |other| (*n, other)))
        {
            let [a, b] = [inside, other].map(|n| cluster.nodes[n].address);
            cluster.network.set_link(a, b, cut.contains(&other));
        }
    }
    run.pass(REPAIR_DELAY * 3).await?;
    nothing_has_moved(run, "nothing moves in an outage")?;
    run.expect_status("status reports an outage", REPAIR_DELAY, |status| {
        status.waits.iter().any(|wait| wait.code == "outage")
    })
    .await?;
    run.ctx.cluster().network.restore_links();
    come_to_rest(run).await?;
    nothing_has_moved(run, "nothing moves after an outage")
}

/// The lost node returns during its repair, and the target of a copy dies.
pub(super) async fn return_during_repair(run: &Run, rng: &mut Rng) -> Option<()> {
    let rate = |kibibytes: u64| [("balancer.throttled.rate", (kibibytes << 10).to_string())];
    run.configure(&rate(32)).await?;
    let lost = any_of(rng, NODES);
    run.lose(lost);
    repair_begins(run).await?;
    run.pass(up_to(rng, 5)).await?;
    let to = run.seen().copies.first()?.to;
    let target = run.ctx.cluster().node_of(to)?;
    run.start(lost).await;
    run.pass(up_to(rng, 2)).await?;
    run.lose(target);
    let has_ended = |run: &Run| {
        run.state().is_some_and(|state| {
            let mut changes = state.reassignments().map(|(_, change)| change);
            changes.all(|change| change.original.contains(&to) || !change.target.contains(&to))
        })
    };
    run.expect("a copy to a dead node is cancelled", MOVING, has_ended)
        .await?;
    run.pass(up_to(rng, 30)).await?;
    run.configure(&rate(256)).await?;
    if rng.below(2) == 0 {
        run.start(target).await;
    }
    Some(())
}
