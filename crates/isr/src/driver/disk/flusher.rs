//! The flusher, which calls fsync so that shards do not wait for it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use rivven_core_types::{FlushJob as Work, FlushTicket, LogStore, PartitionId, SharedIoExecutor};
use tokio::sync::mpsc;

use super::checkpoints::Checkpoints;
use super::sync_pool::SyncPool;
use super::watchdog::FlushGuard;
use crate::driver::api::load::SyncTimer;
use crate::driver::command::{Command, FlushDone};

/// Maximum messages taken from the queue at once.
const MAX_GROUP: usize = 1024;
/// If at least this many logs need individual syncs, the store first writes back all its dirty pages
/// in one call.
const WRITE_BACK_JOBS: usize = 16;

/// A flush to run.
#[derive(Debug)]
pub(crate) struct FlushJob {
    pub(crate) shard: usize,
    pub(crate) partition: PartitionId,
    pub(crate) instance: u32,
    pub(crate) ticket: FlushTicket,
    /// Whether an acknowledgement may wait for it.
    pub(crate) is_awaited: bool,
    /// Whether its result waits for [`LogStore::sync_catch_ups`].
    pub(crate) is_catch_up: bool,
    pub(crate) _in_flight: FlushGuard,
    pub(crate) _timer: Option<SyncTimer>,
}

impl FlushJob {
    fn done(self, run: impl FnOnce(Box<dyn Work>) -> io::Result<()>) -> FlushDone {
        FlushDone {
            partition: self.partition,
            instance: self.instance,
            end: self.ticket.end,
            generation: self.ticket.generation,
            result: run(self.ticket.job),
        }
    }
}

/// Work for the flusher.
#[derive(Debug)]
pub(crate) enum FlushWork {
    Flush(Vec<FlushJob>),
    /// Save the high watermarks if any has changed, and sync the files of logs whose latest appends
    /// are durable only in the store's shared journal.
    Checkpoint,
    /// Save the last checkpoint and end. The logs are no longer written.
    Stop {
        /// Whether the logs were opened. Otherwise a checkpoint would replace a more complete one.
        has_opened_logs: bool,
        /// Whether all logs are flushed, so that a clean shutdown is recorded.
        is_clean: bool,
    },
}

/// The log store, and the shards that wait for its flushes.
#[derive(Clone)]
pub(crate) struct Flusher {
    pub(crate) logs: Arc<dyn LogStore>,
    pub(crate) checkpoints: Arc<Checkpoints>,
    /// Runs background work.
    pub(crate) disk: SharedIoExecutor,
    pub(crate) shards: Arc<[mpsc::WeakSender<Command>]>,
}

/// Runs until its queue closes or it is told to stop.
///
/// There are two levels of group commit. Everything appended to a log during one flush goes into
/// its next flush. If the store has a journal, one journal write makes all waiting logs with small
/// appends durable. This thread waits only for that write, and leaves all other syncs to a pool.
pub(crate) async fn run(mut queue: mpsc::Receiver<FlushWork>, flusher: Flusher) {
    let pool = Arc::new(SyncPool::new(Arc::clone(&flusher.disk)));
    let mut group = Vec::new();
    while queue.recv_many(&mut group, MAX_GROUP).await > 0 {
        let mut jobs = Vec::new();
        for work in group.drain(..) {
            match work {
                FlushWork::Flush(more) => jobs.extend(more),
                FlushWork::Checkpoint => {
                    pool.release_idle();
                    flusher.flush(&pool, &mut jobs).await;
                    flusher.begin_checkpoint(&pool).await;
                    maintain_journal(&flusher.logs, &flusher.disk, true);
                }
                FlushWork::Stop {
                    has_opened_logs,
                    is_clean,
                } => {
                    flusher.flush(&pool, &mut jobs).await;
                    pool.drain().await;
                    if has_opened_logs {
                        flusher.checkpoints.save(&*flusher.logs);
                    }
                    if is_clean && let Err(error) = flusher.logs.mark_stopped() {
                        tracing::warn!(%error, "cannot record the clean shutdown");
                    }
                    return;
                }
            }
        }
        flusher.flush(&pool, &mut jobs).await;
    }
}

impl Flusher {
    /// Saves the high watermarks in the background.
    async fn begin_checkpoint(&self, pool: &SyncPool) {
        if self.checkpoints.is_due() {
            let flusher = self.clone();
            let save = async move { flusher.checkpoints.save(&*flusher.logs) };
            pool.submit(false, Box::pin(save)).await;
        }
    }

    /// Starts the queued flushes.
    async fn flush(&self, pool: &Arc<SyncPool>, jobs: &mut Vec<FlushJob>) {
        if jobs.is_empty() {
            return;
        }
        let joined = |job: &mut FlushJob| job.ticket.job.join_journal();
        let mut together: Vec<FlushJob> = jobs.extract_if(.., joined).collect();
        self.flush_each(pool, std::mem::take(jobs)).await;
        if !together.is_empty() && self.logs.commit_journal() {
            crate::metrics::GROUP_COMMITS.get().increment(1);
            let catch_ups = together.extract_if(.., |job| job.is_catch_up).collect();
            self.finish_together(together).await;
            self.finish_catch_ups(pool, catch_ups).await;
        } else {
            self.flush_each(pool, together).await;
        }
        maintain_journal(&self.logs, &self.disk, false);
    }

    /// Syncs each log's own files.
    async fn flush_each(&self, pool: &Arc<SyncPool>, jobs: Vec<FlushJob>) {
        // Skip the write-back if there are few jobs, or if one is in progress. A running write-back
        // holds the only other reference to the pool.
        if jobs.len() < WRITE_BACK_JOBS || Arc::strong_count(pool) > 1 {
            return self.submit_all(pool, jobs).await;
        }
        let is_awaited = jobs.iter().any(|job| job.is_awaited);
        let (flusher, same_pool) = (self.clone(), Arc::clone(pool));
        let write_back = async move {
            flusher.logs.write_back();
            flusher.submit_all(&same_pool, jobs).await;
        };
        pool.submit(is_awaited, Box::pin(write_back)).await;
    }

    async fn submit_all(&self, pool: &SyncPool, jobs: Vec<FlushJob>) {
        for job in jobs {
            let (flusher, is_awaited) = (self.clone(), job.is_awaited);
            let sync = async move {
                if job.is_catch_up {
                    flusher.logs.sync_catch_ups();
                }
                let (shard, done) = (job.shard, job.done(|work| work.run()));
                flusher.send_results(shard, vec![done]).await;
            };
            pool.submit(is_awaited, Box::pin(sync)).await;
        }
    }

    /// Reports the logs that one write to the store's shared journal has made durable.
    async fn finish_together(&self, together: Vec<FlushJob>) {
        let mut done: BTreeMap<usize, Vec<FlushDone>> = BTreeMap::new();
        for job in together {
            let of_shard = done.entry(job.shard).or_default();
            of_shard.push(job.done(|_| Ok(())));
        }
        for (shard, done) in done {
            self.send_results(shard, done).await;
        }
    }

    /// Like [`Self::finish_together`], after one more sync for which no other log waits.
    async fn finish_catch_ups(&self, pool: &SyncPool, jobs: Vec<FlushJob>) {
        if jobs.is_empty() {
            return;
        }
        let (flusher, is_awaited) = (self.clone(), jobs.iter().any(|job| job.is_awaited));
        let sync = async move {
            flusher.logs.sync_catch_ups();
            flusher.finish_together(jobs).await;
        };
        pool.submit(is_awaited, Box::pin(sync)).await;
    }

    async fn send_results(&self, shard: usize, done: Vec<FlushDone>) {
        let shard = self.shards.get(shard);
        if let Some(shard) = shard.and_then(mpsc::WeakSender::upgrade)
            && shard.send(Command::Flushed(done)).await.is_err()
        {
            tracing::debug!("a flush finished after its shard had stopped");
        }
    }
}

/// Runs the store's journal maintenance in the background.
fn maintain_journal(logs: &Arc<dyn LogStore>, disk: &SharedIoExecutor, early: bool) {
    let Some(job) = logs.journal_job(early) else {
        return;
    };
    let work = async move {
        if let Err(error) = job() {
            tracing::warn!(%error, "the journal of the logs is not ready yet");
        }
    };
    disk.spawn("isr-journal", Box::pin(work));
}
