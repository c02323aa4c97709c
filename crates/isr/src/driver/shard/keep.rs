//! How long records are kept, when lazy ones become durable, and whether old ones are still sound.

use rivven_core_types::{LogConfig, MonoTime, PartitionId, PartitionState};

use super::{Entry, Shard};
use crate::driver::command::{ScrubDone, ScrubJob};
use crate::driver::scrubber::PIECE_BYTES;

/// Most partitions that one tick looks at for retention.
const RETENTION_PER_TICK: usize = 128;
/// Most partitions of which one tick removes records: each costs a few synced writes.
const TRIMS_PER_TICK: usize = 2;

impl Shard {
    /// Hands the topic's settings to the log.
    pub(super) fn configure(&mut self, record: &PartitionState, config: LogConfig) {
        let durability = record.durability;
        let _open = self.drive(record.id, |core, log, _view, _now, out| {
            if let Err(error) = log.configure(&config, durability) {
                core.fail(&error, out);
            }
        });
    }

    /// From time to time, begins flushes that nobody waits for.
    pub(super) fn flush_lazily(&mut self, now: MonoTime) {
        if now >= self.next_lazy_flush {
            self.next_lazy_flush = now + self.parts.config.lazy_flush_interval;
            self.unflushed.append(&mut self.lazy);
        }
    }

    /// Whether a tick may remove records, which syncs files.
    pub(super) fn is_retention_due(&self, now: MonoTime) -> bool {
        self.retention.is_some() || now >= self.next_retention
    }

    /// Goes on with the round of retention, a bounded piece per tick. Logs that nobody has used since the
    /// last round are put to rest.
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

    /// The next piece of a log to verify. The partitions take turns, each to the end of a segment: by pieces a long log
    /// among thousands of short ones would take months.
    pub(super) fn next_scrub(&mut self) -> Option<ScrubJob> {
        let begin = |(partition, entry): (PartitionId, &mut Box<Entry>)| {
            Some(ScrubJob {
                partition,
                instance: entry.instance,
                ticket: entry.log.begin_scrub(PIECE_BYTES)?,
            })
        };
        let (last, goes_on) = self.scrubbed.unzip();
        let same = last.filter(|_| goes_on == Some(true));
        let job = same
            .and_then(|same| begin((same, self.partitions.get_mut(&same)?)))
            .or_else(|| self.partitions.iter_mut_after(last).find_map(begin))
            .or_else(|| self.partitions.iter_mut().find_map(begin))?;
        self.scrubbed = Some((job.partition, job.ticket.bytes >= PIECE_BYTES as u64));
        Some(job)
    }

    pub(super) fn scrubbed(&mut self, done: ScrubDone) {
        // The last batch of a whole piece may have been that of the log.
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
