//! Log maintenance: retention, background flushes and scrubbing.

use rivven_core_types::{LogConfig, MonoTime, PartitionId, PartitionState};

use super::{Entry, Shard};
use crate::driver::command::{SCRUB_RANGE_BYTES, ScrubDone, ScrubJob};

/// Maximum partitions that one tick checks for retention.
const RETENTION_PER_TICK: usize = 128;
/// Maximum partitions from which one tick deletes records. Each costs a few synced writes.
const TRIMS_PER_TICK: usize = 2;

impl Shard {
    /// Passes the topic's settings to the log.
    pub(super) fn configure(&mut self, record: &PartitionState, config: LogConfig) {
        let durability = record.durability;
        let _open = self.drive(record.id, |core, log, _view, _now, out| {
            if let Err(error) = log.configure(&config, durability) {
                core.fail(&error, out);
            }
        });
    }

    /// Periodically schedules the flushes that no write is waiting for.
    pub(super) fn flush_lazily(&mut self, now: MonoTime) {
        if now >= self.next_lazy_flush {
            self.next_lazy_flush = now + self.parts.config.lazy_flush_interval;
            self.unflushed.append(&mut self.lazy);
        }
    }

    /// Whether a tick may delete records, which syncs files.
    pub(super) fn is_retention_due(&self, now: MonoTime) -> bool {
        self.retention.is_some() || now >= self.next_retention
    }

    /// Continues the retention pass, with bounded work per tick. It also closes the files of logs
    /// that have been idle since the last pass.
    pub(super) fn retain_some(&mut self, now: MonoTime) {
        if !self.is_retention_due(now) {
            return;
        }
        if self.retention.is_none() {
            self.next_retention = now + self.parts.config.retention_interval;
        }
        let behind = self.partitions.iter_mut_after(self.retention);
        let some: Vec<PartitionId> = behind.map(|(p, _)| p).take(RETENTION_PER_TICK).collect();
        let wall = self.parts.clock.wall();
        let mut trimmed = 0;
        self.retention = None;
        for (index, partition) in some.iter().enumerate() {
            let moved = self.drive(*partition, |core, log, _view, now, out| {
                let moved = core.apply_retention(now, wall, log, out);
                log.rest();
                moved
            });
            trimmed += usize::from(moved == Ok(true));
            if trimmed >= TRIMS_PER_TICK || index + 1 == RETENTION_PER_TICK {
                self.retention = Some(*partition);
                return;
            }
        }
    }

    /// The next log range to verify. The partitions take turns, each continuing to the end of a
    /// segment. With one range per turn, a large log among thousands of small ones would take
    /// months.
    pub(super) fn next_scrub(&mut self) -> Option<ScrubJob> {
        let begin = |(partition, entry): (PartitionId, &mut Box<Entry>)| {
            Some(ScrubJob {
                partition,
                instance: entry.instance,
                ticket: entry.log.begin_scrub(SCRUB_RANGE_BYTES)?,
            })
        };
        let (last, continues) = self.scrubbed.unzip();
        let same = last.filter(|_| continues == Some(true));
        let job = same
            .and_then(|same| begin((same, self.partitions.get_mut(&same)?)))
            .or_else(|| self.partitions.iter_mut_after(last).find_map(begin))
            .or_else(|| self.partitions.iter_mut().find_map(begin))?;
        self.scrubbed = Some((job.partition, job.ticket.bytes >= SCRUB_RANGE_BYTES as u64));
        Some(job)
    }

    pub(super) fn scrubbed(&mut self, done: ScrubDone) {
        // A full-size range may still have ended at the end of the log.
        let is_inside_a_segment = done.outcome.as_ref().is_ok_and(|to| to.position > 0);
        if let Some((_, keeps_its_turn)) = &mut self.scrubbed {
            *keeps_its_turn &= is_inside_a_segment;
        }
        let current = self.partitions.get(&done.partition);
        if current.is_none_or(|entry| entry.instance != done.instance) {
            return;
        }
        let _open = self.drive(done.partition, |core, log, _view, _now, out| {
            core.scrubbed(done.generation, done.outcome, log, out);
        });
    }
}
