//! The log cleaner: one background task per node that compacts one log at a time, the dirtiest
//! first. It holds the manager only between its waits, so it never keeps one alive.

mod backlog;

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rivven_core_types::{Arrange as _, CleaningProgress, PartitionId};
use tokio::sync::oneshot;

use self::backlog::Backlog;
use super::ReplicationManager;
use super::inner::Inner;
use crate::driver::api::cleaner::Cleanup;
use crate::driver::command::{CleaningCommand, CleaningWork, Command, shard_of};

/// Maximum bytes that a cleaning reads and writes between two pauses.
const MAX_STEP_BYTES: u64 = 4 << 20;
/// A low rate makes the steps smaller, so that there are this many per second.
const STEPS_PER_SECOND: u64 = 10;

/// The longest pause between two searches while the disk is short of space, unless a cleaning has
/// failed.
const SHORT_DISK_BACKOFF: Duration = Duration::from_secs(2);

struct Cleaner {
    manager: Weak<Inner>,
    cleanup: Arc<Cleanup>,
    backlog: Backlog,
}

impl ReplicationManager {
    /// Returns a log whose latest cleaning has failed or, if there is none, a log that has been due
    /// for cleaning for over an hour. The text describes the fault, and forms a sentence when it
    /// follows the partition's name.
    pub fn cleaner_fault(&self) -> Option<(PartitionId, String)> {
        self.inner.cleanup.fault()
    }
}

/// Runs until the manager stops.
pub(super) async fn run(manager: Weak<Inner>, cleanup: Arc<Cleanup>) {
    // An alert on this counter's increase must see the first failure.
    crate::metrics::CLEANINGS.with(["failed"]).increment(0);
    let mut cleaner = Cleaner {
        manager,
        cleanup,
        backlog: Backlog::default(),
    };
    while let Some(has_more) = cleaner.round().await {
        if !has_more {
            let (mut backoff, changed) =
                (cleaner.cleanup.cleaner().backoff, &cleaner.cleanup.changed);
            if cleaner.cleanup.is_disk_short() && !cleaner.backlog.has_failure() {
                backoff = backoff.min(SHORT_DISK_BACKOFF);
            }
            let _elapsed = tokio::time::timeout(backoff, changed.notified()).await;
        }
    }
}

/// Every method returns `None` once the manager has stopped.
impl Cleaner {
    fn inner(&self) -> Option<Arc<Inner>> {
        let inner = self.manager.upgrade()?;
        (!inner.closed.load(Ordering::Acquire)).then_some(inner)
    }

    async fn ask<T>(
        &self,
        shard: usize,
        command: impl FnOnce(oneshot::Sender<T>) -> CleaningCommand,
    ) -> Option<T> {
        let shard = self.inner()?.shards.get(shard)?.clone();
        let (reply, response) = oneshot::channel();
        shard.send(Command::Cleaning(command(reply))).await.ok()?;
        response.await.ok()
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (done, result) = oneshot::channel();
        let task = async move {
            let _gone = done.send(work());
        };
        self.inner()?.ports.disk.spawn("isr-clean", Box::pin(task));
        result.await.ok()
    }

    /// Cleans each log that is due once. Returns whether one of them needs another cleaning.
    async fn round(&mut self) -> Option<bool> {
        let shards = self.inner()?.shards.len();
        let mut due = Vec::new();
        for shard in (0..shards).filter(|_| self.cleanup.has_compacted_topic()) {
            let mut after = None;
            loop {
                let find = |reply| CleaningCommand::FindDirty { after, reply };
                let found = self.ask(shard, find).await?;
                due.extend(found.due);
                after = found.resume_after;
                if after.is_none() {
                    break;
                }
            }
        }
        due.arrange_by(|a, b| a.0.total_cmp(&b.0));
        self.backlog
            .found(due.iter().map(|(_, partition)| *partition));
        let mut has_more = false;
        loop {
            self.cleanup.set_fault(self.backlog.report());
            crate::metrics::CLEANER_BACKLOG.get().set(due.len() as f64);
            let Some((_, partition)) = due.pop() else {
                return Some(has_more);
            };
            let progress = self.clean(shard_of(partition, shards), partition).await?;
            has_more |= progress == CleaningProgress::KeyMapFull;
            report(partition, &progress);
            self.backlog.cleaned(partition, &progress);
        }
    }

    async fn clean(&self, shard: usize, partition: PartitionId) -> Option<CleaningProgress> {
        let begin = |reply| CleaningCommand::Begin { partition, reply };
        let Some(mut work) = self.ask(shard, begin).await? else {
            return Some(CleaningProgress::Outdated);
        };
        loop {
            let Some(ready) = self.run_steps(work).await else {
                let reason = "its task has ended without a result".to_owned();
                return self.inner().map(|_| CleaningProgress::Failed(reason));
            };
            let install = |reply| CleaningCommand::Install { work: ready, reply };
            let (returned, progress) = self.ask(shard, install).await?;
            if progress != CleaningProgress::Running {
                let _dropped = self.on_disk(move || drop(returned)).await;
                return Some(progress);
            }
            work = returned;
        }
    }

    /// Runs the job, at the configured rate, until it has something to install.
    async fn run_steps(&self, mut work: CleaningWork) -> Option<CleaningWork> {
        loop {
            let rate = self.cleanup.cleaner().bytes_per_second;
            let max_bytes = usize::try_from(MAX_STEP_BYTES.min(rate / STEPS_PER_SECOND)).ok()?;
            let began = tokio::time::Instant::now();
            let step = move || (work.job.step(max_bytes), work);
            let (bytes, returned) = self.on_disk(step).await?;
            work = returned;
            let Some(bytes) = bytes else {
                return Some(work);
            };
            crate::metrics::CLEANER_IO_BYTES.get().increment(bytes);
            self.cleanup.set_fault(self.backlog.report());
            let micros = bytes.saturating_mul(1_000_000) / rate;
            tokio::time::sleep_until(began + Duration::from_micros(micros)).await;
        }
    }
}

fn report(partition: PartitionId, progress: &CleaningProgress) {
    let result = match progress {
        CleaningProgress::Done => "done",
        CleaningProgress::KeyMapFull => "key_map_full",
        CleaningProgress::Failed(reason) => {
            tracing::warn!(%partition, %reason, "a log cannot be compacted now");
            "failed"
        }
        _ => "outdated",
    };
    crate::metrics::CLEANINGS.with([result]).increment(1);
}
