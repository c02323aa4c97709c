//! Nodes that stay down for long enough that the others drop tombstones meanwhile.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::Rng;

use super::lifecycle::{crash, restart_after};
use super::operational::up_to;
use crate::sim::state::context::RunContext;
use crate::sim::world::trace::mix;

/// The number of the first step, above those of the other nemeses.
const FIRST_STEP: u64 = 2_000_000;
/// Just below the time after which the supervisor restarts a node.
const ABSENCE: Duration = Duration::from_millis(9_500);
/// The time between two absences is at least this, and at most twice as long.
const MIN_PAUSE_MILLIS: u64 = 3_000;

/// Takes one node down after another, until the task is aborted. `only` selects the steps.
pub(crate) async fn run(ctx: Arc<RunContext>, seed: u64, only: Option<Vec<u64>>) {
    for step in FIRST_STEP..u64::MAX {
        let mut rng = Rng::new(mix(seed, step));
        let pause = Duration::from_millis(MIN_PAUSE_MILLIS) + up_to(&mut rng, MIN_PAUSE_MILLIS);
        tokio::time::sleep(pause).await;
        let mut nodes: Vec<_> = ctx.running().iter().map(|node| node.number).collect();
        rng.shuffle(&mut nodes);
        if let Some(&node) = nodes.first()
            && only.as_ref().is_none_or(|only| only.contains(&step))
        {
            ctx.count("fault: LongAbsence");
            ctx.record_fault(step, "LongAbsence".to_owned());
            crash(&ctx, node, rng.below(2) == 0);
            restart_after(&ctx, node, ABSENCE);
        }
        tokio::time::sleep(ABSENCE).await;
    }
}
