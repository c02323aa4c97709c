//! The loop that calls fsync, so that no shard ever waits for a disk to be sure.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rivven_core_types::{
    FlushJob as Work, FlushTicket, LogStore, Offset, PartitionId, SharedIoExecutor,
};
use tokio::sync::{mpsc, oneshot};

use super::command::{Command, FlushDone};
use super::watchdog::UnderWay;

/// Most jobs taken at once.
const MAX_GROUP: usize = 1024;
/// So many logs that are synced one by one are on a thread of their own, after the disk has written them back.
const MANY: usize = 16;

/// A flush to run.
#[derive(Debug)]
pub(super) struct FlushJob {
    pub(super) shard: usize,
    pub(super) partition: PartitionId,
    pub(super) instance: u64,
    pub(super) ticket: FlushTicket,
    pub(super) _under_way: UnderWay,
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
pub(super) enum FlushWork {
    Flush(FlushJob),
    /// Save the high watermarks, if one has moved, and have the logs' own files synced.
    Checkpoint {
        high_watermarks: Option<Vec<(PartitionId, Offset)>>,
        done: Option<oneshot::Sender<()>>,
    },
    /// Note that everything is flushed and nothing writes any more.
    MarkStopped {
        done: oneshot::Sender<()>,
    },
}

/// The logs, and who waits for them to be durable.
#[derive(Clone)]
pub(super) struct Flusher {
    pub(super) logs: Arc<dyn LogStore>,
    /// For work that nobody waits for.
    pub(super) disk: SharedIoExecutor,
    pub(super) shards: Vec<mpsc::WeakSender<Command>>,
    /// Whether a second thread syncs many logs one by one. There is never a third.
    pub(super) has_help: Arc<AtomicBool>,
}

/// Runs until its queue closes. What a log wrote while its last flush ran goes with the next one:
/// that is the group commit of one log. All logs that wait are made durable by one write to the journal of
/// their store, if it has one and they have not written much: the group commit of many.
pub(super) async fn run(mut queue: mpsc::Receiver<FlushWork>, flusher: Flusher) {
    let logs = &*flusher.logs;
    let mut group = Vec::new();
    let mut jobs = Vec::new();
    let mut unsaved = None;
    while queue.recv_many(&mut group, MAX_GROUP).await > 0 {
        for work in group.drain(..) {
            match work {
                FlushWork::Flush(job) => jobs.push(job),
                FlushWork::Checkpoint {
                    high_watermarks,
                    done,
                } => {
                    flusher.flush(&mut jobs).await;
                    unsaved = high_watermarks
                        .or(unsaved)
                        .filter(|them| !checkpoint(logs, them));
                    tend_journal(&flusher.logs, &flusher.disk, true);
                    if let Some(done) = done {
                        // Nobody waits any more: nothing to tell.
                        let _gone = done.send(());
                    }
                }
                FlushWork::MarkStopped { done } => {
                    flusher.flush(&mut jobs).await;
                    if let Err(error) = logs.mark_stopped() {
                        tracing::warn!(%error, "the clean stop was not noted");
                    }
                    let _gone = done.send(());
                }
            }
        }
        flusher.flush(&mut jobs).await;
    }
}

impl Flusher {
    /// Runs the flushes that have been queued.
    async fn flush(&self, jobs: &mut Vec<FlushJob>) {
        if jobs.is_empty() {
            return;
        }
        self.flush_together(jobs).await;
        tend_journal(&self.logs, &self.disk, false);
        let jobs = std::mem::take(jobs);
        if jobs.len() < MANY || self.has_help.swap(true, Ordering::AcqRel) {
            self.flush_each(jobs).await;
            return;
        }
        // Whoever waits for a little is not to wait for all of them.
        let flusher = self.clone();
        let work = async move {
            flusher.logs.write_back();
            flusher.flush_each(jobs).await;
            flusher.has_help.store(false, Ordering::Release);
        };
        self.disk.spawn("isr-flusher-2", Box::pin(work));
    }

    async fn flush_each(&self, jobs: Vec<FlushJob>) {
        for job in jobs {
            let (shard, done) = (job.shard, job.done(|work| work.run()));
            self.answer(shard, vec![done]).await;
        }
    }

    /// Leaves those that have to be synced by themselves.
    async fn flush_together(&self, jobs: &mut Vec<FlushJob>) {
        let joined = |job: &mut FlushJob| job.ticket.job.join_journal();
        let together: Vec<FlushJob> = jobs.extract_if(.., joined).collect();
        if together.is_empty() || !self.logs.commit_journal() {
            jobs.extend(together);
            return;
        }
        metrics::counter!("rivven_isr_group_commits_total").increment(1);
        let mut done: BTreeMap<usize, Vec<FlushDone>> = BTreeMap::new();
        for job in together {
            let of_shard = done.entry(job.shard).or_default();
            of_shard.push(job.done(|_| Ok(())));
        }
        for (shard, done) in done {
            self.answer(shard, done).await;
        }
    }

    async fn answer(&self, shard: usize, done: Vec<FlushDone>) {
        let shard = self.shards.get(shard);
        if let Some(shard) = shard.and_then(mpsc::WeakSender::upgrade)
            && shard.send(Command::Flushed(done)).await.is_err()
        {
            tracing::debug!("a flush ended after its shard");
        }
    }
}

/// Does what the journal of the logs needs, where nobody waits for it.
fn tend_journal(logs: &Arc<dyn LogStore>, disk: &SharedIoExecutor, early: bool) {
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

/// Says whether they are saved.
fn checkpoint(logs: &dyn LogStore, high_watermarks: &[(PartitionId, Offset)]) -> bool {
    let saved = logs.save_checkpoint(high_watermarks);
    if let Err(error) = &saved {
        // A hint only: without it a new leader's high watermark starts lower and catches up.
        tracing::warn!(%error, "the high-watermark checkpoint was not saved");
    }
    saved.is_ok()
}
