//! Crashes, pauses and restarts of nodes, and what a crash leaves on the disk.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_coordinator::RaftState;
use rivven_core_types::{Durability, Offset, OpenMode, PartitionId, Rng, Vfs};
use rivven_isr::ReplicaRole;

use crate::sim::checks::durability::{check_durable, durable_ends, may_lose_copies};
use crate::sim::checks::health::whole;
use crate::sim::state::context::Stage;
use crate::sim::state::marks::Mark;
use crate::sim::world::cluster::LOGS;

/// Kills node `n` if it is running. With `power` it also loses power, but only if its unsynced data
/// may be lost.
pub(crate) fn crash(stage: &Stage, n: usize, power: bool) {
    let power = power && (stage.durability == Durability::Fsync || may_lose_copies(stage, n));
    let durable = if power {
        durable_ends(stage, n)
    } else {
        Vec::new()
    };
    let mut cluster = stage.cluster();
    if cluster.nodes[n].is_up() {
        stage.count("crashes");
    }
    if power {
        cluster.lose_power(n);
    } else {
        cluster.kill(n);
    }
    let disk = cluster.nodes[n].disk.clone();
    drop(cluster);
    check_durable(stage, n, &disk, &durable);
    stage.tell(format!(
        "node {} {}",
        n + 1,
        if power { "loses power" } else { "is killed" }
    ));
}

/// If other nodes hold all committed records, removes the logs of node `n` and restarts it.
pub(crate) fn wipe(stage: &Arc<Stage>, n: usize, down: Duration) {
    if !may_lose_copies(stage, n) {
        return;
    }
    crash(stage, n, false);
    let disk = stage.cluster().nodes[n].disk.clone();
    if disk.remove_dir_all(LOGS.as_ref()).is_ok() {
        stage.mark(Mark::LogsWiped);
        stage.tell(format!("the logs of node {} are removed", n + 1));
    }
    restart_after(stage, n, down);
}

/// If other nodes hold all committed records, kills node `n`, flips a bit in one of its logs, and
/// restarts it.
pub(crate) fn damage(stage: &Arc<Stage>, n: usize, rng: &mut Rng, down: Duration) {
    let logs: &Path = LOGS.as_ref();
    if stage.cluster().nodes[n].disk.is_damaged(logs) || !may_lose_copies(stage, n) {
        return;
    }
    crash(stage, n, false);
    let disk = stage.cluster().nodes[n].disk.clone();
    let mut files = disk.settled_files(logs);
    files.retain(|(path, _)| path.extension().is_some_and(|suffix| suffix == "log"));
    let mut below = |most: usize| {
        let most = u64::try_from(most).unwrap_or(0);
        usize::try_from(rng.below(most)).unwrap_or(0)
    };
    if let Some((path, length)) = files.get(below(files.len())) {
        let (byte, bit) = (below(*length), u8::try_from(below(8)).unwrap_or(0));
        if disk.flip_bit(path, byte, bit).is_ok() {
            stage.damaged.store(true, Ordering::Relaxed);
            stage.mark(Mark::BitFlipped);
            let place = format!("bit {bit} of byte {byte} of {}", path.display());
            stage.tell(format!("{place} of node {} turns over", n + 1));
        }
    }
    restart_after(stage, n, down);
}

/// Appends half a batch to a log of node `n`, which is down, as if its process had crashed during
/// an append.
pub(crate) fn tear_tail(stage: &Stage, n: usize, partition: PartitionId) {
    let disk = stage.cluster().nodes[n].disk.clone();
    let files = disk.read_dir(&Path::new(LOGS).join(partition.to_string()));
    let mut segments = files.into_iter().flatten();
    let last = segments.rfind(|path| path.extension().is_some_and(|suffix| suffix == "log"));
    let file = last.and_then(|path| disk.open(&path, OpenMode::ReadWrite).ok());
    let torn = file.map(|file| file.write_all_at(&[0x5a; 100], file.len()?));
    if matches!(torn, Some(Ok(()))) {
        stage.tell(format!(
            "{} of node {} ends in half a batch",
            stage.label(partition),
            n + 1
        ));
    }
}

/// A node with a replica that has all committed records but is not yet in the ISR.
pub(crate) fn about_to_join(stage: &Stage) -> Option<usize> {
    let living = stage.living();
    living.into_iter().find_map(|node| {
        let broker = node.coordinator.session().local?.id;
        let state = node.coordinator.cluster_state();
        let statuses = node.coordinator.replication()?.statuses();
        let joins = statuses.iter().any(|status| {
            let record = state.partition(&status.partition);
            let outside = record.is_some_and(|r| r.is_replica(broker) && !r.isr.contains(&broker));
            let committed = stage.history().seen(status.partition).committed;
            outside && committed > Offset::ZERO && status.durable_end >= committed
        });
        joins.then_some(node.number)
    })
}

/// Pauses the process of node `n` for `length`.
pub(crate) fn pause(stage: &Arc<Stage>, n: usize, length: Duration) {
    let life = stage.cluster().nodes[n].life;
    if !stage.living().iter().any(|node| node.number == n) {
        return;
    }
    stage.mark(Mark::Paused);
    stage.tell(format!("node {} stands still for {length:?}", n + 1));
    stage.cluster().pause(n);
    let stage = Arc::clone(stage);
    drop(tokio::spawn(async move {
        tokio::time::sleep(length).await;
        if stage.healing.load(Ordering::Relaxed) || stage.cluster().nodes[n].life != life {
            return;
        }
        if woken_too_late(&stage, n) {
            stage.mark(Mark::WokeDeposed);
        }
        stage.tell(format!("node {} goes on", n + 1));
        stage.cluster().resume(n);
    }));
}

/// Whether node `n` considers itself the metadata leader although another node leads in a later
/// term.
fn woken_too_late(stage: &Stage, n: usize) -> bool {
    let statuses: Vec<_> = stage
        .living()
        .iter()
        .map(|node| (node.number, node.coordinator.raft_status()))
        .filter(|(_, status)| status.state == RaftState::Leader)
        .collect();
    let own = statuses.iter().find(|(number, _)| *number == n);
    own.is_some_and(|(_, own)| statuses.iter().any(|(_, other)| other.term > own.term))
}

pub(crate) fn restart_after(stage: &Arc<Stage>, n: usize, down: Duration) {
    let stage = Arc::clone(stage);
    drop(tokio::spawn(async move {
        tokio::time::sleep(down).await;
        start(&stage, n).await;
    }));
}

/// Starts node `n` if it is down. A start that fails is left to the supervisor.
pub(crate) async fn start(stage: &Stage, n: usize) {
    let boot = {
        let mut cluster = stage.cluster();
        if cluster.nodes[n].is_up() || !cluster.nodes[n].in_service {
            return;
        }
        cluster.begin_boot(n)
    };
    let Ok(boot) = boot else {
        return;
    };
    let life = boot.life;
    match boot.run().await {
        Ok(started) => {
            if stage.cluster().end_boot(n, life, started) {
                stage.tell(format!("node {} has started", n + 1));
            }
        }
        Err(error) => {
            stage.mark(Mark::StartFailed);
            stage.tell(format!("node {} did not start: {error}", n + 1));
            stage.cluster().give_up_boot(n, life);
        }
    }
}

/// Cuts the power after the given number of syncs on one node, and restarts the affected nodes.
pub(crate) async fn lose_power_after_syncs(stage: Arc<Stage>, syncs: Option<u64>) {
    let Some(syncs) = syncs else {
        return;
    };
    let mut rng = stage.fork_rng();
    let (victim, nodes) = {
        let cluster = stage.cluster();
        let nodes = cluster.nodes.len();
        let victim = usize::try_from(syncs).unwrap_or(0) % nodes;
        cluster.nodes[victim].disk.blow_after_syncs(syncs);
        (victim, nodes)
    };
    let has_gone = || {
        let cluster = stage.cluster();
        let node = &cluster.nodes[victim];
        node.lost_power_in_change || node.disk.is_blown()
    };
    while !has_gone() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    stage.mark(Mark::PowerLostInCommit);
    let all = syncs.is_multiple_of(2);
    for n in (0..nodes).filter(|n| all || *n == victim) {
        crash(&stage, n, true);
        restart_after(&stage, n, Duration::from_millis(rng.below(2_000)));
    }
}

/// Restarts nodes that have failed or were never started, as a service manager does.
pub(crate) async fn supervise(stage: Arc<Stage>) {
    let mut rng = stage.fork_rng();
    let nodes = stage.cluster().nodes.len();
    let mut down_since: Vec<Option<u64>> = vec![None; nodes];
    loop {
        tokio::time::sleep(Duration::from_millis(100 + rng.below(200))).await;
        for node in stage.living() {
            let failure = node.coordinator.watch_failure().borrow().clone();
            if let Some(failure) = failure {
                stage.tell(format!("node {} gives up: {failure}", node.number + 1));
                stage.mark(Mark::NodeGaveUp);
                crash(&stage, node.number, false);
            }
        }
        let healing = stage.healing.load(Ordering::Relaxed);
        if healing || stage.overtime.load(Ordering::Relaxed) {
            restart_offline(&stage);
            give_up_damaged_logs(&stage).await;
        }
        for (n, since) in down_since.iter_mut().enumerate() {
            if stage.cluster().nodes[n].is_up() {
                *since = None;
                continue;
            }
            let now = stage.millis();
            // Long enough that the faults decide how long a node is down, in most cases.
            let patience = if healing { 0 } else { 10_000 };
            if now >= *since.get_or_insert(now) + patience {
                *since = None;
                start(&stage, n).await;
            }
        }
    }
}

/// Restarts nodes with a failed log, as an operator would. Such a log stays offline until then.
fn restart_offline(stage: &Arc<Stage>) {
    for node in stage.living() {
        let statuses = node.coordinator.replication().map(|r| r.statuses());
        // A corrupt log is rebuilt without a restart.
        let offline = statuses
            .iter()
            .flatten()
            .any(|status| status.role == ReplicaRole::Offline && !status.corrupt);
        if offline {
            stage.mark(Mark::LogOffline);
            crash(stage, node.number, false);
        }
    }
}

/// Requests unclean elections, as an operator would. A partition waits for one if every member of
/// its last ISR has lost records and one of them has a corrupt log (decision 0008). The election
/// must lose nothing, because no fault here leaves a corrupt log as the only copy of a committed
/// record.
async fn give_up_damaged_logs(stage: &Stage) {
    for node in stage.living() {
        let node = node.coordinator;
        let (Some(local), Some(replication)) = (node.session().local, node.replication()) else {
            continue;
        };
        let state = node.cluster_state();
        for record in state.needing_recovery() {
            let is_damaged = replication.status(record.id).is_some_and(|s| s.corrupt);
            if is_damaged && record.last_known_isr.contains(&local.id) && whole(stage) {
                let elected = node.elect_unclean(record.id, Duration::from_secs(2)).await;
                stage.count("unclean elections");
                let label = stage.label(record.id);
                stage.tell(format!(
                    "the damaged log of {label} is given up: {elected:?}"
                ));
            }
        }
    }
}
