//! Decides where a shard runs each round: as an async task next to its callers, or on its own
//! thread when it may block on the disk.
//!
//! Handing a command to another thread and back costs more than most commands do, and a write
//! passes through a shard six times before two brokers have acknowledged it. The thread is
//! therefore used only for a round that is known to block, or that follows a slow round. Such a
//! round would otherwise delay the runtime's other tasks.

use std::time::Duration;

use rivven_core_types::{Offset, PartitionId};
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{mpsc, oneshot};

use super::Shard;
use crate::core::{FetchReply, ReplicaFetched};
use crate::driver::command::Command;

/// Maximum commands in one round. After each round the shard starts flushes and publishes statuses.
const MAX_ROUND: usize = 256;
/// After a round that took longer than this, the next one runs on the thread.
const SLOW_ROUND: Duration = Duration::from_millis(2);

/// A round to run on the thread, with the channel for its result.
pub(crate) struct BlockingRound {
    shard: Box<Shard>,
    round: Vec<Command>,
    back: oneshot::Sender<FinishedRound>,
}

/// A shard after a round, and whether it continues.
struct FinishedRound {
    shard: Box<Shard>,
    round: Vec<Command>,
    continues: bool,
    took: Duration,
}

impl BlockingRound {
    fn run(self) {
        let Self {
            mut shard,
            mut round,
            back,
        } = self;
        let (continues, took) = shard.timed_work(&mut round);
        // The receiver is gone only if the whole node has stopped.
        let _gone = back.send(FinishedRound {
            shard,
            round,
            continues,
            took,
        });
    }
}

/// The thread's loop.
pub(crate) async fn run_thread(mut blocking_rounds: mpsc::Receiver<BlockingRound>) {
    while let Some(blocking) = blocking_rounds.recv().await {
        blocking.run();
    }
}

/// Runs until the queue closes or the manager shuts down.
pub(crate) async fn run(
    shard: Shard,
    mut queue: mpsc::Receiver<Command>,
    thread: mpsc::Sender<BlockingRound>,
) {
    run_rounds(shard, &mut queue, thread).await;
    // Dropping the receiver is not enough: a command that is being sent at this moment would stay in the channel,
    // and its caller would wait forever.
    queue.close();
    while queue.recv().await.is_some() {}
}

async fn run_rounds(
    shard: Shard,
    queue: &mut mpsc::Receiver<Command>,
    thread: mpsc::Sender<BlockingRound>,
) {
    let mut shard = Box::new(shard);
    let mut round = Vec::with_capacity(MAX_ROUND);
    let mut was_slow = false;
    while queue.recv_many(&mut round, MAX_ROUND).await > 0 {
        let (continues, took) = if was_slow || shard.may_wait(&round) {
            let (back, finished) = oneshot::channel();
            let blocking = BlockingRound { shard, round, back };
            // If the thread is unavailable, run the round here.
            if let Err(SendError(blocking)) = thread.send(blocking).await {
                blocking.run();
            }
            let Ok(finished) = finished.await else {
                return;
            };
            (shard, round) = (finished.shard, finished.round);
            (finished.continues, finished.took)
        } else {
            shard.timed_work(&mut round)
        };
        if !continues {
            return;
        }
        was_slow = took > SLOW_ROUND;
    }
}

impl Shard {
    /// Whether a round is known to sync or open files.
    fn may_wait(&self, round: &[Command]) -> bool {
        round.iter().any(|command| match command {
            Command::Apply { .. }
            | Command::Remove { .. }
            | Command::OpenLogs { .. }
            | Command::DeleteRecords { .. }
            | Command::NextScrub { .. }
            | Command::Shutdown { .. } => true,
            Command::Tick => self.is_retention_due(self.now()) || self.release_may_wait(),
            Command::ReplicaRead(_) => self.release_may_wait(),
            Command::Produce { partition, .. } => self.append_may_wait(partition),
            Command::Fetched { replies, .. } => replies
                .iter()
                .any(|(partition, _, reply)| self.reply_may_wait(*partition, reply)),
            Command::Read(_)
            | Command::ListOffset { .. }
            | Command::EpochEnd { .. }
            | Command::Scrubbed(_)
            | Command::AwaitAppend { .. }
            | Command::LocalFetch { .. }
            | Command::AdmitFollower { .. }
            | Command::Positions { .. }
            | Command::AlterResults(_)
            | Command::Flushed(_) => false,
        })
    }

    /// The first batch of a log syncs its new files, and the first after an idle period opens them.
    fn append_may_wait(&self, partition: &PartitionId) -> bool {
        let entry = self.partitions.get(partition);
        entry.is_some_and(|entry| entry.log.is_resting() || entry.log.log_end() == Offset::ZERO)
    }

    fn release_may_wait(&self) -> bool {
        self.held.partitions().any(|p| self.append_may_wait(p))
    }

    /// Whether a leader's response needs more than an append to open files: a new epoch, which is
    /// stored durably before its first record, a new log start, or a truncation.
    fn reply_may_wait(&self, partition: PartitionId, reply: &FetchReply) -> bool {
        let Some(entry) = self.partitions.get(&partition) else {
            return false;
        };
        match reply {
            FetchReply::Refused => false,
            FetchReply::Fetched(ReplicaFetched::Data {
                log_start, bytes, ..
            }) => {
                let epoch = Some(entry.core.record().leader_epoch);
                *log_start > entry.log.log_start()
                    || !bytes.is_empty()
                        && (entry.log.is_resting() || entry.log.last_epoch() != epoch)
            }
            FetchReply::Fetched(ReplicaFetched::Diverging { .. })
            | FetchReply::OutOfRange { .. } => true,
        }
    }

    /// Runs [`Shard::work`] and measures its duration.
    fn timed_work(&mut self, round: &mut Vec<Command>) -> (bool, Duration) {
        let began = self.now();
        let continues = self.work(round);
        (continues, self.now().since(began))
    }

    /// Executes one round of commands. Returns `false` once the shard has shut down.
    fn work(&mut self, round: &mut Vec<Command>) -> bool {
        self.parts.mailbox.progress.step();
        self.adopt();
        for command in round.drain(..) {
            if !matches!(command, Command::Produce { .. }) {
                self.write_queued();
            }
            if let Command::Shutdown { reply } = command {
                self.shut_down();
                // The manager may have stopped waiting.
                let _gone = reply.send(());
                return false;
            }
            self.handle(command);
        }
        self.write_queued();
        self.begin_flushes();
        self.publish();
        true
    }
}
