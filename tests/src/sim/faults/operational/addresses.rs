//! Nodes that restart on new addresses, or on each other's.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::{Address, NodeName, Rng};

use super::up_to;
use crate::sim::faults::lifecycle::{crash, restart_after};
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;

/// How long to wait for a moved node to register. The next move may supersede it.
const WATCH: Duration = Duration::from_secs(20);

/// Kills the first one, the first two or all of `nodes`, and starts them on other addresses.
pub(crate) fn change(ctx: &Arc<RunContext>, mut nodes: Vec<usize>, rng: &mut Rng) {
    let (count, swaps) = match rng.below(5) {
        0 | 1 => (1, false),
        2 => (nodes.len(), false),
        3 => (2, true),
        _ => (nodes.len(), true),
    };
    nodes.truncate(count);
    let mut addresses = Vec::new();
    for &n in &nodes {
        crash(ctx, n, false);
        let mut cluster = ctx.cluster();
        let old = cluster.nodes[n].address;
        addresses.push(if swaps { old } else { cluster.new_address() });
    }
    addresses.rotate_left(1);
    let mark = if swaps {
        Mark::AddressSwapped
    } else {
        Mark::AddressChanged
    };
    for (n, address) in nodes.into_iter().zip(addresses) {
        ctx.cluster().move_node(n, address);
        ctx.log(format!("node {} moves to {address}", n + 1));
        restart_after(ctx, n, up_to(rng, 1_000));
        let ctx = Arc::clone(ctx);
        drop(tokio::spawn(async move {
            if ctx.wait(WATCH, |s| is_registered_at(s, n, address)).await {
                ctx.mark(mark);
            }
        }));
    }
}

/// Whether any node's metadata has `address` for node `n`.
pub(crate) fn is_registered_at(ctx: &RunContext, n: usize, address: SocketAddr) -> bool {
    let Ok(name) = NodeName::new(format!("node-{}", n + 1)) else {
        return false;
    };
    let address = Address::from(address);
    ctx.cluster().running().any(|node| {
        let state = node.cluster_state();
        let broker = state.broker_by_name(&name);
        broker.is_some_and(|broker| broker.info.cluster_addr == address)
    })
}

/// Checks that, after recovery, the metadata has the current address of every node.
pub(crate) fn check_addresses(ctx: &RunContext) {
    for node in ctx.running() {
        let (n, address) = (node.number, ctx.cluster().nodes[node.number].address);
        if !is_registered_at(ctx, n, address) {
            let detail = format!("node {} is at {address}", n + 1);
            ctx.violate("a node is registered at its address", detail);
        }
    }
}
