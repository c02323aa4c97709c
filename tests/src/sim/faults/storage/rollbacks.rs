//! The log directory, or the directory of one partition, goes back to an older copy. The rest of the
//! data directory stays, so the node's generation does not show it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{PartitionId, Rng};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::sim::checks::durability::may_lose_data;
use crate::sim::checks::health::{is_healthy, replicated};
use crate::sim::faults::lifecycle::{crash, restart_after};
use crate::sim::faults::operational::up_to;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::state::recent_copy::RecentCopy;
use crate::sim::world::cluster::LOGS;

/// How long the fault waits for all replicas to be in sync.
const WAIT: Duration = Duration::from_secs(10);

/// Copies the logs of node `n`, and puts them back later while the node or the cluster is down.
pub(super) async fn roll_back(
    ctx: &Arc<RunContext>,
    n: usize,
    partitions: &[PartitionId],
    mut rng: Rng,
) {
    let older = ctx.cluster().nodes[n].disk.copy();
    let copied_at = Instant::now();
    if older.is_damaged(LOGS.as_ref()) {
        return;
    }
    let mut partitions = partitions.to_vec();
    rng.shuffle(&mut partitions);
    let only = partitions.pop().filter(|_| rng.below(2) == 0);
    let mut path = PathBuf::from(LOGS);
    path.extend(only.map(|partition| partition.to_string()));
    let (stops_all, is_clean) = (rng.below(2) == 0, rng.below(2) == 0);
    ctx.wait(up_to(&mut rng, 6_000), RunContext::is_calm).await;
    let is_whole = |ctx: &RunContext| {
        ctx.node_with_lost_data().is_none() && is_healthy(ctx) && replicated(ctx)
    };
    let is_due = ctx.wait(WAIT, |ctx| ctx.is_calm() || is_whole(ctx)).await;
    if !is_due || ctx.is_calm() || !may_lose_data(ctx, n) {
        return;
    }
    let mut victims = ctx.running();
    victims.retain(|node| stops_all || node.number == n);
    // The order of the stops decides who is left in the ISR.
    rng.shuffle(&mut victims);
    ctx.begin_rollback(n);
    let recent_copy = RecentCopy::made_at(ctx, copied_at);
    ctx.history().rolled_back = only;
    ctx.history().rollbacks.push((n, only));
    ctx.history().recent_copy = recent_copy;
    if is_clean {
        let mut stops = JoinSet::new();
        for node in victims.clone() {
            stops.spawn(async move { node.scope.hold(node.coordinator.shutdown()).await });
        }
        drop(tokio::time::timeout(WAIT, stops.join_all()).await);
    }
    // After a restart by another fault, another node may have lost data.
    let is_undisturbed = victims.iter().all(|node| ctx.is_alive(node));
    for node in &victims {
        crash(ctx, node.number, false);
    }
    if is_undisturbed {
        let disk = ctx.cluster().nodes[n].disk.clone();
        disk.restore_directory(&path, &older);
        ctx.mark(Mark::LogsRolledBack);
        ctx.log(format!("{} of node {} is older", path.display(), n + 1));
    }
    for node in &victims {
        restart_after(ctx, node.number, up_to(&mut rng, 300));
    }
}
