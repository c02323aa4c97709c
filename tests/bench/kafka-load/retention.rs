//! Prolongs a load until retention has deleted records, which a broker does only now and then.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use crate::cluster::Cluster;
use crate::producer::Plan;
use crate::{Result, join};

/// Longer than the time between two retention checks of either system.
const MAX_OVERTIME: Duration = Duration::from_secs(35);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `load` for the plan's time. If the topic then has more than `retained` records, the load goes
/// on until the log start has moved, and fails if it does not move.
pub(crate) fn until_deleted<T>(
    cluster: &Cluster,
    plan: &Plan<'_>,
    retained: Option<i64>,
    load: impl FnOnce(&Plan<'_>, &AtomicBool) -> Result<T>,
) -> Result<T> {
    let stop = &AtomicBool::new(false);
    let Some(retained) = retained else {
        return load(plan, stop);
    };
    let (running, ended) = mpsc::channel();
    std::thread::scope(|scope| {
        let watcher = scope.spawn(move || {
            let watched = watch(cluster, plan, retained, &ended);
            stop.store(true, Ordering::Relaxed);
            watched
        });
        let time = plan.time.saturating_add(MAX_OVERTIME);
        let outcome = load(&Plan { time, ..*plan }, stop);
        drop(running);
        let watched = join(vec![watcher]);
        outcome.and_then(|result| watched.map(|_| result))
    })
}

fn watch(cluster: &Cluster, plan: &Plan<'_>, retained: i64, ended: &Receiver<()>) -> Result<()> {
    let runs_after = |time| ended.recv_timeout(time) == Err(RecvTimeoutError::Timeout);
    let topic = plan.topic;
    if !runs_after(plan.time) || cluster.end_offsets(topic)?.iter().sum::<i64>() <= retained {
        return Ok(());
    }
    // The removal of the files follows the move of the log start, and belongs to the load.
    loop {
        let has_moved = cluster.deleted_records(topic)? > 0;
        match (has_moved, runs_after(POLL_INTERVAL)) {
            (true, _) => return Ok(()),
            (false, true) => (),
            (false, false) => return Err(format!("retention deleted nothing of {topic}").into()),
        }
    }
}
