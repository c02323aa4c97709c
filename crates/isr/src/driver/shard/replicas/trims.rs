//! Deletions by retention, and those that a follower adopts from its leader. Their syncs run on
//! other threads, because a shard that waits for the disk acknowledges nothing.
//!
//! A log reports its new start only once that is durable. A trim ends before its replica changes its
//! role or truncates its log, so it never removes other records than those it was requested for.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use rivven_core_types::{MonoTime, Offset, PartitionId};

use super::Replicas;
use super::positions::PACED_RETRY;
use crate::driver::command::Command;

/// Maximum jobs of one shard at a time.
const MAX_RUNNING: usize = 2;
/// After this time the shard stops relying on a job's thread, and waits for the job or does the
/// work itself. The thread may have failed to start. If the disk hangs instead, the watchdog then
/// notices it.
const MAX_JOB_TIME: Duration = Duration::from_secs(5);

#[derive(Debug)]
struct Running {
    number: u64,
    start: Offset,
    due: MonoTime,
}

#[derive(Debug, Default)]
pub(crate) struct Trims {
    /// The start that each log should get, and the order of their turns.
    wanted: BTreeMap<PartitionId, Offset>,
    turns: VecDeque<PartitionId>,
    running: BTreeMap<PartitionId, Running>,
    last_number: u64,
    /// The time at which each paused follower may fetch again. The pause is needed because a leader
    /// responds at once while the follower's log start is behind its own.
    resting: BTreeMap<PartitionId, MonoTime>,
}

impl Trims {
    pub(super) fn is_resting(&self, partition: PartitionId, now: MonoTime) -> bool {
        self.resting.get(&partition).is_some_and(|end| now < *end)
    }

    /// The start that a log gets from its queued and running trims.
    pub(crate) fn goal(&self, partition: PartitionId) -> Offset {
        let running = self.running.get(&partition).map(|job| job.start);
        let queued = self.wanted.get(&partition).copied();
        running.max(queued).unwrap_or_default()
    }

    pub(crate) fn overdue(&self, now: MonoTime) -> Option<PartitionId> {
        let mut running = self.running.iter();
        running.find_map(|(partition, job)| (now >= job.due).then_some(*partition))
    }

    fn next_turn(&mut self) -> Option<PartitionId> {
        if self.running.len() >= MAX_RUNNING {
            return None;
        }
        let at = self
            .turns
            .iter()
            .position(|p| !self.running.contains_key(p))?;
        self.turns.remove(at)
    }
}

impl Replicas {
    pub(crate) const fn trims(&self) -> &Trims {
        &self.trims
    }

    /// Applies retention to a log, and returns whether that deletes records.
    pub(crate) fn apply_retention(&mut self, partition: PartitionId) -> bool {
        let wall = self.context.clock.wall();
        let cleanup = &self.context.cleanup;
        let Some(replica) = self.logs.get(partition) else {
            return false;
        };
        let (deletable, expired) = crate::driver::shard::tier::deletable(cleanup, &replica.core);
        let mut has_deleted = false;
        let start = self.drive(partition, |core, log, _view, now, out| {
            if log.background_trim().is_none() {
                if expired > log.log_start() {
                    core.trimmed(log.trim_start(expired), log, out);
                }
                has_deleted = core.apply_retention_to(deletable, now, wall, log, out);
                return None;
            }
            let limit = core.begin_retention(deletable, now, log)?;
            let planned = log.background_trim()?.plan_retention(wall, limit);
            let start = planned
                .map_err(|error| core.on_log_error(&error, out))
                .ok()?
                .max(expired);
            (start > log.log_start()).then_some(start)
        });
        if let Ok(Some(start)) = start {
            self.request_trim(partition, start, false);
            return true;
        }
        has_deleted
    }

    /// Queues a trim. With `rests`, the follower pauses before its next fetch.
    pub(crate) fn request_trim(&mut self, partition: PartitionId, start: Offset, rests: bool) {
        if self.trims.wanted.insert(partition, start).is_none() {
            self.trims.turns.push_back(partition);
        }
        if rests {
            self.trims
                .resting
                .insert(partition, self.context.now() + PACED_RETRY);
        }
    }

    /// Starts as many of the queued trims as may run.
    pub(super) fn start_trims(&mut self) {
        while let Some(partition) = self.trims.next_turn() {
            let Some(start) = self.trims.wanted.remove(&partition) else {
                continue;
            };
            let job = self.drive(partition, |core, log, _view, _now, out| {
                let start = start.min(core.high_watermark());
                if core.is_offline() || start <= log.log_start() {
                    return None;
                }
                match log.background_trim()?.begin_trim(start) {
                    Ok(Some(job)) => Some(job),
                    ended => {
                        core.trimmed(ended.map(drop), log, out);
                        None
                    }
                }
            });
            let Ok(Some(job)) = job else {
                continue;
            };
            self.trims.last_number += 1;
            let (number, due) = (self.trims.last_number, self.context.now() + MAX_JOB_TIME);
            self.trims
                .running
                .insert(partition, Running { number, start, due });
            let queue = self.context.queue.clone();
            let work = async move {
                job();
                if let Some(queue) = queue.upgrade() {
                    let _stopped = queue.send(Command::Trimmed { partition, number }).await;
                }
            };
            self.context.disk.spawn("isr-trim", Box::pin(work));
        }
    }

    /// Handles the end of a job.
    pub(crate) fn trimmed(&mut self, partition: PartitionId, number: u64) {
        if self
            .trims
            .running
            .get(&partition)
            .is_some_and(|job| job.number == number)
        {
            self.finish_trim(partition);
        }
    }

    /// Drops a log's queued trim, and completes its running one, which may block.
    pub(crate) fn end_trims(&mut self, partition: PartitionId) {
        self.trims.wanted.remove(&partition);
        self.finish_trim(partition);
    }

    pub(super) fn expire_trims(&mut self, now: MonoTime) {
        self.trims.resting.retain(|_, end| now < *end);
        while let Some(partition) = self.trims.overdue(now) {
            self.finish_trim(partition);
        }
    }

    fn finish_trim(&mut self, partition: PartitionId) {
        self.trims.resting.remove(&partition);
        if self.trims.running.remove(&partition).is_some() {
            let _open = self.drive(partition, |core, log, _view, _now, out| {
                let result = log
                    .background_trim()
                    .map_or(Ok(()), |log| log.finish_trim());
                core.trimmed(result, log, out);
            });
        }
    }
}
