//! `backup restore` in the middle of a run. These restores must lose nothing, so all checks stay in force.
//! [`crate::sim::run_restores`] has those that lose data.

use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::restore::mark_restored;
use rivven_core_types::Rng;
use rivven_core_types::test_util::MemVfs;

use super::backups::{back_up, has_identity_of};
use super::lifecycle::{crash, restart_after};
use super::membership::is_membership_settled;
use super::operational::up_to;
use crate::sim::checks::durability::may_lose_data;
use crate::sim::clients::produce_fetch::pick;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::world::trace::mix;

/// The number of the first step, above those of the outages.
const FIRST_STEP: u64 = 5_000_000;
/// How long a restore waits for a moment at which it can lose nothing.
const WAIT: Duration = Duration::from_secs(10);

/// Restores one node or all, again and again, until the fault phase ends. `only` selects the steps.
pub(crate) async fn run(ctx: Arc<RunContext>, seed: u64, only: Option<Vec<u64>>) {
    for step in FIRST_STEP.. {
        let mut rng = Rng::new(mix(seed, step));
        let backup = pick(&mut rng, &ctx.running())
            .and_then(|node| Some((node.number, back_up(&ctx, node.number)?)));
        if ctx.wait(up_to(&mut rng, 15_000), RunContext::is_calm).await || ctx.violation().is_some()
        {
            return;
        }
        let is_selected = only.as_ref().is_none_or(|only| only.contains(&step));
        let Some((n, files)) = backup.filter(|_| is_selected) else {
            continue;
        };
        let is_harmless = |ctx: &RunContext| {
            ctx.node_with_lost_data().is_none()
                && is_membership_settled(ctx)
                && has_identity_of(ctx, n, &files)
                && may_lose_data(ctx, n)
        };
        if !ctx
            .wait(WAIT, |ctx| ctx.is_calm() || is_harmless(ctx))
            .await
            || ctx.is_calm()
        {
            continue;
        }
        ctx.count("fault: Restore");
        ctx.record_fault(step, "Restore".to_owned());
        restore(&ctx, n, files, &mut rng);
        ctx.mark(Mark::NodeRestored);
        if rng.below(2) == 0 {
            restore_others(&ctx, n, &mut rng);
        }
    }
}

/// Restores the running nodes other than `oldest` from backups of this instant.
fn restore_others(ctx: &Arc<RunContext>, oldest: usize, rng: &mut Rng) {
    for node in ctx.running() {
        if node.number != oldest
            && let Some(files) = back_up(ctx, node.number)
            && has_identity_of(ctx, node.number, &files)
        {
            restore(ctx, node.number, files, rng);
        }
    }
    ctx.mark(Mark::ClusterRestored);
}

fn restore(ctx: &Arc<RunContext>, n: usize, files: MemVfs, rng: &mut Rng) {
    crash(ctx, n, false);
    if let Err(error) = mark_restored(&files, "/data".as_ref()) {
        return ctx.violate("the operator's commands succeed", error.to_string());
    }
    ctx.cluster().nodes[n].disk = files;
    ctx.log(format!("node {} gets `backup restore`", n + 1));
    restart_after(ctx, n, up_to(rng, 2_000));
}
