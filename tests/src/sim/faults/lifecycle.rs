//! Crashes, pauses and restarts of nodes, and what a crash leaves on the disk.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_coordinator::{ClusterCoordinator, RaftState};
use rivven_core_types::{Durability, Offset, OpenMode, PartitionId, Rng, Vfs};
use rivven_isr::ReplicaRole;
use tokio::time::Instant;

use crate::sim::checks::durability::{check_durable, durable_ends, may_lose_data};
use crate::sim::checks::health::is_healthy;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;
use crate::sim::world::cluster::LOGS;

/// Kills node `n` if it is running. With `power` it also loses power, but only if its unsynced data
/// may be lost.
pub(crate) fn crash(ctx: &RunContext, n: usize, power: bool) {
    let power = power && (ctx.durability == Durability::Fsync || may_lose_data(ctx, n));
    let durable = if power {
        durable_ends(ctx, n)
    } else {
        Vec::new()
    };
    note_end(ctx, n);
    let mut cluster = ctx.cluster();
    if cluster.nodes[n].is_up() {
        ctx.count("crashes");
    }
    if power {
        cluster.lose_power(n);
    } else {
        cluster.kill(n);
    }
    let disk = cluster.nodes[n].disk.clone();
    drop(cluster);
    check_durable(ctx, n, &disk, &durable);
    ctx.log(format!(
        "node {} {}",
        n + 1,
        if power { "loses power" } else { "is killed" }
    ));
}

/// Records when and how the process of node `n` ends, which decides whether a rollback must be noticed.
fn note_end(ctx: &RunContext, n: usize) {
    let cluster = ctx.cluster();
    let node = &cluster.nodes[n];
    let instance = node.instance;
    let state = node.coordinator.as_ref().map(ClusterCoordinator::state);
    drop(cluster);
    if let Some(state) = state
        && let Some(recent_copy) = &mut ctx.history().recent_copy
    {
        recent_copy.note_end(instance, state, Instant::now());
    }
}

/// If other nodes hold all committed records, removes the logs of node `n` and restarts it.
pub(crate) fn wipe(ctx: &Arc<RunContext>, n: usize, down: Duration) {
    if !may_lose_data(ctx, n) {
        return;
    }
    crash(ctx, n, false);
    let disk = ctx.cluster().nodes[n].disk.clone();
    if disk.remove_dir_all(LOGS.as_ref()).is_ok() {
        ctx.mark(Mark::LogsWiped);
        ctx.log(format!("the logs of node {} are removed", n + 1));
    }
    restart_after(ctx, n, down);
}

/// If other nodes hold all committed records, kills node `n`, flips a bit in one of its logs, and
/// restarts it.
pub(crate) fn corrupt_log(ctx: &Arc<RunContext>, n: usize, rng: &mut Rng, down: Duration) {
    let logs: &Path = LOGS.as_ref();
    if ctx.cluster().nodes[n].disk.is_damaged(logs) || !may_lose_data(ctx, n) {
        return;
    }
    crash(ctx, n, false);
    let disk = ctx.cluster().nodes[n].disk.clone();
    let mut files = disk.settled_files(logs);
    files.retain(|(path, _)| path.extension().is_some_and(|suffix| suffix == "log"));
    let mut below = |most: usize| {
        let most = u64::try_from(most).unwrap_or(0);
        usize::try_from(rng.below(most)).unwrap_or(0)
    };
    if let Some((path, length)) = files.get(below(files.len())) {
        let (byte, bit) = (below(*length), u8::try_from(below(8)).unwrap_or(0));
        if disk.flip_bit(path, byte, bit).is_ok() {
            ctx.has_corrupt_logs.store(true, Ordering::Relaxed);
            ctx.mark(Mark::BitFlipped);
            let place = format!("bit {bit} of byte {byte} of {}", path.display());
            ctx.log(format!("{place} of node {} turns over", n + 1));
        }
    }
    restart_after(ctx, n, down);
}

/// Appends half a batch to a log of node `n`, which is down, as if its process had crashed during
/// an append.
pub(crate) fn tear_tail(ctx: &RunContext, n: usize, partition: PartitionId) {
    let disk = ctx.cluster().nodes[n].disk.clone();
    let files = disk.read_dir(&Path::new(LOGS).join(partition.to_string()));
    let mut segments = files.into_iter().flatten();
    let last = segments.rfind(|path| path.extension().is_some_and(|suffix| suffix == "log"));
    let file = last.and_then(|path| disk.open(&path, OpenMode::ReadWrite).ok());
    let torn = file.map(|file| file.write_all_at(&[0x5a; 100], file.len()?));
    if matches!(torn, Some(Ok(()))) {
        ctx.log(format!(
            "{} of node {} ends in half a batch",
            ctx.label(partition),
            n + 1
        ));
    }
}

/// A node with a replica that has all committed records but is not yet in the ISR.
pub(crate) fn about_to_join(ctx: &RunContext) -> Option<usize> {
    let running = ctx.running();
    running.into_iter().find_map(|node| {
        let broker = node.coordinator.session().local?.id;
        let state = node.coordinator.cluster_state();
        let statuses = node.coordinator.replication()?.statuses();
        let joins = statuses.iter().any(|status| {
            let record = state.partition(&status.partition);
            let outside = record.is_some_and(|r| r.is_replica(broker) && !r.isr.contains(&broker));
            let committed = ctx.history().seen(status.partition).committed;
            outside && committed > Offset::ZERO && status.durable_end >= committed
        });
        joins.then_some(node.number)
    })
}

/// Pauses the process of node `n` for `length`.
pub(crate) fn pause(ctx: &Arc<RunContext>, n: usize, length: Duration) {
    let instance = ctx.cluster().nodes[n].instance;
    if !ctx.running().iter().any(|node| node.number == n) {
        return;
    }
    ctx.mark(Mark::Paused);
    ctx.log(format!("node {} stands still for {length:?}", n + 1));
    ctx.cluster().pause(n);
    let ctx = Arc::clone(ctx);
    drop(tokio::spawn(async move {
        tokio::time::sleep(length).await;
        if ctx.healing.load(Ordering::Relaxed) || ctx.cluster().nodes[n].instance != instance {
            return;
        }
        if is_deposed_leader(&ctx, n) {
            ctx.mark(Mark::WokeDeposed);
        }
        ctx.log(format!("node {} goes on", n + 1));
        ctx.cluster().resume(n);
    }));
}

/// Whether node `n` considers itself the metadata leader although another node leads in a later
/// term.
fn is_deposed_leader(ctx: &RunContext, n: usize) -> bool {
    let statuses: Vec<_> = ctx
        .running()
        .iter()
        .map(|node| (node.number, node.coordinator.raft_status()))
        .filter(|(_, status)| status.state == RaftState::Leader)
        .collect();
    let own = statuses.iter().find(|(number, _)| *number == n);
    own.is_some_and(|(_, own)| statuses.iter().any(|(_, other)| other.term > own.term))
}

pub(crate) fn restart_after(ctx: &Arc<RunContext>, n: usize, down: Duration) {
    let ctx = Arc::clone(ctx);
    drop(tokio::spawn(async move {
        tokio::time::sleep(down).await;
        start(&ctx, n).await;
    }));
}

/// Starts node `n` if it is down. A start that fails is left to the supervisor.
pub(crate) async fn start(ctx: &RunContext, n: usize) {
    let boot = {
        let mut cluster = ctx.cluster();
        let node = &cluster.nodes[n];
        if node.is_up() || !node.in_service || node.is_held_down {
            return;
        }
        cluster.begin_boot(n)
    };
    let Ok(boot) = boot else {
        return;
    };
    let instance = boot.instance;
    match boot.run().await {
        Ok(started) => {
            if ctx.cluster().end_boot(n, instance, started) {
                ctx.log(format!("node {} has started", n + 1));
            }
        }
        Err(error) => {
            ctx.mark(Mark::StartFailed);
            ctx.log(format!("node {} did not start: {error}", n + 1));
            ctx.cluster().fail_boot(n, instance);
        }
    }
}

/// Cuts the power after the given number of syncs on one node, and restarts the affected nodes.
pub(crate) async fn lose_power_after_syncs(ctx: Arc<RunContext>, syncs: Option<u64>) {
    let Some(syncs) = syncs else {
        return;
    };
    let mut rng = ctx.fork_rng();
    let (victim, nodes) = {
        let cluster = ctx.cluster();
        let nodes = cluster.nodes.len();
        let victim = usize::try_from(syncs).unwrap_or(0) % nodes;
        cluster.nodes[victim].disk.blow_after_syncs(syncs);
        (victim, nodes)
    };
    let has_gone = || {
        let cluster = ctx.cluster();
        let node = &cluster.nodes[victim];
        node.lost_power_in_change || node.disk.is_blown()
    };
    while !has_gone() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    ctx.mark(Mark::PowerLostInCommit);
    let all = syncs.is_multiple_of(2);
    for n in (0..nodes).filter(|n| all || *n == victim) {
        crash(&ctx, n, true);
        restart_after(&ctx, n, Duration::from_millis(rng.below(2_000)));
    }
}

/// Restarts nodes that have failed or were never started, as a service manager does.
pub(crate) async fn supervise(ctx: Arc<RunContext>) {
    let mut rng = ctx.fork_rng();
    let nodes = ctx.cluster().nodes.len();
    let mut down_since: Vec<Option<u64>> = vec![None; nodes];
    loop {
        tokio::time::sleep(Duration::from_millis(100 + rng.below(200))).await;
        for node in ctx.running() {
            let failure = node.coordinator.watch_failure().borrow().clone();
            if let Some(failure) = failure {
                ctx.log(format!("node {} gives up: {failure}", node.number + 1));
                ctx.mark(Mark::NodeGaveUp);
                let disk = ctx.cluster().nodes[node.number].disk.clone();
                if disk.shortages() > 0 && disk.io_errors() == 0 {
                    let detail = format!("node {}: {failure}", node.number + 1);
                    ctx.violate("a shortage of space or descriptors stops no node", detail);
                }
                crash(&ctx, node.number, false);
            }
        }
        let healing = ctx.healing.load(Ordering::Relaxed);
        if healing || ctx.overtime.load(Ordering::Relaxed) {
            restart_offline(&ctx);
            elect_unclean_leaders(&ctx).await;
        }
        for (n, since) in down_since.iter_mut().enumerate() {
            if ctx.cluster().nodes[n].is_up() {
                *since = None;
                continue;
            }
            let now = ctx.millis();
            // Long enough that the faults decide how long a node is down, in most cases.
            let time_limit = if healing { 0 } else { 10_000 };
            if now >= *since.get_or_insert(now) + time_limit {
                *since = None;
                start(&ctx, n).await;
            }
        }
    }
}

/// Restarts nodes whose log has failed with an I/O error, as an operator would. Such a log stays
/// offline until then. After a shortage of space or descriptors, a node must recover by itself.
fn restart_offline(ctx: &Arc<RunContext>) {
    for node in ctx.running() {
        let statuses = node.coordinator.replication().map(|r| r.statuses());
        // A corrupt log is rebuilt without a restart.
        let offline = statuses
            .iter()
            .flatten()
            .any(|status| status.role == ReplicaRole::Offline && !status.corrupt);
        if offline && ctx.cluster().nodes[node.number].disk.io_errors() > 0 {
            ctx.mark(Mark::LogOffline);
            crash(ctx, node.number, false);
        }
    }
}

/// Requests unclean elections, as an operator would. A partition waits for one if every member of
/// its last ISR has lost records and one of them has a corrupt log (decision 0008). The election
/// must lose nothing, because no fault here leaves a corrupt log as the only copy of a committed
/// record.
async fn elect_unclean_leaders(ctx: &RunContext) {
    for node in ctx.running() {
        let node = node.coordinator;
        let (Some(local), Some(replication)) = (node.session().local, node.replication()) else {
            continue;
        };
        let state = node.cluster_state();
        for record in state.needing_recovery() {
            let is_corrupt = replication.status(record.id).is_some_and(|s| s.corrupt);
            if is_corrupt && record.last_known_isr.contains(&local.id) && is_healthy(ctx) {
                let elected = node.elect_unclean(record.id, Duration::from_secs(2)).await;
                let label = ctx.label(record.id);
                ctx.log(format!(
                    "the damaged log of {label} is given up: {elected:?}"
                ));
            }
        }
    }
}
