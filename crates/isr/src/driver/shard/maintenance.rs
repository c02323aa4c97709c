//! Log maintenance: deleting records on request (KIP-107), retention, and scrubbing (checking for
//! corruption).

use std::collections::BTreeSet;
use std::time::Duration;

use rivven_core_types::{LeaderEpoch, MonoTime, Offset, PartitionId};

use super::replicas::Replicas;
use super::replicas::replica::Replica;
use crate::core::DeleteIn;
use crate::driver::api::Produced;
use crate::driver::command::{Responder, SCRUB_RANGE_BYTES, ScrubDone, ScrubJob, ShardUpdate};
use crate::error::ReplicationError;

/// Maximum partitions that one tick checks for retention.
const RETENTION_PER_TICK: usize = 128;
/// Maximum partitions from which one tick deletes records. Each costs a few synced writes.
const TRIMS_PER_TICK: usize = 2;
/// How long after an election, or the start of a segment, a log is checked for retention.
const EARLY_DELAY: Duration = Duration::from_secs(1);
/// The pause before the replicas that a shortage has delayed try again.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// `copier` is the leader epoch in which a mirror follows a deletion at its source.
pub(super) fn delete_records(
    replicas: &mut Replicas,
    partition: PartitionId,
    before: Option<Offset>,
    copier: Option<LeaderEpoch>,
    deadline: MonoTime,
    reply: Responder<Produced>,
) {
    let id = replicas.acks().register(reply);
    let input = DeleteIn {
        id,
        before,
        deadline,
    };
    let tier = replicas.context().cleanup.tier();
    let defers = tier.is_some_and(|tier| tier.defers_deletions());
    let done = replicas.drive(partition, |core, log, _view, now, out| {
        match copier {
            Some(epoch) => core.check_copier(epoch)?,
            None if core.is_mirror() => return Err(ReplicationError::ReadOnlyMirror),
            None => {}
        }
        if !defers || !core.defer_deletion(input, log, out) {
            core.delete_records(now, input, log, out);
        }
        Ok(())
    });
    if let Err(error) = done.flatten() {
        replicas.acks().complete(id, Err(error));
    }
}

/// The periodic pass that applies retention to all logs, and the retries of delayed replicas.
#[derive(Debug, Default)]
pub(super) struct Retention {
    /// The partition after which the current pass continues, if one is in progress.
    resume_after: Option<PartitionId>,
    next_pass: MonoTime,
    next_retry: Option<MonoTime>,
    /// The led logs that do not wait for the next pass, and when the first of them is checked.
    early: BTreeSet<PartitionId>,
    early_due: Option<MonoTime>,
}

impl Retention {
    /// Whether a tick may delete records, which may wait for the disk.
    pub(super) fn is_due(&self, now: MonoTime) -> bool {
        now >= self.next_due()
    }

    pub(super) fn next_due(&self) -> MonoTime {
        let others = [self.next_retry, self.early_due].into_iter().flatten();
        others.fold(self.pass_due(), MonoTime::min)
    }

    fn pass_due(&self) -> MonoTime {
        self.resume_after
            .map_or(self.next_pass, |_| MonoTime::default())
    }

    /// Checks a log before the next pass if it has started a segment. A fast log would otherwise
    /// exceed `retention.bytes` by gigabytes, and then delete them at once.
    pub(super) fn note_flush(&mut self, replicas: &Replicas, partition: PartitionId) {
        if let Some(replica) = replicas.logs().get(partition)
            && replica.has_size_limit
            && replica.core.follows().is_none()
            && replica.log.has_rolled_since_checkpoint()
        {
            self.bring_forward(replicas, partition);
        }
    }

    /// Checks a log before the next pass if `update`, which is not applied yet, makes this broker its
    /// leader. Only a leader deletes, and each leadership may be shorter than the time between passes.
    pub(super) fn note_elections(&mut self, replicas: &Replicas, update: &ShardUpdate) {
        let me = Some(replicas.context().me);
        for record in update.changed.iter().filter(|record| record.leader == me) {
            let config = update.log_configs.get(&record.id.topic);
            let replica = replicas.logs().get(record.id);
            if config.is_some_and(|c| c.retention_bytes.or(c.retention_ms).is_some())
                && replica.is_some_and(|r| r.core.record().leader_epoch != record.leader_epoch)
            {
                self.bring_forward(replicas, record.id);
            }
        }
    }

    pub(super) fn bring_forward(&mut self, replicas: &Replicas, partition: PartitionId) {
        self.early.insert(partition);
        self.early_due
            .get_or_insert_with(|| replicas.context().now() + EARLY_DELAY);
    }

    /// Checks one of the logs that do not wait for the next pass.
    fn check_early(&mut self, replicas: &mut Replicas, now: MonoTime) {
        if self.early_due.take_if(|due| now >= *due).is_some()
            && let Some(partition) = self.early.pop_first()
        {
            replicas.apply_retention(partition);
            self.early_due = (!self.early.is_empty()).then_some(now + EARLY_DELAY / 10);
        }
    }

    fn resume_delayed(&mut self, replicas: &mut Replicas, now: MonoTime) {
        if self.next_retry.take_if(|at| now >= *at).is_some() {
            let delayed = replicas.logs_mut().take_delayed();
            if let Some(partition) = delayed.first() {
                tracing::warn!(%partition, replicas = delayed.len(), "replicas wait for file descriptors or disk space");
            }
            for partition in delayed {
                let state = replicas
                    .logs()
                    .get(partition)
                    .map(|replica| replica.core.record());
                if let Some(state) =
                    state.filter(|state| state.leader == Some(replicas.context().me))
                {
                    super::tier::prepare_leader(replicas, partition, state.leader_epoch);
                }
                let _open = replicas.drive(partition, |core, log, view, now, out| {
                    core.resume(now, view, log, out);
                });
                super::tier::restore_markers(replicas, partition);
            }
        } else if replicas.logs().has_delayed() {
            self.next_retry.get_or_insert(now + RETRY_INTERVAL);
        }
    }

    /// Continues the pass, with bounded work per tick. It also closes the files of logs that have
    /// been idle since the last pass.
    pub(super) fn advance(&mut self, replicas: &mut Replicas, now: MonoTime) {
        self.resume_delayed(replicas, now);
        self.check_early(replicas, now);
        if now < self.pass_due() {
            return;
        }
        if self.resume_after.is_none() {
            self.next_pass = now + replicas.context().config.retention_interval;
        }
        let remaining = replicas.logs_mut().iter_mut_after(self.resume_after.take());
        let partitions: Vec<_> = remaining.map(|(p, _)| p).take(RETENTION_PER_TICK).collect();
        let mut trimmed = 0;
        for (index, partition) in partitions.iter().copied().enumerate() {
            self.early.remove(&partition);
            trimmed += usize::from(replicas.apply_retention(partition));
            if let Some(replica) = replicas.logs_mut().get_mut(partition) {
                replica.log.close_if_idle();
            }
            if trimmed >= TRIMS_PER_TICK || index + 1 == RETENTION_PER_TICK {
                self.resume_after = Some(partition);
                return;
            }
        }
    }
}

/// Which log the scrubber checks for corruption next. The partitions take turns, and a turn lasts
/// to the end of a segment. With only `SCRUB_RANGE_BYTES` per turn, a large log among thousands of
/// small ones would take months.
#[derive(Debug, Default)]
pub(super) struct ScrubCursor {
    /// The partition that was last verified.
    last: Option<PartitionId>,
    /// Whether the scrubber continues with that partition.
    keeps_turn: bool,
}

impl ScrubCursor {
    /// The next log range to verify.
    pub(super) fn next_job(&mut self, replicas: &mut Replicas) -> Option<ScrubJob> {
        let begin = |(partition, replica): (PartitionId, &mut Replica)| {
            Some(ScrubJob {
                partition,
                instance: replica.instance(),
                ticket: replica.log.begin_scrub(SCRUB_RANGE_BYTES)?,
            })
        };
        let logs = replicas.logs_mut();
        let same = self.last.filter(|_| self.keeps_turn);
        let job = same
            .and_then(|same| begin((same, logs.get_mut(same)?)))
            .or_else(|| logs.iter_mut_after(self.last).find_map(begin))
            .or_else(|| logs.iter_mut_after(None).find_map(begin))?;
        self.last = Some(job.partition);
        self.keeps_turn = job.ticket.bytes >= SCRUB_RANGE_BYTES as u64;
        Some(job)
    }

    /// Passes the result of a verification to its replica.
    pub(super) fn finish(&mut self, replicas: &mut Replicas, done: ScrubDone) {
        // A full-size range may still have ended at the end of the log.
        self.keeps_turn &= done.outcome.as_ref().is_ok_and(|to| to.position > 0);
        let current = replicas.logs().get(done.partition);
        if current.is_some_and(|replica| replica.instance() == done.instance) {
            let _open = replicas.drive(done.partition, |core, log, _view, _now, out| {
                let was_offline = core.is_offline();
                core.scrubbed(done.generation, done.outcome, log, out);
                let has_failed = core.is_offline() && !was_offline;
                crate::metrics::SCRUB_FAILURES
                    .get()
                    .increment(has_failed.into());
            });
        }
    }
}
