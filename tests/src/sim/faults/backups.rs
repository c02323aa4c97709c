//! An operator restores a node from an older copy of its data directory.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rivven_core_types::test_util::MemVfs;
use rivven_core_types::{Rng, Vfs as _};

use super::lifecycle::{crash, restart_after, start};
use super::operational::up_to;
use crate::sim::checks::durability::may_lose_data;
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;

/// The counter of restored backups.
const RESTORED: &str = "backups restored";
const POLL: Duration = Duration::from_millis(200);

fn read(disk: &MemVfs, name: &str) -> Option<String> {
    // A copy has no descriptor limit.
    let bytes = disk
        .copy()
        .read_file(&Path::new("/data").join(name), 1 << 20);
    String::from_utf8(bytes.ok()?).ok()
}

/// The last number of the line in `GENERATIONS` that begins with `prefix`.
fn generation(disk: &MemVfs, prefix: &str) -> Option<u64> {
    let text = read(disk, "GENERATIONS")?;
    let line = text.lines().find(|line| line.starts_with(prefix))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// The generation of node `n` that another node has stored on `disk`.
pub(crate) fn remembered_generation(disk: &MemVfs, n: usize) -> Option<u64> {
    generation(disk, &format!("peer = node-{} ", n + 1))
}

/// Whether the backup is of the member that node `n` is now.
pub(super) fn has_identity_of(ctx: &RunContext, n: usize, backup: &MemVfs) -> bool {
    let identity = read(backup, "IDENTITY");
    identity.is_some() && identity == read(&ctx.cluster().nodes[n].disk, "IDENTITY")
}

/// Whether every other node has durably stored a later generation of node `n` than the backup has.
/// Only then is the cluster guaranteed to detect the backup.
pub(crate) fn is_recognisable(ctx: &RunContext, n: usize, backup: &MemVfs) -> bool {
    let is_own = has_identity_of(ctx, n, backup);
    let cluster = ctx.cluster();
    let copied = generation(backup, "generation = ").unwrap_or(0);
    // The newest value may not be durable yet, but the one before it is.
    let remembers = |disk| remembered_generation(disk, n).is_some_and(|seen| seen > copied + 1);
    let others = cluster.nodes.iter().enumerate();
    let mut others = others.filter(|(other, node)| *other != n && node.in_service);
    is_own && others.all(|(_, node)| remembers(&node.disk))
}

/// A copy of the disk of node `n`, unless it is corrupt.
pub(super) fn back_up(ctx: &RunContext, n: usize) -> Option<MemVfs> {
    let backup = ctx.cluster().nodes[n].disk.copy().restart_process();
    backup.heal();
    (!backup.is_damaged(Path::new("/data"))).then_some(backup)
}

/// Once the other nodes hold all committed records, kills node `n`, and starts it on `backup` after
/// `down`. Returns whether that has happened.
async fn restore(ctx: &Arc<RunContext>, n: usize, backup: MemVfs, down: Duration) -> bool {
    for _ in 0..50 {
        if ctx.healing.load(Ordering::Relaxed) {
            break;
        }
        let is_corrupt = ctx.has_corrupt_logs.load(Ordering::Relaxed);
        let is_harmless = !is_corrupt && !super::membership::is_voter_gone(ctx);
        if is_harmless && is_recognisable(ctx, n, &backup) && may_lose_data(ctx, n) {
            crash(ctx, n, false);
            ctx.cluster().nodes[n].disk = backup;
            ctx.count(RESTORED);
            ctx.log(format!("node {} is restored from a backup", n + 1));
            restart_after(ctx, n, down);
            return true;
        }
        tokio::time::sleep(POLL).await;
    }
    false
}

/// Copies the disk of node `n`, and restores it after `age`.
pub(crate) fn back_up_and_restore(ctx: &Arc<RunContext>, n: usize, age: Duration, down: Duration) {
    let Some(backup) = back_up(ctx, n) else {
        return;
    };
    let ctx = Arc::clone(ctx);
    drop(tokio::spawn(async move {
        tokio::time::sleep(age).await;
        restore(&ctx, n, backup, down).await;
    }));
}

/// Copies the disk of node `n`, restarts the node two or three times, and restores the copy. Whatever
/// the node counts per start goes back.
pub(crate) async fn restore_after_restarts(ctx: &Arc<RunContext>, n: usize, mut rng: Rng) {
    let Some(backup) = back_up(ctx, n) else {
        return;
    };
    for _ in 0..2 + rng.below(2) {
        crash(ctx, n, false);
        start(ctx, n).await;
        if ctx.wait(up_to(&mut rng, 1_500), RunContext::is_calm).await {
            return;
        }
    }
    if restore(ctx, n, backup, up_to(&mut rng, 2_000)).await {
        ctx.mark(Mark::RestoredAfterRestarts);
    }
}
