//! Counts the truncations of each log, in its file `truncations` and again in `TRUNCATIONS` beside
//! the store's directory.
//!
//! A copy of a log from before a truncation has other records at committed offsets, so its length
//! says nothing about what it lacks. Its lower count reveals it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use rivven_core_types::{PartitionId, Vfs};

use crate::disk::frame::{self, Fields, FileKind};
use crate::disk::layout::{partition_dir, partitions};

const COUNT: &str = "truncations";
const TABLE: &str = "TRUNCATIONS";

/// The count of the log in `dir`. A missing or corrupt file counts as 0.
fn load_count(vfs: &dyn Vfs, dir: &Path) -> io::Result<u64> {
    let body = frame::read_hint(vfs, &dir.join(COUNT), FileKind::TruncationCount)?;
    let count = body.and_then(|body| Fields(&body).array());
    Ok(count.map_or(0, u64::from_be_bytes))
}

/// Raises the count of the log in `dir`, and returns it. The caller syncs the directory.
pub(crate) fn raise_count(vfs: &dyn Vfs, dir: &Path) -> io::Result<u64> {
    let count = load_count(vfs, dir)?.saturating_add(1);
    let contents = frame::encode(FileKind::TruncationCount, &count.to_be_bytes());
    vfs.replace_file(&dir.join(COUNT), &contents)?;
    Ok(count)
}

/// The counts of all logs that were ever truncated.
#[derive(Debug)]
pub(crate) struct Truncations {
    path: PathBuf,
    counts: BTreeMap<PartitionId, u64>,
    /// The logs whose own count was lower when the store was opened.
    rolled_back: BTreeSet<PartitionId>,
    /// The partitions whose entry in the file is out of date.
    unsaved: BTreeSet<PartitionId>,
}

impl Truncations {
    /// Compares the table with the logs of the store in `dir`. A corrupt table has no entries.
    pub(crate) fn open(vfs: &dyn Vfs, dir: &Path) -> io::Result<Self> {
        let (path, max) = (dir.with_file_name(TABLE), frame::MAX_CHECKPOINT_BYTES);
        let body = frame::read(vfs, &path, FileKind::TruncationTable, max)?;
        let body = body.and_then(Result::ok).unwrap_or_default();
        let mut fields = Fields(&body);
        let entry = || Some((fields.partition()?, u64::from_be_bytes(fields.array()?)));
        let mut saved: BTreeMap<_, _> = std::iter::from_fn(entry).collect();
        let mut table = Self {
            path,
            counts: BTreeMap::new(),
            rolled_back: BTreeSet::new(),
            unsaved: BTreeSet::new(),
        };
        for partition in partitions(vfs, dir)? {
            let expected = saved.remove(&partition).unwrap_or(0);
            // A directory that cannot be read fails alone, when its log is opened.
            let own = load_count(vfs, &partition_dir(dir, partition)).unwrap_or(expected);
            if own > expected {
                table.set(partition, own);
            } else if expected > 0 {
                let _none = table.counts.insert(partition, expected);
                table
                    .rolled_back
                    .extend((own < expected).then_some(partition));
            }
        }
        table.unsaved.extend(saved.into_keys());
        Ok(table)
    }

    pub(crate) const fn rolled_back(&self) -> &BTreeSet<PartitionId> {
        &self.rolled_back
    }

    /// Records a count that is durable in the log's directory.
    pub(crate) fn set(&mut self, partition: PartitionId, count: u64) {
        let _before = self.counts.insert(partition, count);
        let _was_rolled_back = self.rolled_back.remove(&partition);
        let _new = self.unsaved.insert(partition);
    }

    /// Durably raises the entry of a rolled-back log, so that it stays above the log's next count.
    /// Returns whether the log is rolled back.
    pub(crate) fn raise_if_rolled_back(
        &mut self,
        vfs: &dyn Vfs,
        partition: PartitionId,
    ) -> io::Result<bool> {
        if !self.rolled_back.contains(&partition) {
            return Ok(false);
        }
        let count = self.counts.entry(partition).or_default();
        *count = count.saturating_add(1);
        let _new = self.unsaved.insert(partition);
        self.save(vfs).map(|()| true)
    }

    pub(crate) fn forget(&mut self, partition: PartitionId) {
        let _was_rolled_back = self.rolled_back.remove(&partition);
        if self.counts.remove(&partition).is_some() {
            let _new = self.unsaved.insert(partition);
        }
    }

    /// Stops reporting the rolled-back logs.
    pub(crate) fn accept_rollbacks(&mut self) {
        for partition in std::mem::take(&mut self.rolled_back) {
            self.forget(partition);
        }
    }

    /// A new log must not be taken for an older copy of its predecessor.
    pub(crate) fn before_creation(&mut self, vfs: &dyn Vfs, new: &[PartitionId]) -> io::Result<()> {
        if new.iter().any(|partition| self.unsaved.contains(partition)) {
            self.save(vfs)?;
        }
        Ok(())
    }

    /// Durably replaces the file, if it is out of date.
    pub(crate) fn save(&mut self, vfs: &dyn Vfs) -> io::Result<()> {
        if self.unsaved.is_empty() {
            return Ok(());
        }
        let mut body = Vec::new();
        for (partition, count) in &self.counts {
            frame::put_partition(&mut body, *partition);
            body.extend_from_slice(&count.to_be_bytes());
        }
        vfs.write_file_atomically(&self.path, &frame::encode(FileKind::TruncationTable, &body))?;
        self.unsaved.clear();
        Ok(())
    }
}
