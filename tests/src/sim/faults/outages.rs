//! Nodes and racks that stay down for so long that the balancer may act.

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::Rng;
use rivven_metadata::ConfigResource;

use super::lifecycle::{crash, restart_after};
use super::operational::up_to;
use crate::sim::clients::administrator::set_configs;
use crate::sim::clients::produce_fetch::pick;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::world::trace::mix;

/// The number of the first step, above those of the storage faults.
const FIRST_STEP: u64 = 4_000_000;
const MIN_OUTAGE: Duration = Duration::from_secs(6);
const EAGER_BALANCER: [(&str, &str); 4] = [
    ("balancer.repair.delay.ms", "2000"),
    ("balancer.fill.delay.ms", "4000"),
    ("balancer.hot.delay.ms", "8000"),
    ("balancer.rest.ms", "15000"),
];

/// Makes the balancer act within a run's fault phase.
pub(crate) async fn hasten_balancer(ctx: &RunContext) {
    let configs = EAGER_BALANCER.map(|(key, value)| (key.to_owned(), value.to_owned()));
    set_configs(ctx, ConfigResource::Cluster, configs.into()).await;
}

/// Causes one outage after another until the fault phase ends. `only` selects the steps.
pub(crate) async fn run(ctx: Arc<RunContext>, seed: u64, only: Option<Vec<u64>>) {
    for step in FIRST_STEP.. {
        let mut rng = Rng::new(mix(seed, step));
        if ctx.wait(up_to(&mut rng, 15_000), RunContext::is_calm).await || ctx.violation().is_some()
        {
            return;
        }
        if only.as_ref().is_some_and(|only| !only.contains(&step)) {
            continue;
        }
        ctx.count("fault: Outage");
        ctx.record_fault(step, "Outage".to_owned());
        let victims = draw_victims(&ctx, &mut rng);
        for n in &victims {
            crash(&ctx, *n, rng.below(2) == 0);
            ctx.cluster().nodes[*n].is_held_down = true;
        }
        ctx.wait(MIN_OUTAGE + up_to(&mut rng, 10_000), RunContext::is_calm)
            .await;
        for n in victims {
            ctx.cluster().nodes[n].is_held_down = false;
            restart_after(&ctx, n, Duration::ZERO);
        }
    }
}

/// One node, or its whole rack.
fn draw_victims(ctx: &RunContext, rng: &mut Rng) -> Vec<usize> {
    let Some(first) = pick(rng, &ctx.running()).map(|node| node.number) else {
        return Vec::new();
    };
    let cluster = ctx.cluster();
    let rack = cluster.nodes[first].rack;
    if rack.is_none() || rng.below(2) == 0 {
        return vec![first];
    }
    ctx.mark(Mark::RackLost);
    (0..cluster.nodes.len())
        .filter(|n| cluster.nodes[*n].rack == rack)
        .collect()
}
