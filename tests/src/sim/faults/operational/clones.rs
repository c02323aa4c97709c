//! A copy of a node's data directory that starts as a second process while the original runs.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rivven_coordinator::{ClusterCoordinator, CoordinatorError};
use rivven_core_types::Rng;
use rivven_core_types::test_util::MemVfs;

use super::addresses::is_registered_at;
use crate::sim::faults::backups::{is_recognisable, remembered_generation};
use crate::sim::faults::lifecycle::{crash, start};
use crate::sim::state::context::{Node, RunContext};
use crate::sim::state::marks::Mark;

const POLL: Duration = Duration::from_millis(50);
/// How often the copy tries to start, and the pause between attempts.
const ATTEMPTS: usize = 100;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(200);
/// A node that is in contact with its peers announces a generation every second.
const MAX_SILENCE_MILLIS: u64 = 1_200;
const REFUSAL_LIMIT_MILLIS: u64 = 15_000;

/// Copies the disk of node `n`, while it runs or after a clean shutdown, and starts the copy beside
/// the original.
pub(crate) async fn copy_and_start(ctx: Arc<RunContext>, n: usize, mut rng: Rng) {
    let stopped = running(&ctx, n).filter(|_| rng.below(2) == 0);
    if let Some(node) = &stopped {
        ctx.log(format!("node {} is stopped to be copied", n + 1));
        node.reached().await;
        node.coordinator.shutdown().await;
        if !ctx.is_alive(node) || ctx.is_calm() {
            return restart(&ctx, node).await;
        }
    }
    let copy = ctx.cluster().nodes[n].disk.copy().restart_process();
    copy.heal();
    if let Some(node) = stopped {
        restart(&ctx, &node).await;
    }
    if copy.is_damaged(Path::new("/data")) {
        return;
    }
    for _ in 0..ATTEMPTS {
        tokio::time::sleep(ATTEMPT_PAUSE).await;
        if ctx.is_calm() {
            return;
        }
        let original = running(&ctx, n).filter(|node| node.coordinator.session().is_active());
        let is_free = ctx.cluster().clone.is_none();
        if let Some(original) = original.filter(|_| is_free && is_recognisable(&ctx, n, &copy)) {
            let is_refused = run_clone(&ctx, &original, copy.clone()).await;
            ctx.cluster().kill_clone();
            if is_refused {
                ctx.log(format!("the clone of node {} is refused", n + 1));
                return ctx.mark(Mark::CloneRefused);
            }
            ctx.log(format!("the clone of node {} is killed", n + 1));
            ctx.count("clones killed before their refusal");
            return;
        }
    }
}

fn running(ctx: &RunContext, n: usize) -> Option<Node> {
    ctx.running().into_iter().find(|node| node.number == n)
}

async fn restart(ctx: &RunContext, node: &Node) {
    if ctx.is_alive(node) {
        crash(ctx, node.number, false);
        start(ctx, node.number).await;
    }
}

/// Runs a clone and returns whether the cluster refused it. While the original is unreachable, its
/// copy is indistinguishable from a restored backup. So the clone is stopped as soon as another
/// fault separates the original from a peer.
async fn run_clone(ctx: &RunContext, original: &Node, disk: MemVfs) -> bool {
    let n = original.number;
    ctx.log(format!("a clone of node {} starts", n + 1));
    let boot = ctx.cluster().begin_clone(n, disk);
    let Ok(boot) = boot else {
        return false;
    };
    let Ok(clone) = boot.run().await else {
        return false;
    };
    ctx.cluster().end_clone_boot(clone.clone());
    let (started, mut contact) = (ctx.millis(), Contact::default());
    while !ctx.is_calm() && ctx.is_alive(original) && contact.is_steady(ctx, n) {
        if is_taken_for_a_copy(&original.coordinator) {
            ctx.violate(
                "a clone does not stop the original",
                format!("node {}", n + 1),
            );
            return false;
        }
        let address = ctx.cluster().clone.as_ref().map(|clone| clone.address);
        if clone.session().local.is_some()
            || address.is_some_and(|address| is_registered_at(ctx, n, address))
        {
            ctx.violate("a clone never registers", format!("node {}", n + 1));
            return false;
        }
        let failure = clone.watch_failure().borrow().clone();
        if matches!(failure.as_deref(), Some(CoordinatorError::Cloned { .. })) {
            return true;
        }
        if failure.is_some() || ctx.millis() > started + REFUSAL_LIMIT_MILLIS {
            ctx.violate("a clone is refused", format!("node {}: {failure:?}", n + 1));
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    false
}

fn is_taken_for_a_copy(node: &ClusterCoordinator) -> bool {
    matches!(
        node.watch_failure().borrow().as_deref(),
        Some(CoordinatorError::Cloned { .. } | CoordinatorError::StaleDataDir { .. })
    )
}

/// For each node, the generation of the original that it has stored, and since when.
#[derive(Default)]
struct Contact(BTreeMap<usize, (Option<u64>, u64)>);

impl Contact {
    /// Whether all other nodes keep storing new generations of node `n`.
    fn is_steady(&mut self, ctx: &RunContext, n: usize) -> bool {
        let (cluster, now) = (ctx.cluster(), ctx.millis());
        let nodes = cluster.nodes.iter().enumerate();
        let mut others = nodes.filter(|(other, node)| *other != n && node.in_service);
        others.all(|(other, node)| {
            let stored = remembered_generation(&node.disk, n);
            let (known, since) = self.0.entry(other).or_insert((stored, now));
            if stored > *known {
                (*known, *since) = (stored, now);
            }
            now - *since <= MAX_SILENCE_MILLIS
        })
    }
}
