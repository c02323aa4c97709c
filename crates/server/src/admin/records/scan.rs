//! Decides what to read from each partition, and merges the records by time. It does no I/O.
//!
//! A partition's records keep their order, even if their timestamps do not. A record's *rank* is
//! the furthest time, in the direction of reading, that its partition has shown up to it. The page
//! is the records with the lowest ranks, and a partition is read only while it could add to them.
//! What the page covers of each partition is one range of offsets, so its neighbours neither miss
//! nor repeat a record.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use rivven_cluster::types::{Bytes, Compression, RecordBatch, TopicId, split_stored_batches};
use rivven_coordinator::codecs::decompress;
use serde::Serialize;

use super::cursor::Cursor;
use super::query::{Query, Side, Start};
use super::row::{self, Row};

/// Maximum size of a batch after decompression, in bytes.
pub(super) const MAX_PLAIN_BYTES: usize = 32 << 20;
/// The size of a partition's first read, and the size to which the following ones grow.
const FIRST_READ_BYTES: u32 = 16 << 10;
const MAX_READ_BYTES: u32 = 1 << 20;
/// The largest factor by which the offsets of a backward read grow.
const MAX_GROWTH: i64 = 16;

/// A partition, an offset and a maximum number of bytes.
pub(super) type Read = (u32, i64, u32);

/// What a partition's leader has reported.
#[derive(Debug, Clone, Copy)]
pub(super) struct Bounds {
    pub(super) log_start: i64,
    pub(super) end: i64,
    /// At or shortly before the first record from [`Start::Time`] on.
    pub(super) at_time: Option<i64>,
}

/// What a request may still spend.
#[derive(Debug)]
pub(super) struct Budget {
    pub(super) bytes: usize,
    pub(super) until: Instant,
}

/// The progress in one partition. The offsets are positions between records.
#[derive(Debug)]
struct Progress {
    partition: u32,
    bounds: Option<Bounds>,
    error: Option<String>,
    /// Where reading began. `None` if neither the leader nor a cursor says so.
    start: Option<i64>,
    next: i64,
    stop: i64,
    /// Records are skipped until one has at least this time.
    not_before: Option<i64>,
    rank: i64,
    /// Whether a record at `next` has found no room on the page.
    is_cut: bool,
    /// How many offsets before `next` a backward read begins. A log can only be read forwards.
    window: i64,
    /// Where the last backward read ended that did not reach `next`.
    fell_short_at: Option<i64>,
    max_bytes: u32,
}

#[derive(Debug)]
pub(super) struct Scan {
    query: Query,
    is_backward: bool,
    partitions: Vec<Progress>,
    /// Sorted by rank and partition.
    rows: Vec<(i64, Row)>,
    budget: Budget,
    /// The budget counts only after the first batch or error, so that every request advances. The
    /// search for the batch before a gap takes about two reads for each bit of its length.
    has_advanced: bool,
}

/// The response.
#[derive(Debug, Serialize)]
pub(super) struct Page {
    pub(super) records: Vec<Row>,
    is_newest_first: bool,
    /// False if a limit on bytes or time has ended the request.
    pub(super) is_complete: bool,
    /// The number of offsets that the page covers.
    pub(super) searched: i64,
    /// With `since`, the number of offsets between that cursor and the page.
    pub(super) skipped: i64,
    pub(super) older: String,
    pub(super) newer: String,
    pub(super) has_older: bool,
    pub(super) has_newer: bool,
    pub(super) partitions: Vec<PartitionState>,
    partition_count: u32,
}

#[derive(Debug, Serialize)]
pub(super) struct PartitionState {
    partition: u32,
    log_start: Option<i64>,
    end: Option<i64>,
    pub(super) error: Option<String>,
}

impl Progress {
    fn new(query: &Query, partition: u32, bounds: Result<Bounds, String>) -> Self {
        let side = query.cursor.as_ref().map(|(side, _)| *side);
        let given = (query.cursor.as_ref()).and_then(|(_, cursor)| cursor.offset(partition));
        let mut this = Self {
            partition,
            bounds: bounds.as_ref().ok().copied(),
            error: bounds.err(),
            start: given,
            next: given.unwrap_or(0),
            stop: given.unwrap_or(0),
            not_before: None,
            rank: i64::MIN,
            is_cut: false,
            window: 1,
            fell_short_at: None,
            max_bytes: FIRST_READ_BYTES,
        };
        let Some(Bounds {
            log_start,
            end,
            at_time,
        }) = this.bounds
        else {
            return this;
        };
        // Retention or an unclean election may have moved the log away from a cursor.
        let within = |offset: i64| offset.max(log_start).min(end);
        this.next = within(match (side, given, query.start) {
            (Some(Side::Since), ..) | (_, None, Start::Newest) => end,
            (_, Some(offset), _) | (_, None, Start::Offset(offset)) => offset,
            (_, None, Start::Oldest) => log_start,
            (_, None, Start::Time(time)) => {
                this.not_before = (!query.is_newest_first()).then_some(time);
                at_time.unwrap_or(end)
            }
        });
        this.start = Some(this.next);
        this.stop = within(match side {
            Some(Side::Since) => given.unwrap_or(log_start),
            _ if query.is_newest_first() => log_start,
            _ => end,
        });
        this
    }

    /// Adapts the window to a backward read from `from`. Returns the batches that are still to be
    /// read, newest first, or none if they do not reach `next`.
    fn backwards(&mut self, from: i64, mut batches: Vec<RecordBatch>) -> Vec<RecordBatch> {
        let reached = batches.last().map_or(from, |batch| offsets_of(batch).end);
        if reached < self.next {
            self.window = ((self.next - reached) / 2).max(1);
            self.fell_short_at = Some(reached);
            return Vec::new();
        }
        batches.retain(|batch| offsets_of(batch).start < self.next);
        let first = batches.first().map_or(from, |b| offsets_of(b).start);
        let lowest = first.min(from);
        let covered = self.next - lowest;
        let bytes: usize = batches.iter().map(|batch| batch.bytes().len()).sum();
        // Aim at half of the limit, because whole batches round the size up.
        let fitting = covered.saturating_mul((self.max_bytes / 2).into())
            / i64::try_from(bytes.max(1)).unwrap_or(i64::MAX);
        self.window = fitting.min(covered.saturating_mul(MAX_GROWTH)).max(1);
        if let Some(end) = self.fell_short_at.filter(|end| *end < lowest) {
            self.window = self.window.min((lowest - end) / 2).max(1);
        }
        // Compaction has left no record above the last of these batches.
        let last = batches.last().map_or(from, |batch| offsets_of(batch).end);
        self.next = self.next.min(last).max(self.stop);
        batches.reverse();
        batches
    }

    /// Advances the rank to a record with this time, and returns it.
    fn pass(&mut self, time: Option<i64>, is_backward: bool) -> i64 {
        let rank = time.map(|time| if is_backward { -time } else { time });
        self.rank = self.rank.max(rank.unwrap_or(i64::MIN));
        self.rank
    }
}

impl Scan {
    /// `bounds` has consecutive partitions.
    pub(super) fn new(
        query: Query,
        bounds: impl Iterator<Item = (u32, Result<Bounds, String>)>,
        budget: Budget,
    ) -> Self {
        Self {
            is_backward: query.is_newest_first(),
            partitions: bounds.map(|(p, b)| Progress::new(&query, p, b)).collect(),
            query,
            rows: Vec::new(),
            budget,
            has_advanced: false,
        }
    }

    /// Up to `width` reads, the most promising first. None means that the page is finished.
    pub(super) fn next_reads(&self, width: usize) -> Vec<Read> {
        let wanted = self.partitions.iter().filter(|p| self.wants(p));
        let mut wanted: Vec<_> = wanted.filter(|_| !self.is_spent()).collect();
        wanted.sort_by_key(|p| p.rank);
        let read = |p: &Progress| match self.is_backward {
            true => (p.partition, (p.next - p.window).max(p.stop), p.max_bytes),
            false => (p.partition, p.next, p.max_bytes),
        };
        wanted.into_iter().take(width).map(read).collect()
    }

    /// Takes in the result of one of [`Self::next_reads`].
    pub(super) fn take(&mut self, (partition, from, _): Read, result: Result<Bytes, String>) {
        let index = self.index_of(partition);
        let progress = &mut self.partitions[index];
        let batches = result.and_then(|bytes| {
            self.budget.bytes = self.budget.bytes.saturating_sub(bytes.len());
            let batches = split_stored_batches(bytes).map_err(|error| error.to_string())?;
            let has_more = batches.last().is_some_and(|b| offsets_of(b).end > from);
            (has_more.then_some(batches)).ok_or_else(|| format!("offset {from} is not readable"))
        });
        let mut batches = match batches {
            Ok(batches) => batches,
            Err(error) => {
                (progress.error, self.has_advanced) = (Some(error), true);
                return;
            }
        };
        progress.max_bytes = MAX_READ_BYTES.min(progress.max_bytes * 4);
        if self.is_backward {
            batches = progress.backwards(from, batches);
        }
        for batch in batches {
            if !self.wants(&self.partitions[index]) || self.is_spent() {
                break;
            }
            self.take_batch(index, &batch);
            self.has_advanced = true;
        }
    }

    fn index_of(&self, partition: u32) -> usize {
        (partition - self.partitions[0].partition) as usize
    }

    fn is_spent(&self) -> bool {
        self.has_advanced && (self.budget.bytes == 0 || Instant::now() > self.budget.until)
    }

    /// Whether the partition's next record could belong on the page.
    fn wants(&self, progress: &Progress) -> bool {
        let last = self.rows.get(self.query.limit - 1);
        let is_ahead =
            |(rank, row): &(i64, Row)| (progress.rank, progress.partition) < (*rank, row.partition);
        let is_open = progress.error.is_none() && !progress.is_cut;
        is_open && progress.next != progress.stop && last.is_none_or(is_ahead)
    }

    fn take_batch(&mut self, index: usize, batch: &RecordBatch) {
        let (is_backward, progress) = (self.is_backward, &mut self.partitions[index]);
        let (next, stop, held) = (progress.next, progress.stop, offsets_of(batch));
        let within = |offset: i64| offset.clamp(next.min(stop), next.max(stop));
        let offsets = within(held.start)..within(held.end);
        progress.next = if is_backward {
            offsets.start
        } else {
            offsets.end
        };
        let header = batch.header();
        if header.record_count == 0 || header.is_control() || offsets.is_empty() {
            return;
        }
        let plain = match header.compression() {
            Compression::None => Ok(batch.bytes().slice_ref(batch.payload())),
            codec => {
                let plain = decompress(codec, batch.payload(), MAX_PLAIN_BYTES);
                let spent = plain.as_ref().map_or(MAX_PLAIN_BYTES, Vec::len);
                self.budget.bytes = self.budget.bytes.saturating_sub(spent);
                plain.map(Bytes::from).map_err(|error| error.to_string())
            }
        };
        let before = self.rows.len();
        let taken = plain.and_then(|plain| self.take_records(index, batch, &plain, &offsets));
        if let Err(why) = taken {
            let progress = &mut self.partitions[index];
            let row = Row::unreadable(progress.partition, offsets, header.max_timestamp, why);
            self.rows
                .push((progress.pass(row.time_ms, is_backward), row));
        }
        if self.rows.len() > before {
            self.keep_first_rows();
        }
    }

    /// Adds the records in `offsets` that match, up to a page of them. After an error it adds none.
    fn take_records(
        &mut self,
        index: usize,
        batch: &RecordBatch,
        plain: &[u8],
        offsets: &Range<i64>,
    ) -> Result<(), String> {
        let (is_backward, progress) = (self.is_backward, &mut self.partitions[index]);
        // The time of the record that comes last in the direction of reading.
        let (mut found, mut last_time) = (VecDeque::new(), None);
        for record in batch.records_of(plain) {
            let record = record.map_err(|error| error.to_string())?;
            if !offsets.contains(&record.offset) {
                continue;
            }
            if progress.not_before.is_some_and(|t| record.timestamp < t) {
                progress.start = Some(record.offset + 1);
                continue;
            }
            progress.not_before = None;
            if !is_backward || last_time.is_none() {
                last_time = row::time_of(record.timestamp);
            }
            if !row::matches(&record, &self.query.filter) {
                continue;
            }
            // One more than fits, so that `keep_first_rows` marks where the next page begins.
            found.push_back(record);
            if found.len() > self.query.limit && !is_backward {
                break;
            }
            if found.len() > self.query.limit + 1 {
                found.pop_front();
            }
        }
        if is_backward {
            found.make_contiguous().reverse();
        }
        for record in found {
            let row = Row::new(progress.partition, &record, self.query.bytes);
            self.rows
                .push((progress.pass(row.time_ms, is_backward), row));
        }
        progress.pass(last_time, is_backward);
        Ok(())
    }

    /// Keeps a page of rows, and moves each partition back to its first row that has no room.
    fn keep_first_rows(&mut self) {
        self.rows.sort_by_key(|(rank, row)| (*rank, row.partition));
        while self.rows.len() > self.query.limit
            && let Some((_, row)) = self.rows.pop()
        {
            let index = self.index_of(row.partition);
            let progress = &mut self.partitions[index];
            progress.is_cut = true;
            progress.next = if self.is_backward {
                row.next_offset
            } else {
                row.offset
            };
        }
    }

    pub(super) fn into_page(self, topic: TopicId, partition_count: u32) -> Page {
        let is_tail = matches!(self.query.cursor, Some((Side::Since, _)));
        let covered = |p: &Progress| match p.start {
            // The next request of a tail tries this partition again.
            Some(start) if is_tail && p.error.is_some() && p.next == start => Some(p.stop..p.stop),
            start => start.map(|start| start.min(p.next)..start.max(p.next)),
        };
        let cursor = |edge: fn(Range<i64>) -> i64| {
            let first = self.partitions.first().map_or(0, |p| p.partition);
            let offsets = self.partitions.iter().map(|p| covered(p).map(edge));
            let cursor = Cursor {
                topic,
                first,
                offsets: offsets.collect(),
            };
            cursor.to_string()
        };
        let known = || (self.partitions.iter()).filter_map(|p| Some((p, p.bounds?, covered(p)?)));
        let sum = |count: fn(&Progress, Range<i64>) -> i64| {
            known().fold(0, |sum: i64, (p, _, c)| sum.saturating_add(count(p, c)))
        };
        let state = |p: &Progress| PartitionState {
            partition: p.partition,
            log_start: p.bounds.map(|bounds| bounds.log_start),
            end: p.bounds.map(|bounds| bounds.end),
            error: p.error.clone(),
        };
        Page {
            is_newest_first: self.is_backward,
            is_complete: !self.partitions.iter().any(|p| self.wants(p)),
            searched: sum(|_, covered| covered.end - covered.start),
            skipped: match is_tail {
                true => sum(|p, covered| covered.start - p.stop),
                false => 0,
            },
            older: cursor(|covered| covered.start),
            newer: cursor(|covered| covered.end),
            has_older: known().any(|(_, bounds, covered)| covered.start > bounds.log_start),
            has_newer: known().any(|(_, bounds, covered)| covered.end < bounds.end),
            partitions: self.partitions.iter().map(state).collect(),
            partition_count,
            records: self.rows.into_iter().map(|(_, row)| row).collect(),
        }
    }
}

fn offsets_of(batch: &RecordBatch) -> Range<i64> {
    let header = batch.header();
    header.base_offset..header.end_offset().map_or(i64::MAX, |end| end.get())
}
