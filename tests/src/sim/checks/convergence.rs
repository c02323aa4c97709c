//! Checks that a cluster without faults comes to rest: nothing waits, and nothing deleted stays.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rivven_coordinator::{CoordinatorState, HealthState};
use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{PartitionId, RecoveryState, Vfs};
use rivven_isr::{PartitionStatus, ReplicaRole};
use rivven_swim::MemberState;

use super::health::await_demoted;
use crate::compacted::Broken;
use crate::sim::state::context::{Node, RECOVERY_LIMIT, RunContext};
use crate::sim::world::cluster::LOGS;

/// The directories of records that are kept for an operator.
const KEPT: [&str; 3] = ["corrupt", "truncated", "set-aside"];
const POLL: Duration = Duration::from_millis(250);

/// Waits until `check` passes, and reports what it still finds after the recovery limit.
pub(crate) async fn eventually(ctx: &RunContext, check: impl Fn() -> Result<(), Broken>) {
    within(RECOVERY_LIMIT, ctx, check).await;
}

/// Waits until all nodes pass [`check`]. A node may be demoted just after the cluster was whole.
pub(crate) async fn converge(ctx: &RunContext) {
    let limit = await_demoted(ctx, |ctx| check(ctx).is_ok()).await;
    within(limit, ctx, || check(ctx)).await;
}

async fn within(limit: Duration, ctx: &RunContext, check: impl Fn() -> Result<(), Broken>) {
    let until = tokio::time::Instant::now() + limit;
    while ctx.violation().is_none()
        && let Err((invariant, detail)) = check()
    {
        if tokio::time::Instant::now() >= until {
            return ctx.violate(invariant, detail);
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Checks all nodes at one instant.
pub(crate) fn check(ctx: &RunContext) -> Result<(), Broken> {
    let running = ctx.running();
    let in_service = ctx.cluster().nodes.iter().filter(|n| n.in_service).count();
    if running.len() < in_service {
        let detail = format!("{} of {in_service} nodes run", running.len());
        return Err(("no node is fenced or waiting", detail));
    }
    for node in &running {
        let disk = ctx.cluster().nodes[node.number].disk.clone();
        let of =
            |invariant| move |detail| (invariant, format!("node {}: {detail}", node.number + 1));
        check_serving(node, &disk).map_err(of("no node is fenced or waiting"))?;
        check_swim(node, &running).map_err(of("SWIM sees every member alive"))?;
    }
    check_leftovers(ctx)
}

/// The part of [`check`] that also holds while a lost node is still a member.
pub(crate) fn check_leftovers(ctx: &RunContext) -> Result<(), Broken> {
    for node in &ctx.running() {
        let disk = ctx.cluster().nodes[node.number].disk.clone();
        let of =
            |invariant| move |detail| (invariant, format!("node {}: {detail}", node.number + 1));
        check_placement(node).map_err(of("no reassignment or drain is left"))?;
        check_directories(ctx, node, &disk).map_err(of("a disk holds only its own logs"))?;
        check_files(node, &disk).map_err(of("deleted data leaves the disk"))?;
    }
    Ok(())
}

fn require(holds: bool, detail: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(detail()) }
}

/// The partitions that the metadata gives a node.
fn assigned(node: &Node) -> BTreeSet<PartitionId> {
    let state = node.coordinator.cluster_state();
    let local = node.coordinator.session().local.into_iter();
    let records = local.flat_map(|local| state.partitions_of(local.id));
    records.map(|record| record.id).collect()
}

fn statuses(node: &Node) -> Vec<PartitionStatus> {
    let replication = node.coordinator.replication();
    replication.map(|r| r.statuses()).unwrap_or_default()
}

fn check_serving(node: &Node, disk: &MemVfs) -> Result<(), String> {
    let coordinator = &node.coordinator;
    let (health, phase) = (coordinator.health(), coordinator.state());
    let is_member = matches!(phase, CoordinatorState::Follower | CoordinatorState::Leader);
    let is_healthy = health.state == HealthState::Healthy && health.failed_local_logs == 0;
    require(is_member && is_healthy, || format!("{phase:?}, {health:?}"))?;
    let groups = coordinator.groups().raft_status();
    // Only voters replicate the consumer groups.
    let name = &coordinator.config().node.name;
    let is_voter = coordinator
        .raft_status()
        .voters
        .iter()
        .any(|v| v.name == *name);
    require(groups.leader.is_some() || !is_voter, || {
        format!("groups: {groups:?}")
    })?;
    let generations = disk.copy().read_file("/data/GENERATIONS".as_ref(), 1 << 20);
    let generations = String::from_utf8(generations.unwrap_or_default()).unwrap_or_default();
    require(generations.contains("\ncondition = current\n"), || {
        format!("it counts as restored: {generations:?}")
    })?;
    for record in coordinator.cluster_state().partitions() {
        let is_recovered = record.recovery == RecoveryState::Recovered;
        require(is_recovered, || format!("{record:?}"))?;
    }
    let statuses = statuses(node);
    for status in &statuses {
        let serves = matches!(status.role, ReplicaRole::Leader | ReplicaRole::Follower);
        require(serves, || format!("{status:?}"))?;
    }
    let (open, assigned) = (statuses.iter().map(|s| s.partition), assigned(node));
    let open: BTreeSet<_> = open.collect();
    require(open == assigned, || {
        format!("it serves {open:?} instead of {assigned:?}")
    })
}

fn check_placement(node: &Node) -> Result<(), String> {
    let status = node.coordinator.placement_status();
    // A node that has left stays marked as draining.
    let is_drained = status.draining.iter().all(|(_, replicas)| *replicas == 0);
    let is_idle = status.reassigning == 0 && !status.rebalancing;
    require(is_drained && is_idle, || format!("{status:?}"))
}

fn check_swim(node: &Node, running: &[Node]) -> Result<(), String> {
    let view = node.coordinator.membership().ok_or("no SWIM")?.view();
    require(view.superseded_by.is_none(), || {
        format!("superseded by boot {:?}", view.superseded_by)
    })?;
    for other in running {
        let name = &other.coordinator.config().node.name;
        let state = view.get(name).map(|member| member.state);
        let is_alive = state == Some(MemberState::Alive);
        require(is_alive, || format!("{name} is {state:?}"))?;
    }
    Ok(())
}

fn directory_of(partition: PartitionId) -> PathBuf {
    Path::new(LOGS).join(partition.to_string())
}

/// The metadata knows every log of a run. So a truncated tail or a moved replica's log is kept only
/// where the metadata records an unclean election or an unclean recovery of that partition.
/// A leader also keeps its records if a rollback has left them behind the tiered ones.
fn check_directories(ctx: &RunContext, node: &Node, disk: &MemVfs) -> Result<(), String> {
    let own: BTreeSet<_> = assigned(node).into_iter().map(directory_of).collect();
    let state = node.coordinator.cluster_state();
    let rollbacks = ctx.history().rollbacks.clone();
    let may_lack_tiered = |id: PartitionId| {
        let mut own = rollbacks.iter().filter(|(n, _)| *n == node.number);
        let was_rolled_back = own.any(|(_, only)| only.is_none_or(|only| only == id));
        was_rolled_back && state.bucket().partition(id).is_some()
    };
    let is_explained = |file: &Path| {
        let name = file.parent().and_then(Path::file_stem);
        let name = name.unwrap_or_default().to_string_lossy();
        let mut partitions = state.partitions().map(|record| record.id);
        let is_truncated = file.starts_with(Path::new(LOGS).join("truncated"));
        partitions
            .find(|id| id.to_string() == name)
            .is_some_and(|id| {
                state.last_unclean_election(&id).is_some() || is_truncated && may_lack_tiered(id)
            })
    };
    let entries = disk.read_dir(LOGS.as_ref()).map_err(|e| e.to_string())?;
    let is_directory = |path: &&PathBuf| disk.read_dir(path).is_ok();
    for path in entries.iter().filter(is_directory) {
        let files = disk.files(path);
        let is_expected = if KEPT.iter().any(|name| path.ends_with(name)) {
            files.iter().all(|(file, _)| is_explained(file))
        } else {
            own.contains(path)
        };
        require(is_expected, || format!("{} has {files:?}", path.display()))?;
    }
    Ok(())
}

/// The offset in the name of a segment, its index or its cleaned form.
fn base_of(path: &Path) -> Option<i64> {
    path.file_stem()?.to_str()?.parse().ok()
}

fn check_files(node: &Node, disk: &MemVfs) -> Result<(), String> {
    let files = disk.files(LOGS.as_ref());
    let has_suffix = |path: &Path, suffix: &str| path.extension().is_some_and(|s| s == suffix);
    let exists = |wanted: PathBuf| files.iter().any(|(path, _)| *path == wanted);
    for (path, length) in &files {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_leftover = name.starts_with("deleted-")
            || has_suffix(path, "swap")
            || has_suffix(path, "tmp") && base_of(path).is_some()
            || has_suffix(path, "index") && !exists(path.with_extension("log"));
        require(!is_leftover, || {
            format!("{} has {length} bytes", path.display())
        })?;
    }
    for status in statuses(node) {
        let (directory, start) = (directory_of(status.partition), status.log_start.get());
        let segments = files.iter().map(|(path, _)| path);
        let segments = segments.filter(|p| p.starts_with(&directory) && has_suffix(p, "log"));
        // Only one segment may hold records below the log start.
        let early: Vec<_> = segments.filter(|p| base_of(p) <= Some(start)).collect();
        require(early.len() <= 1, || {
            format!("the log starts at {start}, and has {early:?}")
        })?;
    }
    let pinned = disk.deleted_open_bytes();
    require(pinned == 0, || {
        format!("deleted files of {pinned} bytes are open")
    })
}
