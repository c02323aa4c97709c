//! Carries records from the source to the sink.

mod checking;
mod markers;
mod probes;

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use rivven_core_types::{Gather as _, MonoTime, Offset, PartitionId, UnixMillis};

use self::checking::{Checked, Checking};
use crate::partition::checkpoint::{Checkpoint, Halt};
use crate::partition::copy::{PartitionCopy, Step, Timing};
use crate::ports::source::Fetch;
use crate::ports::values::Topic;
use crate::ports::{MirrorError, Offsets, Ports, answer};
use crate::reversal;
use crate::survey::{Standing, survey};

/// The shortest time between two fetches that bring nothing, and the first wait after a failure.
const MIN_WAIT: Duration = Duration::from_millis(50);
/// The longest wait after a failure.
const MAX_WAIT: Duration = Duration::from_secs(5);

/// The limits of a [`Copier`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopierConfig {
    /// The most bytes in flight, unless one batch is larger. The default is 8 MiB.
    pub max_bytes: usize,
    /// The most bytes per second. There is no limit by default.
    pub max_rate: Option<NonZeroU64>,
}

impl Default for CopierConfig {
    fn default() -> Self {
        Self {
            max_bytes: 8 << 20,
            max_rate: None,
        }
    }
}

/// What a [`Copier`] has last seen of a partition. It stays while the source is unreachable, but a new
/// copier does not know it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// The number of offsets that the copy lacked. `None` until the source has answered.
    pub lag: Option<u64>,
    /// The copy has all that the source had at this time. A failover can lose only later records.
    pub complete_as_of: Option<UnixMillis>,
    /// Why the copy is not running.
    pub error: Option<MirrorError>,
}

impl Progress {
    /// Whether the copy waits for a resync. [`crate::Link::sync`] reports why.
    pub fn is_halted(&self) -> bool {
        self.error.as_ref().is_some_and(|error| *error == halted())
    }
}

#[derive(Debug, Default)]
struct Slot {
    /// `None` if the logs must be compared first.
    copy: Option<PartitionCopy>,
    is_compacted: bool,
    retention: Option<Duration>,
    tombstone_retention: Duration,
    /// No comparison of its keys begins before this time.
    check_at: MonoTime,
    /// Why the last one has failed.
    check_error: Option<MirrorError>,
    progress: Progress,
    /// The log end at the last comparison.
    compared_at: Offset,
    wait: Duration,
    retry_at: MonoTime,
}

/// A copy whose step is being stored. It is not in its slot, so a cancelled round discards it.
struct Writing {
    copy: PartitionCopy,
    step: Step,
    source_end: Offset,
    /// Whether the fetch has only repeated the last copied batch, although more follow.
    only_confirms: bool,
}

/// Copies the records of some partitions. A partition must have only one copier at a time.
///
/// It has one fetch in flight. If your source has several brokers, give the partitions of each broker
/// a copier of their own, so that none delays another.
#[derive(Debug)]
#[non_exhaustive]
pub struct Copier {
    config: CopierConfig,
    ports: Ports,
    slots: BTreeMap<PartitionId, Slot>,
    /// The next fetch begins behind this partition, so that each gets its turn.
    last_served: Option<PartitionId>,
    next_round: MonoTime,
    fetched_bytes: u64,
    checking: Checking,
}

impl Copier {
    /// Creates a copier without partitions.
    pub fn new(config: CopierConfig, ports: Ports) -> Self {
        Self {
            config,
            ports,
            slots: BTreeMap::new(),
            last_served: None,
            next_round: MonoTime::default(),
            fetched_bytes: 0,
            checking: Checking::default(),
        }
    }

    /// From now on, copies those partitions of `topics` for which `is_mine` holds.
    pub fn assign(&mut self, topics: &[Topic], is_mine: impl Fn(PartitionId) -> bool) {
        let mut old = std::mem::take(&mut self.slots);
        for topic in topics {
            for id in topic.partition_ids().filter(|id| is_mine(*id)) {
                let mut slot = old.remove(&id).unwrap_or_default();
                slot.is_compacted = topic.is_compacted();
                slot.retention = topic.retention();
                slot.tombstone_retention = topic.tombstone_retention();
                self.slots.insert(id, slot);
            }
        }
    }

    /// Returns the progress of each partition.
    pub fn progress(&self) -> impl Iterator<Item = (PartitionId, &Progress)> {
        self.slots.iter().map(|(id, slot)| (*id, &slot.progress))
    }

    /// Returns the bytes of all fetches so far.
    pub const fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes
    }

    /// Fetches once, and stores the records. Returns how long to wait before the next round. A round
    /// that comes earlier does nothing.
    ///
    /// A partition that fails is tried again after up to 5 s, while the others go on. The future may be
    /// dropped at any time.
    pub async fn round(&mut self) -> Duration {
        let began = self.ports.clock.now();
        if self.next_round <= began {
            self.resume(began).await;
            self.look_for_holes().await;
            self.advance_checks(began);
            let writes = self.fetch(began).await;
            let writes = self.add_markers(writes).await;
            let is_idle = writes.values().all(|write| write.step.append.is_none());
            self.store(writes).await;
            if is_idle {
                self.checking.alone(&*self.ports.clock).await;
            }
        }
        self.next_round.since(self.ports.clock.now())
    }

    /// Only compaction leaves a hole at the end of a log. In any other log, an empty fetch means that the
    /// source is still reading.
    async fn look_for_holes(&mut self) {
        let now = self.ports.clock.wall();
        for (id, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.is_compacted) {
            if let Some(copy) = &mut slot.copy
                && let Some(end) = copy.suspected_hole(now)
                && probes::is_hole(&self.ports, copy.request(*id), end).await
            {
                copy.confirm_hole(end);
            }
        }
    }

    /// Hands a finished comparison to its copy, and begins the next one.
    fn advance_checks(&mut self, now: MonoTime) {
        if let Some(Checked { id, doubt, verdict }) = self.checking.done.take()
            && let Some(slot) = self.slots.get_mut(&id)
        {
            slot.check_at = now + MAX_WAIT;
            slot.check_error = verdict.clone().err();
            if let (Some(copy), Ok(Some(has_passed))) = (&mut slot.copy, verdict) {
                copy.settle(doubt, has_passed);
            }
        }
        if self.checking.is_running() {
            return;
        }
        let due = self.slots.iter().filter_map(|(id, slot)| {
            let copy = slot.copy.as_ref().filter(|_| slot.check_at <= now)?;
            Some((slot.check_at, *id, copy.open_doubt()?, copy.end()))
        });
        if let Some((_, id, doubt, copied)) = due.min_by_key(|(at, ..)| *at) {
            self.checking.start(self.ports.clone(), id, doubt, copied);
        }
    }

    /// The checkpoint to store before a copy that is reversed, or lacks its beginning, is compared again.
    async fn revise(
        &self,
        id: PartitionId,
        standing: &Standing,
    ) -> Result<Option<Checkpoint>, MirrorError> {
        let retention = self.slots.get(&id).and_then(|slot| slot.retention);
        match (standing.checkpoint.halt, standing.halt()) {
            (Some(Halt::Reversed(cut_over)), _) => {
                let is_compacted = self.slots.get(&id).is_some_and(|slot| slot.is_compacted);
                reversal::settle(&self.ports, id, standing, cut_over, is_compacted)
                    .await
                    .map(Some)
            }
            (None, Some(Halt::LacksStart)) => {
                let has_expired = probes::has_expired(&self.ports, id, standing, retention).await?;
                Ok(has_expired.then(|| Checkpoint {
                    floor: standing.log.start,
                    ..standing.checkpoint.clone()
                }))
            }
            _ => Ok(None),
        }
    }

    /// Compares the logs of the partitions that are not running.
    async fn resume(&mut self, now: MonoTime) {
        let due = self
            .slots
            .iter()
            .filter(|(_, slot)| slot.copy.is_none() && slot.retry_at <= now);
        let due: Vec<PartitionId> = due.map(|(id, _)| *id).collect();
        let mut halts = BTreeMap::new();
        for (id, standing) in survey(&self.ports, due, &Offsets::new()).await {
            if let Ok(standing) = &standing
                && let Some(revised) = self.revise(id, standing).await.transpose()
            {
                match revised.and_then(|revised| revised.encode()) {
                    Ok(checkpoint) => drop(halts.insert(id, checkpoint)),
                    Err(error) => self.fail(id, error),
                }
                continue;
            }
            let slot = self.slots.entry(id).or_default();
            let resumed = standing.and_then(|mut standing| {
                let (log, source) = (&standing.log, standing.source);
                slot.progress.lag = Some(source.end.since(log.end.max(source.start)));
                // An append that has failed may still have made progress.
                if std::mem::replace(&mut slot.compared_at, log.end) < log.end {
                    slot.wait = Duration::ZERO;
                }
                let Some(halt) = standing.halt() else {
                    return Ok(PartitionCopy::resume(log, standing.checkpoint, source));
                };
                if standing.checkpoint.halt.replace(halt).is_none() {
                    halts.insert(id, standing.checkpoint.encode()?);
                }
                // A resync will remove records.
                slot.progress.complete_as_of = None;
                Err(halted())
            });
            match resumed {
                Ok(copy) => match probes::with_last_batch(&self.ports, id, copy).await {
                    Ok(copy) => slot.copy = Some(copy),
                    Err(error) => self.fail(id, error),
                },
                Err(error) => self.fail(id, error),
            }
        }
        if !halts.is_empty() {
            // If this fails, the next comparison finds the same and tries again.
            self.ports.sink.save(halts).await;
        }
    }

    async fn fetch(&mut self, began: MonoTime) -> BTreeMap<PartitionId, Writing> {
        let mut fetches: Vec<Fetch> = self
            .slots
            .iter()
            .filter_map(|(id, slot)| Some(slot.copy.as_ref()?.request(*id)))
            .collect();
        let served = fetches.partition_point(|fetch| Some(fetch.partition) <= self.last_served);
        fetches.rotate_left(served);
        let per_second = (self.config.max_rate).and_then(|rate| usize::try_from(rate.get()).ok());
        let max_bytes = self.config.max_bytes.min(per_second.unwrap_or(usize::MAX));

        let (asked, mut answers) = (self.ports.clock.wall(), BTreeMap::new());
        if !fetches.is_empty() {
            let fetching = self.ports.source.fetch(fetches.clone(), max_bytes);
            answers = self.checking.beside(fetching).await;
        }
        let timing = Timing {
            asked,
            answered: self.ports.clock.wall(),
        };
        let (mut writes, mut bytes, mut first_served) = (BTreeMap::new(), 0, None);
        for Fetch { partition: id, .. } in fetches {
            let slot = self.slots.entry(id).or_default();
            let Some(mut copy) = slot.copy.take() else {
                continue;
            };
            let taken = answer(&mut answers, id).and_then(|fetched| {
                bytes += fetched.batches.len();
                // Only the first partition with records is sure to get a whole batch.
                first_served = first_served.or_else(|| (bytes > 0).then_some(id));
                let source_end = fetched.end;
                let has_batches = !fetched.batches.is_empty();
                let step = copy.take(fetched, timing, slot.tombstone_retention)?;
                let only_confirms =
                    has_batches && step.append.is_none() && copy.wanted() < source_end;
                writes.insert(
                    id,
                    Writing {
                        only_confirms,
                        copy,
                        step,
                        source_end,
                    },
                );
                Ok(())
            });
            if let Err(error) = taken {
                self.fail(id, error);
            }
        }
        self.fetched_bytes += bytes as u64;
        self.last_served = first_served.or(self.last_served);
        let mut pause = self.config.max_rate.map_or(Duration::ZERO, |rate| {
            Duration::from_secs_f64(bytes as f64 / rate.get() as f64)
        });
        if writes.values().all(|write| write.step.append.is_none()) {
            pause = pause.max(MIN_WAIT);
        }
        self.next_round = began + pause;
        writes
    }

    async fn add_markers(
        &mut self,
        writes: BTreeMap<PartitionId, Writing>,
    ) -> BTreeMap<PartitionId, Writing> {
        let mut completed = BTreeMap::new();
        for (id, mut write) in writes {
            match markers::complete(&self.ports, id, &mut write.copy, write.step).await {
                Ok(step) => drop(completed.insert(id, Writing { step, ..write })),
                Err(error) => self.fail(id, error),
            }
        }
        completed
    }

    async fn store(&mut self, mut writes: BTreeMap<PartitionId, Writing>) {
        let checkpoints: BTreeMap<_, _> = writes
            .iter()
            .filter_map(|(id, write)| Some((*id, write.step.checkpoint.clone()?)))
            .gather();
        if !checkpoints.is_empty() {
            let mut saved = self.ports.sink.save(checkpoints).await;
            writes.retain(|id, write| {
                write.step.checkpoint.is_none() || self.check(*id, answer(&mut saved, *id))
            });
        }
        let appends: BTreeMap<_, _> = writes
            .iter()
            .filter_map(|(id, write)| Some((*id, write.step.append.clone()?)))
            .gather();
        if !appends.is_empty() {
            let mut appended = self.ports.sink.append(appends).await;
            writes.retain(|id, write| {
                write.step.append.is_none() || self.check(*id, answer(&mut appended, *id))
            });
        }
        for (
            id,
            Writing {
                copy,
                source_end,
                only_confirms,
                ..
            },
        ) in writes
        {
            let slot = self.slots.entry(id).or_default();
            if copy.is_halted() {
                slot.progress.complete_as_of = None;
                self.fail(id, halted());
                continue;
            }
            if only_confirms {
                // The next append may fail like the last one, so the error and the pause stay.
                slot.copy = Some(copy);
                continue;
            }
            slot.progress = Progress {
                lag: Some(source_end.since(copy.wanted())),
                complete_as_of: copy.complete_as_of().or(slot.progress.complete_as_of),
                error: slot
                    .check_error
                    .clone()
                    .filter(|_| copy.open_doubt().is_some()),
            };
            (slot.copy, slot.wait) = (Some(copy), Duration::ZERO);
        }
    }

    /// Notes a failure, and returns whether there was none.
    fn check(&mut self, id: PartitionId, outcome: Result<(), MirrorError>) -> bool {
        outcome.map_err(|error| self.fail(id, error)).is_ok()
    }

    fn fail(&mut self, id: PartitionId, error: MirrorError) {
        let slot = self.slots.entry(id).or_default();
        slot.wait = (slot.wait * 2).clamp(MIN_WAIT, MAX_WAIT);
        slot.retry_at = self.ports.clock.now() + slot.wait;
        slot.progress.error = Some(error);
    }
}

fn halted() -> MirrorError {
    MirrorError::new("the copy has diverged or is stale, and waits for a resync")
}
