//! Decides where a shard runs each *round*, the batch of commands that it takes from its queue at
//! once: as an async task next to its callers, or on its own thread when it may block on the disk.
//!
//! Handing a command to another thread and back costs more than most commands do, and a write
//! passes through a shard six times before two brokers have acknowledged it. The thread is
//! therefore used only for a round that is known to block, or that follows a slow round. Such a
//! round would otherwise delay the runtime's other tasks.

use std::time::Duration;

use tokio::sync::mpsc::error::SendError;
use tokio::sync::{mpsc, oneshot};

use super::Shard;
use crate::driver::command::Command;

/// Maximum commands in one round. After each round the shard starts flushes and publishes statuses.
const MAX_ROUND: usize = 256;
/// After a round that took longer than this, the next one runs on the shard's own thread.
const SLOW_ROUND: Duration = Duration::from_millis(2);
/// A round may take this much longer for each step of a partition, up to [`MAX_EXTRA_STEPS`]. Such a round is long
/// because of its work and not of the disk, so another thread would only add a handover.
const STEP_TIME: Duration = Duration::from_micros(50);
const MAX_EXTRA_STEPS: u32 = 256;

/// A round to run on the shard's own thread, with the channel for its result.
pub(crate) struct BlockingRound {
    shard: Box<Shard>,
    round: Vec<Command>,
    back: oneshot::Sender<FinishedRound>,
}

/// A shard after a round.
struct FinishedRound {
    shard: Box<Shard>,
    round: Vec<Command>,
    end: RoundEnd,
}

#[derive(Clone, Copy)]
struct RoundEnd {
    continues: bool,
    was_slow: bool,
}

impl BlockingRound {
    fn run(self) {
        let Self {
            mut shard,
            mut round,
            back,
        } = self;
        let end = run_timed(&mut shard, &mut round);
        // The receiver is gone only if the whole node has stopped.
        let _gone = back.send(FinishedRound { shard, round, end });
    }
}

/// The loop of the shard's own thread, which runs the rounds that may block.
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
        let end = if was_slow || shard.may_block(&round) {
            // Opening, reading or removing many logs takes long even on a fast disk.
            let is_metered = !round.iter().any(visits_many_logs);
            if is_metered {
                shard.meter().begin_round(shard.now());
            }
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
            if is_metered {
                shard.meter().end_round(shard.now());
            }
            finished.end
        } else {
            run_timed(&mut shard, &mut round)
        };
        if !end.continues {
            return;
        }
        was_slow = end.was_slow;
    }
}

const fn visits_many_logs(command: &Command) -> bool {
    matches!(
        command,
        Command::Apply { .. }
            | Command::OpenLogs { .. }
            | Command::Remove { .. }
            | Command::Histories { .. }
    )
}

fn run_timed(shard: &mut Shard, round: &mut Vec<Command>) -> RoundEnd {
    let steps_of = |shard: &Shard| shard.replicas.context().mailbox.progress.steps();
    let steps_before = steps_of(shard);
    let began = shard.now();
    let continues = shard.run_round(round);
    let took = shard.now().since(began);
    RoundEnd {
        continues,
        was_slow: is_slow(took, steps_of(shard) - steps_before),
    }
}

fn is_slow(took: Duration, steps: u64) -> bool {
    let steps = u32::try_from(steps).unwrap_or(u32::MAX);
    took > SLOW_ROUND + STEP_TIME * steps.min(MAX_EXTRA_STEPS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_over_many_partitions_may_take_longer_up_to_a_bound() {
        let ms = Duration::from_millis;
        assert!(is_slow(ms(3), 2));
        assert!(!is_slow(ms(3), 100));
        assert!(is_slow(ms(15), 100_000));
    }
}
