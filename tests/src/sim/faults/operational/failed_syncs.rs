//! A sync fails once, the process restarts, and then the node loses power.
//!
//! The restarted process reads data from the page cache that never reached the disk. The power loss
//! shows whether it relied on that data (Rebello et al., USENIX ATC 2020).

use std::sync::Arc;
use std::time::Duration;

use rivven_core_types::Rng;

use super::up_to;
use crate::sim::faults::lifecycle::{crash, restart_after, start};
use crate::sim::state::context::RunContext;
use crate::sim::state::marks::Mark;

/// Parts of the paths of the files whose sync fails.
const FILES: [(&str, Mark); 6] = [
    (".journal", Mark::RaftSyncFailed),
    (".redb", Mark::RaftSyncFailed),
    ("/data/raft", Mark::RaftSyncFailed),
    (".log", Mark::LogSyncFailed),
    ("/data/logs/journal", Mark::LogSyncFailed),
    ("/data/logs", Mark::LogSyncFailed),
];
/// How long the fault waits for a sync.
const WAIT: Duration = Duration::from_secs(1);

pub(crate) async fn fail_and_restart(ctx: Arc<RunContext>, n: usize, mut rng: Rng) {
    let mut files = FILES;
    rng.shuffle(&mut files);
    let (pattern, mark) = files[0];
    let disk = ctx.cluster().nodes[n].disk.clone();
    let before = disk.failed_syncs();
    let has_failed = |_: &RunContext| disk.failed_syncs() > before;
    let syncs = rng.below(4);
    ctx.log(format!(
        "a sync of {pattern} on node {} fails after {syncs}",
        n + 1
    ));
    disk.fail_sync_after(pattern, syncs);
    if !ctx.wait(WAIT, has_failed).await && !ctx.is_calm() {
        // Some files are rarely synced, except at a start.
        crash(&ctx, n, false);
        start(&ctx, n).await;
    }
    if !ctx.wait(WAIT, has_failed).await {
        return disk.heal();
    }
    tokio::time::sleep(up_to(&mut rng, 500)).await;
    if ctx.is_calm() {
        return;
    }
    crash(&ctx, n, false);
    start(&ctx, n).await;
    ctx.mark(mark);
    tokio::time::sleep(up_to(&mut rng, 3_000)).await;
    if !ctx.is_calm() {
        crash(&ctx, n, true);
        restart_after(&ctx, n, up_to(&mut rng, 500));
    }
}
