//! Starts and stops of nodes. No supervisor restarts a node, because none may fail.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{BrokerId, NodeName, Rng};
use tokio::time::timeout;

use super::plan::one_of;
use super::run::Run;

/// A node's data directory.
pub(super) const DATA: &str = "/data";
/// The invariant that a failed start or a stopped node breaks.
pub(super) const NO_FAILURE: &str = "no node fails";
/// How long a service manager waits for a clean stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    Clean,
    Kill,
    PowerLoss,
}

impl Stop {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        one_of(rng, [Self::Clean, Self::Kill, Self::PowerLoss]).unwrap_or(Self::Kill)
    }
}

pub(super) fn name(n: usize) -> Option<NodeName> {
    NodeName::new(format!("node-{}", n + 1)).ok()
}

pub(super) fn disk(run: &Run, n: usize) -> MemVfs {
    run.ctx.cluster().nodes[n].disk.clone()
}

/// The broker id of each node. All must be registered.
pub(super) fn brokers(run: &Run) -> Vec<BrokerId> {
    let running = run.ctx.running().into_iter();
    let registered = running.filter_map(|node| node.coordinator.session().local);
    registered.map(|local| local.id).collect()
}

/// Begins to start node `n`, which must be down.
pub(super) fn start(run: &Run, n: usize) {
    let ctx = Arc::clone(&run.ctx);
    ctx.log(format!("node {} starts", n + 1));
    run.last_start.store(ctx.millis(), Ordering::Relaxed);
    let boot = ctx.cluster().begin_boot(n);
    let instance = ctx.cluster().nodes[n].instance;
    drop(tokio::spawn(async move {
        let booted = async { boot?.run().await };
        match booted.await {
            Ok(started) => {
                ctx.cluster().end_boot(n, instance, started);
            }
            Err(error) if ctx.cluster().nodes[n].instance == instance => {
                ctx.violate(NO_FAILURE, format!("node {} did not start: {error}", n + 1));
            }
            // It was killed during the start.
            Err(_) => {}
        }
    }));
}

pub(super) async fn stop(run: &Run, n: usize, how: Stop) {
    let node = run.ctx.cluster().nodes[n].coordinator.clone();
    if let Some(node) = node.filter(|_| how == Stop::Clean) {
        let _is_in_time = timeout(STOP_TIMEOUT, node.shutdown()).await;
    }
    match how {
        Stop::Clean | Stop::Kill => run.ctx.cluster().kill(n),
        Stop::PowerLoss => run.ctx.cluster().lose_power(n),
    }
    if how != Stop::Clean {
        run.ctx.count("crashes");
    }
    run.ctx.log(format!("node {} is down: {how:?}", n + 1));
}
