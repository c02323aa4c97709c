//! One segment: a file of complete batches, and its sparse index.
//!
//! A closed segment, or any segment of an idle log, keeps its index in a file
//! ([`crate::segment::index`]) and loads it when a read starts at a new position. This limits
//! memory use on a node with millions of segments. The first and last entries stay in memory, so
//! appends and reads at the end do not need the file.

pub(crate) mod age;
pub(crate) mod batch_reader;
pub(crate) mod index;
pub(crate) mod list;
pub(crate) mod missing_files;
pub(crate) mod swap;
pub(crate) mod transactions;
pub(crate) mod trash;

use std::borrow::Cow;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rivven_core_types::transaction::Outcome;
use rivven_core_types::{BatchHeader, LeaderEpoch, Offset, OpenMode, UnixMillis, Vfs, VfsFile};
use serde::{Deserialize, Serialize};

use crate::disk::open_files::{OpenFiles, PooledFile};
use crate::segment::age::{SegmentAge, is_implausible, is_undated};
use crate::segment::index::{IndexEntry, SegmentIndex};
use crate::segment::transactions::Transactions;

const SUFFIX: &str = "log";
const NAME_DIGITS: usize = 20;

/// A batch boundary from which a scan can start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Boundary {
    pub(crate) offset: Offset,
    pub(crate) position: u64,
    pub(crate) max_before: i64,
}

/// A segment and its index. In an idle log, `F` is `()` and the segment has no file handle.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Segment<F = Arc<PooledFile>> {
    /// The offset in the file name. The first batch starts at this offset, or contains it if the
    /// log was reset to the middle of a batch.
    pub(crate) base: Offset,
    pub(crate) file: F,
    /// Total size of the complete batches, in bytes.
    pub(crate) length: u64,
    /// The byte position of this segment in the log: the total size of the preceding segments. It
    /// may include segments that have since been deleted.
    pub(crate) before: u64,
    /// The offset after its last batch.
    pub(crate) end: Offset,
    pub(crate) max_timestamp: i64,
    /// The greatest timestamp of its first batch with records; `i64::MIN` while it has none.
    pub(crate) first_timestamp: i64,
    pub(crate) age: SegmentAge,
    pub(crate) transactions: Transactions,
    index: Vec<IndexEntry>,
    /// Whether `thin_index` has dropped the entries between the first two in `index`, which now
    /// exist only in the index file.
    is_thinned: bool,
    /// The length and end offset of the part of the segment that the index file covers.
    stored_index: Option<(u64, Offset)>,
}

impl<F> Segment<F> {
    pub(crate) fn with_file<G>(&self, file: G) -> Segment<G> {
        Segment {
            base: self.base,
            file,
            length: self.length,
            before: self.before,
            end: self.end,
            max_timestamp: self.max_timestamp,
            first_timestamp: self.first_timestamp,
            age: self.age,
            transactions: self.transactions.clone(),
            index: self.index.clone(),
            is_thinned: self.is_thinned,
            stored_index: self.stored_index,
        }
    }
}

impl Segment {
    pub(crate) fn new(base: Offset, file: Arc<PooledFile>) -> Self {
        Self {
            base,
            file,
            length: 0,
            before: 0,
            end: base,
            max_timestamp: i64::MIN,
            first_timestamp: i64::MIN,
            age: SegmentAge::EMPTY,
            transactions: Transactions::None,
            index: Vec::new(),
            is_thinned: false,
            stored_index: None,
        }
    }

    /// Restores the state of the file's prefix from an index file, instead of scanning that prefix.
    pub(crate) fn resume(&mut self, stored: SegmentIndex) {
        self.length = stored.length;
        self.end = stored.end;
        self.first_timestamp = stored.first_timestamp;
        self.max_timestamp = stored.max_timestamp;
        self.age.has_undated_batch = None;
        self.index = stored.entries;
        self.transactions = Transactions::of(stored.transactions);
        self.stored_index = Some((stored.length, stored.end));
    }

    /// Writes the index file. `last_epoch` is the leader epoch of the segment's last batch.
    pub(crate) fn store_index(
        &mut self,
        files: &OpenFiles,
        last_epoch: LeaderEpoch,
    ) -> io::Result<()> {
        // Do not write the index if the entries that were dropped from memory cannot be reloaded.
        // Recovery rebuilds a missing index.
        if self.is_index_stored() || !self.complete_index(files)? {
            return Ok(());
        }
        let index = SegmentIndex {
            length: self.length,
            end: self.end,
            last_epoch,
            first_timestamp: self.first_timestamp,
            max_timestamp: self.max_timestamp,
            entries: std::mem::take(&mut self.index),
            transactions: self.transactions.loaded().cloned(),
        };
        let stored = files.with_descriptors(|vfs| index.store(vfs, self.file.path()));
        self.index = index.entries;
        self.stored_index = stored.is_ok().then_some((self.length, self.end));
        stored
    }

    /// Whether the index file covers the whole segment.
    pub(crate) fn is_index_stored(&self) -> bool {
        self.stored_index == Some((self.length, self.end))
    }

    /// Whether [`Segment::thin_index`] would free memory.
    pub(crate) const fn has_long_index(&self) -> bool {
        self.index.len() > 2 || self.transactions.loaded().is_some()
    }

    /// Drops the transactions, and all but the first and last index entries, from memory. The index
    /// file must have just been written or read.
    pub(crate) fn thin_index(&mut self) {
        if let [first, _, .., last] = self.index[..] {
            self.index = vec![first, last];
            self.is_thinned = true;
        }
        if self.is_index_stored() {
            self.transactions.offload();
        }
    }

    /// Reloads what only the index file has. Returns `false` if the file is missing or corrupt.
    pub(crate) fn complete_index(&mut self, files: &OpenFiles) -> io::Result<bool> {
        if !self.is_thinned && !self.transactions.is_offloaded() {
            return Ok(true);
        }
        let Some(stored) = self.load_index(files)? else {
            return Ok(false);
        };
        if std::mem::take(&mut self.is_thinned) {
            self.index = stored.entries;
        }
        if self.transactions.is_offloaded() {
            self.transactions = Transactions::of(stored.transactions);
        }
        Ok(true)
    }

    /// The length and end offset of the part of the segment that the index file covers.
    pub(crate) const fn stored_index(&self) -> Option<(u64, Offset)> {
        self.stored_index
    }

    /// Returns the index file, with the entries that were added since it was written.
    pub(crate) fn load_index(&self, files: &OpenFiles) -> io::Result<Option<SegmentIndex>> {
        let stored = files.with_descriptors(|vfs| SegmentIndex::load(vfs, self.file.path()))?;
        let stored = stored.filter(|stored| Some((stored.length, stored.end)) == self.stored_index);
        Ok(stored.map(|mut stored| {
            let since = self.index.iter().filter(|e| e.position >= stored.length);
            stored.entries.extend(since);
            stored
        }))
    }

    /// Returns the sparse index. If the index file is no longer readable, scans start at the first
    /// entry, which is slow.
    fn entries(&self, files: &OpenFiles) -> Cow<'_, [IndexEntry]> {
        if self.is_thinned {
            if let Ok(Some(stored)) = self.load_index(files) {
                return Cow::Owned(stored.entries);
            }
            tracing::warn!(path = %self.file.path().display(), "the index of a segment cannot be read");
        }
        Cow::Borrowed(&self.index)
    }

    /// Whether looking up `offset` requires the index file.
    pub(crate) fn needs_index_file(&self, offset: Offset) -> bool {
        self.is_thinned && self.index.get(1).is_none_or(|e| offset < e.offset)
    }

    /// The file of the segment that starts at `base`.
    pub(crate) fn path(dir: &Path, base: Offset) -> PathBuf {
        dir.join(format!("{:0NAME_DIGITS$}.{SUFFIX}", base.get()))
    }

    /// Creates the file of a new segment. Its directory entry is durable once the directory is
    /// synced.
    pub(crate) fn create(files: &OpenFiles, dir: &Path, base: Offset) -> io::Result<Self> {
        let file = files.open(&Self::path(dir, base), OpenMode::CreateNew)?;
        Ok(Self::new(base, file))
    }

    /// Parses the base offset from a segment's file name. Returns `None` for any other file.
    pub(crate) fn parse_name(path: &Path) -> Option<Offset> {
        if path.extension()? != SUFFIX {
            return None;
        }
        let stem = path.file_stem()?.to_str()?;
        let digits = stem.len() == NAME_DIGITS && stem.bytes().all(|b| b.is_ascii_digit());
        digits.then(|| Offset::new(stem.parse().ok()?).ok())?
    }

    /// Lists the segment files in a directory, in offset order.
    pub(crate) fn list(vfs: &dyn Vfs, dir: &Path) -> io::Result<Vec<(Offset, PathBuf)>> {
        let paths = vfs.read_dir(dir)?.into_iter();
        let mut found: Vec<_> = paths
            .filter_map(|path| Some((Self::parse_name(&path)?, path)))
            .collect();
        found.sort_unstable();
        Ok(found)
    }

    /// Updates the segment's state and index for an appended batch. `outcome` is that of its marker.
    pub(crate) fn record_batch(
        &mut self,
        header: &BatchHeader,
        outcome: Option<Outcome>,
        interval: u64,
    ) {
        let (Some(base), Some(end)) = (header.base(), header.end_offset()) else {
            return;
        };
        let due = |last: &IndexEntry| self.length - last.position >= interval;
        if self.index.last().is_none_or(due) {
            self.index.push(IndexEntry {
                offset: base,
                position: self.length,
                max_before: self.max_timestamp,
            });
        }
        // A batch that compaction has emptied has no timestamp.
        if header.record_count > 0 && self.first_timestamp == i64::MIN {
            self.first_timestamp = header.max_timestamp;
        }
        if is_undated(header) {
            self.age.has_undated_batch = Some(true);
        }
        if transactions::is_relevant(header) {
            self.transactions.record(header, outcome);
        }
        self.length += header.total_bytes as u64;
        self.end = end;
        self.max_timestamp = self.max_timestamp.max(header.max_timestamp);
    }

    /// Drops the state for everything from `position` on. `end` is the offset at that position.
    /// The caller replaces `transactions`.
    pub(crate) fn truncate(&mut self, position: u64, end: Offset, max_timestamp: i64) {
        self.index.retain(|entry| entry.position < position);
        self.is_thinned &= position > 0;
        self.stored_index = None;
        self.age.truncate(position);
        self.length = position;
        self.end = end;
        self.max_timestamp = max_timestamp;
        if position == 0 {
            self.first_timestamp = i64::MIN;
            self.age = SegmentAge::EMPTY;
        }
    }

    /// Whether any batch has a record. Compaction may remove all of them.
    pub(crate) const fn has_records(&self) -> bool {
        self.first_timestamp != i64::MIN || self.max_timestamp >= 0
    }

    /// Whether the segment's timestamps alone are known to give its age.
    pub(crate) fn is_dated(&self, now: UnixMillis) -> bool {
        self.age.has_undated_batch == Some(false) && !is_implausible(self.max_timestamp, now)
    }

    /// When the last batch was written to the file, in Unix milliseconds, if `record_arrival` has
    /// run since that batch was appended.
    pub(crate) fn arrival(&self) -> Option<i64> {
        self.age.arrival(self.length)
    }

    /// Records when the last batch was written, which is the file's modification time. Uses `now`
    /// if the file system has no modification time.
    pub(crate) fn record_arrival(&mut self, now: Option<UnixMillis>) {
        if self.length > 0
            && self.arrival().is_none()
            && let Some(time) = self.file.modified().or(now)
        {
            // The first write may precede this process, and was no earlier than the file's creation.
            if self.age.first_arrival().is_none()
                && let Some(created) = self.file.created().filter(|created| created.0 < time.0)
            {
                self.age.record_arrival(0, created);
            }
            self.age.record_arrival(self.length, time);
        }
    }

    /// Where its first batch begins; `None` if the segment is empty.
    pub(crate) fn first(&self) -> Option<Boundary> {
        self.index.first().map(boundary)
    }

    /// The indexed boundary at or before `offset`; `None` if the segment is empty.
    pub(crate) fn before_offset(&self, files: &OpenFiles, offset: Offset) -> Option<Boundary> {
        if self.first().is_none_or(|first| offset <= first.offset) {
            return self.first();
        }
        let entries = if self.needs_index_file(offset) {
            self.entries(files)
        } else {
            Cow::from(&self.index)
        };
        let after = entries.partition_point(|e| e.offset <= offset);
        entries.get(after.saturating_sub(1)).map(boundary)
    }

    /// The last indexed boundary before which all timestamps are below `timestamp`.
    pub(crate) fn before_timestamp(&self, files: &OpenFiles, timestamp: i64) -> Option<Boundary> {
        let entries = self.entries(files);
        let after = entries.partition_point(|e| e.max_before < timestamp);
        entries.get(after.saturating_sub(1)).map(boundary)
    }
}

const fn boundary(entry: &IndexEntry) -> Boundary {
    Boundary {
        offset: entry.offset,
        position: entry.position,
        max_before: entry.max_before,
    }
}
