//! Verifies the logs continuously at a low rate, so that corruption is found while other replicas
//! still have the data.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::oneshot;

use super::inner::Inner;
use crate::driver::command::{Command, SCRUB_RANGE_BYTES, ScrubDone, ScrubJob};

/// Pause when there is nothing to verify.
const IDLE: Duration = Duration::from_secs(10);
/// Minimum pause between the checks of two log ranges.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Runs until the manager stops.
pub(super) async fn run(manager: Weak<Inner>) {
    let mut turn = 0usize;
    let mut idle_shards = 0usize;
    loop {
        let Some(inner) = manager.upgrade() else {
            return;
        };
        if inner.closed.load(Ordering::Acquire) {
            return;
        }
        turn = turn.wrapping_add(1);
        let count = inner.shards.len().max(1);
        let pause = match inner.shards.get(turn % count) {
            Some(shard) => verify_one(&inner, shard).await,
            None => return,
        };
        drop(inner);
        if pause.is_some() {
            idle_shards = 0;
        } else {
            idle_shards += 1;
        }
        let all_idle = idle_shards >= count;
        idle_shards %= count;
        tokio::time::sleep(match pause {
            Some(pause) => pause.max(MIN_PAUSE),
            None if all_idle => IDLE,
            None => MIN_PAUSE,
        })
        .await;
    }
}

/// Verifies one range, and returns the pause that should follow; `None` if there was nothing to
/// verify.
async fn verify_one(inner: &Inner, shard: &tokio::sync::mpsc::Sender<Command>) -> Option<Duration> {
    let (reply, response) = oneshot::channel();
    shard.send(Command::NextScrub { reply }).await.ok()?;
    let ScrubJob {
        partition,
        instance,
        ticket,
    } = response.await.ok()??;
    let (done, outcome) = oneshot::channel();
    let (job, generation) = (ticket.job, ticket.generation);
    let work = async move {
        // The receiver is gone if the manager has stopped.
        let _gone = done.send(job());
    };
    inner.ports.disk.spawn("isr-scrub", Box::pin(work));
    let outcome = outcome.await.ok()?;
    crate::metrics::SCRUBBED_BYTES.get().increment(ticket.bytes);
    let scrubbed = ScrubDone {
        partition,
        instance,
        generation,
        outcome,
    };
    shard.send(Command::Scrubbed(scrubbed)).await.ok()?;
    let millis = SCRUB_RANGE_BYTES as u64 * 1000 / inner.config.scrub_bytes_per_second;
    Some(Duration::from_millis(millis))
}
