//! The checks after every scenario.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::run::{HOT_DELAY, MOVING, Run};
use super::watch::is_whole;
use crate::sim::checks::convergence::{check_leftovers, eventually};
use crate::sim::checks::final_logs::check_logs;
use crate::sim::checks::health::are_logs_equal;
use crate::sim::state::context::RECOVERY_LIMIT;

/// A cluster is at rest after this time without a move. It exceeds all of the balancer's delays.
const QUIET: Duration = HOT_DELAY.saturating_add(Duration::from_secs(10));

/// Waits until the cluster is whole, and then until nothing has moved for a while.
pub(super) async fn come_to_rest(run: &Run) -> Option<u64> {
    if let Some(recovery_millis) = run.seen().rested {
        return Some(recovery_millis);
    }
    let began = run.ctx.millis();
    run.expect("all replicas return without an operator", MOVING, is_whole)
        .await?;
    let whole = run.ctx.millis();
    let is_at_rest = |run: &Run| {
        let since = run.seen().moved_at.max(began);
        Duration::from_millis(run.ctx.millis() - since) >= QUIET && is_whole(run)
    };
    run.expect("the cluster comes to rest", MOVING, is_at_rest)
        .await?;
    run.seen().rested = Some(whole - began);
    Some(whole - began)
}

/// Returns the milliseconds until the cluster was whole.
pub(super) async fn check(run: &Run) -> Option<u64> {
    let (recovery_millis, ctx) = (come_to_rest(run).await?, &run.ctx);
    ctx.draining.store(true, Ordering::Relaxed);
    let is_written = |_: &Run| ctx.unacked.load(Ordering::Relaxed) == 0;
    run.expect("every partition is writable", RECOVERY_LIMIT, is_written)
        .await?;
    let is_equal = |run: &Run| is_whole(run) && are_logs_equal(ctx);
    run.expect("replicas become equal", RECOVERY_LIMIT, is_equal)
        .await?;
    let partitions: Vec<_> = run.state()?.partitions().map(|p| p.id).collect();
    check_logs(ctx, &partitions);
    eventually(ctx, || check_leftovers(ctx)).await;
    Some(recovery_millis)
}
